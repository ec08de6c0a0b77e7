"""Write transactions: all or nothing, in order, with a value for each operation."""

from collections.abc import Awaitable, Callable
from typing import Any, TypeAlias

import pytest

from quorker_core.errors import InvalidInput, Rejected
from quorker_core.jobs.commands.catalogue import Precondition
from quorker_core.jobs.storage_api.commands import OPERATIONS_MAX, PRECONDITIONS_MAX
from quorker_core.jobs.storage_api.handlers import PARAMETERS_MAX
from quorker_core.session import COMMAND_BYTES_MAX
from quorker_transport.hangfire_api.records import (
    HashFieldIs,
    Invocation,
    JobInState,
    JobMissing,
    LeaseHeld,
    LockHeld,
    SetHolds,
    State,
    TransactionClosed,
)
from quorker_transport.hangfire_api.storage import StorageConnection
from quorker_transport.hangfire_api.transaction import WriteTransaction
from tests.support.documented_limits import reaches

pytestmark = [pytest.mark.slow, pytest.mark.trio]

NewJob: TypeAlias = Callable[..., Awaitable[str]]
MONTH_MS = 30 * 24 * 3600 * 1000


async def test_writes_are_invisible_before_the_commit(storage: StorageConnection, new_job: NewJob) -> None:
    job_id = await new_job()
    transaction = storage.create_write_transaction()
    transaction.set_job_state(job_id, State("Enqueued"))
    transaction.add_to_queue("default", job_id)
    assert await storage.get_state_data(job_id) is None
    assert await storage.monitoring.enqueued_count("default") == 0
    await transaction.commit()
    found = await storage.get_state_data(job_id)
    assert found is not None
    assert found.name == "Enqueued"
    assert await storage.monitoring.enqueued_count("default") == 1


async def test_second_commit_is_refused(storage: StorageConnection) -> None:
    transaction = storage.create_write_transaction()
    transaction.increment_counter("k")
    await transaction.commit()
    with pytest.raises(TransactionClosed):
        await transaction.commit()
    with pytest.raises(TransactionClosed):
        transaction.increment_counter("k")
    assert await storage.get_counter("k") == 1


async def test_leaving_the_with_block_discards_an_uncommitted_transaction(storage: StorageConnection) -> None:
    async with storage.create_write_transaction() as transaction:
        transaction.increment_counter("k")
    with pytest.raises(TransactionClosed):
        await transaction.commit()
    assert await storage.get_counter("k") == 0


async def test_empty_commit_sends_nothing(storage: StorageConnection, operations: set[int]) -> None:
    transaction = storage.create_write_transaction()
    assert await transaction.commit() == []
    assert operations == set()
    with pytest.raises(TransactionClosed):
        await transaction.commit()


async def test_commit_sends_all_operations_together(storage: StorageConnection) -> None:
    transaction = storage.create_write_transaction()
    for _ in range(10):
        transaction.increment_counter("k")
    before = (await storage.connection.status()).applied_index
    await transaction.commit()
    assert 1 <= (await storage.connection.status()).applied_index - before < 10


async def test_operations_keep_their_order_and_return_values(storage: StorageConnection) -> None:
    transaction = storage.create_write_transaction()
    transaction.add_to_set("k", "a")
    transaction.remove_set("k")
    transaction.add_to_set("k", "b")
    transaction.insert_to_list("k", "x")
    transaction.insert_to_list("k", "y")
    assert await transaction.commit() == [True, True, True, 1, 2]
    assert await storage.get_all_items_from_set("k") == {"b"}


async def test_job_created_in_a_transaction_has_its_id_at_once(storage: StorageConnection) -> None:
    transaction = storage.create_write_transaction()
    job_id = transaction.create_job(Invocation("send", b"1"), {"a": "1"}, MONTH_MS)
    transaction.set_job_state(job_id, State("Enqueued"))
    transaction.set_job_parameter(job_id, "b", "2")
    assert await storage.get_job_data(job_id) is None
    assert await transaction.commit() == [job_id, True, True]
    found = await storage.get_job_data(job_id)
    assert found is not None
    assert (found.state, found.parameters) == ("Enqueued", {"a": "1", "b": "2"})


