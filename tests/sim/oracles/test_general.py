"""The general checks accept a correct store, and reject one with a planted bug."""

from dataclasses import replace
from itertools import count
from unittest.mock import patch

import pytest

from quorker_core.jobs.commands import catalogue as c
from quorker_core.jobs.commands.batch import encode_entry, encode_group
from quorker_core.jobs.levels import NEWEST
from quorker_core.jobs.records import job_map
from quorker_core.jobs.steps import handlers, lifecycle
from quorker_core.jobs.steps.table import Steps
from quorker_core.jobs.store import JobStore
from quorker_core.jobs.tenants import quotas
from quorker_core.jobs.tenants.limiters import Limiters
from quorker_sim.oracles.general.changes import WatchedStore
from quorker_sim.oracles.general.checks import GeneralChecks
from quorker_sim.oracles.general.starts import Starts
from quorker_sim.oracles.store_invariants import check_store
from quorker_sim.verification.mutants.catalogue import MUTANTS
from quorker_sim.verification.mutants.mutant import around, bug, instead, planted
from quorker_sim.world.violation import Violation
from tests.support.lone_store import LoneStore

pytestmark = pytest.mark.slow

TAKE_ONE = c.Subscribe(("default",), 1, durable=(("durable", 1),))


class Log:
    """Applies one command in each entry, and loads a snapshot after each."""

    def __init__(self, store=None, **options):
        self.checks = GeneralChecks(store or JobStore(level=NEWEST), 0, reload_every=1, **options)
        self.session, self.grants, self._seqs = 0, [], count(self.checks.store.applied_index + 1)
        self.session = self.do(c.OpenSession("client", 60_000))

    def do(self, command):
        return self.do_together(command)

    def do_together(self, *commands):
        """Apply several commands in one entry, and return the value of the first."""
        index = self.checks.store.applied_index + 1
        group = encode_group(self.session, 0, [(next(self._seqs), c.encode(each)) for each in commands])
        outcome = self.checks.apply(index, encode_entry(index, index, [group]))
        self.grants += [notice.payload for notice in outcome.notices if notice.kind == "job"]
        return outcome.replies[0][2][1] if outcome.replies else None

    def enqueue(self, task="task", args=b"", **options):
        return self.do(c.EnqueueJobs((c.NewJob(task, args, **options),)))[0]

    def complete_all(self):
        self.do(TAKE_ONE)
        for grant in self.grants:  # Each completion appends the next grant.
            self.do(c.CompleteJob(grant.job_id, grant.token))


def check(story, mistake, oracle):
    """Check that the story passes, and fails with the mistake: a planted bug's name, or a patch."""
    mutant = MUTANTS[mistake] if isinstance(mistake, str) else bug("mistake", "It is made here.", mistake)
    log = Log()
    story(log)
    log.checks.finish()
    with planted(mutant), pytest.raises(Violation) as caught:  # noqa: PT012  # either of the two lines may find the bug
        story(log := Log())
        log.checks.finish()
    assert caught.value.oracle == oracle


def wake_up_under_a_quota(log):
    tenant = c.StartOptions(tenant="a")
    log.do(c.SetRule("tenant", "a", waiting_max=1))
    log.do(TAKE_ONE)
    job_id = log.enqueue("durable", start=tenant)
    log.enqueue(start=tenant, delay_ms=1000)
    log.do(c.EndRun(job_id, log.grants[0].token, "park"))
    log.enqueue(start=tenant)


def test_oracle_rejects_a_quota_count_that_differs_from_a_recount():
    check(wake_up_under_a_quota, "woken-jobs-leave-the-quota-twice", "store invariant")


def test_oracle_rejects_state_that_is_missing_from_snapshots():
    check(wake_up_under_a_quota, "wake-ups-widen-the-quota", "a loaded store continues identically")


def test_oracle_rejects_a_requeue_that_overlooks_a_finished_job_in_the_history():
    def requeue_a_finished_job(log):
        job_id = log.enqueue()
        log.complete_all()
        log.do(c.RequeueJob(job_id))

    check(requeue_a_finished_job, "requeues-skip-the-history", "jobs on disk get the same answers")


@pytest.mark.parametrize("as_step", [False, True])
def test_oracle_accepts_a_batch_cancelled_in_chunks_that_depend_on_which_jobs_are_in_memory(as_step):
    store = JobStore(level=NEWEST)
    store.limits = replace(store.limits, piece=2)
    log = Log(store)
    log.do(TAKE_ONE)
    job_id = log.enqueue("durable")
    batch_id, members, _ = log.do(c.EnqueueBatch("batch", 3 * (c.NewJob("task"),)))
    log.do(c.DeleteJob(members[0]))
    cancel = c.CancelBatch(batch_id)
    step = c.WriteStep(job_id, log.grants[0].token, c.StepRecord("cancel#1", "command"), cancel)
    log.do(step if as_step else cancel)
    assert [store.jobs[each].state for each in members] == ["Deleted", "Deleted", "Enqueued"]
    log.checks.finish()


