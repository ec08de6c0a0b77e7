"""Holds fetches and locks of the storage API in competition with other callers."""

from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Final

import trio

from quorker.admin import changes
from quorker.admin.reads import run
from quorker_core.errors import Rejected
from quorker_core.jobs.commands.catalogue import RequeueFetched
from quorker_sim.cluster.cases.lease_situations import FETCH_EVENTS
from quorker_sim.cluster.stories.holders import fetch_of, lock_on
from quorker_sim.stack_engine.oracles.leases import Holder
from quorker_sim.workloads.an_app.program import Planned, Program
from quorker_sim.workloads.an_app.timeline import TOLD_OF_LOSS, must_raise, require
from quorker_sim.world.phrases import listed
from quorker_sim.world.randomness import Stream
from quorker_transport.hangfire_api.records import Invocation, LeaseLost
from quorker_transport.hangfire_api.storage import StorageConnection
from quorker_transport.hangfire_api.transaction import DistributedLock, LeasedJob
from quorker_transport.lease_watch import WATCH_SECONDS

HOUR_MS: Final = 3_600_000
FETCH_QUEUE: Final = "fetches"  # No worker serves this queue.
STORAGE_LOCK: Final = "hatch"
LONGEST_FETCH_MS: Final = 1_000  # No holder waits for the end of a longer lease.


async def hold_storage_lock(program: Program, draw: Stream) -> None:
    storage = StorageConnection(program.connection)
    holder = program.holder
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
    lease_ms = program.ledger.world.subject.jobs.invisibility_ms
    await run(program.connection, changes.set_store_limits("holder", {"invisibility_ms": lease_ms}))
    return lease_ms


async def hold_renewed_fetch(program: Program, draw: Stream) -> None:
    """Work on a fetched job that is renewed in the background, and stop when it is lost."""
    storage = StorageConnection(program.connection)
    holder = program.holder
    lease_ms = await _set_fetch_lease(program)
    async with await _offer_and_fetch(storage) as fetched:
        what = fetch_of(fetched.job_id)
        work = trio.CancelScope()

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
            require(is_settled or not lease.is_lost, TOLD_OF_LOSS, problem, token=fetched.token)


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
    what = fetch_of(fetched.job_id)
    intents = program.ledger.intents
    lane = program.holder.lane
    with must_raise(
        LeaseLost, f"the block of {what}, which is lost,", oracle=TOLD_OF_LOSS, token=fetched.token
    ):
        async with fetched.renewing() as lease:
            await program.connection.submit(RequeueFetched(fetched.token))
            if event == "taken back" and lease_ms <= LONGEST_FETCH_MS:
                await trio.sleep(lease_ms / 1000 * (0.6 if intents.is_quiet and intents.is_fast else 1))
                problem = f"{lane} has lost {what}, but does not notice that by its next renewal"
                require(lease.is_lost, TOLD_OF_LOSS, problem, token=fetched.token)
            problem = f"{lane} has lost {what}, but is told that its acknowledgement has succeeded"
            require(not await fetched.remove_from_queue(), TOLD_OF_LOSS, problem, token=fetched.token)


async def _settle_in_doubt(event: str, program: Program, fetched: LeasedJob, lease_ms: int) -> None:
    """Cancel an acknowledgement or a requeue before its reply. That is no loss of the lease, and
    the next call reports the success, once."""
    settle = fetched.requeue if event == "requeued in doubt" else fetched.remove_from_queue
    async with fetched.renewing() as lease:
        with trio.move_on_after(0):
            await settle()
        was_lost = lease.is_lost
        again = f"a new `renewing()` block of the settled job {fetched.job_id}"
        is_quiet = program.ledger.intents.is_quiet
        with must_raise(LeaseLost, again, when=is_quiet, oracle=TOLD_OF_LOSS, token=fetched.token):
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
    what = fetch_of(fetched.job_id)
    work = trio.CancelScope()
    holder = program.holder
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
                require(lease.is_lost, TOLD_OF_LOSS, problem, token=fetched.token)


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
