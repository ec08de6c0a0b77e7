"""The store's rules for durable jobs. Every entry is also applied to a restored twin."""

import msgpack
import pytest

from quorker_core.jobs.commands import catalogue as c
from quorker_core.jobs.commands.new_job import STEPS_HEADER, steps_in
from quorker_core.jobs.history import moving as history
from quorker_core.jobs.kernel.dispatch import held_grants
from quorker_core.jobs.records.job_map import JobMap
from quorker_core.jobs.records.limits import StoreLimits
from quorker_core.jobs.steps import commands as steps
from quorker_core.jobs.store import JobStore
from tests.support.lone_store import LoneStore

pytestmark = pytest.mark.slow

DAY = 24 * 3600 * 1000
CHILD = c.NewJob("child", queue="children", retention_ms=1)


class Flow(LoneStore):
    """A store with one worker, which runs one durable job."""

    def __init__(self, limits=None, store_options=(), **options):
        super().__init__(limits, **dict(store_options))
        self.session = self.open(ttl_ms=DAY)
        self.deploy(2)
        (self.id,) = self.enqueue(c.NewJob("flow", **options))

    def deploy(self, version, slots=1):
        self.do(
            c.Subscribe(("default",), slots, durable=(("flow", version),) if version else ()), self.session
        )

    @property
    def lease(self):
        return self.id, self.job(self.id).token

    @property
    def now(self):
        return self.state(self.id)

    @property
    def records(self):
        rows = self.store.query("job_steps", {"job_id": self.id})["rows"]
        return {each.place: each for each in map(c.step_from_wire, rows)}

    @property
    def unread(self):
        return [row["value"] for row in self.store.query("job_signals", {"job_id": self.id})["rows"]]

    def write(self, place, kind="step", command=None, **fields):
        """Returns the stored record, or the reason of the refusal."""
        reply = self.reply(c.WriteStep(*self.lease, c.StepRecord(place, kind, **fields), command))
        return reply[1] if reply[0] else self.records[place]

    def end(self, how, *waits, **fields):
        return self.do(c.EndRun(*self.lease, how, waits, **fields))

    def wait(self, place, kind, **fields):
        self.write(place, kind, **fields)
        assert self.end("park", place) == "Awaiting"

    def spawn(self, *jobs):
        return self.write("enqueue#1", "command", c.EnqueueJobs(jobs)).children

    def finish_child(self):
        (grant,) = map(c.grant_from_wire, self.do(c.FetchJobs(("children",), 1), self.session))
        self.do(c.CompleteJob(grant.job_id, grant.token, b"result"))

    def fail(self, final=True):
        return self.do(c.FailJob(*self.lease, "Declined", "no", "", final))


def test_first_record_of_a_step_is_kept_and_a_stale_token_writes_nothing():
    flow = Flow()
    stale = flow.lease
    flow.write("a#1", value=b"first")
    flow.do(c.ReleaseJob(*stale))
    assert flow.write("a#1", value=b"second").value == b"first"
    assert flow.reply(c.WriteStep(*stale, c.StepRecord("b#1")))[1] == "lease_lost"
    assert flow.reply(c.EndRun(*stale, "restart"))[1] == "lease_lost"
    assert flow.take_grants()[-1].steps == c.StepsGrant(2, 0, 1)
    assert flow.spawn(CHILD) == flow.spawn(CHILD)
    assert len(flow.store.jobs) == 2


def test_sleeping_job_holds_no_slot_and_waking_counts_toward_no_rate_limit_or_delivery_count():
    flow = Flow(start=c.StartOptions("key", limit=1, rate=1, rate_ms=DAY))
    flow.enqueue(flow.job(flow.id).spec)
    flow.wait("sleep#1", "sleep", delay_ms=5000)
    assert not flow.store.leases
    assert flow.pass_time(4999) == 0
    flow.pass_time(1)
    assert (flow.now, flow.job(flow.id).deliveries) == ("Processing", 1)


