"""Each feature in tests/features.toml has a test; those of `three_members` start three members."""

from __future__ import annotations

import ast
import re
import tomllib
from collections.abc import Iterator
from functools import cache
from pathlib import Path
from typing import Final

import pytest

ROOT: Final = Path(__file__).parents[2]
FEATURES: Final[dict[str, dict[str, str]]] = tomllib.loads((ROOT / "tests/features.toml").read_text())
STARTS_THREE: Final = re.compile(
    r"free_addresses\(3\)|process_cluster\(|LinkedCluster\(|run_real\(|recurring_kills\(|main\(\['demo'"
    r"|\b(Local)?Members\(\w+, 3,|GrowingCluster\(|MixedCluster\(|'--nodes', '3'|local_cluster\((?!\w+, 1\b)"
    r"|examples/celery_shop/demo.py"
)
"""Matches code that starts three members: the helpers of cluster tests, and the demo."""


@cache
def definitions(file: Path) -> dict[str, ast.stmt]:
    """Return the top-level definitions of a test file and of its conftest.py files, by name."""
    found: dict[str, ast.stmt] = {}
    for path in (
        *(folder / "conftest.py" for folder in reversed(file.parents) if ROOT in folder.parents),
        file,
    ):
        for node in ast.parse(path.read_text()).body if path.exists() else []:
            found |= dict.fromkeys(names_of(node), node)
    return found


def names_of(node: ast.stmt) -> Iterator[str]:
    match node:
        case ast.FunctionDef(name=name) | ast.AsyncFunctionDef(name=name) | ast.ClassDef(name=name):
            yield name
        case ast.Assign(targets=[ast.Name(id=name)]) | ast.AnnAssign(target=ast.Name(id=name)):
            yield name
        case _:
            pass


def used_by(file: Path, test: str) -> str:
    """The source of a test with the helpers and fixtures of its file that it uses."""
    known = definitions(file)
    automatic = [name for name, node in known.items() if "autouse=True" in ast.unparse(node)]
    wanted, seen = [test, *automatic], dict[str, str]()
    while wanted:
        name = wanted.pop()
        if name in known and name not in seen:
            seen[name] = ast.unparse(known[name])
            wanted += re.findall(r"\w+", seen[name])
    return "\n".join(seen.values())


def test_features_are_listed_once():
    assert len(FEATURES["three_members"]) > 50
    names = [name for group in FEATURES.values() for name in group]
    assert len(set(names)) == len(names)


@pytest.mark.parametrize("test", sorted(set(FEATURES["three_members"].values())))
def test_feature_is_tested_on_three_members(test):
    file, name = test.split("::")
    assert name.startswith("test_")
    assert name in definitions(ROOT / file)
    assert STARTS_THREE.search(used_by(ROOT / file, name))


@pytest.mark.parametrize(
    ("file", "test"),
    [
        ("test_node.py", "test_node_runs_in_trio_code"),
        ("testing/test_app_under_test.py", "test_delayed_job_waits_for_the_clock"),
    ],
)
def test_check_recognizes_a_test_that_starts_fewer_than_three_members(file, test):
    path = ROOT / "tests/app" / file
    assert test in definitions(path)
    assert not STARTS_THREE.search(used_by(path, test))
