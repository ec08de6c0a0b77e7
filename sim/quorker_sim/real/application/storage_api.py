"""Makes the same random calls of the storage API on the cluster and on a store in memory.

The calls use keys of their own, so both must give the same answers, whatever else happens.
The functions that hold a fetch or a lock instead compete with other callers.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import nullcontext, suppress
from itertools import count
from typing import Final

import trio

from quorker.admin import changes
from quorker.admin.reads import run
from quorker_core.errors import Rejected
from quorker_core.jobs.commands.catalogue import RequeueFetched
from quorker_sim.cases.case import JobsKnobs
from quorker_sim.cases.lease_situations import FETCH_EVENTS
from quorker_sim.real.application.program import Planned, Program
from quorker_sim.real.application.timeline import AS_ASKED, RIGHT, must_raise, require
from quorker_sim.real.leases import Holder
from quorker_sim.real.phrase import mismatch
from quorker_sim.stories.ledger import fetch_of, lock_on
from quorker_sim.world.phrases import listed
from quorker_sim.world.randomness import Stream
from quorker_transport.connection import Connection
from quorker_transport.hangfire_api.records import (
    DistributedLockTimeout,
    Invocation,
    LeaseLost,
    ServerContext,
    State,
)
from quorker_transport.hangfire_api.storage import StorageConnection
from quorker_transport.hangfire_api.transaction import DistributedLock, LeasedJob, WriteTransaction
from quorker_transport.lease_watch import WATCH_SECONDS
from quorker_transport.member.memory import MemoryStore

HOUR_MS: Final = 3_600_000
FETCH_QUEUE: Final = "fetches"  # No worker serves this queue.
STORAGE_LOCK: Final = "hatch"
LONGEST_FETCH_MS: Final = 1_000  # No holder waits for the end of a longer lease.
_WRITES: Final[tuple[Callable[[WriteTransaction, str, str], None], ...]] = (
    lambda write, key, _: write.increment_counter(key),
    lambda write, key, _: write.decrement_counter(key, HOUR_MS),
    lambda write, key, value: write.add_to_set(key, value, len(value)),
    lambda write, key, value: write.add_range_to_set(key, (value, "z")),
    lambda write, key, value: write.remove_from_set(key, value),
    lambda write, key, _: write.remove_set(key),
    lambda write, key, _: write.expire_set(key, HOUR_MS),
    lambda write, key, _: write.persist_set(key),
    lambda write, key, value: write.insert_to_list(key, value),
    lambda write, key, value: write.remove_from_list(key, value),
    lambda write, key, _: write.trim_list(key, 0, 1),
    lambda write, key, _: write.expire_list(key, HOUR_MS),
    lambda write, key, _: write.persist_list(key),
    lambda write, key, value: write.set_range_in_hash(key, {value: key}),
    lambda write, key, _: write.remove_hash(key),
    lambda write, key, _: write.expire_hash(key, HOUR_MS),
    lambda write, key, _: write.persist_hash(key),
)
_READS: Final[tuple[Callable[[StorageConnection, str], Awaitable[object]], ...]] = (
    StorageConnection.get_counter,
    StorageConnection.get_all_items_from_set,
    StorageConnection.get_set_count,
    lambda storage, key: storage.get_set_contains(key, "x"),
    lambda storage, key: storage.get_set_count_limited([key], 2),
    lambda storage, key: storage.get_range_from_set(key, 0, 1),
    lambda storage, key: storage.get_first_by_lowest_score_from_set(key, 1, 9),
    lambda storage, key: storage.get_lowest_scores_from_set(key, 0, 9, 2),
    StorageConnection.get_all_items_from_list,
    StorageConnection.get_list_count,
    lambda storage, key: storage.get_range_from_list(key, 1, 2),
    StorageConnection.get_all_entries_from_hash,
    StorageConnection.get_hash_count,
    lambda storage, key: storage.get_value_from_hash(key, "x"),
)


async def _collections(storage: StorageConnection, key: str, draw: Stream) -> list[object]:
    await storage.set_range_in_hash(key, {"x": "first"})
    async with storage.create_write_transaction() as write:
        for _ in range(24):
            draw.choice(_WRITES)(write, key, draw.choice(("x", "yy")))
        await write.commit()
    ttls = (storage.get_set_ttl, storage.get_list_ttl, storage.get_hash_ttl)
    answers = [await read(storage, key) for read in _READS]
    return [*answers, await draw.choice(ttls)(key) > 0]


async def _job(storage: StorageConnection, queue: str, draw: Stream) -> list[object]:
    """Create a job in a queue that no worker serves, fetch it, and finish it."""
    invocation = Invocation("foreign", b"arguments", queue)
    job_id = await storage.create_expired_job(invocation, {"culture": "en"}, HOUR_MS)
    await storage.set_job_parameter(job_id, "user", queue)
    async with storage.create_write_transaction() as write:
        write.persist_job(job_id)
        write.set_job_state(job_id, State("Enqueued"))
        write.add_to_queue(queue, job_id)
        await write.commit()
    monitoring = storage.monitoring
    answers: list[object] = [
        await monitoring.enqueued_count(queue),
        len(await monitoring.enqueued_jobs(queue, 0, 5)),
    ]
    async with await storage.fetch_next_job([queue]) as fetched:
        answers += fetched.job_id == job_id, await fetched.renew(), await monitoring.fetched_count(queue)
        answers += (
            len(await monitoring.fetched_jobs(queue, 0, 5)),
            await monitoring.job_details(job_id) is None,
        )
        requeues = draw.below(2)
        answers.append(await (fetched.requeue() if requeues else fetched.remove_from_queue()))
    # Wait for a requeued job, because this process fetches nothing while an operator has paused it.
    fetch = storage.fetch_next_job if requeues and answers[-1] else storage.try_fetch_next_job
    again = await fetch([queue])
    async with again or nullcontext(), storage.create_write_transaction() as write:
        if again is not None:
            write.remove_from_queue(again)
        write.set_job_parameter(job_id, "culture", None)
        write.add_job_state(job_id, State("Noted"))
        write.set_job_state(job_id, State("Archived", "done", {"by": queue}))
        write.expire_job(job_id, HOUR_MS)
        await write.commit()
    data, state = await storage.get_job_data(job_id), await storage.get_state_data(job_id)
    details = data and (data.invocation, data.parameters), state and (state.name, dict(state.data))
    return [*answers, again is None, details, await storage.get_job_parameter(job_id, "user")]


async def _locks(storage: StorageConnection, resource: str, _: Stream) -> list[object]:
    answers: list[object] = []
    async with await storage.acquire_distributed_lock(resource, 1):
        answers.append(await storage.try_lock(resource, "rival", HOUR_MS) > 0)
    answers.append(await storage.try_lock(resource, "owner", HOUR_MS) > 0)
    with suppress(DistributedLockTimeout):
        async with storage.create_write_transaction() as write:
            await write.acquire_distributed_lock(resource, 0.05)
            answers.append("acquired twice")
    return [*answers, await storage.unlock(resource, "rival"), await storage.unlock(resource, "owner")]


async def _server(storage: StorageConnection, name: str, _: Stream) -> list[object]:
    await storage.announce_server(name, ServerContext(2, (name,)))
    await storage.heartbeat(name)
    monitoring = storage.monitoring
    for state in ("succeeded", "processing", "scheduled", "awaiting", "failed", "deleted"):
        await getattr(monitoring, f"{state}_jobs")(0, 3)  # Jobs of others are not compared.
    for state in ("succeeded_list", "processing", "scheduled", "awaiting", "failed", "deleted_list"):
        await getattr(monitoring, f"{state}_count")()
    await monitoring.statistics()
    await monitoring.queues()
    await monitoring.counts_by_hour("succeeded")
    listed = [name in str(await monitoring.servers())]
    await storage.remove_server(name)
    return [*listed, name in str(await storage.monitoring.servers())]


async def _answers(connection: Connection, name: str, draw: Stream) -> list[object]:
    storage = StorageConnection(connection)
    parts = draw.sample((_collections, _job, _locks, _server), 3)
    return [await part(storage, name, draw) for part in parts]


async def use_storage_api(program: Program, name: str, number: int) -> None:
    """Make the storage API calls that `number` seeds, and compare the answers with those of a store
    in memory. The comparison is skipped if the session ends or a backup is restored meanwhile."""
    connection, ledger = program.connection, program.ledger
    before = ledger.era, connection.session_id
    in_memory = MemoryStore().connect()
    expected = await _answers(in_memory, name, Stream(number, "storage API"))
    await in_memory.close()
    # A restore cancels these calls, because a fetch would wait forever for a job that the backup
    # lacks.
    with trio.CancelScope() as calls, program.holder.asking(name), program.holder.fetching(name):
        ledger.ended_by_restore.append(calls)
        answers = await _answers(connection, name, Stream(number, "storage API"))
        if before == (ledger.era, connection.session_id):
            wrong = mismatch((f"answer {position}" for position in count(1)), answers, expected)
            problem = f"{program.holder.lane} gets {wrong} from the storage API"
            require(answers == expected, RIGHT, problem, key=name, lock=name)


async def hold_storage_lock(program: Program, draw: Stream) -> None:
    storage, holder = StorageConnection(program.connection), program.holder
    with holder.asking(STORAGE_LOCK):
        async with await storage.acquire_distributed_lock(STORAGE_LOCK, 10) as lock:
            if not lock.is_lost:
                await _work_under(lock, program, holder.work_seconds(draw.log_uniform(5, 400) / 1000))


async def _work_under(lock: DistributedLock, program: Program, seconds: float) -> None:
    """Work until `is_lost`, which is read whenever the session's lease may be over."""
    program.holder.hold(lock_on(lock.resource), lock.token)
    try:
        with trio.move_on_after(seconds):
            while not lock.is_lost:  # noqa: ASYNC110  # there is no event to wait for
                await trio.sleep(max(0.001, min(program.connection.lease_seconds, WATCH_SECONDS)))
    finally:
        program.holder.let_go_of_timed(lock_on(lock.resource), lock.token)