def test_a_sleep_ends_although_the_clock_was_set_back():
    flow = Flow()
    flow.wait("sleep#1", "sleep", delay_ms=5000)
    flow.wt -= DAY
    flow.pass_time(6000)
    assert flow.records["sleep#1"].state == "done"


def test_woken_jobs_start_before_new_jobs_and_the_oldest_starts_first():
    flow = Flow()
    first = flow.id
    flow.wait("sleep#1", "sleep", delay_ms=1)
    (flow.id,) = flow.enqueue(c.NewJob("flow"))
    flow.wait("sleep#1", "sleep", delay_ms=2)
    flow.deploy(2, slots=0)
    (fresh,) = flow.enqueue()
    flow.pass_time(2)
    flow.deploy(2, slots=3)
    assert [each.job_id for each in flow.take_grants()[2:]] == [first, flow.id, fresh]


def test_resending_a_step_retry_does_not_restart_its_delay():
    flow = Flow()
    flow.wait("a#1", "step", state="waiting", tries=1, delay_ms=10)
    flow.pass_time(10)
    assert flow.write("a#1", state="waiting", tries=1, delay_ms=10).state == "due"
    assert flow.write("a#1", tries=2).state == "done"


def test_signals_arrive_once_and_in_order_also_across_a_restart_of_the_job():
    flow = Flow()
    for value in "aab":
        assert flow.do(c.SignalJob(flow.id, "go", value.encode(), value))
    assert flow.write("go#1", "receive", signals=("go",)).value == b"a"
    flow.deploy(3)
    flow.end("restart", args=b"new")
    grant = flow.take_grants()[-1]
    assert (grant.args, grant.steps) == (b"new", c.StepsGrant(3, 1, 0))
    assert msgpack.unpackb(flow.write("any#1", "any", signals=("stop", "go")).value) == 1
    assert flow.write("go#1", "receive", signals=("go",)).value == b"b"
    flow.do(c.CompleteJob(*flow.lease))
    assert not flow.do(c.SignalJob(flow.id, "go"))
    flow.pass_time(100 * DAY)
    assert flow.store.steps.size() == 0


def test_signal_that_arrives_after_the_timeout_of_a_receive_stays_unread():
    flow = Flow()
    flow.write("go#1", "receive", signals=("go",), delay_ms=10)
    flow.pass_time(10)
    flow.do(c.SignalJob(flow.id, "go", b"late"))
    assert flow.end("park", "go#1") == "Enqueued"
    assert (flow.records["go#1"].state, flow.unread) == ("timed_out", [b"late"])


def test_job_with_a_full_mailbox_accepts_only_the_signal_that_it_waits_for(monkeypatch):
    monkeypatch.setattr(c, "UNREAD_SIGNALS_MAX", 1)
    flow = Flow()
    flow.wait("go#1", "receive", signals=("go",))
    replies = [flow.reply(c.SignalJob(flow.id, name))[1] for name in ("other", "other", "go")]
    assert (replies, flow.now) == ([True, "mailbox_full", True], "Processing")


def test_child_jobs_and_batches_are_kept_until_their_parent_has_finished():
    flow = Flow()
    batch, child = flow.write("batch#1", "command", c.EnqueueBatch("b", (CHILD,), (), 1)).jobs
    flow.wait("wait#1", "job", jobs=(batch,))
    flow.finish_child()
    flow.pass_time(1000)
    ends = [
        c.JobEnd(*msgpack.unpackb(flow.write(each, "job", jobs=(each,)).value)) for each in (batch, child)
    ]
    assert [(end.state, end.result) for end in ends] == [("Succeeded", None), ("Succeeded", b"result")]
    flow.do(c.CompleteJob(*flow.lease))
    flow.maintain()
    assert child not in flow.store.jobs


def test_wait_for_several_jobs_ends_when_the_last_one_ends():
    flow = Flow()
    flow.wait("all#1", "all", jobs=flow.spawn(CHILD, CHILD))
    flow.finish_child()
    assert flow.now == "Awaiting"
    flow.finish_child()
    assert flow.now == "Processing"


