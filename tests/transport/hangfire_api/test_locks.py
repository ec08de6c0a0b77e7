"""Distributed locks: those of sessions, with waiting, and leased ones of named owners."""

from collections.abc import Awaitable, Callable
from typing import TypeAlias

import pytest
import trio
import trio.testing

from quorker_core.errors import InvalidInput, NotApplied, Rejected
from quorker_core.jobs.commands.catalogue import ReleaseLock
from quorker_transport.hangfire_api.records import DistributedLockTimeout
from quorker_transport.hangfire_api.storage import StorageConnection

pytestmark = [pytest.mark.slow, pytest.mark.trio]

Advance: TypeAlias = Callable[[int], Awaitable[None]]
LEASE_MS = 120_000


async def test_lock_is_exclusive_across_connections(
    storage: StorageConnection, other: StorageConnection
) -> None:
    async with await storage.acquire_distributed_lock("jobs", 1):
        with pytest.raises(DistributedLockTimeout) as refusal:
            await other.acquire_distributed_lock("jobs", 0.01)
    assert refusal.value.resource == "jobs"
    assert isinstance(refusal.value, NotApplied)


async def test_released_lock_can_be_acquired_at_once(
    storage: StorageConnection, other: StorageConnection
) -> None:
    async with await storage.acquire_distributed_lock("jobs", 1) as first:
        pass
    async with await other.acquire_distributed_lock("jobs", 0) as second:
        assert second.token > first.token


async def test_acquiring_a_held_lock_with_a_timeout_of_zero_fails_at_once(
    storage: StorageConnection, other: StorageConnection
) -> None:
    async with await storage.acquire_distributed_lock("jobs", 0):
        with pytest.raises(DistributedLockTimeout):
            await other.acquire_distributed_lock("jobs", 0)


async def test_locks_of_different_resources_are_independent(
    storage: StorageConnection, other: StorageConnection
) -> None:
    async with await storage.acquire_distributed_lock("a", 0), await other.acquire_distributed_lock("b", 0):
        pass


async def test_lock_is_not_reentrant(storage: StorageConnection) -> None:
    async with await storage.acquire_distributed_lock("jobs", 0):
        with pytest.raises(DistributedLockTimeout):
            await storage.acquire_distributed_lock("jobs", 0.01)


async def test_waiters_get_the_lock_in_order(storage: StorageConnection, other: StorageConnection) -> None:
    order: list[int] = []

    async def wait_in_line(connection: StorageConnection, number: int) -> None:
        async with await connection.acquire_distributed_lock("jobs", 10):
            order.append(number)

    async with trio.open_nursery() as nursery, await storage.acquire_distributed_lock("jobs", 0):
        for number, connection in enumerate([other, storage, other]):
            nursery.start_soon(wait_in_line, connection, number)
            await trio.testing.wait_all_tasks_blocked()
        assert order == []
    assert order == [0, 1, 2]


async def test_waiter_that_timed_out_is_skipped(storage: StorageConnection, other: StorageConnection) -> None:
    async with await storage.acquire_distributed_lock("jobs", 0):
        with pytest.raises(DistributedLockTimeout):
            await other.acquire_distributed_lock("jobs", 0.01)
    async with await storage.acquire_distributed_lock("jobs", 0):
        pass


async def test_cancelled_waiter_is_skipped(storage: StorageConnection, other: StorageConnection) -> None:
    async with await storage.acquire_distributed_lock("jobs", 0):
        with trio.move_on_after(0.01) as scope:
            await other.acquire_distributed_lock("jobs", 10)
        assert scope.cancelled_caught
    async with await storage.acquire_distributed_lock("jobs", 0):
        pass


async def test_acquisition_cancelled_before_it_starts_holds_nothing(
    storage: StorageConnection, other: StorageConnection
) -> None:
    with trio.CancelScope() as scope:
        scope.cancel()
        await storage.acquire_distributed_lock("jobs", 1)
    assert scope.cancelled_caught
    async with await other.acquire_distributed_lock("jobs", 0):
        pass


async def test_cancelling_the_with_block_of_a_lock_releases_the_lock(
    storage: StorageConnection, other: StorageConnection
) -> None:
    with trio.CancelScope() as scope:
        async with await storage.acquire_distributed_lock("jobs", 0):
            scope.cancel()
            await trio.sleep_forever()
    async with await other.acquire_distributed_lock("jobs", 0):
        pass


async def test_releasing_a_lock_twice_does_not_release_the_lock_of_the_next_owner(
    storage: StorageConnection, other: StorageConnection
) -> None:
    lock = await storage.acquire_distributed_lock("jobs", 0)
    await lock.release()
    next_lock = await other.acquire_distributed_lock("jobs", 0)
    await lock.release()
    with pytest.raises(DistributedLockTimeout):
        await storage.acquire_distributed_lock("jobs", 0)
    await next_lock.release()


async def test_open_session_keeps_its_lock(
    storage: StorageConnection, other: StorageConnection, advance: Advance
) -> None:
    async with await storage.acquire_distributed_lock("jobs", 0):
        await advance(7 * 24 * 3600 * 1000)
        with pytest.raises(DistributedLockTimeout):
            await other.acquire_distributed_lock("jobs", 0)


async def test_lock_survives_a_restart(
    storage: StorageConnection, other: StorageConnection, restart: Callable[[], Awaitable[None]]
) -> None:
    async with await storage.acquire_distributed_lock("jobs", 0):
        await restart()
        with pytest.raises(DistributedLockTimeout):
            await other.acquire_distributed_lock("jobs", 0)
    async with await other.acquire_distributed_lock("jobs", 0):
        pass