async def offer_job(storage: StorageConnection, queue: str) -> None:
    job_id = await storage.create_expired_job(Invocation("foreign", b"", queue), {}, HOUR_MS)
    async with storage.create_write_transaction() as write:
        write.persist_job(job_id)
        write.add_to_queue(queue, job_id)
        await write.commit()


async def _offer_and_fetch(storage: StorageConnection) -> LeasedJob:
    """Offer a job, and fetch any job. Each caller offers a job before it waits for one, so every
    wait must end."""
    await offer_job(storage, FETCH_QUEUE)
    return await storage.fetch_next_job([FETCH_QUEUE])


async def hold_fetched_job(program: Program, draw: Stream) -> None:
    """Work on a fetched job without a local deadline, and renew its lease only afterwards."""
    async with await _offer_and_fetch(StorageConnection(program.connection)) as fetched:
        await trio.sleep(program.holder.work_seconds(draw.log_uniform(5, 400) / 1000))
        if await fetched.renew() and draw.below(3):
            await fetched.remove_from_queue()


async def _set_fetch_lease(program: Program) -> int:
    """Set the limit of the case, and return it. Every holder that renews does this first, because
    guarantee T3 does not cover a limit that is lowered during a fetch."""
    lease_ms = (program.ledger.site.case.jobs or JobsKnobs()).invisibility_ms
    await run(program.connection, changes.set_store_limits("holder", {"invisibility_ms": lease_ms}))
    return lease_ms


