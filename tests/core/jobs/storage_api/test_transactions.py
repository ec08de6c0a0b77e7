"""Transactions of storage API calls: all or nothing, in order, with a value for each."""

from dataclasses import replace
from typing import Any

import pytest

from quorker_core.jobs.commands.catalogue import (
    AckFetched,
    AddToQueue,
    AddToSet,
    CreateJob,
    ExpireJob,
    FetchNext,
    HashFieldIs,
    IncrementCounter,
    JobInState,
    JobMissing,
    LeaseHeld,
    LockHeld,
    Precondition,
    SetHolds,
    SetJobState,
    SetRangeInHash,
    StorageCall,
    Transaction,
    TryLock,
)
from quorker_core.jobs.levels import LEVELS, NEWEST
from quorker_core.jobs.records.limits import StoreLimits
from quorker_core.jobs.storage_api.handlers import call_alone, set_range_in_hash
from tests.support.lone_store import LoneStore


@pytest.fixture
def lone() -> LoneStore:
    return LoneStore()


def create(job_id: str) -> CreateJob:
    return CreateJob(job_id, "t", b"", "default", (), 10**6)


def batch(lone: LoneStore, *ops: StorageCall, given: tuple[Precondition, ...] = ()) -> Any:
    return lone.reply(Transaction(given, ops))


def test_transaction_returns_the_results_of_its_calls_in_order(lone: LoneStore) -> None:
    values = lone.do(
        Transaction(
            (),
            (
                create("a"),
                SetJobState("a", "Enqueued", "", ()),
                AddToQueue("default", "a"),
                IncrementCounter("k", 5),
                SetJobState("ghost", "X", "", ()),
                TryLock("r", "me", 100),
                FetchNext(("default",)),
            ),
        )
    )
    assert values[:5] == ("a", True, None, 5, False)
    token = values[6][2]
    assert values[6][:2] == ("a", "default")
    assert values[5] < token


def test_calls_in_a_transaction_see_the_effects_of_earlier_calls(lone: LoneStore) -> None:
    _, made = lone.do(Transaction((), (IncrementCounter("k", 1), IncrementCounter("k", 1))))
    assert made == 2


def test_empty_transaction_succeeds(lone: LoneStore) -> None:
    assert lone.do(Transaction((), ())) == ()


def test_failed_precondition_changes_nothing(lone: LoneStore) -> None:
    before = lone.store.collections.view()
    reply = batch(lone, create("a"), AddToSet("s", "v"), given=(JobMissing("b"), JobInState("a", ("",))))
    assert reply[:2] == (1, "precondition_failed")
    assert reply[2].startswith("1: ")
    assert lone.store.jobs == {}
    assert lone.store.collections.view() == before


def prepared(lone: LoneStore) -> tuple[int, int]:
    """Fills the store; returns the tokens of a lock and of a lease."""
    lone.do(
        Transaction(
            (), (create("a"), SetJobState("a", "Enqueued", "", ()), AddToQueue("default", "a"), create("b"))
        )
    )
    lone.do(Transaction((), (SetRangeInHash("h", (("f", "v"), ("null", None))), AddToSet("s", "v"))))
    lock = lone.do(TryLock("r", "me", 100))
    return lock, lone.do(FetchNext(("default",)))[2]


def test_transaction_applies_if_its_preconditions_hold(lone: LoneStore) -> None:
    lock, lease = prepared(lone)
    holding: tuple[Precondition, ...] = (
        JobInState("a", ("Processing", "Enqueued")),
        JobInState("b", ("",)),
        JobMissing("c"),
        LockHeld("r", lock),
        LeaseHeld(lease),
        HashFieldIs("h", "f", "v"),
        HashFieldIs("h", "null", None),
        HashFieldIs("h", "none", None),
        HashFieldIs("no", "none", None),
        SetHolds("s", "v"),
        SetHolds("s", "w", False),
        SetHolds("no", "v", False),
    )
    assert batch(lone, given=holding) == (0, ())


def test_transaction_is_refused_if_a_precondition_does_not_hold(lone: LoneStore) -> None:
    lock, lease = prepared(lone)
    failing: tuple[Precondition, ...] = (
        JobInState("a", ("Processing",)),
        JobInState("c", ("",)),
        JobMissing("a"),
        LockHeld("r", lock + 1),
        LockHeld("s", lock),
        LeaseHeld(lease + 1),
        HashFieldIs("h", "f", "w"),
        HashFieldIs("h", "f", None),
        SetHolds("s", "w"),
        SetHolds("s", "v", False),
    )
    for precondition in failing:
        assert batch(lone, create("c"), given=(precondition,))[1] == "precondition_failed", precondition
    assert "c" not in lone.store.jobs
    lone.do(AckFetched(lease))
    assert batch(lone, given=(LeaseHeld(lease),))[1] == "precondition_failed"


def test_expired_lock_does_not_count_as_held(lone: LoneStore) -> None:
    lock, _ = prepared(lone)
    lone.advance(100)
    assert batch(lone, given=(LockHeld("r", lock),))[1] == "precondition_failed"


def test_invalid_call_refuses_the_whole_transaction(lone: LoneStore) -> None:
    """All bounds are checked first."""
    bad = AddToSet("", "v")
    assert batch(lone, create("a"), bad)[1] == "bad_command"
    assert lone.store.jobs == {}


def test_transaction_without_capacity_for_all_jobs_creates_none() -> None:
    lone = LoneStore(StoreLimits(max_jobs=1))
    assert batch(lone, AddToSet("s", "v"), create("a"), create("b"))[1] == "store_full"
    assert lone.store.jobs == {}
    assert lone.store.collections.sets.size("s") == 0


def test_transaction_that_would_exceed_the_queue_limit_changes_nothing() -> None:
    lone = LoneStore(StoreLimits(max_queues=1))
    assert batch(lone, create("a"), AddToQueue("one", "a"), AddToQueue("two", "a"))[1] == "store_full"
    assert lone.store.jobs == {}


@pytest.mark.parametrize(("level", "answer"), [(3, "store_full"), (NEWEST, "b")])
def test_finishing_jobs_works_in_a_full_store(level: int, answer: str) -> None:
    """At the newest level, the finished job is then evicted for a new one."""
    lone = LoneStore(StoreLimits(max_state_bytes=500), level=level)
    lone.do(replace(create("a"), args=b"x" * 500))
    done = (SetJobState("a", "Succeeded", "", ()), IncrementCounter("stats:succeeded", 1), ExpireJob("a", 5))
    assert lone.reply(create("b"))[1] == "store_full"
    assert batch(lone, *done)[0] == 0
    assert lone.reply(create("b"))[1] == answer


def test_detail_of_a_failed_precondition_is_bounded(lone: LoneStore) -> None:
    reply = batch(lone, given=(HashFieldIs("h", "f", "v" * 200_000),))
    assert len(reply[2]) <= 1000


def test_storage_api_calls_have_one_common_handler() -> None:
    handlers = [LEVELS[NEWEST].handlers[op] for op in range(1, 34)]  # 34 is the kernel's `Maintain`
    assert [each for each in handlers if each is not call_alone] == [set_range_in_hash]