def test_deleting_the_parent_does_not_wake_a_sleeping_continuation():
    flow = Flow(queue="children")
    parent = flow.id
    (flow.id,) = flow.enqueue(c.NewJob("flow", parent_id=parent))
    flow.finish_child()
    flow.wait("sleep#1", "sleep", delay_ms=DAY)
    flow.do(c.DeleteJob(parent))
    assert flow.now == "Awaiting"


def test_parent_keeps_waiting_for_a_quarantined_child_and_its_cancel_waits_for_the_childs_undos():
    flow = Flow()
    parent, (child,) = flow.id, flow.spawn(c.NewJob("flow"))
    flow.wait("result#1", "job", jobs=(child,))
    flow.do(c.EndRun(child, flow.job(child).token, "quarantine"))
    assert flow.now == "Awaiting"
    flow.do(c.CancelJob(parent))
    flow.wait("undo/enqueue#1", "cancel", jobs=(child,))
    flow.do(c.EndRun(child, flow.job(child).token, "closed"))
    assert flow.end("closed") == "Deleted"
    assert flow.reply(c.RestoreJob(parent))[1] == "not_restorable"


@pytest.mark.parametrize(
    ("report", "fields"),
    [(c.CompleteJob, ()), (c.FailJob, ("E", "", "")), (c.EndRun, ("restart",)), (c.EndRun, ("closed",))],
)
def test_cancelled_durable_job_always_runs_once_more_to_undo_its_steps(report, fields):
    flow = Flow()
    assert flow.do(c.CancelJob(flow.id))
    assert flow.do(c.WriteStep(*flow.lease, c.StepRecord("a#1"))) == (True, None)
    assert flow.write("commit#1", "commit") == flow.write("undo/a#1") == "closing"
    flow.do(report(*flow.lease, *fields))
    assert flow.take_grants()[-1].steps == c.StepsGrant(2, 0, 1, "cancel")
    assert flow.write("b#1") == "closing"


def test_cancelling_a_batch_wakes_its_durable_jobs_to_undo_their_steps():
    flow = Flow(queue="other")
    batch, (flow.id, plain), _ = flow.do(c.EnqueueBatch("b", (c.NewJob("flow"), CHILD)))
    flow.wait("sleep#1", "sleep", delay_ms=DAY)
    assert flow.do(c.CancelBatch(batch)) == (2, None)
    assert (flow.take_grants()[-1].steps.closing, flow.state(plain)) == ("cancel", "Deleted")


def test_job_fails_only_after_its_undo_steps_and_a_requeue_resumes_from_its_last_commit():
    flow = Flow()
    flow.write("commit#1", "commit")
    assert not flow.do(c.CancelJob(flow.id))
    flow.write("a#1")
    assert (flow.fail(), flow.now) == ("Failed", "Processing")
    flow.write("undo/a#1", state="failed", tries=3)
    assert flow.fail() == "Quarantined"
    assert flow.reply(c.RequeueJob(flow.id, from_step="a#1"))[1] == "undone"
    flow.do(c.RequeueJob(flow.id))
    assert flow.write("undo/a#1", tries=1).state == "done"
    assert flow.end("closed") == "Failed"
    assert dict(flow.job(flow.id).current.data)["error_type"] == "Declined"
    flow.do(c.RequeueJob(flow.id))
    assert flow.take_grants()[-1].steps == c.StepsGrant(2, 1, 1)


def test_requeue_retries_only_the_steps_that_failed_last():
    flow = Flow()
    for place in ("gather#1/0/a#1", "b#1", "gather#2/0/a#1", "gather#2/1/a#1"):
        flow.write(place, state="failed", tries=1)
    flow.fail()
    flow.end("closed")
    assert flow.reply(c.EditJob(flow.id, b"other"))[1] == "has_steps"
    flow.do(c.RequeueJob(flow.id))
    assert [each.state for each in flow.records.values()] == ["failed", "failed", "due", "due"]
    assert flow.take_grants()[-1].steps == c.StepsGrant(2, 0, 4)


