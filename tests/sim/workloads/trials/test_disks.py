"""Real members meet trouble with their disks, and the oracles notice if they mishandle it."""

import warnings
from itertools import count

import pytest
from hypothesis import given

from quorker import App
from quorker_core.errors import IdentityMismatch
from quorker_core.jobs import maintenance
from quorker_sim import Simulation, Workload, run
from quorker_sim.cases.fault_rules import HARMFUL
from quorker_sim.cases.faults import FaultKind, Target
from quorker_sim.cluster.cases.coverage import NOTED
from quorker_sim.runner.any_case import run_case
from quorker_sim.scenario_files.formats import check_case
from quorker_sim.stack_engine import stack
from quorker_sim.verification.guarantees.schedule import Schedule
from quorker_sim.verification.guarantees.table import GUARANTEES, selected
from quorker_sim.verification.mutants.catalogue import MUTANTS
from quorker_sim.verification.mutants.hunt import hunt
from quorker_sim.workloads.profiles import DISKS, expand
from quorker_sim.workloads.trials.disks import DISRUPTIONS, Trial, trial
from quorker_sim.workloads.wanted_situations import never_seen
from quorker_transport.directory.disk_thread import DiskThread
from quorker_transport.member.driver import Driver

pytestmark = pytest.mark.slow


def test_one_round_of_trials_reaches_every_situation_and_breaks_nothing():
    reports = [run_case(expand(seed, DISKS)) for seed in range(len(DISRUPTIONS))]
    assert [(each.case.seed, each.violation) for each in reports if each.violation] == []
    seen = {what for each in reports for what in each.sometimes}
    assert never_seen([DISKS.name], seen) == {}
    assert seen <= NOTED


def test_member_that_is_killed_in_a_sync_is_not_blamed_for_the_entry_of_that_sync():
    """A restarted follower gets entries that are committed, so it applies them after one sync."""

    def killed_while_catching_up(plan):
        plan._fault(FaultKind.CRASH, 0, 400, Target.FOLLOWER)
        plan._fault(FaultKind.CRASH, 402, 50, Target.FOLLOWER)

    assert [run_case(trial(seed, killed_while_catching_up)).violation for seed in range(8)] == [None] * 8


def test_default_verify_has_every_trouble():
    chunks = Schedule(selected([]), 0).chunks(GUARANTEES, is_endless=False)
    assert sum(each.count for each in chunks if each.profile == DISKS.name) >= len(DISRUPTIONS)


def test_leader_that_fires_schedules_on_a_full_disk_is_rejected(monkeypatch):
    due = maintenance.due_commands
    monkeypatch.setattr(maintenance, "due_commands", lambda *arguments, has_space: due(*arguments))
    assert run_case(trial(0, Trial.low_disk)).violation.oracle == "a full leader makes no jobs"


@pytest.mark.parametrize(
    ("bug", "oracle"),
    [
        ("real-member-forgets-to-seal", "writes are sealed in time"),
        ("real-stalled-member-stops-writing", "members look after their disks"),
        ("real-member-ignores-free-space", "a full leader makes no jobs"),
        ("real-receiver-confirms-nothing", "liveness"),
        ("real-replay-raises-no-alarm", "members agree on their state [C5]"),
    ],
)
def test_member_that_neglects_a_duty_is_rejected(bug, oracle):
    assert hunt(MUTANTS[bug]).violation.oracle == oracle


@pytest.mark.parametrize("trouble", [Trial.empty_directory, Trial.older_directory])
def test_no_operator_helps_a_member_that_is_refused_despite_its_option_to_rejoin(trouble, monkeypatch):
    open_node, starts = stack.open_node, count(1)

    def refuse_once(config):
        if next(starts) == 4:  # the first restart
            raise IdentityMismatch("its peers refuse it")
        return open_node(config)

    monkeypatch.setattr(stack, "open_node", refuse_once)
    assert "its peers refuse it" in run_case(trial(0, trouble)).violation.detail


def test_write_on_the_loop_beside_the_disk_thread_is_rejected(monkeypatch):
    monkeypatch.setattr(DiskThread, "is_needed", lambda *_: False)
    assert "while a thread uses its disk" in run_case(trial(0, Trial.interrupted_snapshot)).violation.detail


def test_leader_that_sleeps_with_committed_entries_is_rejected(monkeypatch):
    pump = Driver.pump
    monkeypatch.setattr(Driver, "pump", lambda driver, **_: pump(driver, may_defer=driver.replica.is_leader))
    assert "sleeps before it has applied" in run_case(trial(0, Trial.low_disk)).violation.detail


def fault(kind, length, **more):
    return {"kind": kind, "at": "500ms", "for": length, **more}


@pytest.mark.parametrize("timing", ["", "fast"])
@pytest.mark.parametrize("colocated", [0, 1])
@pytest.mark.parametrize(
    ("median", "plan", "least_ms"),
    [
        ("20ms", [], 20),
        ("200us", [fault("disk-slow", "300ms", amount=200)], 40),
        ("200us", [fault("disk-stall", "300ms")], 290),
        ("200us", [fault("disk-stall", "300ms"), fault("pause", "50ms", at="600ms")], 290),
        ("200us", [fault("disk-stall", "200ms"), fault("pause", "200ms", at="600ms")], 290),
    ],
)
@pytest.mark.filterwarnings("ignore:.*syncs its log in no time")
def test_call_waits_for_a_slow_sync_and_for_a_pause_inside_it(timing, colocated, median, plan, least_ms):
    (call,) = run({
        "real": True,
        "timing": timing,
        "voters": 1,
        "disk": {"median": median, "latency": "constant"},
        "jobs": {"clients": 1, "colocated": colocated},
        "plan": plan,
        "ops": [{"kind": "enqueue", "node": 1, "at": "510ms", "patience": "2s"}],
    }).check().calls()  # fmt: skip
    assert call["outcome"] == "ok"
    assert least_ms <= call["wait_ms"] <= 4 * least_ms


class Idle(Workload):
    requests = 2

    def request(self, client, draw):
        yield client.call(int)


@pytest.mark.parametrize("kind", sorted(HARMFUL))
def test_seeds_of_an_app_draw_only_one_loss_of_data(kind):
    simulation = Simulation(App("shop"), Idle, faults=[kind])
    for case in map(simulation.case, range(20)):
        check_case(case, "case")
        assert [each.kind for each in case.plan] == [kind]


@given(Simulation(App("shop"), Idle, faults=["file-rot", "wipe"]).cases())
def test_hypothesis_draws_only_one_loss_of_data(case):
    check_case(case, "case")


def test_recovery_of_an_idle_cluster_waits_for_the_successor_of_a_diverged_member():
    simulation = Simulation(App("shop"), Idle, faults=["diverge"])
    assert [simulation.run(seed).violation for seed in range(3)] == [None] * 3


def test_injected_wipe_spares_a_cluster_with_a_damaged_member():
    class Harming(Idle):
        def setup(self, client):
            self.faults = [("wipe", 2), ("roll-back", 1)]

        def request(self, client, draw):
            while self.faults:
                self.cluster.inject(*self.faults.pop(), duration="100ms")
                yield client.call(int)

    with warnings.catch_warnings(action="ignore"):
        report = Simulation(App("shop"), Harming, faults=[]).run().report
    assert report.violation is None
    assert [each for each in report.sometimes if each.startswith("fault ")] == ["fault roll-back"]
