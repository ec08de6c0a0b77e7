"""Takes a lock or a job and gives it back, again and again, so that a disruption meets each step.

Half of these callers cancel a call that takes too long. The others wait for the client's timeout.
`stack_engine/oracles/leftovers.py` judges what they leave in the store.
"""

import math
from contextlib import nullcontext
from functools import partial
from typing import Final

import trio

from quorker_sim.cluster.cases.lease_situations import BRIEF_HOLDS_MS
from quorker_sim.workloads.an_app.program import Program, Work
from quorker_sim.workloads.an_app.storage_api import offer_job, settle_fetch
from quorker_sim.workloads.an_app.timeline import ON_TIME, require
from quorker_sim.world.randomness import Stream
from quorker_transport.hangfire_api.storage import StorageConnection

LONG_TTL_SECONDS: Final = 300  # Such a lock does not expire during a run.
CANCEL_SECONDS: Final = 2.1  # A cancelled call waits a second for each of at most two answers.


async def _repeat(program: Program, what: str, hold: Work, draw: Stream) -> None:
    patience = draw.choice((0.3, 2, math.inf, math.inf))
    end = trio.current_time() + BRIEF_HOLDS_MS / 1000
    program.tell(f"takes and gives back {what} for {BRIEF_HOLDS_MS} ms")
    while trio.current_time() < end:
        with trio.move_on_after(patience) as call:
            await hold()
        if call.cancelled_caught:
            late = trio.current_time() - max(call.deadline, program.process.resumed_at)
            problem = f"{program.holder.lane} cancels its call for {what}, which ends only {late:.1f} s later"
            require(late <= CANCEL_SECONDS, ON_TIME, problem, session=program.holder.session_id)
            program.tell(f"has cancelled its call for {what} after {patience} s")


async def _work(draw: Stream) -> None:
    await trio.sleep(draw.between(1, 3) / 1000)


async def hold_locks_briefly(program: Program, name: str, draw: Stream) -> None:
    """Use a lock of the App, of the storage API or of a transaction. Callers without a `ttl` may
    share their lock, so that some of them have tickets."""
    storage = StorageConnection(program.connection)
    timeout = draw.choice((0, 1, 60))
    kind, ttl = draw.choice((("App", None), ("App", LONG_TTL_SECONDS), ("storage", None), ("commit", None)))
    resource = draw.choice((name, name, name, "turnstile")) if timeout and not ttl else name

    async def hold() -> None:
        if kind == "App":
            async with program.app.lock(resource, ttl, timeout=timeout):
                await _work(draw)
        elif kind == "storage":
            async with await storage.acquire_distributed_lock(resource, timeout):
                await _work(draw)
        else:
            async with storage.create_write_transaction() as write:
                await write.acquire_distributed_lock(resource, timeout)
                write.increment_counter(resource)
                await _work(draw)
                await write.commit()

    with program.holder.asking(resource):
        await _repeat(program, f"the {kind} lock {resource}", hold, draw)


async def hold_fetches_briefly(program: Program, queue: str, draw: Stream) -> None:
    """Fetch the jobs of a queue that no other caller uses, with or without `renewing()`."""
    with program.holder.fetching(queue):
        hold = partial(_hold_fetch, StorageConnection(program.connection), queue, draw)
        await _repeat(program, f"the jobs of {queue}", hold, draw)


async def _hold_fetch(storage: StorageConnection, queue: str, draw: Stream) -> None:
    if (fetched := await storage.try_fetch_next_job([queue])) is None:
        await offer_job(storage, queue)
        fetched = await storage.fetch_next_job([queue])
    async with fetched, nullcontext() if draw.below(3) else fetched.renewing():
        await _work(draw)
        await settle_fetch(storage, fetched, draw)