def test_requeue_from_a_step_puts_signals_back_and_gives_later_steps_new_ids():
    flow = Flow()
    for value in (b"1", b"2", b"3", b"4"):
        flow.do(c.SignalJob(flow.id, "go", value))
    for place in ("go#1", "go#2", "go#3"):
        flow.write(place, "receive", signals=("go",))
    assert flow.reply(c.RequeueJob(flow.id, from_step="go#2"))[1] == "wrong_state"
    flow.wait("sleep#1", "sleep", delay_ms=DAY)
    assert flow.reply(c.RequeueJob(flow.id, from_step="go#9"))[1] == "no_such_step"
    flow.do(c.RequeueJob(flow.id, from_step="go#2"))
    flow.write("a#1")
    assert flow.unread == [b"2", b"3", b"4"]
    assert [each.generation for each in flow.records.values()] == [0, 1]


@pytest.mark.parametrize(("level", "state"), [(5, "Enqueued"), (6, "Deleted")])
def test_delete_cancels_the_children_in_chunks_and_a_restore_brings_them_back(level, state):
    flow = Flow(StoreLimits(piece=2), {"level": level})
    children = flow.spawn(*[c.NewJob("child", queue="children")] * 5)
    flow.do(c.DeleteJob(flow.id))
    assert [*map(flow.state, children)] == [state] * 2 + ["Enqueued"] * 3
    flow.do(c.ReleaseDue())
    assert {*map(flow.state, children)} == {state}
    flow.do(c.RestoreJob(flow.id))
    assert {*map(flow.state, children)} == {"Enqueued"}


UNIQUE_CHILDREN = [
    CHILD._replace(unique_key="key"),
    CHILD._replace(unique_key="key", start=c.StartOptions(debounce=True)),
]


def end_with_children(flow, how, children):
    """Delete the job, or cancel it and record the cancel of its children as a worker does."""
    flow.do(how(flow.id))
    if how is c.CancelJob:
        flow.end("park")
        assert flow.write("undo/enqueue#1", "cancel", jobs=children).state == "done"


@pytest.mark.parametrize("child", UNIQUE_CHILDREN)
@pytest.mark.parametrize("how", [c.CancelJob, c.DeleteJob])
@pytest.mark.parametrize(
    ("created_at", "level", "state"), [(8, 8, "Deleted"), (8, 9, "Enqueued"), (9, 9, "Enqueued")]
)
def test_child_that_another_caller_has_enqueued_too_is_spared(child, how, created_at, level, state):
    flow = Flow(None, {"level": created_at})
    shared, own = flow.spawn(child, CHILD)
    flow.raise_level(level)
    assert [*flow.enqueue(child)] == [shared]
    end_with_children(flow, how, (shared, own))
    assert (flow.state(shared), flow.state(own)) == (state, "Deleted")


@pytest.mark.parametrize("child", UNIQUE_CHILDREN)
@pytest.mark.parametrize("how", [c.CancelJob, c.DeleteJob])
def test_child_that_only_its_parent_has_enqueued_again_is_cancelled(child, how):
    flow = Flow()
    children = flow.spawn(child, child)
    assert flow.write("enqueue#2", "command", c.EnqueueJobs((child,))).jobs == children
    end_with_children(flow, how, children)
    assert flow.state(*children) == "Deleted"


