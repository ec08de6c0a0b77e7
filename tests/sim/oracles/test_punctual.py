"""Jobs and slots that wait too long are rejected, and punctual ones accepted."""

import pytest

from quorker_core.jobs.commands import catalogue as c
from quorker_core.jobs.levels import NEWEST
from quorker_sim.cases.case import Case
from quorker_sim.cases.fault_rules import why_idle
from quorker_sim.cases.fault_table import YEAR_MS
from quorker_sim.cases.faults import Fault, FaultKind, Target
from quorker_sim.cluster.cases.subjects import BareRaft, JobsOnCore
from quorker_sim.oracles.schedules import LAG_MS, Punctual, ScheduleChecks
from quorker_sim.stories.trace import Trace
from quorker_sim.workloads.jobs_on_core.run import JobsCluster
from quorker_sim.world.clock import EPOCH_MS
from quorker_sim.world.units import MS
from quorker_sim.world.violation import Violation
from tests.support.lone_store import FIRST_WT, LoneStore

PLANNED = 5_000
"""When the job was enqueued, in ms of true time."""


class Watch:
    """One job with a delay, or for an instant."""

    def __init__(self, level=NEWEST, slow_ppm=0, **when):
        self.lone = LoneStore(level=level)
        self.schedules = ScheduleChecks(lambda _: None)
        self.punctual = Punctual(self.schedules, slow_ppm)
        self.lone.enqueue(c.NewJob("t", **when))
        self.punctual.on_batch(self.lone.store.applied_index, 1, PLANNED * MS)

    def check(self, at_ms, term=1):
        self.punctual.check(at_ms * MS, term, self.lone.store)

    def rejects(self, at_ms):
        with pytest.raises(Violation, match="due jobs do not wait"):
            self.check(at_ms)


@pytest.mark.parametrize(("slow_ppm", "true_ms"), [(0, 900), (100_000, 1_000)])
def test_job_that_waits_after_its_delay_is_rejected(slow_ppm, true_ms):
    watch = Watch(slow_ppm=slow_ppm, delay_ms=900)
    watch.check(0)
    watch.check(PLANNED + true_ms + LAG_MS)
    watch.rejects(PLANNED + true_ms + LAG_MS + 1)


def test_delay_of_a_wrong_clock_does_not_pass_without_a_leader():
    watch = Watch(delay_ms=9_000)
    watch.punctual.on_batch(99, 2, (PLANNED + 500) * MS)
    watch.check(PLANNED + 500, term=2)
    watch.check(PLANNED + 9_500 + LAG_MS, term=2)
    with pytest.raises(Violation, match="due jobs do not wait"):
        watch.check(PLANNED + 9_501 + LAG_MS, term=2)


def test_oracle_rejects_a_job_that_still_waits_after_its_scheduled_time():
    watch = Watch(at_wt=FIRST_WT + YEAR_MS)
    due_ms = FIRST_WT + YEAR_MS - EPOCH_MS
    watch.check(0)
    watch.check(due_ms + LAG_MS)
    watch.rejects(due_ms + LAG_MS + 1)


def test_job_scheduled_through_the_storage_api_is_not_checked_for_lateness():
    watch = Watch(delay_ms=1_000)
    (job_id,) = watch.lone.store.jobs
    watch.lone.do(c.SetJobState(job_id, "Scheduled", "", ()))
    watch.check(0)
    watch.check(YEAR_MS)


def test_allowed_lateness_starts_again_with_each_leader():
    watch = Watch(delay_ms=1_000)
    watch.check(20_000)
    watch.check(20_000 + LAG_MS)
    watch.check(30_000, term=2)
    watch.check(30_000 + LAG_MS, term=2)
    assert not watch.punctual.judged


def test_lateness_of_delayed_jobs_is_not_checked_at_format_level_3():
    watch = Watch(level=3, delay_ms=1_000)
    watch.check(0)
    watch.check(YEAR_MS)
    assert not watch.punctual.judged


def test_recurring_job_that_does_not_fire_is_rejected():
    watch = Watch(delay_ms=YEAR_MS)
    for cron, every_ms in (("* * * * * *", 0), ("", 1_000)):
        command = c.SetRecurring("r", c.NewJob("t"), cron, "UTC", every_ms)
        watch.schedules.on_command(command, (0, True), EPOCH_MS + 500, 1)
        watch.check(0, term=every_ms)
        watch.check(1_500 + LAG_MS, term=every_ms)
        with pytest.raises(Violation, match="have not fired"):
            watch.check(1_501 + LAG_MS, term=every_ms)


@pytest.mark.parametrize(("target", "wrong"), [(Target.ANY, [2]), (Target.ALL, [1, 2, 3])])
@pytest.mark.parametrize("amount", [-YEAR_MS, YEAR_MS])
def test_wrong_clock_fault_affects_its_targets_until_the_fault_ends(target, wrong, amount):
    fault = Fault(100 * MS, FaultKind.CLOCK_WRONG_FOR_GOOD, 200 * MS, target, 2, amount)
    for chaos_ms, expected in ((200, wrong), (400, [])):
        case = Case(JobsOnCore(), 1, chaos_ns=chaos_ms * MS, plan=(fault,))
        cluster = JobsCluster(case, Trace())
        cluster.suffer()
        assert [node.id for node in cluster.nodes.values() if node.clock.wall_offset_ms] == expected


def test_only_clock_faults_may_target_all_nodes():
    fault = Fault(0, FaultKind.CRASH, 1, Target.ALL)
    assert list(why_idle(fault, Case(BareRaft(), 1))) == [
        "target: only clock-wrong-for-good strikes all nodes; name one"
    ]
