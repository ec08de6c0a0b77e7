"""Every command in printed advice is carried out by a test.

Advice is a string with a command in backticks, or with --rejoin or --join, in a module that makes
findings, results of `quorker doctor`, or the messages with which a member exits. A test claims a
part of such a string with `operator.carries_out(printed, "the part, with {} for values")`, which
runs the commands of that part as they were printed. See tests/support/operator.py.

test_runbook.py also checks that every kind of finding is seen to begin and to end, and
test_blocker_remedies.py covers "why is this job not running?".
"""

import ast
import re
from pathlib import Path

from tests.support.remedies import ACTION

ROOT = Path(__file__).parents[2]
MAKES_ADVICE = re.compile(
    r"FindingKind\(|CheckResult\(|\.found\([^\n]*remedy=|^ +remedy=.*\n +\)", re.MULTILINE
)
EXITS_AND_PLANS = (
    "app/quorker/cli/recovery_plan.py",
    "core/quorker_core/wire/handshake.py",
    "core/quorker_core/wire/roster.py",
    "transport/quorker_transport/directory/errors.py",
    *(
        f"transport/quorker_transport/member/{name}.py"
        for name in ("copied_directory", "driver", "empty_directory", "identity", "start")
    ),
)


def strings_in(tree):
    """Yield all strings but docstrings, with {} for the values in them."""
    inner = {id(each.value) for each in ast.walk(tree) if isinstance(each, ast.Expr)}
    for node in ast.walk(tree):
        if isinstance(node, ast.JoinedStr):
            inner |= set(map(id, node.values))
            yield "".join(each.value if isinstance(each, ast.Constant) else "{}" for each in node.values)
        elif isinstance(node, ast.Constant) and isinstance(node.value, str) and id(node) not in inner:
            yield node.value


def advice():
    sources = [path for package in ("app", "core", "transport") for path in (ROOT / package).rglob("*.py")]
    paths = {
        *(path for path in sources if MAKES_ADVICE.search(path.read_text())),
        *map(ROOT.joinpath, EXITS_AND_PLANS),
    }
    return {text for path in paths for text in strings_in(ast.parse(path.read_text())) if ACTION.search(text)}


def claimed_parts():
    texts = (path.read_text() for path in (ROOT / "tests").rglob("test_*.py"))
    nodes = (node for text in texts if ".carries_out(" in text for node in ast.walk(ast.parse(text)))
    calls = (
        node
        for node in nodes
        if isinstance(node, ast.Call) and getattr(node.func, "attr", "") == "carries_out"
    )
    return {ast.literal_eval(call.args[1]) for call in calls}


def test_every_command_in_advice_is_carried_out():
    texts, parts = advice(), claimed_parts()
    left = {text: text for text in texts}
    for part in sorted(parts, key=len, reverse=True):
        claimed = [part] if part in texts else [text for text in texts if part in text]
        assert len(claimed) <= 1, f"quote more, so that this names only one piece of advice: {part}"
        left |= {text: left[text].replace(part, "") for text in claimed}
    assert sorted(text for text in left.values() if ACTION.search(text)) == []
