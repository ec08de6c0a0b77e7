"""Measures enqueues and jobs on a slow network and disk, in virtual time.

    python bench/latency.py [--round-trip MS] [--fsync MS]

Three real members, their clients and a worker run on the simulator's machines. Each packet takes
half a round trip, each write of the log takes one fsync, and computing takes no time. The figures
are therefore the same on every machine. Exit code 1 if enqueues miss their goal.
"""

import argparse
import statistics
import sys
from collections.abc import AsyncGenerator, Awaitable, Callable
from contextlib import AsyncExitStack, ExitStack, asynccontextmanager
from contextvars import Context
from functools import partial
from random import Random
from typing import Any, Final, NamedTuple
from unittest.mock import patch

import trio

from quorker import App
from quorker_core.jobs.commands.catalogue import EnqueueJobs, NewJob
from quorker_sim.cases.case import Case
from quorker_sim.cases.devices import DiskKnobs, NetworkKnobs
from quorker_sim.cluster.cases.subjects import JobsOnStack
from quorker_sim.stack_engine.computers import Computer
from quorker_sim.stack_engine.loop import JumpingClock, run_loop
from quorker_sim.stack_engine.process import Process
from quorker_sim.stack_engine.stack import DATA_DIR, address_of
from quorker_sim.stack_engine.world import SECRET, StackWorld
from quorker_sim.stories.trace import Trace
from quorker_sim.world.process_ids import client_id, member_id
from quorker_sim.world.units import MS
from quorker_transport.client.client import Client, open_client
from quorker_transport.machine import running_on, this_machine
from quorker_transport.member.config import NodeConfig
from quorker_transport.member.pacing import SLOW_DISK_WRITES
from quorker_transport.member.start import open_node

MEMBERS: Final = {node: address_of(node) for node in (1, 2, 3)}
ENQUEUE: Final = EnqueueJobs((NewJob("task", b"x" * 200),))
ELECTION_SECONDS: Final = 3
GOAL_MS: Final = 11  # of callers that each wait for their last enqueue, with the default latencies
OPTIONS: Final[dict[str, dict[str, Any]]] = {
    "plain": {},
    "with a limit": {"concurrency": 1000},
    "with a tenant": {"tenant": "acme"},
}


class Enqueues(NamedTuple):
    per_second: float
    median_ms: float
    p90_ms: float


class TimedProcess(Process):
    """A process whose event loop is blocked during an fsync, which otherwise takes no virtual time.

    The task that calls the fsync continues at once, but its clock and its packets are those of the
    time after the fsync. All other tasks of the process are frozen until then.
    """

    blocked_until = 0.0

    def _before_file_call(self, operation: str, path: str) -> None:
        if operation == "fdatasync" and not self._is_in_thread and not self.is_dead:
            self.blocked_until = self.world.seconds() + self.disk_latency()
            self.freeze()
            Context().run(self.world.nursery.start_soon, self._resume_at, self.blocked_until)

    async def _resume_at(self, at: float) -> None:
        await trio.sleep_until(at)
        if at == self.blocked_until:
            self.resume()

    async def in_thread[T](self, call: Callable[[], T]) -> T:
        return await super().in_thread(lambda: self._call_in_thread(call)())


def run[T](
    measure: Callable[[], Awaitable[T]],
    round_trip_ms: float = 2,
    fsync_ms: float = 5,
    *,
    jitter: bool = False,
) -> T:
    """Start three members, and return the result of `measure` once they have a leader. With
    `jitter`, the time of each packet is drawn."""
    network = NetworkKnobs("normal" if jitter else "constant", round(round_trip_ms / 2 * MS))
    disk = DiskKnobs("constant", round(fsync_ms * MS))
    case = Case(JobsOnStack(), network=network, disk=disk, events_max=10**9)
    world, results = StackWorld(case, Trace(), JumpingClock()), list[T]()
    world.seconds = lambda: max(
        world.clock.current_time(), getattr(this_machine().devices, "blocked_until", 0)
    )

    async def main() -> None:
        async with trio.open_nursery() as world.nursery:
            with ExitStack() as stack, running_on(Process(world, Computer(client_id(1))).machine):
                for node in MEMBERS:
                    process = TimedProcess(world, Computer(member_id(node)))
                    process.spawn(partial(_member, node, process))
                    stack.callback(process.kill)
                await trio.sleep(ELECTION_SECONDS)
                results.append(await measure())

    with (
        world.scratch_directory(),
        patch("quorker_sim.stack_engine.tcp.PARTIAL_WRITES", 0),
        patch("quorker_sim.stack_engine.process.LATE_DISK_CALLS", 1),
    ):
        run_loop(world, main)
    if world.violation is not None:
        raise world.violation
    return results[0]