@pytest.mark.parametrize("how", [c.CancelJob, c.DeleteJob])
@pytest.mark.parametrize(("shared_at", "level"), [(9, 9), (9, 10), (10, 10)])
def test_shared_callback_is_spared_with_the_jobs_of_its_batch_and_their_parents(how, shared_at, level):
    flow = Flow(None, {"level": shared_at})
    parent, own = flow.spawn(CHILD, CHILD)
    callback = UNIQUE_CHILDREN[0]
    batch = c.EnqueueBatch("import", (CHILD._replace(parent_id=parent),), (callback,))
    member, shared = flow.write("batch#1", "command", batch).children
    assert [*flow.enqueue(callback)] == [shared]
    flow.raise_level(level)
    end_with_children(flow, how, (member, shared, parent, own))
    needed = ["Enqueued", "Awaiting"] if level == 10 else ["Deleted", "Deleted"]
    assert [*map(flow.state, (parent, member, shared, own))] == [*needed, "Awaiting", "Deleted"]


@pytest.mark.parametrize(
    ("level", "is_shared", "stays"), [(9, True, False), (10, False, False), (10, True, True)]
)
def test_deleted_callback_stays_in_memory_while_it_protects_its_batch(level, is_shared, stays):
    """The history does not record that a job is shared."""
    flow = Flow(None, {"level": level})
    callback = UNIQUE_CHILDREN[0]
    _, callback_id = flow.write(
        "batch#1", "command", c.EnqueueBatch("import", (CHILD,), (callback,))
    ).children
    if is_shared:
        flow.enqueue(callback)
    flow.do(c.CompleteJob(*flow.lease))
    flow.do(c.DeleteJob(callback_id))
    flow.do(c.ConfigureHistory(memory_jobs=0))
    flow.enqueue(*[CHILD] * history.MOVE_EVERY)
    assert (callback_id in flow.store.jobs) == stays


@pytest.fixture
def reads(monkeypatch):
    """Lists the ids of the jobs that the store reads."""
    ids = []
    for name in ("get", "stored"):
        read = getattr(JobMap, name)
        monkeypatch.setattr(JobMap, name, lambda jobs, key, read=read: ids.append(key) or read(jobs, key))
    return ids


def test_delete_reads_only_a_piece_of_the_continuations_of_a_child(reads):
    flow = Flow(StoreLimits(piece=10), {"careful": False})
    (child,) = flow.spawn(UNIQUE_CHILDREN[0])
    flow.enqueue(*[CHILD._replace(parent_id=child)] * 1000)
    reads.clear()
    flow.do(c.DeleteJob(flow.id))
    assert flow.state(child) == "Deleted"
    assert len(set(reads)) < 100


@pytest.mark.parametrize("level", [9, 10])
def test_preview_and_later_entries_of_a_delete_read_only_some_children(reads, level):
    flow = Flow(StoreLimits(piece=10), {"careful": False, "level": level})
    flow.spawn(*[CHILD] * 1000)
    reads.clear()
    assert len(flow.store.query("delete_effects", {"job_ids": [flow.id], "count": 10})) == 10
    assert len(set(reads)) < 100
    flow.do(c.DeleteJob(flow.id))
    reads.clear()
    flow.do(c.ReleaseDue())
    assert 10 <= len(set(reads)) < 100


def test_quarantined_child_does_not_refuse_the_cancel_of_its_parent():
    flow = Flow()
    (child,) = flow.spawn(CHILD)
    (repair,) = flow.enqueue(CHILD._replace(parent_id=child, on="deleted"))
    flow.do(c.SetJobState(child, "Quarantined", "", ()))
    rows = flow.store.query("delete_effects", {"job_ids": [flow.id], "cancels": True})
    assert {row["id"]: row["effect"] for row in rows} == {"": "slot", child: "cancelled", repair: "started"}


def test_child_of_two_durable_jobs_is_spared_with_the_jobs_that_it_waits_for():
    flow = Flow()
    flow.deploy(2, slots=2)
    parent, children = flow.id, flow.spawn(CHILD, UNIQUE_CHILDREN[0]._replace(parent_id="#0"))
    (flow.id,) = flow.enqueue(c.NewJob("flow"))
    assert flow.spawn(UNIQUE_CHILDREN[0]) == ()
    flow.do(c.DeleteJob(parent))
    assert [*map(flow.state, children)] == ["Enqueued", "Awaiting"]


