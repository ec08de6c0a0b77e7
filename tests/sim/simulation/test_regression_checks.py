"""`check_regression` finds a saved bug after a harmless edit, or says that it may not."""

from contextlib import nullcontext
from dataclasses import replace
from unittest.mock import patch

import pytest

from quorker_core.errors import InvalidInput
from quorker_core.version import VERSION
from quorker_sim import CourseChanged, Host, Hosts, NotTested, Simulation, Violation, Workload
from quorker_sim.cases.case import Case
from quorker_sim.cases.faults import Fault, FaultKind, Point, Step, Trap
from quorker_sim.cases.subjects import CustomStep
from quorker_sim.cluster.cases.knobs import JobsKnobs
from quorker_sim.cluster.cases.subjects import SimulationOnCore
from quorker_sim.generators.nearby_schedules import SCHEDULES, nearby
from quorker_sim.scenario_files.formats import check_case
from quorker_sim.world.units import MS
from tests.sim.simulation.targets import TARGETS
from tests.support.changed_cases import changed

pytestmark = pytest.mark.slow

CRASH = Fault(106 * MS, FaultKind.CRASH, 10 * MS)
AT_SEND = Fault(99 * MS, FaultKind.CRASH, 10 * MS, step=Step.AFTER_SEND)


class Reply:
    """The fix answers with the request, which is unique, and not with the count."""

    value = staticmethod(lambda request, _count: request)


def counting(*, wait_ms=1, is_fixed=False):
    """Return the simulation of a counter that a crash resets."""

    class Counter(Host):
        count = 0

        def on_request(self, request, reply):
            self.count += 1
            self.after(wait_ms, lambda: reply(Reply.value(request, self.count) if is_fixed else self.count))

        def on_message(self, source, message):
            pass

    class Takes(Workload):
        def setup(self, client):
            self.taken = set()

        def request(self, client, draw):
            yield from self.check(client)

        def check(self, client):
            if (call := (yield client.ask(1, f"call {len(self.cluster.history)}"))).ok:
                assert call.value not in self.taken, "issued twice"
                self.taken.add(call.value)

    return Simulation(Hosts(Counter), Takes)


@pytest.fixture
def save(tmp_path):
    def save(*plan, **more):
        steps, jobs = (CustomStep(100 * MS, "Takes"),), JobsKnobs(clients=1, colocated=0)
        run = counting().run(
            changed(
                Case(SimulationOnCore(voters=1, custom=steps, jobs=jobs), chaos_ns=200 * MS, plan=plan),
                **more,
            )
        )
        assert run.violation.detail.startswith("issued twice")
        run.save_scenario(tmp_path / "saved.toml")
        return tmp_path / "saved.toml"

    return save


@pytest.mark.parametrize("wait_ms", [6, 10, 30])
def test_bug_is_found_after_an_edit_that_the_exact_replay_misses(save, wait_ms):
    file, simulation = save(CRASH), counting(wait_ms=wait_ms)
    simulation.run(file).check()
    with pytest.raises(Violation, match="issued twice") as raised:
        simulation.check_regression(file)
    assert eval(raised.value.__notes__[-1].removeprefix("Again: ")).violation is not None


def test_further_seeds_find_a_bug_that_the_file_and_its_schedules_have_lost(save):
    file = save(CRASH)
    simulation = counting(wait_ms=400)
    simulation.check_regression(file, seeds=0)
    with pytest.raises(Violation, match="issued twice"):
        simulation.check_regression(file)


def test_first_run_is_the_exact_replay(save):
    with pytest.raises(Violation, match="issued twice"):
        counting().check_regression(save(CRASH), schedules=0, seeds=0)


def test_fix_passes_in_silence_even_if_a_saved_fault_never_struck(save):
    file = save(replace(AT_SEND, nth=50), CRASH)
    assert counting(is_fixed=True).check_regression(file).runs == 1 + SCHEDULES + 100