async def test_transaction_commits_if_its_preconditions_hold(
    storage: StorageConnection, new_job: NewJob
) -> None:
    job_id, fresh = await new_job(state="Enqueued", queue="default"), await new_job()
    fetched = await storage.fetch_next_job(["default"])
    token = await storage.try_lock("jobs", "me", 60_000)
    await storage.set_range_in_hash("h", {"a": "1"})
    transaction = storage.create_write_transaction()
    conditions: list[Precondition] = [
        JobInState(job_id, ("Enqueued", "Scheduled")),
        JobInState(fresh, ("",)),
        JobMissing("nothing"),
        LockHeld("jobs", token),
        LeaseHeld(fetched.token),
        HashFieldIs("h", "a", "1"),
        HashFieldIs("h", "b", None),
        SetHolds("s", "a", False),
    ]
    for condition in conditions:
        transaction.require(condition)
    transaction.increment_counter("k")
    assert await transaction.commit() == [1]


FAILING: dict[Precondition, str] = {
    JobInState("nothing", ("Enqueued",)): "job nothing is missing, or is in none of the states ['Enqueued']",
    LockHeld("jobs", 1): "the lock on 'jobs' (token 1) is lost",
    LeaseHeld(1): "the lease of the fetched job (token 1) is lost",
    HashFieldIs("h", "a", "1"): "the field 'a' of the hash 'h' is not '1'",
    SetHolds("s", "a", True): "the set 's' does not contain 'a'",
}


@pytest.mark.parametrize("condition", FAILING, ids=lambda condition: type(condition).__name__)
async def test_failed_precondition_changes_nothing(
    storage: StorageConnection, condition: Precondition
) -> None:
    transaction = storage.create_write_transaction()
    transaction.create_job(Invocation("send"), {}, MONTH_MS)
    transaction.increment_counter("k")
    transaction.require(JobMissing("nothing"))
    transaction.require(condition)
    with pytest.raises(Rejected) as refusal:
        await transaction.commit()
    assert refusal.value.reason == "precondition_failed"
    assert f"nothing was committed, because {FAILING[condition]}" in str(refusal.value)
    assert await storage.get_counter("k") == 0
    assert (await storage.monitoring.statistics())["jobs"] == 0
    with pytest.raises(TransactionClosed):
        await transaction.commit()


async def test_conditions_are_tested_without_an_operation(
    storage: StorageConnection, new_job: NewJob
) -> None:
    job_id = await new_job(state="Enqueued")
    passing, failing = storage.create_write_transaction(), storage.create_write_transaction()
    passing.require(JobInState(job_id, ["Enqueued"]))  # type: ignore[arg-type]
    failing.require(JobMissing(job_id))
    assert await passing.commit() == []
    with pytest.raises(Rejected, match=f"job {job_id} exists"):
        await failing.commit()


async def test_commit_after_a_lost_lease_names_the_job(storage: StorageConnection, new_job: NewJob) -> None:
    job_id = await new_job(queue="default")
    fetched = await storage.fetch_next_job("default")
    assert (await storage.maintain(0))["leases"] == 1
    transaction = storage.create_write_transaction()
    transaction.require(JobMissing("nothing"))
    transaction.remove_from_queue(fetched)
    with pytest.raises(Rejected, match=f"the lease of job {job_id} .* is lost") as refusal:
        await transaction.commit()
    assert refusal.value.reason == "precondition_failed"


async def test_string_is_one_value_of_a_range(storage: StorageConnection) -> None:
    transaction = storage.create_write_transaction()
    transaction.add_range_to_set("k", "abc")
    await transaction.commit()
    assert await storage.get_all_items_from_set("k") == {"abc"}


async def test_state_changes_no_queue_and_no_counter(storage: StorageConnection, new_job: NewJob) -> None:
    job_id = await new_job(state="Enqueued", queue="default")
    transaction = storage.create_write_transaction()
    transaction.set_job_state(job_id, State("Deleted"))
    await transaction.commit()
    assert (await storage.monitoring.statistics())["deleted"] == 0
    assert (await storage.fetch_next_job("default")).job_id == job_id


