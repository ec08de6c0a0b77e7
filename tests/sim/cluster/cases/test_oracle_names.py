"""Every oracle is raised somewhere, has a test that it rejects a trace, and a planted bug."""

import ast
import tomllib
from pathlib import Path
from typing import Final

import pytest

from quorker_sim.cluster.cases.oracle_names import LOSSES, ORACLES
from quorker_sim.verification.mutants.catalogue import MUTANTS

ROOT: Final = Path(__file__).parents[4]
TABLE: Final = tomllib.loads((ROOT / "tests/oracles.toml").read_text())
WITHOUT_A_BUG: Final = TABLE["without_a_planted_bug"]
WITHOUT_A_BUG_MAX: Final = 3  # this number may only be lowered
SOURCES: Final = {
    path: path.read_text()
    for path in (ROOT / "sim/quorker_sim").rglob("*.py")
    if path.parent.name != "mutants" and path.name != "oracle_names.py"
}


def test_table_of_oracle_tests_has_one_row_for_each_oracle_in_order():
    assert list(TABLE["rejects"]) == list(ORACLES)


@pytest.mark.slow
@pytest.mark.parametrize("oracle", ORACLES)
def test_every_oracle_is_used_in_the_source_and_has_a_test(oracle):
    assert any(f'"{oracle}"' in source for source in SOURCES.values())
    file, _, name = TABLE["rejects"][oracle].partition("::")
    text = (ROOT / "tests/sim" / file).read_text()
    (test,) = [
        node for node in ast.walk(ast.parse(text)) if isinstance(node, ast.FunctionDef) and node.name == name
    ]
    assert any(isinstance(node, (ast.Assert, ast.Call)) for node in ast.walk(test))
    assert oracle.partition(" [")[0] in text


@pytest.mark.parametrize("oracle", ORACLES)
def test_every_oracle_has_a_planted_bug_or_a_reason_for_having_none(oracle):
    bugs = [mutant.name for mutant in MUTANTS.values() if oracle in mutant.oracles]
    assert bool(bugs) != (oracle in WITHOUT_A_BUG), bugs


def test_every_oracle_says_what_a_user_would_lose():
    """If this fails, add the new oracle's name to a row of `_BY_LOSS`."""
    assert set(LOSSES) == set(ORACLES)


def test_few_oracles_have_no_planted_bug():
    assert len(WITHOUT_A_BUG) <= WITHOUT_A_BUG_MAX