async def hold_renewed_fetch(program: Program, draw: Stream) -> None:
    """Work on a fetched job that is renewed in the background, and stop when it is lost."""
    storage, holder = StorageConnection(program.connection), program.holder
    lease_ms = await _set_fetch_lease(program)
    async with await _offer_and_fetch(storage) as fetched:
        what, work = fetch_of(fetched.job_id), trio.CancelScope()

        def on_lost(reason: str) -> None:
            work.cancel()
            holder.on_fetch_lost(f"loses {what} ({reason})", lease_ms, fetched.token)

        try:
            async with fetched.renewing(on_lost=on_lost) as lease:
                await _work_on(holder, fetched, work, holder.work_seconds(draw.log_uniform(5, 1_200) / 1000))
                is_settled = await settle_fetch(storage, fetched, draw)
                await trio.sleep(draw.choice((0, 0, lease_ms)) / 1000 if lease_ms < 1_000 else 0)
        except LeaseLost as lost:
            on_lost(lost.reason)
        else:
            problem = f"{holder.lane} loses {what}, but its block does not raise LeaseLost"
            require(is_settled or not lease.is_lost, AS_ASKED, problem, token=fetched.token)


async def hold_eventful_fetch(program: Program, number: int, draw: Stream) -> None:
    """Hold a renewed fetch in one of the rarer states of its block."""
    with program.holder.fetching(FETCH_QUEUE):
        await _hold_through(FETCH_EVENTS[number % len(FETCH_EVENTS)], program, draw)


async def _hold_through(event: str, program: Program, draw: Stream) -> None:
    lease_ms = await _set_fetch_lease(program)
    async with await _offer_and_fetch(StorageConnection(program.connection)) as fetched:
        program.tell(f"has the fetch of {fetched.job_id}, which is {event}")
        if event == "entered late":
            await trio.sleep(min(lease_ms, LONGEST_FETCH_MS) / 1000 * draw.choice((0.5, 0.9, 1.2)))
        with suppress(LeaseLost):
            await _BLOCKS.get(event, _renew_through)(event, program, fetched, lease_ms)


async def _fail(event: str, _program: Program, fetched: LeasedJob, _lease_ms: int) -> None:
    with must_raise(Planned, f"the failing block of {fetch_of(fetched.job_id)}", token=fetched.token):
        async with fetched.renewing():
            raise Planned(event)