def test_oracle_rejects_an_edited_job_that_runs_with_its_old_arguments():
    def edit(log):
        log.do(c.EditJob(log.enqueue(args=b"old"), b"new"))
        log.complete_all()

    check(edit, "edits-change-no-arguments", "acknowledged calls are accounted for")


def test_oracle_rejects_a_debounced_call_that_overtakes_an_earlier_ordered_job():
    def revise_three_times(log):
        ordered = c.StartOptions("document", ordered="continue")
        log.enqueue(args=b"1", unique_key="save", start=ordered._replace(debounce=True))
        log.enqueue(args=b"2", start=ordered)
        log.enqueue(args=b"3", unique_key="save", start=ordered._replace(debounce=True))
        log.complete_all()

    check(revise_three_times, "debounced-calls-overtake", "calls keep their order [F3]")


def test_oracle_rejects_a_signal_key_that_outlives_its_job():
    def signal(log):
        log.do(c.SignalJob(log.enqueue(), "name", unique="once"))

    check(signal, "signal-keys-never-expire", "a drained store holds nothing")


def test_job_that_vanishes_is_rejected():
    log = Log()
    store = log.checks.store
    store.remove_job(store.jobs[log.enqueue()])
    with pytest.raises(Violation, match="is gone, but no entry has reported its end"):
        log.checks.finish()


def test_checks_can_start_from_a_restored_store_and_allow_commands_that_wait_for_jobs_on_disk():
    before = Log()
    finished = before.enqueue()
    before.complete_all()
    store = JobStore.restore(before.checks.store.snapshot().chunks())
    store.remove_job(store.jobs[finished])
    store.history.last = 1
    log = Log(store, keeps_history=True)
    assert not log.checks.calls.deferred()
    assert log.do(c.RequeueJob(finished)) is None
    assert log.checks.calls.deferred()
    log.do(c.CloseSession())
    assert not log.checks.calls.deferred()
    log.checks.finish()


def enqueue_for_two_tenants(log):
    for tenant in "aaaab":
        log.enqueue(start=c.StartOptions(tenant=tenant))
    log.complete_all()


def start_two_jobs_of_a_tenant(log):
    log.do(c.Subscribe(("default",), 2))
    for _ in range(2):
        log.enqueue(start=c.StartOptions(tenant="a"))


def enqueue_under_a_rate(log):
    for _ in range(3):
        log.enqueue(start=c.StartOptions("key", rate=1, rate_ms=1000))
    log.complete_all()


def test_oracle_rejects_skipping_a_tenant_too_often():
    check(enqueue_for_two_tenants, "turns-are-not-counted", "tenants take turns [F1]")


@pytest.mark.parametrize("tenant", ["", "b"])
def test_job_that_expires_at_dispatch_uses_up_a_turn_of_its_tenant(tenant):
    log = Log()
    for _ in range(4):
        log.enqueue(start=c.StartOptions(tenant="a"))
    for _ in range(3):
        log.enqueue(start=c.StartOptions(tenant=tenant, within_ms=3))
    last = log.enqueue(start=c.StartOptions(tenant=tenant))
    log.do(c.KeepAlive())
    log.complete_all()
    log.checks.finish()
    assert [grant.job_id for grant in log.grants].index(last) == 4


def test_finished_job_that_was_added_to_a_queue_again_uses_up_a_turn_of_its_tenant():
    log = Log()
    finished = log.enqueue(start=c.StartOptions(tenant="b"))
    log.do(c.CancelJob(finished))
    for _ in range(4):
        log.enqueue(start=c.StartOptions(tenant="a"))
    for _ in range(3):
        log.do(c.AddToQueue("default", finished))
    last = log.enqueue(start=c.StartOptions(tenant="b"))
    log.complete_all()
    assert [grant.job_id for grant in log.grants].index(last) == 4


def test_queued_id_without_a_job_uses_the_turn_of_the_jobs_without_a_tenant():
    log = Log()
    for _ in range(4):
        log.enqueue(start=c.StartOptions(tenant="a"))
    for _ in range(3):
        log.do(c.AddToQueue("default", "missing"))
    last = log.enqueue()
    log.complete_all()
    assert [grant.job_id for grant in log.grants].index(last) == 4