async def test_negative_position_does_not_count_from_the_end(storage: StorageConnection) -> None:
    filling, trimming = storage.create_write_transaction(), storage.create_write_transaction()
    filling.insert_to_list("k", "a")
    filling.add_to_set("k", "a")
    await filling.commit()
    assert await storage.get_range_from_list("k", 0, -1) == await storage.get_range_from_set("k", 0, -1) == []
    trimming.trim_list("k", 0, -1)
    await trimming.commit()
    assert await storage.get_list_count("k") == 0


async def test_fetched_job_outlives_its_expiry(storage: StorageConnection, new_job: NewJob) -> None:
    job_id = await new_job(queue="default")
    async with await storage.fetch_next_job("default"):
        transaction = storage.create_write_transaction()
        transaction.expire_job(job_id, 0)
        await transaction.commit()
        await storage.maintain(MONTH_MS)
    details = await storage.monitoring.job_details(job_id)
    assert details is not None
    assert details["expires_in_ms"] is None


WRONG: list[Callable[[WriteTransaction], Any]] = [
    lambda tx: tx.increment_counter(""),
    lambda tx: tx.increment_counter("k", -1),
    lambda tx: tx.decrement_counter(""),
    lambda tx: tx.add_to_set("", "a"),
    lambda tx: tx.add_to_set("k", None),  # type: ignore[arg-type]
    lambda tx: tx.add_to_set("k", "a", float("nan")),
    lambda tx: tx.add_range_to_set("", ["a"]),
    lambda tx: tx.add_range_to_set("k", [None]),  # type: ignore[list-item]
    lambda tx: tx.remove_from_set("", "a"),
    lambda tx: tx.remove_set(""),
    lambda tx: tx.expire_set("", 1),
    lambda tx: tx.expire_set("k", 2**41),
    lambda tx: tx.persist_set(""),
    lambda tx: tx.insert_to_list("", "a"),
    lambda tx: tx.remove_from_list("", "a"),
    lambda tx: tx.trim_list("", 0, 1),
    lambda tx: tx.trim_list("k", 0, 2**63),
    lambda tx: tx.expire_list("", 1),
    lambda tx: tx.persist_list(""),
    lambda tx: tx.set_range_in_hash("", {"a": "1"}),
    lambda tx: tx.set_range_in_hash("k", None),  # type: ignore[arg-type]
    lambda tx: tx.set_range_in_hash("k", {"a": 1}),  # type: ignore[dict-item]
    lambda tx: tx.remove_hash(""),
    lambda tx: tx.expire_hash("", 1),
    lambda tx: tx.persist_hash(""),
    lambda tx: tx.create_job(Invocation(""), {}, 1),
    lambda tx: tx.create_job(Invocation("send"), {"": "1"}, 1),
    lambda tx: tx.set_job_parameter("", "a", "1"),
    lambda tx: tx.set_job_parameter("id", "", "1"),
    lambda tx: tx.set_job_state("", State("Enqueued")),
    lambda tx: tx.set_job_state("id", State("")),
    lambda tx: tx.add_job_state("", State("Enqueued")),
    lambda tx: tx.expire_job("", 1),
    lambda tx: tx.expire_job("id", -1),
    lambda tx: tx.persist_job(""),
    lambda tx: tx.add_to_queue("", "id"),
    lambda tx: tx.add_to_queue("default", ""),
    lambda tx: tx.add_to_set("k", "\ud800"),
]


@pytest.mark.parametrize("wrong", range(len(WRONG)))
async def test_invalid_arguments_are_refused_at_once(storage: StorageConnection, wrong: int) -> None:
    transaction = storage.create_write_transaction()
    with pytest.raises(InvalidInput):
        WRONG[wrong](transaction)
    assert await transaction.commit() == []


@reaches("Encoded size of a transaction", COMMAND_BYTES_MAX)
async def test_oversized_transaction_is_refused_at_once(storage: StorageConnection) -> None:
    transaction = storage.create_write_transaction()
    for number in range(10):
        transaction.insert_to_list("k", str(number) * 250_000)
    with pytest.raises(
        InvalidInput,
        match=r"the command Transaction has 2500\d\d\d bytes: one command has at most 2359296; split it",
    ):
        await transaction.commit()
    assert await storage.get_all_items_from_list("k") == []


