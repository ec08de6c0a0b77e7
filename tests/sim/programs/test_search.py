"""A `Simulation` finds, shrinks, explains and repeats the bugs of ordinary programs."""

import asyncio
import itertools
import re
from functools import partial
from pathlib import Path

import pytest
from hypothesis import Phase, given, settings

from quorker.machines import StateMachine
from quorker_core.errors import InvalidInput
from quorker_sim import Linearizable, Programs, Simulation, SimulationWarning, Violation, Workload
from quorker_sim.cases.fault_table import OF_PAIRS, On, kinds_on
from quorker_sim.cases.faults import Fault
from quorker_sim.world.units import MS
from tests.sim.programs import two_phase_commit
from tests.sim.programs.campaign import digests, digests_elsewhere
from tests.sim.programs.planted import BUGS, FIXED, Writes, count, tallies, tally
from tests.sim.programs.running import idle, run_script
from tests.support.changed_cases import changed
from tests.support.function_hosts import with_functions

NEED_CALLS = ("client-cancel", "hold", "thread-pause")


@pytest.mark.slow
@pytest.mark.parametrize("bug", BUGS)
def test_bug_is_found_and_shrunk(bug):
    failure = BUGS[bug].search().failure
    assert failure is not None
    # Removing a request changes where TCP splits the others, so not all such failures shrink well.
    if bug.startswith("one read"):
        failure = BUGS[bug].run(Path(__file__).with_name("split_message.toml"))
    smallest = failure.shrink(runs=40)
    assert smallest.violation.oracle == "Writes"
    assert len(smallest.case.plan) <= 2 < len(failure.case.plan) + len(failure.case.subject.custom)
    assert len(smallest.case.subject.custom) <= 2


@pytest.mark.slow
@pytest.mark.parametrize("name", FIXED)
def test_corrected_program_passes(name):
    assert FIXED[name].check(10).calls["ok"] > 50


@pytest.mark.slow
def test_two_phase_commit_is_explained_by_the_names_of_its_hosts(tmp_path):
    smallest = two_phase_commit.simulation.search().failure.shrink(runs=40)
    assert "ends as" in smallest.violation.detail
    assert re.search(r"(east|west) +writes 't\d+ abort", smallest.explain())
    assert not re.search(r"\bn\d\b", smallest.outline())
    smallest.save_timeline(tmp_path / "run.html")
    smallest.save_scenario(tmp_path / "run.toml")
    assert "coordinator" in (tmp_path / "run.html").read_text()
    assert two_phase_commit.simulation.run(tmp_path / "run.toml").report.digest == smallest.report.digest
    two_phase_commit.fixed.run(smallest.case).check()


@pytest.mark.slow
def test_digests_do_not_depend_on_the_hash_seed():
    assert digests_elsewhere(2, "1") == digests(2)


@pytest.mark.slow
def test_each_kind_of_fault_strikes_programs():
    simulation = two_phase_commit.fixed
    case = simulation.case(0)
    for kind in kinds_on(On.PROGRAMS):
        amount = {"throttle": 5_000, "flapping": 50}.get(kind, 4)
        host = "" if kind.startswith("client") else "east"
        plan = (
            Fault(200 * MS, kind, 100 * MS, node=2, amount=amount, peer=int(kind in OF_PAIRS), host=host),
        )
        run = simulation.run(changed(case, chaos_ns=400 * MS, custom=(), plan=plan)).check()
        assert run.report.sometimes.get(f"fault {kind}", 0) == (kind not in NEED_CALLS)


@pytest.mark.slow
@settings(max_examples=5, deadline=None, derandomize=True, database=None, phases=[Phase.generate])
@given(FIXED["trio"].cases())
def test_hypothesis_draws_cases_of_programs(case):
    FIXED["trio"].run(case).check()


class Words(StateMachine):
    def __init__(self):
        self.words = []

    def apply(self, command):
        if command[1] not in self.words:
            self.words.append(command[1])
        return self.words.index(command[1])

    def read(self, query):
        return self.words

    def snapshot(self):
        return self.words

    def restore(self, state):
        self.words = state