def test_job_unblocked_by_an_expiry_during_dispatch_may_start_after_a_lower_priority_job():
    log = Log()
    in_line = c.StartOptions(key="line", ordered="continue")
    log.enqueue(priority=-1)
    log.enqueue(queue="other", start=in_line._replace(within_ms=1))
    freed = log.enqueue(start=in_line)
    log.enqueue(queue="other")
    log.do(c.Subscribe(("default", "other"), 2))
    assert log.checks.store.jobs[freed].state == "Enqueued"


def test_duplicate_of_another_tenants_unique_job_is_accepted_despite_a_full_quota():
    log = Log()
    for _ in range(2):
        log.enqueue(start=c.StartOptions(tenant="a"))
    log.do(c.SetRule("tenant", "a", waiting_max=1))
    calls = (c.NewJob("task", unique_key="key", start=c.StartOptions(tenant=name)) for name in "ba")
    first, second = log.do(c.EnqueueJobs(tuple(calls)))
    assert first == second


def test_oracle_rejects_an_idle_slot_while_a_job_could_start():
    check(start_two_jobs_of_a_tenant, "weights-are-limits", "no slot idles for fairness [F2]")


def test_job_start_that_exceeds_a_rate_limit_is_rejected(monkeypatch):
    enqueue_under_a_rate(Log())
    monkeypatch.setattr(Limiters, "spend", lambda *_: None)
    with pytest.raises(Violation, match="within its rate"):
        enqueue_under_a_rate(Log())


def exceed_a_quota_in_one_command(log):
    log.do(c.SetRule("tenant", "a", waiting_max=2))
    log.do(c.EnqueueJobs(3 * (c.NewJob("task", start=c.StartOptions(tenant="a")),)))


def test_jobs_beyond_a_quota_are_rejected():
    check(exceed_a_quota_in_one_command, "quotas-are-ignored", "rules hold at once [F5]")


def take_the_key_of_a_deleted_continuation(log):
    tenant = c.StartOptions(tenant="a")
    log.do(c.SetRule("tenant", "a", waiting_max=1))
    log.enqueue(start=tenant)
    log.do(c.DeleteJob(parent := log.enqueue()))
    unique = c.NewJob("task", unique_key="key")
    log.do(c.EnqueueJobs((unique._replace(parent_id=parent), unique._replace(start=tenant))))


def test_job_beyond_a_quota_with_a_freed_key_is_rejected_from_level_8_on():
    take_the_key_of_a_deleted_continuation(Log(JobStore(level=7)))
    mistake = instead(quotas, "_is_deleted_at_once", lambda *_: False)
    check(take_the_key_of_a_deleted_continuation, mistake, "rules hold at once [F5]")


def start_durable_job(log, *records, version=1):
    log.do(c.Subscribe(("default",), 1, durable=(("durable", version),)))
    job_id = log.enqueue("durable")
    for record in records:
        log.do(c.WriteStep(job_id, log.grants[-1].token, record))
    return job_id


def test_oracle_rejects_a_snapshot_that_later_step_records_change():
    def write_two_steps(log):
        start_durable_job(log, c.StepRecord("one#1", tries=1), c.StepRecord("two#1", tries=1))

    def freeze_without_sharing(freeze, steps):
        unshared, rows = steps._unshared.copy(), freeze(steps)
        steps._unshared = unshared
        return rows

    mistake = around(Steps, "freeze", freeze_without_sharing)
    check(write_two_steps, mistake, "a loaded store continues identically")


def test_oracle_rejects_a_job_that_stays_committed_after_it_restarts_itself():
    def commit_and_restart(log):
        job_id = start_durable_job(log, c.StepRecord("commit#1", "commit"))
        log.do(c.EndRun(job_id, log.grants[-1].token, "restart"))

    def keep_commit(begin, tables, job, count, version_min):
        begin(tables, job, count, version_min)
        tables.steps.set_progress(job.id, committed=True)

    check(commit_and_restart, around(handlers, "begin_generation", keep_commit), "cancelled jobs stop [W5]")


def test_oracle_rejects_an_older_worker_for_a_job_that_has_restarted_itself():
    def restart_and_downgrade(log):
        job_id = start_durable_job(log, version=2)
        log.do(c.Subscribe(("default",), 1, durable=(("durable", 1),)))
        log.do(c.EndRun(job_id, log.grants[-1].token, "restart"))

    def forget_version(begin, tables, job, count, version_min):
        begin(tables, job, count)

    mistake = around(handlers, "begin_generation", forget_version)
    check(restart_and_downgrade, mistake, "recorded steps stay [W1]")


