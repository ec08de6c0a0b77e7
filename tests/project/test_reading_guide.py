"""The files, functions and scenarios that the reading guide names exist."""

import ast
import inspect
import re
import textwrap
from functools import cache
from pathlib import Path

import pytest

from quorker_core.raft import replication
from quorker_sim.oracles.raft_checks import Oracles
from quorker_sim.runner.any_case import run_case
from quorker_sim.scenario_files.scenario import load, shipped

ROOT = Path(__file__).parents[2]
GUIDE = (ROOT / "docs/internals/reading-guide.md").read_text()
PACKAGES = (ROOT / "core/quorker_core", ROOT / "sim/quorker_sim")
NAMED = set(re.findall(r"`([\w./-]+)`", GUIDE))
PARTS = dict(re.findall(r"^## (\d)\. .*?\n(.*?)(?=^##)", GUIDE, re.MULTILINE | re.DOTALL))


@cache
def module(package: Path, file: str) -> ast.Module:
    return ast.parse((package / file).read_text())


def definition(scope, dotted_name: str):
    for name in dotted_name.split("."):
        found = [node for node in scope.body if getattr(node, "name", "") == name]
        assert found, f"the reading guide names {dotted_name}, which its file does not define"
        scope = found[0]
    return scope


@pytest.mark.parametrize("number", ["1", "2", "3"])
def test_each_part_names_existing_definitions(number):
    text = PARTS[number]
    package = PACKAGES[number == "3"]
    overview = re.search(r"Begin with the overview in (`\S+`)", text)[1]
    cells = [row.split("|")[1] for row in text.splitlines() if row.startswith("| `")]
    assert cells
    for name in re.findall(r"`([\w./]+)`", " ".join([overview, *cells])):
        if name.endswith(".py"):
            file = module(package, name)
        else:
            definition(file, name)


def test_functions_of_the_three_drivers_exist():
    files = {
        "Driver": "transport/quorker_transport/member/driver.py",
        "LogWriter": "transport/quorker_transport/member/log_writer.py",
        "Replica": "core/quorker_core/member/replica.py",
        "SimMember": "sim/quorker_sim/core_engine/members/driver.py",
        "SimNode": "sim/quorker_sim/workloads/bare_raft/node.py",
    }
    table = re.search(r"^\| What a driver does.*?\n\n", GUIDE, re.MULTILINE | re.DOTALL)[0]
    for name in re.findall(r"`([\w.]+)`", table):
        file = files[name.partition(".")[0]] if "." in name else "examples/smallest_driver/driver.py"
        definition(module(ROOT, file), name)


def test_files_in_the_reading_guide_exist():
    files = {
        name
        for name in NAMED
        if name.endswith((".py", "/")) and name.partition("/")[0] not in ("core", "sim", "transport")
    }
    assert files
    assert {name for name in files if not any((each / name).exists() for each in PACKAGES)} == set()


def test_scenarios_in_the_reading_guide_exist():
    scenarios = {name for name in NAMED if "-" in name}
    assert scenarios
    assert scenarios <= {path.stem for path in shipped()}


def edit(monkeypatch, owner, name: str, old: str, new: str) -> None:
    """Change a function's source as the exercise says."""
    function, defined = getattr(owner, name), {}
    source = textwrap.dedent(inspect.getsource(function))
    assert f"`{old}`" in GUIDE
    assert source.count(f" {old}:") == 1
    exec(source.replace(f" {old}:", f" {new}:"), function.__globals__, defined)  # noqa: S102  # our own source
    monkeypatch.setattr(owner, name, defined[name])


def test_exercise_ends_with_the_lost_entry_that_the_guide_shows():
    case = load("figure-8").case
    with pytest.MonkeyPatch.context() as oracle:
        with pytest.MonkeyPatch.context() as raft:
            edit(raft, replication, "maybe_commit", "or raft.log.term_at(index) != raft.term", "")
            assert run_case(case).violation.oracle == "own-term commit"
            edit(oracle, Oracles, "_commit", "term != raft.term", "False")
            assert f"   {run_case(case).violation.detail}\n" in GUIDE
        assert run_case(case).violation is None