@reaches("Operations in a transaction", OPERATIONS_MAX)
async def test_transaction_with_too_many_operations_changes_nothing(storage: StorageConnection) -> None:
    async def count(times: int) -> None:
        transaction = storage.create_write_transaction()
        for _ in range(times):
            transaction.increment_counter("k")
        await transaction.commit()

    await count(OPERATIONS_MAX)
    with pytest.raises(InvalidInput, match="has 1,001 operations, and the limit is 1,000: split it"):
        await count(OPERATIONS_MAX + 1)
    assert await storage.get_counter("k") == OPERATIONS_MAX


@reaches("Conditions of a transaction", PRECONDITIONS_MAX)
async def test_transaction_with_too_many_conditions_changes_nothing(storage: StorageConnection) -> None:
    async def count(conditions: int) -> None:
        transaction = storage.create_write_transaction()
        for _ in range(conditions):
            transaction.require(JobMissing("nothing"))
        transaction.increment_counter("k")
        await transaction.commit()

    await count(PRECONDITIONS_MAX)
    with pytest.raises(InvalidInput, match="has 257 conditions, and the limit is 256: split it"):
        await count(PRECONDITIONS_MAX + 1)
    assert await storage.get_counter("k") == 1


@reaches("Parameters of a job", PARAMETERS_MAX)
async def test_parameter_without_room_is_not_dropped_silently(storage: StorageConnection) -> None:
    parameters = {str(number): "old" for number in range(PARAMETERS_MAX - 1)}
    job_id = await storage.create_expired_job(Invocation("send"), parameters, MONTH_MS)
    await storage.set_job_parameter(job_id, "last", "new")
    await storage.set_job_parameter(job_id, "0", "new")
    with pytest.raises(Rejected, match=r"too_many_parameters: .* 256 parameters, so 'more' was not set"):
        await storage.set_job_parameter(job_id, "more", "new")
    transaction = storage.create_write_transaction()
    transaction.set_job_parameter(job_id, "more", "new")
    assert await transaction.commit() == [False]
    found = [await storage.get_job_parameter(job_id, name) for name in ("0", "last", "more")]
    assert found == ["new", "new", None]


READS: list[Callable[[StorageConnection], Awaitable[Any]]] = [
    lambda storage: storage.get_all_items_from_set(""),
    lambda storage: storage.get_set_count(""),
    lambda storage: storage.get_set_count_limited([""], 1),
    lambda storage: storage.get_set_contains("", "a"),
    lambda storage: storage.get_set_contains("k", None),  # type: ignore[arg-type]
    lambda storage: storage.get_range_from_set("", 0, 1),
    lambda storage: storage.get_set_ttl(""),
    lambda storage: storage.get_all_entries_from_hash(""),
    lambda storage: storage.get_value_from_hash("", "a"),
    lambda storage: storage.get_value_from_hash("k", None),  # type: ignore[arg-type]
    lambda storage: storage.get_hash_count(""),
    lambda storage: storage.get_hash_ttl(""),
    lambda storage: storage.get_all_items_from_list(""),
    lambda storage: storage.get_range_from_list("", 0, 1),
    lambda storage: storage.get_list_count(""),
    lambda storage: storage.get_list_ttl(""),
    lambda storage: storage.get_counter(""),
    lambda storage: storage.get_job_data(""),
    lambda storage: storage.get_state_data(""),
    lambda storage: storage.get_job_parameter("", "a"),
    lambda storage: storage.get_job_parameter("id", ""),
    lambda storage: storage.set_job_parameter("", "a", "1"),
    lambda storage: storage.set_range_in_hash("", {}),
    lambda storage: storage.monitoring.job_details(""),
    lambda storage: storage.monitoring.enqueued_jobs("", 0, 1),
    lambda storage: storage.monitoring.enqueued_jobs("default", -1, 1),
    lambda storage: storage.monitoring.failed_jobs(0, -1),
    lambda storage: storage.monitoring.counts_by_date("everything"),
]


@pytest.mark.parametrize("wrong", range(len(READS)))
async def test_invalid_reads_are_refused(storage: StorageConnection, wrong: int) -> None:
    with pytest.raises(InvalidInput):
        await READS[wrong](storage)