def test_oracle_rejects_a_requeue_that_repeats_a_failed_step_after_which_the_job_went_on():
    def fail_and_requeue(log):
        failed = c.StepRecord("gather#1/0/one#1", state="failed", tries=1)
        job_id = start_durable_job(log, failed, c.StepRecord("gather#1/0/two#1", tries=1))
        log.do(c.FailJob(job_id, log.grants[-1].token, "Error", "it happens", "", final=True))
        log.do(c.EndRun(job_id, log.grants[-1].token, "closed"))
        log.do(c.RequeueJob(job_id))

    check(fail_and_requeue, instead(lifecycle, "last_places", set), "recorded steps stay [W1]")


def test_oracle_of_starts_decodes_a_waiting_job_only_once():
    log = Log()
    log.do(c.EnqueueJobs((c.NewJob("task", b""),) * 20))
    store = log.checks.store
    store.jobs.pack()
    starts = Starts(store, ())
    with patch.object(job_map, "unpack_job", wraps=job_map.unpack_job) as unpack:
        for _ in range(3):
            starts.on_entry([], store.outcome)
    assert unpack.call_count == 20


def test_step_may_become_due_and_fail_its_next_try_in_one_entry():
    log = Log()
    first = c.StepRecord("call#1", "step", state="waiting", tries=1, delay_ms=1)
    job_id = start_durable_job(log, first)
    second = c.WriteStep(job_id, log.grants[-1].token, first._replace(tries=2, delay_ms=300))
    store = log.checks.store
    index, now = store.applied_index + 1, store.lt + 5
    due = encode_group(0, 0, [(0, wire) for wire in store.due(now, now)])
    written = encode_group(log.session, 0, [(index, c.encode(second))])
    log.checks.apply(index, encode_entry(now, now, [due, written]))
    assert log.checks.store.steps.of(job_id).records["call#1"].tries == 2


@pytest.mark.parametrize("kept_states", [1, 50])
@pytest.mark.parametrize("state", ["Enqueued", "Succeeded"])
def test_queue_entry_of_a_woken_job_needs_no_rate_after_the_storage_api_has_set_a_state(state, kept_states):
    log = Log()
    log.do(c.SetLimits(replace(log.checks.store.limits, history_max=kept_states).values()))
    log.do(TAKE_ONE)
    job_id = log.enqueue("durable", start=c.StartOptions("key", rate=1, rate_ms=1000))
    log.do(c.Subscribe(("default",), 0))
    log.do(c.EndRun(job_id, log.grants[0].token, "park"))
    assert log.checks.store.jobs[job_id].is_woken
    log.do(c.SetJobState(job_id, state, "", ()))
    check_store(log.checks.store)


def test_level_5_may_miss_a_parent_on_disk_when_the_storage_api_lets_its_child_wait_again():
    log = Log(JobStore(level=5))
    parent = log.enqueue()
    child = log.enqueue(parent_id=parent, on="deleted")
    log.complete_all()
    log.do(c.SetJobState(child, "Awaiting", "", ()))
    assert log.checks.store.jobs[child].state == "Deleted"


def test_refused_request_for_a_lock_may_pass_on_that_lock_if_it_has_expired(monkeypatch):
    monkeypatch.setattr("quorker_sim.oracles.general.changes.WATCHED_EVERY", 1)
    lone = LoneStore(careful=False)
    lone.store = WatchedStore(level=NEWEST)
    lone.do(c.AcquireLock("door", ttl_ms=10), lone.open("holder"))
    lone.do(c.AcquireLock("door", wait=True), lone.open("waiter"))
    lone.advance(20)
    assert lone.reply(c.AcquireLock("door", ttl_ms=10))[1] == "lock_held"


def test_job_that_succeeds_and_is_deleted_in_one_entry_leaves_its_children():
    log = Log()
    job_id = start_durable_job(log)
    token, child = log.grants[-1].token, c.EnqueueJobs((c.NewJob("task", delay_ms=1000),))
    log.do(c.WriteStep(job_id, token, c.StepRecord("enqueue#1", "command"), child))
    log.do_together(c.CompleteJob(job_id, token), c.DeleteJob(job_id))
    assert sorted(job.state for job in log.checks.store.jobs.values()) == ["Deleted", "Scheduled"]


