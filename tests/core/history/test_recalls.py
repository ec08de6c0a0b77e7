"""A command does the same to a job on disk as to one in memory, and does it once."""

from dataclasses import replace
from functools import partial

import pytest

from quorker_core.history import archive as archives
from quorker_core.history import backups, reads, recalls
from quorker_core.history.archive import Archive
from quorker_core.history.backups import HistoryCopy
from quorker_core.history.database import size_of
from quorker_core.jobs.commands import catalogue as c
from quorker_core.jobs.history.recall import CHECKED_FIRST, CHECKED_IF_REFUSED, RECALLED_MS
from quorker_core.jobs.records.jobs import job_id_of
from quorker_core.jobs.records.limits import StoreLimits
from tests.support.archived_store import ArchivedStore

pytestmark = pytest.mark.slow

JOB = c.NewJob("task", b"arguments", "unserved")


class Member(ArchivedStore):
    """A store with three deleted jobs, which moves each job to disk as soon as it finishes."""

    def __init__(self, memory_jobs=0, *, careful=False, **options):
        super().__init__(self.new_database(), careful=careful, **options)
        self.session = self.open(ttl_ms=3_600_000)
        self.do(c.ConfigureHistory(memory_jobs))
        self.ids = self.enqueue(JOB, JOB, JOB)
        self.do(c.DeleteJobs(self.ids))

    def recall(self):
        recall = recalls.Recall(self.store, *self.outcome.deferred)
        return recall.command([self.archive.perform(partial(Archive.find, job_ids=recall.job_ids))])

    def defer(self, command):
        assert self.entry((self.session, command)) == []
        return self.recall()

    def call(self, command):
        replies = self.entry((self.session, command))
        for _ in range(5):
            if not self.outcome.deferred:
                return replies[0]
            replies = self.entry((0, self.recall()))
        raise AssertionError("the recall makes no progress")

    def move_all(self):
        self.advance(RECALLED_MS)
        for _ in range(3):
            self.enqueue(JOB)


@pytest.fixture(autouse=True)
def give_members_databases(monkeypatch, new_database):
    monkeypatch.setattr(Member, "new_database", staticmethod(new_database), raising=False)


@pytest.fixture(autouse=True)
def move_after_each_entry(monkeypatch):
    monkeypatch.setattr("quorker_core.jobs.store.MOVE_EVERY", 1)


def commands_for(job_id):
    follower = (JOB._replace(parent_id=job_id, on="deleted"),)
    return [
        *[kind(job_id) for kind in (c.DeleteJob, c.CancelJob, c.RequeueJob, c.RescheduleJob, c.RestoreJob)],
        *[kind(follower) for kind in (c.EnqueueJobs, c.EnqueueUnique, c.EnqueueFollowUps)],
        *[kind(job_id, "Odd", "", ()) for kind in (c.SetJobState, c.AddJobState)],
        c.EnqueueBatch(name="batch", jobs=follower),
        c.DeleteJobs((job_id,)),
        c.LoadJobs((job_id,)),
        c.EditJob(job_id, b""),
        c.SignalJob(job_id, "name"),
        c.CreateJob(job_id, "other", b"", "default", (), 1000),
        c.SetJobParameter(job_id, "name", "value"),
        c.ExpireJob(job_id, 5000),
        c.PersistJob(job_id),
        c.AddToQueue("default", job_id),
        c.Transaction((c.JobMissing(job_id),), (c.IncrementCounter("key", 1),)),
    ]


@pytest.mark.parametrize("exists", [True, False])
def test_commands_act_the_same_on_jobs_in_memory_and_on_disk(exists):
    job_id = Member().ids[0] if exists else job_id_of(1)
    for command in commands_for(job_id):
        moved, kept = Member(), Member(1000)
        kept.apply(b"")  # matches the log entry in which the other member defers the command
        assert moved.call(command) == kept.call(command), command
        assert moved.query("job_details", job_id=job_id) == kept.query("job_details", job_id=job_id)
        assert moved.query("state_counts") == kept.query("state_counts")


def test_every_command_with_a_job_id_either_checks_the_history_or_takes_a_lease_token():
    fields = {each: {*each.__match_args__} for each in c.COMMANDS.values()}
    naming = {
        each for each, own in fields.items() if own & {"job_id", "job_ids", "jobs"} and "token" not in own
    }
    assert naming <= CHECKED_FIRST | CHECKED_IF_REFUSED == {*map(type, commands_for("id")), c.WriteStep}


def test_command_for_a_job_in_memory_takes_one_log_entry():
    member = Member()
    assert member.do(c.DeleteJob(*member.enqueue(JOB)), member.session)


