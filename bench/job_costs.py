"""Counts what a job costs three members, from start to end, and compares that with a budget.

    python bench/job_costs.py [--functions]

The counts do not depend on the machine: the members share this process, their clocks stand still
while jobs run, and trio does not shuffle its tasks. Exit code 1 if a count exceeds its budget.
`--functions` also prints the calls of each function: compare two versions to see which grew.
"""

import sys
import tempfile
from collections import Counter
from collections.abc import Callable, Generator
from contextlib import ExitStack, contextmanager
from contextvars import ContextVar
from dataclasses import replace
from importlib import import_module
from pathlib import Path
from types import FrameType, SimpleNamespace
from typing import Any, Final
from unittest.mock import patch

import trio
from calls import CALLS, AddTask, counted, run_jobs
from trio.testing import MockClock
from value_costs import Order, order_of

from quorker import App
from quorker.members.loopback_addresses import free_addresses
from quorker.values.job_arguments import job_arguments
from quorker.values.payload import PAYLOAD_BYTES_MAX, decode_result
from quorker.values.typed_values import packed_result, typed_result
from quorker_jepsen_like.waiting import PROCESS_PATIENCE_SECONDS, poll
from quorker_transport.connection import Connection
from quorker_transport.machine import REAL, running_on

Counts = dict[str, float]
Key = tuple[int, str]
"""Identifies a measurement by the number of concurrent jobs and the role of the member. The role
"model" stands for converting the argument and the result of a job, each a model of 200 lines."""

BUDGETS: Final[dict[Key, dict[str, tuple[float, float]]]] = {
    (1, "leader"): {
        "calls": (2580, 2650),
        "task switches": (13.2, 14),
        "messages": (4, 4.3),
        "bytes sent": (272, 290),
        "log entries": (2, 2),
        "bytes written": (312, 330),
        "fsyncs": (2, 2),
    },
    (1, "follower"): {
        "calls": (450, 465),
        "task switches": (2, 2.3),
        "messages": (2, 2.2),
        "bytes sent": (46, 50),
        "fsyncs": (2, 2),
    },
    (300, "leader"): {
        "calls": (487, 515),
        "task switches": (4.1, 4.5),
        "bytes sent": (45, 51),
        "bytes written": (24, 28),
    },
    (300, "follower"): {"calls": (43, 55)},
    (1, "model"): {"calls": (9112, 10_000)},
}
"""For each job: the count when this was written, and the most that is allowed. With 300 jobs at a
time, the number of batches differs a little from run to run. When jobs get cheaper, lower both."""

JOBS: Final = {1: 10, 300: 300}  # jobs to measure, by how many run at a time
ROUNDS: Final = 5  # the cheapest round counts
SIZES: Final[dict[str, tuple[str, Callable[[Any], int]]]] = {
    "FrameWriter.join": ("bytes sent", len),
    "encode_batch": ("bytes written", lambda returned: len(returned[0])),
}

running: ContextVar[int] = ContextVar("running", default=0)
"""The member that a task of trio belongs to."""


class Work(trio.abc.Instrument):
    """Counts the work of each member."""

    def __init__(self) -> None:
        # by event and function: a call of a C function counts for the function that calls it
        self.calls: dict[int, Counter[tuple[str, str]]] = {member: Counter() for member in range(4)}
        self.sums: dict[int, Counter[str]] = {member: Counter() for member in range(4)}
        self.member = 0

    def before_task_step(self, task: trio.lowlevel.Task) -> None:
        self.member = task.context.get(running, 0)
        self.sums[self.member]["task switches"] += 1

    def __call__(self, frame: FrameType, event: str, value: Any) -> None:
        name = frame.f_code.co_qualname
        if event in CALLS:
            self.calls[self.member][event, name] += 1
        elif event == "return" and name in SIZES:
            what, size = SIZES[name]
            self.sums[self.member][what] += size(value)

    def total(self) -> int:
        return sum(calls.total() for calls in self.calls.values())

    def counts(self, member: int) -> Counter[str]:
        calls = self.calls[member]
        named = {
            "calls": calls.total(),
            "messages": calls["call", "RaftEncoder.encode"],
            "fsyncs": calls["call", "RealFileSystem.fdatasync"],
        }
        return self.sums[member] + Counter(named)