def test_job_that_keeps_one_state_may_have_its_start_deadline_back():
    log = Log()
    log.do(c.SetLimits(replace(log.checks.store.limits, history_max=1).values()))
    log.do(TAKE_ONE)
    job_id = log.enqueue(start=c.StartOptions(within_ms=1000))
    log.do(c.ReleaseJob(job_id, log.grants[0].token, delay_ms=500))
    log.do(c.AddJobState(job_id, "Own", "", ()))
    assert job_id in log.checks.store.start_by
    check_store(log.checks.store)


def test_oracle_rejects_a_start_deadline_of_a_job_that_has_run():
    lone = LoneStore(careful=False)
    session = lone.open()
    lone.do(TAKE_ONE, session)
    (job_id,) = lone.enqueue(c.NewJob("task", retry=c.RetryPolicy(1, (1000,))))
    lone.do(c.FailJob(job_id, lone.take_grant().token, "Error", "", ""), session)
    lone.store.start_by.put(job_id, lone.wt + 1000)
    with pytest.raises(AssertionError, match="can become too late, and is Scheduled"):
        check_store(lone.store)


def test_job_may_receive_signals_and_restart_itself_in_one_entry():
    log = Log()
    job_id = start_durable_job(log, c.StepRecord("receive#1", "receive", signals=("early",)))
    token = log.grants[-1].token
    log.do_together(
        *[c.SignalJob(job_id, name, b"") for name in ("early", "late", "late")],
        c.WriteStep(job_id, token, c.StepRecord("receive#2", "receive", signals=("late",))),
        c.EndRun(job_id, token, "restart"),
    )
    assert [signal.name for signal in log.checks.store.steps[job_id].mailbox] == ["late"]


def test_oracle_rejects_a_restart_that_drops_an_unread_signal():
    def restart_with_an_unread_signal(log):
        job_id = start_durable_job(log)
        log.do_together(c.SignalJob(job_id, "news", b""), c.EndRun(job_id, log.grants[-1].token, "restart"))

    def forget_signals(begin_generation, tables, job, *arguments, **options):
        tables.steps.take_signal(job.id, "news")
        begin_generation(tables, job, *arguments, **options)

    mistake = around(handlers, "begin_generation", forget_signals)
    check(restart_with_an_unread_signal, mistake, "signals are received once [W4]")


def test_step_may_evict_jobs_before_its_command_is_refused(monkeypatch):
    monkeypatch.setattr("quorker_sim.oracles.general.changes.WATCHED_EVERY", 1)
    monkeypatch.setattr("quorker_core.jobs.capacity.SURPLUS_MAX", 1)
    lone = LoneStore(careful=False)
    lone.store = WatchedStore(level=NEWEST)
    session = lone.open()
    lone.do(TAKE_ONE, session)
    job_id, ended = lone.enqueue(c.NewJob("durable"), c.NewJob("task", queue="other"))
    token = lone.take_grant().token
    lone.enqueue(c.NewJob("task", bytes(50_000), "other"))
    lone.do(c.DeleteJob(ended))
    lone.do(c.SetLimits(replace(lone.store.limits, max_state_bytes=20_000).values()))
    step = c.WriteStep(job_id, token, c.StepRecord("enqueue#1", "command"), c.EnqueueJobs((c.NewJob("t"),)))
    assert lone.reply(step, session)[1] == "store_full"
    assert ended not in lone.store.jobs


@pytest.mark.parametrize("has_session", [True, False])
def test_command_of_a_step_is_ignored_if_its_place_has_another_record(has_session):
    log = Log()
    job_id = start_durable_job(log, c.StepRecord("call#1", "commit"))
    log.session *= has_session
    step = c.StepRecord("call#1", "command")
    log.do(c.WriteStep(job_id, log.grants[-1].token, step, c.EnqueueJobs((c.NewJob("task"),))))
    assert [*log.checks.store.jobs] == [job_id]


def test_woken_job_starts_without_its_rate_also_after_the_storage_api_has_added_a_state():
    log = Log()
    log.do(TAKE_ONE)
    job_id = log.enqueue("durable", start=c.StartOptions("key", rate=1, rate_ms=1000))
    log.do_together(c.EndRun(job_id, log.grants[0].token, "park"), c.AddJobState(job_id, "Own", "", ()))
    assert [grant.job_id for grant in log.grants] == [job_id] * 2


def test_tenant_may_crowd_a_store_only_once_its_finished_jobs_are_on_disk():
    log = Log()
    log.do(c.DeleteJob(log.enqueue()))
    store = log.checks.store
    log.do(c.SetRangeInHash("large", (("field", "x" * 10_000),)))
    log.do(c.SetLimits(replace(store.limits, max_state_bytes=store.state_bytes * 17 // 10).values()))
    assert log.enqueue(start=c.StartOptions(tenant="a")) in store.jobs