def test_fault_that_no_longer_strikes_causes_a_warning(save):
    with pytest.warns(CourseChanged, match=r"the crash of plan\[0\] struck in none of 21 runs") as caught:
        counting(wait_ms=900, is_fixed=True).check_regression(save(AT_SEND), seeds=0)
    assert caught[0].filename == __file__


def test_traps_cause_a_warning_only_if_none_strikes(save):
    trap = Trap(Point.AFTER_SEND, 1, 10 * MS)
    file = save(CRASH, traps=(replace(trap, nth=50),))
    with pytest.warns(CourseChanged, match="the crashes of `traps`"):
        counting(is_fixed=True).check_regression(file)
    file.write_text(file.read_text().replace("nth = 50", "nth = 1"))
    counting(is_fixed=True).check_regression(file)


def the_bug():
    return patch.object(Reply, "value", lambda _request, count: count)


@pytest.mark.parametrize("wait_ms", [1, 10])
def test_file_or_a_nearby_schedule_finds_the_bug_that_is_put_back(save, wait_ms):
    file, simulation = save(CRASH), counting(wait_ms=wait_ms, is_fixed=True)
    assert simulation.check_regression(file, with_bug=the_bug()).runs == 1 + SCHEDULES
    assert Reply.value("request", 1) == "request"


def test_file_that_has_lost_its_bug_fails(save):
    file, simulation = save(CRASH), counting(wait_ms=10, is_fixed=True)
    with pytest.raises(AssertionError, match=r"saved.toml does not find its bug: .* no run of 1 fails"):
        simulation.check_regression(file, schedules=0, with_bug=the_bug())
    with pytest.raises(AssertionError, match="no run of 21 fails"):
        simulation.check_regression(file, with_bug=nullcontext())


def test_another_failure_is_no_proof(save):
    mistake = patch.object(Reply, "value", lambda: None)
    with pytest.raises(AssertionError, match=r"breaks Takes, but one breaks .*TypeError"):
        counting(is_fixed=True).check_regression(save(CRASH), schedules=1, with_bug=mistake)


def test_proof_replaces_the_warning_of_another_course(save):
    file, simulation = save(CRASH), counting(is_fixed=True)
    file.write_text(file.read_text().replace(VERSION, "0.9.0").replace('digest = "', 'digest = "other'))
    with pytest.warns(CourseChanged, match="saved by quorker 0.9.0"):
        simulation.check_regression(file, schedules=0)
    simulation.check_regression(file, schedules=0, with_bug=the_bug())


def test_with_bug_must_be_a_context_manager():
    with pytest.raises(InvalidInput, match=r"with_bug is <function the_bug.*call that function"):
        counting().check_regression("a.toml", with_bug=the_bug)


@pytest.mark.parametrize(
    ("file", "schedules", "problem"),
    [
        ("a.toml", -1, "schedules is -1"),
        (7, 1, "no such"),
        ("rs1:a", 1, "not a file"),
        ("a.toml", 1, "no such"),
    ],
)
def test_bad_arguments_are_refused(file, schedules, problem):
    with pytest.raises(InvalidInput, match=problem):
        counting().check_regression(file, schedules=schedules)


@pytest.mark.parametrize("kind", TARGETS)
def test_nearby_cases_are_valid_and_different_and_keep_the_order(kind):
    class Idle(Workload):
        def request(self, client, draw):
            pass

    def order(case):
        items = [*case.plan, *case.subject.custom]
        return sorted(range(len(items)), key=lambda position: items[position].at_ns)

    for case in map(Simulation(TARGETS[kind][0], Idle).case, range(4)):
        cases = {nearby(case, number) for number in range(SCHEDULES)} - {case}
        assert len(cases) == SCHEDULES
        assert sum(each.subject.custom != case.subject.custom for each in cases) > SCHEDULES // 2
        for each in cases:
            check_case(each, "nearby")
            assert order(each) == order(case)


def test_code_that_no_longer_answers_is_not_tested(save):
    class Takes(Workload):
        def request(self, client, draw):
            yield client.ask(1, 0)

    with pytest.raises(NotTested, match="no call succeeded"):
        Simulation(counting(wait_ms=10**9).subject, Takes).check_regression(save(CRASH))
