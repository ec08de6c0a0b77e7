"""Measures the CPU time of the longest turn of a member's event loop under bursts of calls.

    python bench/longest_turn.py [--rounds 3]

The member is a process with default limits. The bursts follow each other, so the later ones meet
a store of 200,000 jobs and a full audit trail. Exit code 1 means a median of over 150 ms.
"""

import statistics
import sys
from collections.abc import Awaitable, Callable, Iterable
from functools import partial
from pathlib import Path
from typing import Any

import trio
from rounds import Round, measure_rounds, parser_of, table

from quorker_core.jobs.commands import catalogue as c
from quorker_jepsen_like.processes import ProcessCluster, running
from quorker_transport.client.client import Client, open_client

GOAL_MS = 150
MEMBER = """
import functools, os, time, trio
from quorker.members.local_members import run_member

class Turns(trio.abc.Instrument):
    began = time.thread_time()

    def after_io_wait(self, timeout):
        self.began = time.thread_time()

    def before_io_wait(self, timeout):
        if (seconds := time.thread_time() - self.began) > 0.005:
            with open(os.environ["TURNS"], "a") as file:
                print(seconds, file=file)

trio.run = functools.partial(trio.run, instruments=[Turns()])
run_member()
"""
PLAIN = c.NewJob("report", b"12345")


class TimedMember(ProcessCluster):
    def program(self, node: int) -> tuple[str, ...]:
        return sys.executable, "-c", MEMBER

    def environment(self, node: int) -> dict[str, str]:
        return {**super().environment(node), "TURNS": str(self.directory / "turns")}


async def together(calls: Iterable[Callable[[], Awaitable[Any]]]) -> list[Any]:
    values: list[Any] = []

    async def call_and_keep(call: Callable[[], Awaitable[Any]]) -> None:
        values.append(await call())

    async with trio.open_nursery() as nursery:
        for call in calls:
            nursery.start_soon(call_and_keep, call)
    return values


def keyed_jobs(part: int) -> c.EnqueueJobs:
    def job(number: int) -> c.NewJob:
        start = c.StartOptions(tenant=f"tenant{number}")
        return PLAIN._replace(unique_key=f"{part}:{number}", tags=("a", f"b{number}"), start=start)

    return c.EnqueueJobs(tuple(map(job, range(1000))))


async def bursts(client: Client, turns: Path) -> Round:
    found: Round = {}

    def submits(commands: Iterable[c.Command]) -> list[Callable[[], Awaitable[Any]]]:
        return [partial(client.submit, command) for command in commands]

    async def burst(name: str, calls: Iterable[Callable[[], Awaitable[Any]]]) -> list[Any]:
        await trio.Path(turns).write_text("")
        values = await together(calls)
        await client.submit(c.KeepAlive())
        found[name] = 1000 * max(map(float, (await trio.Path(turns).read_text()).split()), default=0)
        return values

    plain = await burst("150 enqueues of 1,000 jobs", submits([c.EnqueueJobs((PLAIN,) * 1000)] * 150))
    await burst("20 enqueues of 1,000 jobs with options", submits(map(keyed_jobs, range(20))))
    batches = await burst("60 batches of 500 jobs", submits([c.EnqueueBatch("b", (PLAIN,) * 500)] * 60))
    await burst("60 cancels of a batch", submits(c.CancelBatch(batch[0]) for batch in batches))
    cancels = [(c.CancelJob(job_id), c.AppendAudit("x" * 100)) for ids in plain[:8] for job_id in ids]
    await burst("8,000 audited cancels", submits(each for pair in cancels for each in pair))
    await burst("40 deletes of 1,000 jobs", submits(c.DeleteJobs(tuple(ids)) for ids in plain[8:48]))
    await burst("4,000 requeues from disk", submits(c.RequeueJob(each) for ids in plain[:4] for each in ids))
    search = partial(client.query, "search_jobs", {"states": ["Enqueued"], "args_hold": [b"absent"]})
    await burst("300 searches", [search] * 300)
    mixed = submits(
        [c.EnqueueJobs((PLAIN,) * 1000)] * 20 + [c.DeleteJobs(tuple(ids)) for ids in plain[48:68]]
    )
    await burst("enqueues, deletes and searches", mixed + [search] * 100)
    await burst(
        "enqueues with options, and searches", submits(map(keyed_jobs, range(20, 40))) + [search] * 100
    )
    return found


async def measure(directory: Path) -> Round:
    async with running(TimedMember(directory, 1, options=("--workers", "0"))) as member:
        await member.wait_leader()
        async with open_client([member.addresses[1]], default_timeout=300) as client:
            return await bursts(client, directory / "turns")


def main() -> int:
    given = parser_of(__doc__, rounds=3).parse_args()
    rounds = measure_rounds(given, lambda _, directory: trio.run(measure, directory))
    print("longest turn in ms of CPU time: median (lowest .. highest)", *table(rounds), sep="\n")
    return int(any(statistics.median(each[name] for each in rounds) > GOAL_MS for name in rounds[0]))


if __name__ == "__main__":
    raise SystemExit(main())
