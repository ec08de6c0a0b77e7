"""Where a restored cluster begins, and how members of different restores recognize each other."""

from dataclasses import replace

import pytest

from quorker_core.errors import InvalidInput
from quorker_core.jobs.commands.catalogue import CompleteJob, EnqueueJobs, FetchJobs, OpenSession, SetJobState
from quorker_core.jobs.commands.new_job import NewJob
from quorker_core.jobs.store import JobStore
from quorker_core.member.restore import (
    CLOCK_ORIGIN_WT,
    ENTRIES_PER_MS,
    PLACEHOLDER_INDEX,
    RESTORE_KEY,
    START_INDEXES,
    Position,
    RestoreMark,
    begin_anew,
    clock_position,
    first_position,
    is_placeholder,
    mark_of,
    pause_all,
    placeholder_for,
)
from quorker_core.wire.handshake import PeerIdentity
from tests.support.lone_store import LoneStore

DAY_MS = 86_400_000
NOW = CLOCK_ORIGIN_WT + 700 * DAY_MS
END_OF_AN_EPOCH = CLOCK_ORIGIN_WT + 9 * START_INDEXES // ENTRIES_PER_MS - 1


def test_formula_for_the_epoch_and_log_index_of_a_restore_does_not_change():
    """Restores by different versions must be ordered too."""
    assert clock_position(1_800_000_000_000) == Position(39, 133_787_451_395)


@pytest.mark.parametrize("now", [NOW, END_OF_AN_EPOCH])
@pytest.mark.parametrize("later_ms", [1, 1000, 400 * DAY_MS])
@pytest.mark.parametrize(("first_epoch", "second_epoch"), [(0, 0), (5, 0), (33, 1)])
def test_later_restore_begins_after_every_index_of_an_earlier_restore(
    now, later_ms, first_epoch, second_epoch
):
    first = first_position(JobStore(epoch=first_epoch), 0, now)
    reached = Position(first.epoch, first.log_index + 30 * later_ms)
    assert first_position(JobStore(epoch=second_epoch), 0, now + later_ms) > reached


def test_explicit_epoch_is_raised_to_the_epoch_derived_from_the_clock():
    assert first_position(JobStore(), 0, NOW, epoch=2) == clock_position(NOW)


def test_backup_whose_epoch_is_ahead_of_the_clock_is_restored_in_the_next_epoch():
    assert first_position(JobStore(epoch=200), 0, NOW).epoch == 201


def test_clock_before_the_backup_is_refused_unless_an_epoch_is_given():
    with pytest.raises(InvalidInput, match="86400 s before the time when the backup was made"):
        first_position(JobStore(), NOW + DAY_MS, NOW)
    assert first_position(JobStore(), NOW + DAY_MS, NOW, epoch=90).epoch == 90
    assert first_position(JobStore(), NOW + 5000, NOW) == clock_position(NOW)


def test_clock_beyond_the_last_epoch_is_refused():
    with pytest.raises(InvalidInput, match=r"year 2126.*correct the clock"):
        first_position(JobStore(), 0, NOW + 36_500 * DAY_MS)


def test_jobs_finish_if_a_restore_begins_at_a_lower_log_index():
    lone = LoneStore(careful=False)
    for _ in range(20):
        session = lone.do(OpenSession("old", 60_000))
    old_ids = lone.do(EnqueueJobs((NewJob("send"), NewJob("send"))), session)
    lone.do(FetchJobs(("default",), 1), session)
    begin_anew(lone.store, Position(40, 3))
    session = lone.do(OpenSession("new", 60_000))
    (new_id,) = lone.do(EnqueueJobs((NewJob("send"),)), session)
    for job_id, token, *_ in lone.do(FetchJobs(("default",), 3), session):
        lone.do(CompleteJob(job_id, token), session)
    store = JobStore.restore(lone.store.snapshot().chunks())
    assert new_id > max(old_ids)
    assert [store.jobs[each].state for each in (*old_ids, new_id)] == ["Succeeded"] * 3


def test_restored_store_and_the_placeholder_store_of_other_members_have_the_same_backup_id():
    store = JobStore()
    store.apply(5, b"")
    placeholder = placeholder_for(store)
    begin_anew(store, Position(40, 3))
    assert (is_placeholder(placeholder), is_placeholder(store)) == (True, False)
    assert mark_of(store) == RestoreMark(mark_of(placeholder).backup_id, 3)


def test_record_of_a_restore_is_ignored_if_a_client_has_overwritten_it():
    store = JobStore()
    store.collections.hashes.merge(RESTORE_KEY, {"backup_id": "9" * 30, "first_index": None})
    assert mark_of(store) == RestoreMark()


FOUNDER = PeerIdentity(restore_epoch=40, backup_id=7, first_index=1000)
WAITING = PeerIdentity(restore_epoch=None, backup_id=7)
EMPTY = PeerIdentity(restore_epoch=None)


@pytest.mark.parametrize(
    ("one", "other", "may_connect"),
    [
        (FOUNDER, WAITING, True),
        (WAITING, WAITING, True),
        (EMPTY, WAITING, True),
        (EMPTY, FOUNDER, True),
        (FOUNDER, PeerIdentity(restore_epoch=40), True),  # a member of 0.2.0 that has joined
        (FOUNDER, replace(FOUNDER, first_index=2000), False),
        (FOUNDER, replace(WAITING, backup_id=8), False),
        (WAITING, PeerIdentity(restore_epoch=0), False),
    ],
)
def test_members_can_share_a_log_only_if_they_come_from_the_same_restore(one, other, may_connect):
    assert (one.can_share_log(other), other.can_share_log(one)) == (may_connect, may_connect)


def test_pausing_all_queues_includes_the_queue_of_a_job_in_a_custom_state():
    lone = LoneStore()
    (job_id,) = lone.enqueue(NewJob("task", queue="mail", delay_ms=1000))
    lone.do(SetJobState(job_id, "Archived", "", ()))
    assert "mail" not in lone.store.queues
    pause_all(lone.store)
    assert lone.store.queues["mail"].paused


def test_new_store_at_the_index_of_a_placeholder_is_none():
    store = JobStore()
    store.apply(PLACEHOLDER_INDEX, b"")
    assert not is_placeholder(store)