async def test_transaction_holds_its_lock_until_the_commit(
    storage: StorageConnection, other: StorageConnection
) -> None:
    async with storage.create_write_transaction() as transaction:
        await transaction.acquire_distributed_lock("jobs", 0)
        transaction.increment_counter("a")
        with pytest.raises(DistributedLockTimeout):
            await other.acquire_distributed_lock("jobs", 0)
        assert await transaction.commit() == [1]
        async with await other.acquire_distributed_lock("jobs", 0):
            pass


async def test_abandoned_transaction_releases_its_lock(
    storage: StorageConnection, other: StorageConnection
) -> None:
    async with storage.create_write_transaction() as transaction:
        await transaction.acquire_distributed_lock("jobs", 0)
        transaction.increment_counter("a")
    async with await other.acquire_distributed_lock("jobs", 0):
        pass
    assert await storage.get_counter("a") == 0


async def test_invalid_acquisitions_are_refused(storage: StorageConnection) -> None:
    with pytest.raises(InvalidInput):
        await storage.acquire_distributed_lock("", 1)
    with pytest.raises(InvalidInput):
        await storage.acquire_distributed_lock("jobs", -1)


# Leased locks of named owners ---------------------------------------------------------------------


async def test_try_lock_by_the_current_owner_succeeds_with_the_same_token(
    storage: StorageConnection, other: StorageConnection
) -> None:
    token = await storage.try_lock("jobs", "a", LEASE_MS)
    assert token > 0
    assert await other.try_lock("jobs", "b", LEASE_MS) == 0
    assert await other.try_lock("jobs", "a", LEASE_MS) == token


async def test_lease_ends_exactly_on_time(storage: StorageConnection, advance: Advance) -> None:
    first = await storage.try_lock("jobs", "a", LEASE_MS)
    await advance(LEASE_MS - 1)
    assert await storage.try_lock("jobs", "b", LEASE_MS) == 0
    await advance(1)
    assert await storage.try_lock("jobs", "b", LEASE_MS) > first


async def test_renewal_never_shortens_a_lease(storage: StorageConnection, advance: Advance) -> None:
    await storage.try_lock("jobs", "a", LEASE_MS)
    await storage.try_lock("jobs", "a", 1)
    await advance(LEASE_MS - 1)
    assert await storage.try_lock("jobs", "b", LEASE_MS) == 0


async def test_former_owner_cannot_renew(storage: StorageConnection, advance: Advance) -> None:
    await storage.try_lock("jobs", "a", LEASE_MS)
    await advance(LEASE_MS)
    await storage.try_lock("jobs", "b", LEASE_MS)
    assert await storage.try_lock("jobs", "a", LEASE_MS) == 0


async def test_only_the_owner_unlocks(storage: StorageConnection) -> None:
    await storage.try_lock("jobs", "a", LEASE_MS)
    assert not await storage.unlock("jobs", "b")
    assert await storage.unlock("jobs", "a")
    assert not await storage.unlock("jobs", "a")


async def test_maintenance_drops_expired_locks(storage: StorageConnection, advance: Advance) -> None:
    await storage.try_lock("jobs", "a", LEASE_MS)
    await advance(LEASE_MS)
    await storage.maintain(LEASE_MS)
    assert (await storage.connection.query("lock", {"resource": "jobs"})).value is None


async def test_lock_whose_lease_has_expired_is_granted_to_a_waiting_caller(
    storage: StorageConnection, other: StorageConnection, advance: Advance
) -> None:
    await storage.try_lock("jobs", "a", LEASE_MS)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(other.acquire_distributed_lock, "jobs", 10)
        await trio.testing.wait_all_tasks_blocked()
        await advance(LEASE_MS)
    assert await storage.try_lock("jobs", "a", LEASE_MS) == 0


async def test_lease_out_of_bounds_is_refused(storage: StorageConnection) -> None:
    with pytest.raises(InvalidInput):
        await storage.try_lock("jobs", "a", 2**62)
    with pytest.raises(InvalidInput):
        await storage.maintain(2**62)
    assert await storage.try_lock("jobs", "a", 2**40) > 0
    await storage.maintain(2**40)


async def test_transaction_fails_to_commit_if_it_has_lost_its_lock(
    storage: StorageConnection, other: StorageConnection
) -> None:
    transaction = storage.create_write_transaction()
    await transaction.acquire_distributed_lock("jobs", 0)
    transaction.increment_counter("a")
    held = (await storage.connection.query("lock", {"resource": "jobs"})).value
    await storage.connection.submit(ReleaseLock("jobs", held["token"]))
    async with await other.acquire_distributed_lock("jobs", 0):
        with pytest.raises(Rejected, match="precondition_failed"):
            await transaction.commit()
    assert await storage.get_counter("a") == 0


async def no_leader(*args, **options):
    raise NotApplied("no leader")


async def test_caller_whose_wait_for_a_lock_fails_is_removed_from_the_waiters(storage, other, monkeypatch):
    async with await storage.acquire_distributed_lock("jobs", 0):
        with monkeypatch.context() as outage:
            outage.setattr(type(other.connection), "query", no_leader)
            with pytest.raises(NotApplied, match="no leader"):
                await other.acquire_distributed_lock("jobs", 60)
    assert (await storage.connection.query("lock", {"resource": "jobs"})).value is None