class Members:
    """Three members of a cluster, each with its own task."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.addresses = dict(enumerate(free_addresses(3), 1))
        self.tasks: dict[int, AddTask] = {}
        self.connections: dict[int, Connection] = {}

    async def run(self, member: int) -> None:
        running.set(member)
        app = App("costs", runs_in="trio")

        @app.task(name="add", queue=f"of-{member}")
        async def add(one: int, other: int) -> int:
            return one + other

        async with app.node(
            self.directory / str(member),
            node_id=member,
            listen=self.addresses[member],
            members=self.addresses,
            insecure_no_auth=True,  # The budgets leave out the tag that a secret adds to each frame.
            profile="fast",
            workers=100,
            queues=[f"of-{member}"],
        ) as node:
            self.tasks[member], self.connections[member] = add, node.connection
            await trio.sleep_forever()

    async def leader(self) -> int:

        async def found() -> int | None:
            is_complete = len(self.connections) == len(self.addresses)
            return (await self.connections[1].status()).leader or None if is_complete else None

        return await poll(found, "three members elect a leader", PROCESS_PATIENCE_SECONDS)

    async def work(self, leader: int, jobs: int, together: int) -> Work:
        """Run jobs, and return how much work the members did for them."""
        status = self.connections[leader].status
        work, before = Work(), (await status()).last_index
        trio.lowlevel.add_instrument(work)
        with counted(work):
            await run_jobs(self.tasks[leader], jobs, together)
        trio.lowlevel.remove_instrument(work)
        work.sums[leader]["log entries"] = (await status()).last_index - before
        return work


async def measure(clock: MockClock, directory: Path, show_functions: bool) -> dict[Key, Counts]:
    found: dict[Key, Counts] = {}
    members = Members(directory)
    async with trio.open_nursery() as nursery:
        for member in members.addresses:
            nursery.start_soon(members.run, member)
        leader = await members.leader()
        running.set(leader)
        await run_jobs(members.tasks[leader], 100, 100)  # the first jobs cost more
        await trio.sleep(0.5)
        clock.rate = 0
        try:
            for together, jobs in JOBS.items():
                found |= await count(members, leader, jobs, together, show_functions)
        finally:
            clock.rate = 1  # members need time to stop
        nursery.cancel_scope.cancel()
    return found


async def count(
    members: Members, leader: int, jobs: int, together: int, show_functions: bool
) -> dict[Key, Counts]:
    await run_jobs(members.tasks[leader], 2, 1)
    rounds = [await members.work(leader, jobs, together) for _ in range(ROUNDS)]
    work = min(rounds, key=lambda each: each.total())
    if show_functions:
        print_functions(work.calls[leader], jobs, together)
    followers = [work.counts(member) for member in members.addresses if member != leader]
    return {
        (together, "leader"): each_job(work.counts(leader), jobs),
        (together, "follower"): each_job(followers[0] + followers[1], 2 * jobs),
    }


def count_typed_job() -> Counts:
    """Count what the client and the worker do with the values of a job that takes and returns a
    model."""

    def echo(order: Order) -> Order:
        return order

    task, order, work = App("costs").task(echo), order_of(200), Work()
    for counter in (Work(), work):  # The first job also analyses the annotations.
        with counted(counter):
            args, _ = job_arguments(echo, task.new_job(order).args)
            typed_result(echo, decode_result(packed_result(echo, args[0], PAYLOAD_BYTES_MAX)))
    return {"calls": work.total()}


def print_functions(calls: Counter[tuple[str, str]], jobs: int, together: int) -> None:
    print(f"\n{together} at a time: calls on the leader for each job, c_call: of C functions")
    for (event, name), count in calls.most_common():
        print(f"{count / jobs:8.2f}  {event:6}  {name}")


@contextmanager
def controlled_by(clock: MockClock) -> Generator[None]:
    """Let quorker's deadlines follow `clock`, and stop the timers that measure durations.

    Workers and members size their batches by the time that has passed. With a real clock, a busy
    machine would therefore change the counts.
    """
    for name in ("quorker.worker.worker", "quorker_transport.member.start"):
        import_module(name)  # an App imports these only when it opens a member
    with ExitStack() as patches:
        patches.enter_context(
            running_on(
                replace(REAL, monotonic_ns=lambda: int((1 + clock.current_time()) * 1e9), perf_counter=float)
            )
        )
        # `float()` is 0.0 and, unlike a Python function, adds no calls to the counts.
        patches.enter_context(patch("time.monotonic", float))
        # The clock is frozen, so a linger time would never pass.
        patches.enter_context(patch("quorker.worker.reports.LINGER_SECONDS", 0))
        for name, module in list(sys.modules.items()):
            if name.startswith("quorker") and "perf_counter" in vars(module):
                patches.enter_context(patch.object(module, "perf_counter", float))
        yield


def main() -> int:
    clock = MockClock(rate=1)
    with (
        tempfile.TemporaryDirectory() as directory,
        controlled_by(clock),
        patch("trio._core._run._r", SimpleNamespace(random=lambda: 1.0)),  # otherwise trio shuffles its tasks
    ):
        found = trio.run(measure, clock, Path(directory), "--functions" in sys.argv, clock=clock)
    return report(found | {(1, "model"): count_typed_job()})


def each_job(counts: Counter[str], jobs: int) -> Counts:
    return {what: count / jobs for what, count in counts.items()}


def report(found: dict[Key, Counts]) -> int:
    """Print the counts that have a budget. Returns the exit code."""
    code = 0
    print("at a time  member    each job needs     counted   before  at most")
    for (together, role), budget in BUDGETS.items():
        for what, (before, most) in budget.items():
            count = found[together, role][what]
            print(f"{together:9}  {role:8}  {what:14}{count:12.1f} {before:8} {most:8}", end="")
            print("  EXCEEDED" * (count > most))
            code |= count > most
    return code


if __name__ == "__main__":
    sys.exit(main())