def test_restored_job_sees_that_its_child_finished_while_it_was_deleted():
    flow = Flow()
    flow.write(steps.KEEPS_CHILDREN)
    flow.wait("result#1", "job", jobs=flow.spawn(CHILD))
    flow.do(c.DeleteJob(flow.id))
    flow.finish_child()
    flow.do(c.RestoreJob(flow.id))
    assert (flow.end("park", "result#1"), flow.records["result#1"].state) == ("Enqueued", "done")


@pytest.mark.parametrize("older", [0, 1])
def test_worker_with_an_older_task_version_does_not_get_the_job(older):
    flow = Flow()
    flow.deploy(older)
    flow.end("park")
    assert flow.now == "Scheduled"
    flow.deploy(older, slots=0)
    flow.pass_time(1000)
    assert flow.do(c.FetchJobs(("default",), 1), flow.session) == ()
    flow.deploy(3)
    flow.pass_time(1000)
    assert (flow.now, flow.take_grants()[-1].steps.version) == ("Processing", 2)


def test_worker_with_the_current_task_version_can_fetch_a_job_that_has_step_records():
    flow = Flow()
    flow.write("a#1", value=b"first")
    flow.deploy(2, slots=0)
    flow.do(c.ReleaseJob(*flow.lease))
    (grant,) = map(c.grant_from_wire, flow.do(c.FetchJobs(("default",), 1), flow.session))
    assert (grant.job_id, grant.steps.version) == (flow.id, 2)


def test_writing_a_step_record_resets_the_count_of_failed_attempts():
    flow = Flow(retry=c.RetryPolicy(1, (0,)))
    for place in ("a#1", "a#2"):
        assert flow.fail(final=False) == "Enqueued"
        flow.write(place)


def test_child_jobs_may_exceed_the_job_limit_and_only_permanent_refusals_are_recorded_as_steps():
    flow = Flow(StoreLimits(max_jobs=1))
    assert flow.spawn(CHILD)
    assert flow.write("enqueue#2", "command", c.EnqueueJobs((CHILD,) * 5)) == "store_full"
    assert flow.write("signal#1", "command", c.SignalJob("gone", "go")).state == "failed"
    assert [*flow.records] == ["enqueue#1", "signal#1"]


def test_job_at_its_limit_of_step_records_can_still_record_undo_steps(monkeypatch):
    monkeypatch.setattr(steps, "STEP_RECORDS_MAX", 1)
    flow = Flow()
    flow.write("a#1")
    assert flow.write("a#2") == "steps_full"
    flow.fail()
    assert flow.write("undo/a#1").state == "done"


def test_wait_records_that_could_never_end_are_refused():
    flow = Flow(start=c.StartOptions("key", ordered="hold"))
    for kind in ("step", "sleep", "receive", "job", "any", "command"):
        assert flow.write("a#1", kind, state="waiting") == "bad_command"
    for awaited in (flow.id, *flow.spawn(flow.job(flow.id).spec)):
        assert flow.write("a#1", "job", jobs=(awaited,)) == "waits_for_itself"


def test_sleeping_ordered_job_still_blocks_later_jobs_of_its_key():
    flow = Flow(start=c.StartOptions("key", ordered="hold"))
    (behind,) = flow.enqueue(flow.job(flow.id).spec)
    flow.wait("sleep#1", "sleep", delay_ms=1000)
    assert flow.state(behind) == "Enqueued"
    flow.pass_time(1000)
    assert (flow.now, flow.state(behind)) == ("Processing", "Enqueued")
    flow.do(c.CompleteJob(*flow.lease))
    assert flow.state(behind) == "Processing"


def test_snapshot_does_not_contain_steps_recorded_after_it_was_taken():
    flow = Flow()
    flow.write("a#1")
    view = flow.store.snapshot()
    flow.write("a#2")
    assert [*JobStore.restore(view.chunks()).steps[flow.id].records] == ["a#1"]


