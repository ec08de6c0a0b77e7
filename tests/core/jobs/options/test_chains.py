"""Chains with unique keys: a job never loses the continuation that was enqueued with it."""

import pytest

from quorker_core.jobs.commands import catalogue as c
from tests.support.store_and_model import RestartingPair

PLAIN, FIRST, LATER = c.NewJob("first"), c.NewJob("first", unique_key="a"), c.NewJob("later", unique_key="b")


def after(position, job=LATER):
    return job._replace(parent_id=f"#{position}")


@pytest.mark.parametrize(
    ("existing", "chain"),
    [
        ((LATER,), (PLAIN, after(0))),
        ((PLAIN, after(0)), (FIRST, after(0))),
        ((FIRST, after(0)), (FIRST, after(0, PLAIN), after(1))),
        ((LATER,), (FIRST, FIRST, after(1))),
        ((PLAIN,), (PLAIN, after(0), PLAIN, after(2))),
        ((PLAIN,), (LATER, after(0))),
    ],
)
@pytest.mark.parametrize("level", [8, 9])
def test_chain_is_refused_if_only_a_later_job_is_a_duplicate(existing, chain, level):
    pair = RestartingPair(level)
    ids = pair.do(c.EnqueueJobs(existing))
    assert (pair.do(c.EnqueueJobs(chain)) == "key_held") == (level == 9)
    assert ({*pair.store.jobs} == {*ids}) == (level == 9)


@pytest.mark.parametrize("level", [8, 9])
def test_continuation_of_an_existing_job_merges_only_into_a_job_that_waits_for_it(level):
    pair = RestartingPair(level)
    one, other = pair.do(c.EnqueueJobs((PLAIN, PLAIN)))
    of_one, of_other = LATER._replace(parent_id=one), LATER._replace(parent_id=other)
    assert (pair.do(c.EnqueueJobs((of_one, of_other))) == "key_held") == (level == 9)
    ids = pair.do(c.EnqueueJobs((of_one,)))
    assert pair.do(c.EnqueueJobs((of_one,))) == ids
    assert pair.do(c.EnqueueJobs((of_other,))) == ("key_held" if level == 9 else ids)
    pair.do(c.DeleteJob(other))
    assert pair.do(c.EnqueueJobs((of_other._replace(on="any"),))) == ids


def test_chains_of_a_batch_cannot_share_only_a_later_job():
    assert RestartingPair().do(c.EnqueueBatch("b", (PLAIN, after(0), PLAIN, after(2)))) == "key_held"


def test_chain_whose_first_jobs_exist_is_continued_or_returned():
    pair = RestartingPair()
    (first,) = pair.do(c.EnqueueJobs((FIRST,)))
    ids = pair.do(c.EnqueueJobs((FIRST, after(0))))
    assert ids[0] == first
    assert pair.do(c.EnqueueJobs((FIRST, after(0)))) == ids
    assert pair.do(c.EnqueueJobs((FIRST, after(0), after(1, PLAIN))))[:2] == ids


def test_command_may_have_the_same_chain_twice():
    ids = RestartingPair().do(c.EnqueueJobs((FIRST, after(0), FIRST, after(2))))
    assert ids[:2] == ids[2:]


@pytest.mark.parametrize(
    ("existing", "chain"),
    [
        ((FIRST, LATER), (FIRST, after(0))),
        ((FIRST, PLAIN, after(1)), (FIRST, after(0))),
        ((FIRST,), (FIRST, LATER, after(0))),
        ((FIRST,), (FIRST, after(0, FIRST))),
    ],
)
@pytest.mark.parametrize("level", [9, 10])
def test_chain_of_duplicates_is_refused_if_they_do_not_wait_for_each_other(existing, chain, level):
    pair = RestartingPair(level)
    pair.do(c.EnqueueJobs(existing))
    assert (pair.do(c.EnqueueJobs(chain)) == "key_held") == (level == 10)


@pytest.mark.parametrize("level", [9, 10])
def test_repeated_chain_is_refused_only_after_its_continuation_was_released_by_hand(level):
    pair = RestartingPair(level)
    ids = pair.do(c.EnqueueJobs((FIRST, after(0))))
    assert pair.do(c.EnqueueJobs((FIRST, after(0)))) == ids
    pair.do(c.RequeueJob(ids[1]))
    for chain in ((FIRST, after(0)), (LATER._replace(parent_id=ids[0]),)):
        assert (pair.do(c.EnqueueJobs(chain)) == "key_held") == (level == 10)