def test_commands_for_jobs_that_were_loaded_together_take_one_log_entry():
    member = Member(careful=True)
    assert member.call(c.LoadJobs((*member.ids, job_id_of(1)))) == (0, None)
    assert member.entry(*((member.session, c.RequeueJob(each)) for each in member.ids)) == [(0, True)] * 3


def test_loading_stops_once_its_jobs_take_much_memory(monkeypatch):
    monkeypatch.setattr(recalls, "RECORDS_MAX", 1)
    monkeypatch.setattr("quorker_core.jobs.history.recall.LOADED_BYTES_MAX", 1)
    member = Member()
    assert member.call(c.LoadJobs(member.ids)) == (0, None)
    assert len(member.store.jobs) == 1


@pytest.mark.parametrize("limits", [StoreLimits(max_jobs=4), StoreLimits(max_state_bytes=1 << 20)])
def test_loading_leaves_the_last_room_of_a_store_to_new_jobs(limits):
    member = Member(limits=limits)
    assert member.call(c.LoadJobs(member.ids)) == (0, None)
    assert len(member.store.jobs) == 0
    assert member.call(c.RequeueJob(member.ids[0])) == (0, True)


def test_command_takes_effect_once_and_not_after_its_client_gave_up():
    member = Member(careful=True)
    command = c.EnqueueJobs((JOB._replace(parent_id=member.ids[0], on="deleted"),))
    first, abandoned = member.defer(command), member.defer(command)
    reply, _, _ = member.entry((0, first), (0, first))
    assert member.group(member.session, 0, [(first.sequence, command)]) == [reply]
    member.group(member.session, abandoned.sequence + 1, [])
    member.do(abandoned)
    assert member.query("state_count", state="Enqueued") == 1


def test_job_that_changed_after_it_was_read_from_disk_is_read_again():
    member = Member()
    job_id = member.ids[0]
    outdated = member.defer(c.RequeueJob(job_id))
    member.call(c.SetJobParameter(job_id, "name", "value"))
    member.move_all()
    assert member.entry((0, outdated)) == [(0, None)]
    assert member.do(member.recall()) is True
    assert member.job(job_id).parameters == (("name", "value"),)


def test_read_from_disk_finds_a_job_even_if_it_is_moved_back_to_memory_meanwhile():
    member = Member()
    read, as_of = reads.plan(member.store, "job", {"job_id": member.ids[0]}), member.store.history.last
    member.call(c.RequeueJob(member.ids[0]))
    assert member.archive.perform(read, as_of)["state"] == "Deleted"


def test_command_loads_jobs_from_disk_in_several_parts_if_they_are_too_large_for_one(monkeypatch):
    monkeypatch.setattr(archives, "COPY_BYTES", 1)
    member = Member()
    calls = tuple(c.SetJobParameter(each, "name", "value") for each in (*member.ids, job_id_of(1)))
    assert member.call(c.Transaction((), calls)) == (0, (True, True, True, False))


def test_command_is_sent_again_if_it_does_not_fit_in_one_entry_with_its_jobs_from_disk(monkeypatch):
    monkeypatch.setattr(recalls, "RECALL_BYTES_MAX", 1)
    member = Member()
    recall = member.defer(command := c.RequeueJob(member.ids[0]))
    assert member.entry((0, recall)) == [(0, None)]
    assert member.group(member.session, 0, [(recall.sequence, command)]) == [(0, True)]


@pytest.mark.parametrize(
    "change",
    [{"records": (b"",)}, {"records": (b"\x01",)}, {"numbers": ()}, {"numbers": (9,)}, {"failure": "disk"}],
)
def test_command_is_refused_if_its_job_cannot_be_loaded_from_disk(change):
    member = Member()
    recall = replace(member.defer(c.RequeueJob(member.ids[0])), **change)
    assert [reply[1] for reply in member.entry((0, recall))] == ["not_recalled"] * 2
    assert not member.store.jobs


def test_command_for_a_job_on_disk_is_refused_if_the_store_is_full_or_the_job_is_too_large(monkeypatch):
    member = Member(limits=StoreLimits(max_state_bytes=100_000))
    member.enqueue(JOB._replace(args=bytes(200_000)))
    assert "of 100000 bytes" in member.call(c.RequeueJob(member.ids[0]))[2]
    monkeypatch.setattr(recalls, "RECORD_BYTES_MAX", 10)
    assert "at most 10 " in member.call(c.RequeueJob(member.ids[0]))[2]


def test_continuation_is_restored_although_it_and_its_parent_are_on_disk():
    member = Member()
    parent, child = member.enqueue(c.NewJob("task"), JOB._replace(parent_id="#0"))
    member.do(c.DeleteJob(child))
    member.worker("default")
    member.do(c.CompleteJob(parent, member.job(parent).token))
    assert not member.store.jobs
    assert member.call(c.RestoreJob(child)) == (0, ("Enqueued", ()))