def test_waits_that_would_deadlock_on_an_ordered_key_or_an_own_continuation_are_refused():
    flow = Flow(start=c.StartOptions("key", ordered="hold"))
    batch, behind, free = flow.write(
        "b#1", "command", c.EnqueueBatch("b", (flow.job(flow.id).spec, CHILD))
    ).jobs
    for awaited in (batch, behind, *flow.spawn(CHILD._replace(parent_id=flow.id))):
        for kind in ("job", "all", "any"):
            assert flow.write("a#1", kind, jobs=(awaited,)) == "waits_for_itself"
    assert flow.write("a#1", "any", jobs=(behind, free)).state == "waiting"
    assert flow.write("a#2", "any", jobs=(behind,), signals=("stop",)).state == "waiting"


def finish_with_records(flow, count):
    for number in range(count):
        flow.do(c.WriteStep(*flow.lease, c.StepRecord(f"a#{number}", value=bytes(200_000))))
    flow.do(c.CompleteJob(*flow.lease))


def test_full_store_evicts_an_ended_job_to_free_the_bytes_of_its_step_records():
    flow = Flow(StoreLimits(max_state_bytes=1_100_000))
    finish_with_records(flow, 6)
    assert [*flow.enqueue()] == [*flow.store.jobs]


@pytest.mark.parametrize(("count", "stays"), [(1, False), (6, True)])
def test_step_records_move_to_disk_early_unless_they_are_too_large_to_recall(monkeypatch, count, stays):
    monkeypatch.setattr(history, "CROWDED_BYTES", 100_000)
    monkeypatch.setattr(history, "CROWDED_JOBS", 0)
    flow = Flow()
    flow.do(c.ConfigureHistory(max_bytes=1 << 30))
    finish_with_records(flow, count)
    flow.enqueue(*[CHILD] * history.MOVE_EVERY)
    assert (flow.id in flow.store.jobs) == stays


def test_restarted_job_waits_for_its_task_version_unless_it_is_deleted_and_requeued():
    flow = Flow()
    flow.deploy(1)
    flow.end("restart", args=b"for version 2")
    assert flow.now == "Scheduled"
    flow.do(c.DeleteJob(flow.id))
    flow.do(c.RequeueJob(flow.id))
    assert flow.take_grants()[-1].steps.version == 1


def test_a_quarantined_job_keeps_its_unique_key_until_it_is_deleted():
    flow = Flow(unique_key="order")
    spec = flow.job(flow.id).spec
    flow.end("quarantine")
    assert flow.id in flow.enqueue(spec)
    flow.do(c.DeleteJob(flow.id))
    assert flow.id not in flow.enqueue(spec)


def test_step_has_no_end_time_while_its_retry_is_due():
    record = Flow().write("a#1", state="waiting", tries=1, delay_ms=0)
    assert (record.state, record.ended_wt) == ("due", 0)


def accepted_after_sleeps(flow, count):
    """Let the job sleep, and return how many jobs a quota of 2 then accepts."""
    flow.do(c.SetRule("tenant", "acme", waiting_max=2))
    for number in range(count):
        flow.wait(f"sleep#{number}", "sleep", delay_ms=10)
        flow.pass_time(10)
    assert flow.store.query("tenant", {"name": "acme"})["waiting"] == 0
    later = c.EnqueueJobs((c.NewJob("later", delay_ms=DAY, start=c.StartOptions(tenant="acme")),))
    return sum(flow.reply(later)[0] == 0 for _ in range(10))


def test_wake_ups_do_not_change_the_quota_of_a_tenant():
    assert accepted_after_sleeps(Flow(start=c.StartOptions(tenant="acme")), 3) == 2


def test_format_level_5_keeps_miscounting_tenant_quotas_until_the_level_is_raised():
    flow = Flow(store_options={"level": 5, "careful": False}, start=c.StartOptions(tenant="acme"))
    assert accepted_after_sleeps(flow, 3) == 5
    flow.raise_level(6)
    assert not flow.store.queues.tenants.miscounts


