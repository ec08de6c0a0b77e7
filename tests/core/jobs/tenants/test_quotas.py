"""A quota counts every job that a command creates, also if the command frees a unique key."""

from itertools import product

import pytest

from quorker_core.jobs.commands import catalogue as c
from quorker_core.jobs.commands.bounds import UNTIL_START
from tests.support.store_and_model import Pair

pytestmark = pytest.mark.slow

OF_TENANT = c.NewJob("task", unique_key="key", start=c.StartOptions(tenant="a"))


def store_with_deleted_parent(level, quota):
    """The tenant has one waiting job. The parent still holds the unique key "old"."""
    pair = Pair(level)
    (parent,) = pair.jobs(1, unique_key="old", unique_ms=60_000)
    pair.do(c.DeleteJob(parent))
    pair.jobs(1, start=OF_TENANT.start)
    pair.do(c.SetRule("tenant", "a", waiting_max=quota))
    return pair, parent


def waiting(pair):
    return pair.store.queues.tenants.by_name["a"].waiting


@pytest.mark.parametrize(
    "command",
    [c.EnqueueJobs, c.EnqueueUnique, c.EnqueueFollowUps, lambda jobs: c.EnqueueBatch("batch", jobs)],
)
@pytest.mark.parametrize(("level", "expected"), [(7, 2), (8, 1)])
def test_job_that_gets_the_key_of_a_deleted_continuation_counts_from_level_8_on(command, level, expected):
    pair, parent = store_with_deleted_parent(level, quota=1)
    pair.do(command((c.NewJob("task", unique_key="key", parent_id=parent), OF_TENANT)))
    assert waiting(pair) == expected


@pytest.mark.parametrize(("level", "expected"), [(7, 2), (8, 1)])
def test_key_is_freed_because_the_command_evicts_the_parent(level, expected):
    pair, _ = store_with_deleted_parent(level, quota=1)
    pair.set_limits(max_jobs=4)
    continuation = c.NewJob("task", unique_key="key", parent_id="#0", on="any")
    pair.do(c.EnqueueJobs((c.NewJob("task", unique_key="old"), continuation, OF_TENANT)))
    assert waiting(pair) == expected


def test_command_is_refused_exactly_if_it_would_create_a_job_beyond_the_quota():
    _, parent = store_with_deleted_parent(8, quota=0)
    firsts = [
        c.NewJob("task", unique_key=key, unique_ms=window_ms, parent_id=parent_id)
        for key, window_ms in (("", 0), ("old", 0), ("key", 0), ("other", 1000))
        for parent_id in ("", parent)
    ]
    outcomes = set()
    for first, parent_id, on, window_ms in product(
        firsts, ("#0", "#1"), ("success", "any"), (0, UNTIL_START, 1000)
    ):
        continuation = c.NewJob("task", unique_key="key", unique_ms=window_ms, parent_id=parent_id, on=on)
        command = c.EnqueueJobs((first, first._replace(parent_id=""), continuation, OF_TENANT))
        (free, _), (limited, _) = (store_with_deleted_parent(8, quota) for quota in (0, 1))
        free.do(command)
        assert (limited.do(command) == "over_quota") == (waiting(free) == 2), command
        outcomes.add(waiting(free))
    assert outcomes == {1, 2}
