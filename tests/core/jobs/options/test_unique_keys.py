"""The store says whether a unique key returned an existing job, and keeps that job."""

import pytest

from quorker_core.jobs.commands.catalogue import DeleteJob, EnqueueUnique, NewJob
from quorker_core.jobs.records.limits import StoreLimits
from tests.support.lone_store import LoneStore

DAY = 86_400_000
A, B, WITHOUT_KEY = NewJob("t", unique_key="a"), NewJob("t", unique_key="b"), NewJob("t")


def test_reply_says_which_jobs_existed():
    lone = LoneStore()
    (first,) = lone.enqueue(A)
    ids, existed = lone.do(EnqueueUnique((A, B, WITHOUT_KEY, B)))
    assert existed == (True, False, False, True)
    assert (ids[0], ids[3]) == (first, ids[1])


def test_only_one_of_two_commands_in_an_entry_creates_the_job():
    replies = LoneStore().entry((0, EnqueueUnique((A,))), (0, EnqueueUnique((A,))))
    assert [existed for _, (_, existed) in replies] == [(False,), (True,)]


def test_enqueue_creates_a_new_job_once_the_unique_key_has_expired():
    lone = LoneStore()
    command = EnqueueUnique((A._replace(unique_ms=10),))
    lone.do(command)
    lone.advance(10)
    assert lone.do(command)[1] == (False,)


def test_unique_enqueue_is_refused_by_a_full_store_like_any_enqueue():
    assert LoneStore(StoreLimits(max_jobs=1)).reply(EnqueueUnique((A, B)))[1] == "store_full"


@pytest.mark.parametrize("level", [3, 4])
def test_older_levels_refuse_the_enqueue_unique_command(level):
    lone = LoneStore(level=level)
    assert lone.reply(EnqueueUnique((A,)))[1] == "bad_command"
    assert not lone.store.jobs


@pytest.mark.parametrize(("level", "retention_ms", "is_kept"), [(5, 0, True), (5, DAY, False), (4, 0, False)])
def test_ended_job_is_kept_while_it_holds_its_unique_key_unless_it_has_its_own_retention(
    level, retention_ms, is_kept
):
    lone = LoneStore(level=level)
    weekly = A._replace(unique_ms=7 * DAY, retention_ms=retention_ms)
    (job_id,) = lone.enqueue(weekly)
    lone.do(DeleteJob(job_id))
    lone.pass_time(7 * DAY - 1)
    assert lone.enqueue(weekly) == (job_id,)
    assert (job_id in lone.store.jobs) == is_kept
    lone.pass_time(1)
    assert job_id not in lone.store.jobs