async def _member(node: int, process: Process) -> None:
    config = NodeConfig(
        data_dir=DATA_DIR, node_id=node, listen=MEMBERS[node], members=MEMBERS, secret=SECRET,
        unix_socket=False, segment_bytes=1 << 21, reserve_bytes=0, history_database=process.history,
    )  # fmt: skip
    async with open_node(config) as opened:
        process.at_end.append(partial(setattr, opened, "faulted", "killed"))  # prevents a hand-over
        await trio.sleep_forever()


@asynccontextmanager
async def _clients(count: int) -> AsyncGenerator[list[Client]]:
    """Connect clients to the leader, open their sessions, and let the members time their disks."""
    async with AsyncExitStack() as stack:
        connect = partial(open_client, [*MEMBERS.values()], secret=SECRET, follows_leader=True)
        clients = [await stack.enter_async_context(connect(name=f"web{number}")) for number in range(count)]
        for number in range(max(count, SLOW_DISK_WRITES)):
            await clients[number % count].submit(ENQUEUE)
        yield clients


async def _timed_enqueue(client: Client, spans: list[tuple[float, float]]) -> None:
    began = trio.current_time()
    await client.submit(ENQUEUE)
    spans.append((began, trio.current_time()))


def _summary(spans: list[tuple[float, float]]) -> Enqueues:
    times = [(end - began) * 1000 for began, end in spans]
    seconds = spans[-1][1] - min(spans)[0]
    return Enqueues(len(spans) / seconds, statistics.median(times), statistics.quantiles(times, n=10)[-1])


async def in_a_loop(callers: int, connections: int, calls: int = 50) -> Enqueues:
    """Measure callers that begin at random times, and enqueue one job after the other."""
    spans, draw = list[tuple[float, float]](), Random(0)

    async def caller(client: Client) -> None:
        await trio.sleep(draw.random() / 100)
        for _ in range(calls):
            await _timed_enqueue(client, spans)

    async with _clients(connections) as clients, trio.open_nursery() as nursery:
        for number in range(callers):
            nursery.start_soon(caller, clients[number % connections])
    return _summary(spans)


async def at_random(per_second: int, calls: int = 500) -> Enqueues:
    """Measure enqueues that arrive independently of each other, on eight connections."""
    spans, draw = list[tuple[float, float]](), Random(0)
    async with _clients(8) as clients, trio.open_nursery() as nursery:
        for _ in range(calls):
            await trio.sleep(draw.expovariate(per_second))
            nursery.start_soon(_timed_enqueue, draw.choice(clients), spans)
    return _summary(spans)


async def drain(slots: int, job_ms: int, options: dict[str, Any], jobs: int = 480) -> float:
    """Return the jobs per second of one worker with a full queue, after it has warmed up."""
    app, starts, is_done = App("default"), list[float](), trio.Event()

    @app.task(name="sleep", runs_in="trio", **options)
    async def sleep() -> None:
        starts.append(trio.current_time())
        if len(starts) == jobs:
            is_done.set()
        await trio.sleep(job_ms / 1000)

    async with app.connect(*MEMBERS.values(), secret=SECRET, workers=slots):
        await app.aenqueue_many([sleep.call() for _ in range(jobs)])
        await is_done.wait()
    first = jobs // 2 // slots * slots
    last = first + (jobs - first - 1) // slots * slots  # whole rounds of all slots
    return (last - first) / (starts[last] - starts[first])


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--round-trip", type=float, default=2, metavar="MS", dest="round_trip_ms")
    parser.add_argument("--fsync", type=float, default=5, metavar="MS", dest="fsync_ms")
    latencies = vars(parser.parse_args())
    has_goal, missed = latencies == vars(parser.parse_args([])), list[str]()
    for callers, connections in ((1, 1), (64, 1), (8, 8), (64, 64)):
        found = run(partial(in_a_loop, callers=callers, connections=connections), **latencies)
        _show(name := f"{callers} callers, {connections} connections", found)
        if has_goal and found.median_ms > GOAL_MS:
            missed.append(f"missed: {name}: {found.median_ms:.1f} ms; the goal is {GOAL_MS} ms")
    for count in (8, 64):
        found = run(partial(in_a_loop, callers=count, connections=count), **latencies, jitter=True)
        _show(f"{count} callers, {count} connections, with jitter", found)
    for rate in (100, 1000):
        _show(f"{rate} a second at random times", run(partial(at_random, per_second=rate), **latencies))
    for slots, job_ms in ((8, 5), (24, 5), (8, 50), (8, 150)):
        for name, options in OPTIONS.items():
            found_rate = run(partial(drain, slots=slots, job_ms=job_ms, options=options), **latencies)
            busy = found_rate * job_ms / 1000 / slots
            print(f"{slots} slots, jobs of {job_ms} ms, {name}: {found_rate:,.0f} a second, {busy:.0%} busy")
    for line in missed:
        print(line)
    return 1 if missed else 0


def _show(name: str, found: Enqueues) -> None:
    print(
        f"{name}: {found.per_second:,.0f} a second, median {found.median_ms:.1f} ms, p90 {found.p90_ms:.1f} ms"
    )


if __name__ == "__main__":
    sys.exit(main())