async def _lose(event: str, program: Program, fetched: LeasedJob, lease_ms: int) -> None:
    """Take the job back. Its holder notices that by its next renewal or acknowledgement, and
    despite faults by its local deadline."""
    what, intents, lane = fetch_of(fetched.job_id), program.ledger.intents, program.holder.lane
    with must_raise(LeaseLost, f"the block of {what}, which is lost,", token=fetched.token):
        async with fetched.renewing() as lease:
            await program.connection.submit(RequeueFetched(fetched.token))
            if event == "taken back" and lease_ms <= LONGEST_FETCH_MS:
                await trio.sleep(lease_ms / 1000 * (0.6 if intents.is_quiet and intents.is_fast else 1))
                problem = f"{lane} has lost {what}, but does not notice that by its next renewal"
                require(lease.is_lost, AS_ASKED, problem, token=fetched.token)
            problem = f"{lane} has lost {what}, but is told that its acknowledgement has succeeded"
            require(not await fetched.remove_from_queue(), AS_ASKED, problem, token=fetched.token)


async def _settle_in_doubt(event: str, program: Program, fetched: LeasedJob, lease_ms: int) -> None:
    """Cancel an acknowledgement or a requeue before its reply. That is no loss of the lease, and
    the next call reports the success, once."""
    settle = fetched.requeue if event == "requeued in doubt" else fetched.remove_from_queue
    async with fetched.renewing() as lease:
        with trio.move_on_after(0):
            await settle()
        was_lost, again = lease.is_lost, f"a new `renewing()` block of the settled job {fetched.job_id}"
        with must_raise(LeaseLost, again, when=program.ledger.intents.is_quiet, token=fetched.token):
            async with fetched.renewing():
                pass
        await trio.sleep(min(lease_ms, LONGEST_FETCH_MS) / 1000)
        answers = was_lost or lease.is_lost, await settle(), await settle()
        if answers != (False, True, False):
            what = f"{fetch_of(fetched.job_id)}, which is {event}"
            repeats = f"gets {listed(answers[1:])} instead of True and False from two calls that settle"
            problem = f"{'reports the loss of' if answers[0] else repeats} {what}"
            program.holder.on_fetch_lost(problem, lease_ms, fetched.token)


_BLOCKS: Final[dict[str, Callable[[str, Program, LeasedJob, int], Awaitable[None]]]] = {
    "left with an error": _fail,
    "taken back": _lose,
    "acknowledged too late": _lose,
    "acknowledged in doubt": _settle_in_doubt,
    "requeued in doubt": _settle_in_doubt,
}


async def _renew_through(event: str, program: Program, fetched: LeasedJob, lease_ms: int) -> None:
    what, work, holder = fetch_of(fetched.job_id), trio.CancelScope(), program.holder
    seconds = min(lease_ms, LONGEST_FETCH_MS) / 1000
    with trio.CancelScope() as block:
        async with fetched.renewing(on_lost=lambda: work.cancel()) as lease:
            if event == "kept by a refused commit":
                await _commit_in_vain(StorageConnection(program.connection), fetched)
            if event == "cleaned up after a cancel":
                block.cancel()
                work.shield = True
            if not work.cancel_called:
                await _work_on(holder, fetched, work, holder.work_seconds(1.5 * seconds))
            if work.cancel_called:
                holder.on_fetch_lost(f"loses {what}", lease_ms, fetched.token)
                await trio.sleep(seconds / 2)
                problem = f"{holder.lane} has lost {what}, but counts it as held again"
                require(lease.is_lost, AS_ASKED, problem, token=fetched.token)


async def _work_on(holder: Holder, fetched: LeasedJob, work: trio.CancelScope, seconds: float) -> None:
    what = fetch_of(fetched.job_id)
    holder.hold(what, fetched.token)
    try:
        with work:
            await trio.sleep(seconds)
    finally:
        holder.let_go_of_timed(what, fetched.token)


async def _commit_in_vain(storage: StorageConnection, fetched: LeasedJob) -> None:
    """Acknowledge the job in a transaction that is refused for the lack of another lease."""
    with suppress(Rejected):
        async with storage.create_write_transaction() as write:
            write.remove_from_queue(fetched)
            write.remove_from_queue(LeasedJob(storage.connection, fetched.job_id, FETCH_QUEUE, 1))
            await write.commit()


async def settle_fetch(storage: StorageConnection, fetched: LeasedJob, draw: Stream) -> bool:
    """Acknowledge the job, requeue it or do neither. Return whether that has ended its lease."""
    match draw.below(4):
        case 0:
            return await fetched.remove_from_queue()
        case 1:
            return await fetched.requeue()
        case 2:
            async with storage.create_write_transaction() as write:
                write.remove_from_queue(fetched)
                return bool(await write.commit())
        case _:
            return False