def test_step_record_without_a_place_is_refused():
    assert Flow().write("") == "bad_command"


@pytest.mark.parametrize("value", ["", "1,2,", "1,2,x,"])
def test_malformed_header_of_a_durable_job_is_ignored(value):
    assert steps_in(((STEPS_HEADER, value),)) is None


def test_grant_that_is_sent_again_after_a_cancel_still_describes_an_ordinary_run():
    flow = Flow()
    flow.write("a#1", has_undo=True)
    flow.do(c.CancelJob(flow.id))
    (grant,) = held_grants(flow.store, flow.store.sessions[flow.session])
    assert grant.steps.closing == ""


def test_restore_brings_back_only_the_children_that_were_deleted_with_the_job_and_still_can():
    flow = Flow()
    child = c.NewJob("child", queue="children")
    by_hand, replaced, restorable = flow.spawn(child, child._replace(unique_key="key"), child)
    flow.do(c.DeleteJob(by_hand))
    flow.do(c.DeleteJob(flow.id))
    flow.enqueue(child._replace(unique_key="key"))
    flow.do(c.RestoreJob(flow.id))
    assert [*map(flow.state, (by_hand, replaced, restorable))] == ["Deleted", "Deleted", "Enqueued"]


def test_job_whose_child_is_gone_can_be_deleted():
    flow = Flow()
    (child,) = flow.spawn(CHILD)
    flow.do(c.DeleteJob(flow.id))
    flow.do(c.ExpireJob(child, 0))
    flow.pass_time(10)
    assert child not in flow.store.jobs
    flow.do(c.RestoreJob(flow.id))
    assert flow.do(c.DeleteJob(flow.id))


def test_wait_for_a_batch_lasts_until_its_quarantined_job_is_requeued_and_has_finished():
    flow = Flow()
    batch, member = flow.write("batch#1", "command", c.EnqueueBatch("b", (c.NewJob("flow"),))).jobs
    flow.wait("wait#1", "job", jobs=(batch,))
    flow.do(c.EndRun(member, flow.job(member).token, "quarantine"))
    flow.maintain()
    assert (flow.state(member), flow.now) == ("Quarantined", "Awaiting")
    flow.do(c.RequeueJob(member))
    flow.do(c.CompleteJob(member, flow.job(member).token))
    assert (flow.now, flow.records["wait#1"].state) == ("Processing", "done")


def test_wait_for_a_batch_that_is_gone_is_over():
    flow = Flow()
    assert flow.write("all#1", "all", jobs=(c.BATCH_REFERENCE + "gone",)).state == "done"


def test_child_is_not_lent_to_a_worker_with_an_older_task_version():
    limited = c.StartOptions("key", 1)
    flow = Flow(start=limited)
    flow.write("a#1")
    (lender,) = flow.enqueue(c.NewJob("task", priority=1, start=limited))
    flow.do(c.ReleaseJob(*flow.lease))
    lend = c.LendPlace(lender, flow.job(lender).token, flow.id)
    flow.deploy(1)
    assert flow.do(lend) is None
    flow.deploy(2)
    assert flow.do(lend) == flow.job(flow.id).token


def test_ordered_job_may_wait_for_a_job_that_is_gone():
    flow = Flow(start=c.StartOptions("line", ordered="hold"))
    assert flow.write("result#1", "job", jobs=("gone",)).state != "waiting"


def test_job_that_is_not_ordered_may_wait_for_a_batch_of_ordered_jobs_with_its_key():
    flow = Flow(start=c.StartOptions("line", 5))
    member = c.NewJob("child", queue="children", start=c.StartOptions("line", ordered="hold"))
    batch_id, _, _ = flow.do(c.EnqueueBatch("batch", (member,)))
    assert flow.write("all#1", "all", jobs=(c.BATCH_REFERENCE + batch_id,)).state == "waiting"