def test_restoring_a_durable_job_from_disk_also_restores_its_deleted_children():
    member = Member()
    member.do(c.Subscribe(("default",), 1, durable=(("flow", 1),)), member.session)
    (flow,) = member.enqueue(c.NewJob("flow"))
    member.call(
        c.WriteStep(flow, member.job(flow).token, c.StepRecord("a#1", "command"), c.EnqueueJobs((JOB,)))
    )
    (child,) = member.store.steps[flow].records["a#1"].children
    member.do(c.DeleteJob(flow))
    member.move_all()
    assert flow not in member.store.jobs
    member.call(c.RestoreJob(flow))
    assert member.job(child).state == "Enqueued"


def test_durable_job_keeps_its_steps_signals_and_waits_when_it_moves_to_disk_and_back():
    member = Member(careful=True)
    member.do(c.Subscribe(("default",), 1, durable=(("flow", 1),)), member.session)
    flow, child = member.enqueue(c.NewJob("flow"), JOB)
    for awaited in (member.ids[0], child):
        member.call(c.WriteStep(flow, member.job(flow).token, c.StepRecord(awaited, "job", jobs=(awaited,))))
    member.do(c.SignalJob(flow, "name", b"unread"))
    before = [member.query(name, job_id=flow) for name in ("job_steps", "job_signals")]
    member.do(c.DeleteJobs((flow, child)))
    before[0]["abandoned"] = [child]
    member.move_all()
    assert not member.store.steps
    assert child not in member.store.jobs
    assert [member.query(name, job_id=flow) for name in ("job_steps", "job_signals")] == before
    member.call(c.RestoreJob(flow))
    member.call(c.EndRun(flow, member.job(flow).token, "park", (child,)))
    assert [b"Deleted" in each.value for each in member.store.steps[flow].records.values()] == [True, True]
    assert member.query("job_signals", job_id=flow) == before[1]


def set_enqueued(job_id):
    return c.SetJobState(job_id, "Enqueued", "", ())


def set_enqueued_in_a_transaction(job_id):
    return c.Transaction((), (set_enqueued(job_id),))


@pytest.mark.parametrize("kind", [c.RequeueJob, c.RescheduleJob, set_enqueued, set_enqueued_in_a_transaction])
@pytest.mark.parametrize("level", [5, 6])
def test_requeued_continuation_loads_its_parent_from_disk(kind, level):
    member = Member(level=level)
    parent = member.ids[0]
    ((child,),) = member.call(c.EnqueueJobs((JOB._replace(parent_id=parent, on="deleted"),)))[-1:]
    member.do(c.DeleteJobs((child,)))
    member.move_all()
    assert parent not in member.store.jobs
    member.call(kind(child))
    member.move_all()
    assert (parent in member.store.jobs) == (level == 6)
    member.advance(StoreLimits().succeeded_ttl_ms)
    member.do(c.ExpireRecords())
    assert (member.query("job", job_id=parent) is not None) == (level == 6)


def test_job_read_from_disk_is_not_loaded_if_the_history_was_deleted_meanwhile():
    member = Member(careful=True)
    recall = member.defer(c.RequeueJob(member.ids[0]))
    member.do(c.ConfigureHistory(max_bytes=0))
    member.do(c.ConfigureHistory(max_bytes=1 << 20))
    member.entry((0, recall))
    assert member.ids[0] not in member.store.jobs


@pytest.mark.parametrize("count", [1, 2, 3])
@pytest.mark.parametrize("query", ["search_jobs", "jobs_by_task"])
def test_paging_lists_each_job_once_even_if_an_outdated_record_is_still_on_disk(monkeypatch, query, count):
    member = Member()
    with monkeypatch.context() as patch:  # The tombstone falls into a gap.
        patch.setattr(member.archive, "add", lambda records: None)
        member.call(c.RequeueJob(member.ids[2]))
    member.advance(1000)
    member.call(c.DeleteJob(member.ids[2]))
    member.move_all()
    assert len(member.archive.perform(partial(Archive.find, job_ids=member.ids[2:])).records) == 2

    rows, after = [], None
    while not rows or after is not None:
        page = member.query(query, task="task", count=count, after=after)
        rows, after = rows + page["rows"], page["next"]
    listed = [row for row in rows if row["id"] in member.ids]
    assert sorted(row["id"] for row in listed) == sorted(member.ids)
    changed = {row["id"]: row["state_wt"] for row in listed}
    assert changed[member.ids[2]] > changed[member.ids[0]], "the page shows the later run"


