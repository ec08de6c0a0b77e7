"""Each of quorker's own checks names the subjects of its violation."""

import ast
import re
from pathlib import Path

import quorker_sim
from quorker_sim.world.violation import About

SOURCE = Path(quorker_sim.__file__).parent
OF_USERS_CODE = (
    "commands/", "harness/", "hosts/", "programs/", "races/", "simulation/", "state_machines/", "oracles/state_machine_rules.py",
)  # fmt: skip
WITHOUT_SUBJECTS = {
    "world/violation.py: budget_spent",  # The first three concern the whole run.
    "world/stuck.py: hang_in",
    "stack_engine/hangs.py: _cancel_run",
    "world/violation.py: violation_of",  # `end_story` takes the subjects from the traceback.
}
MAKES_VIOLATION = re.compile(r"\b(Violation|Hang|require|must_raise)\(")


def functions_without_subjects(text):
    for function in ast.walk(ast.parse(text)) if MAKES_VIOLATION.search(text) else ():
        is_function = isinstance(function, ast.FunctionDef | ast.AsyncFunctionDef)
        for call in ast.walk(function) if is_function else ():
            if (
                isinstance(call, ast.Call)
                and MAKES_VIOLATION.match(f"{getattr(call.func, 'id', '')}(")
                and not any(each.arg in (None, *About.__optional_keys__) for each in call.keywords)
            ):
                yield function.name


def test_only_checks_of_the_whole_run_name_no_subject():
    found = {
        f"{name}: {function}"
        for path in SOURCE.rglob("*.py")
        if not (name := path.relative_to(SOURCE).as_posix()).startswith(OF_USERS_CODE)
        for function in functions_without_subjects(path.read_text(encoding="utf-8"))
    }
    assert found == WITHOUT_SUBJECTS
