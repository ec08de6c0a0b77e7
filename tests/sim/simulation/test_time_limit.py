"""A search that its time limit ends before 20 runs is not tested, at every entrance."""

import itertools
import json
from types import SimpleNamespace

import pytest

from quorker.cli import main
from quorker_core.errors import EXIT_REFUSED
from quorker_sim import NotTested, SimulationWarning
from quorker_sim.simulation import seed_runs
from tests.sim.simulation.test_budgets import FILE, checking  # noqa: F401  # a fixture

pytestmark = pytest.mark.slow


@pytest.fixture
def simulation(checking, monkeypatch):  # noqa: F811
    """Return a simulation whose runs take one second each."""
    monkeypatch.setattr(seed_runs, "time", SimpleNamespace(monotonic=itertools.count().__next__))
    return checking()


@pytest.mark.parametrize("seeds", [lambda: None, lambda: 100, lambda: range(50), itertools.count])
def test_pass_needs_20_runs(simulation, seeds):
    with pytest.raises(NotTested, match="after 19 of the 20 runs that a pass needs: allow more time"):
        simulation.check(seeds(), time=19)
    search = simulation.check(seeds(), time=20)
    assert (search.runs, search.notes) == (20, [])


def test_few_seeds_are_only_a_remark_if_all_of_them_run(simulation):
    for search in (simulation.check(5), simulation.check(5, time=5)):
        assert (search.verdict, search.notes[0].startswith("this search is short")) == ("held", True)
    with pytest.warns(
        SimulationWarning, match="not tested: the time limit ended the search after 4 of the 5 runs"
    ):
        search = simulation.search(5, time=4)
    assert (search.verdict, search.notes) == ("not tested", [])


def test_failure_within_the_time_is_still_broken(checking):  # noqa: F811
    assert checking("assert False").search(time="1ns").verdict == "broken"


@pytest.mark.parametrize("jobs", ["1", "2"])
def test_command_says_not_tested(checking, jobs, capsys):  # noqa: F811
    checking()
    assert main(["sim", "test", FILE, "--time", "1ns", "--jobs", jobs, "-o", "json"]) == EXIT_REFUSED
    document = json.loads(capsys.readouterr().out)
    assert (document["verdict"], "time limit" in document["wrong"]) == ("not tested", True)


def test_time_can_end_the_runs_of_other_processes(checking, monkeypatch, tmp_path):  # noqa: F811
    simulation = checking("if seed == 4: pathlib.Path('late').touch()", "if seed > 4: wait_for('late')")
    clock = SimpleNamespace(monotonic=lambda: 99 * (tmp_path / "late").exists())
    monkeypatch.setattr(seed_runs, "time", clock)
    assert simulation.check(4, time=30, jobs=2).verdict == "held"
    with pytest.raises(NotTested, match=r"after \d+ of the 20 runs"):
        simulation.check(time=30, jobs=2)