@pytest.mark.parametrize("was_off", [False, True])
def test_history_that_is_deleted_during_a_backup_is_a_gap_in_that_backup(was_off):
    member = Member()
    history, archive = member.store.history, member.archive
    if was_off:
        member.do(c.ConfigureHistory(max_bytes=0))
    last, copy = history.last, HistoryCopy(history.last, history.unwanted)
    archive.watchers += (copy.watch,)
    member.call(c.RequeueJob(member.ids[0]))  # This job is now in neither part of the backup.
    member.do(c.ConfigureHistory(max_bytes=0))

    part = archive.perform(copy.next_part, deleted=history.unwanted)
    assert not part.records
    assert part.covered == (((1, last + 1),) if was_off else ())


def test_backup_keeps_the_records_of_returning_jobs_in_parts_and_within_its_memory(monkeypatch):
    member = Member()
    copy = HistoryCopy(member.store.history.last)
    member.archive.watchers += (copy.watch,)
    first = member.archive.perform(partial(Archive.find, job_ids=member.ids[:1])).records[0]
    monkeypatch.setattr(backups, "UNWRITTEN_BYTES_MAX", size_of(first) + 1)
    monkeypatch.setattr(backups, "COPY_BYTES", 1)
    for job_id in member.ids:
        member.call(c.RequeueJob(job_id))
    assert [member.archive.perform(copy.next_part).covered for _ in range(3)] == [((1, 2),), ((2, 3),), ()]


def test_record_is_foreign_if_it_contradicts_the_store():
    member = Member()
    returned, own, _ = member.archive.perform(partial(Archive.find, job_ids=member.ids)).records
    member.call(c.RequeueJob(returned.job_id))
    store, is_foreign = member.store, backups.foreign_test(member.store)
    future = own._replace(job_id=job_id_of(store.first_future_token))
    assert not any(map(is_foreign, [returned, own, future._replace(number=store.history.last + 1)]))
    assert all(
        map(is_foreign, [returned._replace(created_wt=1), own._replace(changed=store.order + 1), future])
    )


def test_outdated_record_is_not_used_while_its_tombstone_cannot_be_written():
    member = Member()
    job_id, find = member.ids[0], partial(Archive.find, job_ids=member.ids[:1])
    outdated = member.archive.perform(find)
    recall = member.defer(c.RequeueJob(job_id))
    member.archive.has_space = False
    member.entry((0, recall))
    assert not member.archive.perform(find).records

    member.call(c.DeleteJob(job_id))
    member.move_all()
    member.entry((member.session, c.RequeueJob(job_id)))
    command = recalls.Recall(member.store, *member.outcome.deferred).command([outdated])
    assert (command.numbers, command.missing) == ((), (job_id,))


def test_expired_record_is_not_read_or_recalled_before_it_is_removed(monkeypatch):
    monkeypatch.setattr(archives, "COPY_BYTES", 1)
    member = Member()
    member.advance(StoreLimits().succeeded_ttl_ms)
    member.session = member.open()
    assert "removing expired jobs" in member.call(c.DeleteJobs(member.ids))[2]
    assert member.query("job", job_id=member.ids[0]) is None


def test_recall_has_only_as_many_records_as_fit_into_one_message(monkeypatch):
    monkeypatch.setattr(recalls, "RECALL_BYTES_MAX", 1)
    member = Member()
    assert member.defer(c.DeleteJobs(member.ids)).numbers == (1,)


def test_batch_shows_a_callback_without_a_state_if_its_record_is_missing():
    member = Member()
    batch_id, ids, callbacks = member.do(
        c.EnqueueBatch(name="batch", jobs=(JOB,), callbacks=(JOB._replace(on="any"),))
    )
    member.do(c.DeleteJobs(ids))
    member.do(c.DeleteJobs(callbacks))
    member.move_all()
    assert member.query("batch", batch_id=batch_id)["callbacks"][0]["state"] == "Deleted"
    member.archive.uncover([*range(1, member.store.history.last + 1)])
    assert not member.query("batch", batch_id=batch_id)["callbacks"][0]["state"]


def test_recall_that_arrives_after_the_history_was_deleted_loads_no_job():
    member = Member(careful=True)
    recall = member.defer(c.RestoreJob(member.ids[0]))
    member.do(c.ConfigureHistory(max_bytes=0))
    member.entry((0, recall))
    assert member.ids[0] not in member.store.jobs


def test_recall_does_not_replace_a_job_that_got_its_id_meanwhile():
    member = Member(careful=True)
    job_id = member.ids[0]
    recall = member.defer(c.SetJobParameter(job_id, "name", "value"))
    member.do(c.CreateJob(job_id, "other", b"", "default", (), 60_000))
    member.entry((0, recall))
    assert member.job(job_id).spec.task == "other"