@pytest.mark.slow
def test_linearizable_judges_calls_by_a_model():
    async def position(word):
        return (await count(word)).index(word)

    def simulation(remembers):
        programs = with_functions({"tally": partial(tally, remembers)})
        return Simulation(programs, Writes(position), Linearizable(Words))

    assert simulation(remembers=True).search(10).failure is None
    assert simulation(remembers=False).search().failure.violation.oracle == "Linearizable"


def test_run_that_is_not_deterministic_is_reported_with_its_first_difference():
    counter = itertools.count()

    async def main():
        Path("/data/file").write_text(f"start {next(counter)}")

    difference = r"one run has `.*writes 'start \d+' to file`"
    with pytest.warns(SimulationWarning, match=f"seed 0 is not deterministic.*{difference}"):
        assert Simulation(with_functions({"server": main}), Writes(len), faults=[]).check(5).runs == 5
    strict = Simulation(with_functions({"server": main}), Writes(len), faults=[], require_determinism=True)
    with pytest.raises(Violation, match=f"runs are deterministic: {difference}"):
        strict.check(5)


@pytest.mark.parametrize("failing", [{0}, {0, 4}])
@pytest.mark.slow
def test_failure_that_does_not_repeat_is_not_lost_by_shrinking(failing):
    counter = itertools.count()

    async def main():
        assert next(counter) not in failing

    with pytest.raises(Violation, match="server: ") as caught:
        Simulation(with_functions({"server": main}), Writes(len), faults=[]).check(1)
    assert "is not deterministic" in caught.value.__notes__[0]


HASHING = """
from pathlib import Path
from quorker_sim import Programs, Simulation, Workload

class Calls(Workload):
    def request(self, client, draw):
        yield client.call(Path("/data/file").write_text, str(hash("text")))

simulation = Simulation(Programs({"server": "builtins:int"}), Calls, faults=[])
strict = Simulation(Programs({"server": "builtins:int"}), Calls, faults=[], require_determinism=True)
"""


@pytest.mark.slow
def test_run_that_depends_on_the_hash_seed_is_reported(tmp_path, monkeypatch):
    (tmp_path / "hashing_sim.py").write_text(HASHING)
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.delenv("PYTHONHASHSEED", raising=False)
    from hashing_sim import simulation, strict

    with pytest.warns(SimulationWarning, match="it runs differently in another process"):
        simulation.check(1)
    with pytest.raises(Violation, match="seed 0 runs differently in another process"):
        strict.check(1)


@pytest.mark.parametrize(
    ("make", "words"),
    [
        (lambda: Programs({}), "pass 1 to 16 names"),
        (lambda: Programs([idle]), "pass 1 to 16 names"),
        (lambda: with_functions({"n1": idle}), "cannot be named 'n1'"),
        (lambda: with_functions({"Web": idle}), "lower-case"),
        (lambda: Programs({"web": None}), 'write "main.py'),
        (lambda: with_functions({"web": idle}, runs_in=asyncio), 'must be "asyncio" or "trio"'),
        (lambda: with_functions({"web": idle}, expected_errors=["KeyError"]), "pass classes of errors"),
        (lambda: with_functions({"web": idle}, app="shop"), "must be a quorker.App"),
        (lambda: Simulation({"web": idle}, Writes(len)), "wrap programs"),
        (
            lambda: Simulation(with_functions({"web": idle}), Writes(len), faults=["wipe"]).run(),
            "cannot strike a program",
        ),
        (
            lambda: Simulation(with_functions({"web": idle}), Writes(len), faults=["link"]).run(),
            "takes 2 hosts",
        ),
        (lambda: tallies().run(FIXED["trio"].case(0)), "there is no host|set it to 1"),
    ],
)
def test_bad_input_is_refused(make, words):
    with pytest.raises(InvalidInput, match=words):
        make()


def test_custom_fault_on_an_unknown_host_is_reported():
    def script(cluster, client):
        yield cluster.inject("crash", "sever", ms=1)

    assert "there is no host 'sever'; one of: server" in str(run_script(script).violation)


def test_call_that_is_passed_instead_of_its_value_gets_a_warning():
    class Guests(Workload):
        requests = 1

        def request(self, client, draw):
            room = yield client.call(int, "17")
            yield client.call(bool, room)

    with pytest.raises(Violation, match=r"is another call, not its result.*`call\.value`"):
        Simulation(with_functions({"web": idle}), Guests, faults=[]).run(0).check()
