"""Measures a member with a large history: memory, reads, throughput, and the start after a kill.

Running 5,000,000 jobs would take too long. So the history is filled in bulk: the real rule makes
one record for each task, and copies with new ids and positions go through the real `Archive` into
SQLite. All other jobs run on a real member, with an asyncio worker in a second process. The page
cache is not dropped. The file needs about 2 GB in the directory for temporary files.

The throughput is compared with two members without history. One has a full store, as it would after
5,000,000 jobs, and evicts a job for each new one. Its limit is low, so its snapshots are cheaper
than usual. The other is new, and does not remove any job yet.
"""

import argparse
import random
import subprocess
import sys
import time
from collections.abc import AsyncGenerator, Callable, Generator
from contextlib import AbstractContextManager, asynccontextmanager, closing, contextmanager
from dataclasses import replace
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any, Final, NamedTuple

import psutil
import trio
from machine import peak_mib

from quorker import App
from quorker_core.history.archive import Archive, Copy
from quorker_core.jobs.commands import catalogue as c
from quorker_core.jobs.commands.batch import encode_entry, encode_group
from quorker_core.jobs.history.moving import decode_record, move_surplus
from quorker_core.jobs.history.table import MEMORY_JOBS
from quorker_core.jobs.levels import NEWEST
from quorker_core.jobs.records.finished import Record
from quorker_core.jobs.records.jobs import job_id_of
from quorker_core.jobs.store import JobStore
from quorker_transport.client.client import Client, open_client
from quorker_transport.history.sqlite import FILE, SqliteDatabase
from quorker_transport.member.backup import write_directory

TASKS: Final = 10
FIRST: Final = 1 << 40  # the first job number; so large that all later numbers take as many bytes
TURN_JOBS: Final = 5000
FULL_JOBS: Final = MEMORY_JOBS + 1000
TEXT: Final = "x" * 40

app = App("bench", runs_in="asyncio")


@app.task(name="work", timeout=60)
async def work(number: int, text: str) -> int:
    return number


def first_records(store: JobStore) -> list[Record]:
    """Run one job of each task on the store, and return their records."""

    def apply(command: c.Command, session: int = 0) -> Any:
        index = store.applied_index + 1
        group = encode_group(session, 0, [(index, c.encode(command))])
        return store.apply(index, encode_entry(1, int(time.time() * 1000), [group])).replies[0][2][1]

    store.order = FIRST
    apply(c.EnqueueJobs(tuple(work.call(n, TEXT).job._replace(task=f"task{n}") for n in range(TASKS))))
    session = apply(c.OpenSession(name="worker", ttl_ms=10_000))
    apply(c.Subscribe(("default",), TASKS), session)
    apply(c.CompleteJobs(tuple(store.leases), (b"\x01",) * TASKS), session)
    apply(c.CloseSession(), session)
    store.history.memory_jobs = 0
    move_surplus(store, TASKS)
    store.history.memory_jobs = MEMORY_JOBS
    return store.outcome.records


def copy_of(record: Record, number: int) -> Record:
    at, job_id = FIRST + 1000 + number, job_id_of(FIRST + number)
    data, position = record.data.replace(record.job_id.encode(), job_id.encode()), at.to_bytes(8)
    data = data.replace(record.created.to_bytes(8), position).replace(record.changed.to_bytes(8), position)
    return Record(
        number,
        record.expires_lt,
        job_id,
        record.state,
        record.task,
        record.queue,
        at,
        at,
        record.created_wt,
        (),
        data,
    )


def fill(data: Path, jobs: int, **limits: int) -> None:
    """Make a data directory with this many jobs in its history. With 0, the history is off."""
    store = JobStore(level=NEWEST)
    originals = first_records(store)
    sample = copy_of(originals[0], 1)
    assert decode_record(sample.data)[0].order == sample.changed
    store.history.last, store.order, store.applied_index = jobs, 2 * FIRST, 2 * FIRST >> 16
    if not jobs:
        store.history.max_bytes = 0
    store.limits = replace(store.limits, **limits)
    write_directory(data, "bench", 1, {}, store)
    with closing(SqliteDatabase(data / FILE)) as database:
        archive = Archive(database)
        for start in range(1, jobs + 1, 10_240):
            stop = min(start + 10_240, jobs + 1)
            archive.store(
                Copy([copy_of(originals[n % TASKS], n) for n in range(start, stop)], ((start, stop),))
            )


@contextmanager
def running(*words: str) -> Generator[psutil.Process]:
    """Run a `quorker` command during the block, and end it with SIGKILL."""
    command = [str(Path(sys.executable).with_name("quorker")), *words, "--log-level", "error"]
    with subprocess.Popen(command, cwd=Path(__file__).parent, stdout=subprocess.DEVNULL) as process:
        try:
            yield psutil.Process(process.pid)
        finally:
            process.kill()


def cpu_seconds(process: psutil.Process) -> float:
    times = process.cpu_times()
    return times.user + times.system


async def run_jobs(client: Client, jobs: int, at_once: int) -> None:
    command = c.EnqueueJobs((work.call(1, TEXT).job,) * at_once)
    last = ""
    for _ in range(jobs // at_once):
        before, last = last, (await client.submit(command))[-1]
        if before:
            await client.wait_finished(before, 120)
    await client.wait_finished(last, 120)


async def time_reads(client: Client, title: str, name: str, args: Callable[[], dict[str, Any]]) -> None:
    times: list[float] = []
    for _ in range(100):
        began = time.perf_counter()
        value = (await client.query(name, args())).value
        times.append(1000 * (time.perf_counter() - began))
        assert len(value["rows"]) == 50 if name == "search_jobs" else value
    print(f"{title}: median {sorted(times)[49]:.1f} ms, p99 {sorted(times)[98]:.1f} ms")


async def measure_reads(client: Client, jobs: int) -> None:
    def page(by: str, **wanted: object) -> dict[str, Any]:
        return {"count": 50, "after": (by, FIRST + random.randint(2000, jobs)), **wanted}

    await time_reads(
        client,
        "job by id (goal 5 ms)",
        "job_details",
        lambda: {"job_id": job_id_of(FIRST + random.randint(1, jobs))},
    )
    await time_reads(
        client, "50 jobs of a task (goal 50 ms)", "search_jobs", lambda: page("created", task="task3")
    )
    await time_reads(
        client,
        "50 jobs of a state (goal 50 ms)",
        "search_jobs",
        lambda: page("changed", states=["Succeeded"]),
    )
    await time_reads(client, "counts of all jobs (goal 5 ms)", "statistics", dict)
    await time_reads(
        client,
        "failure rate of a task (goal 50 ms)",
        "task_figures",
        lambda: {"task": "task3", "sample": 200},
    )


def member_on(data: Path) -> AbstractContextManager[psutil.Process]:
    return running("node", "--data", str(data), "--cluster", "bench", "--listen", "127.0.0.1:0")


class Served(NamedTuple):
    client: Client
    member: psutil.Process


@asynccontextmanager
async def serving(data: Path) -> AsyncGenerator[Served]:
    """Run a member and a worker, and fill the member's memory with finished jobs."""
    worker = "worker", "history:app", "--address", f"unix:{data}", "--workers", "200"
    with member_on(data) as member, running(*worker):
        async with open_client([f"unix:{data}"], default_timeout=120) as client:
            await run_jobs(client, FULL_JOBS + 500, 500)
            yield Served(client, member)


async def compare_throughput(members: dict[str, Served], jobs: int) -> None:
    """Let the members take short turns, so that changes in the machine's speed affect all alike.
    The first member has the history."""
    seconds, turns = dict.fromkeys(members, 0.0), max(1, jobs // TURN_JOBS)
    before = {name: cpu_seconds(each.member) for name, each in members.items()}
    for name, (client, _) in [*members.items()] * turns:
        began = time.perf_counter()
        await run_jobs(client, TURN_JOBS, 500)
        await client.query("history_status", {})  # waits until the history is written
        seconds[name] += time.perf_counter() - began
    jobs, first = turns * TURN_JOBS, next(iter(members))
    for name, each in members.items():
        cost = 1e6 * (cpu_seconds(each.member) - before[name]) / jobs
        share = (
            "" if name == first else f"; the history reaches {seconds[name] / seconds[first]:.0%} (goal 85%)"
        )
        print(f"{name}: {jobs / seconds[name]:,.0f} jobs/s, {cost:.0f} µs of the member's CPU each{share}")


async def run_until_snapshot(client: Client, data: Path, at_once: int) -> None:
    """Run jobs until the member begins a snapshot."""
    known = {each.stem for each in await trio.Path(data, "snap").iterdir()}
    while {each.stem for each in await trio.Path(data, "snap").iterdir()} <= known:
        await run_jobs(client, at_once, at_once)


def snapshots_in(data: Path) -> set[Path]:
    return {*data.glob("snap/*.snap")}


async def measure(data: Path, folder: Path, stored: int, jobs: int) -> None:
    """Measure the member of `data`. The two members without history are made in `folder`."""
    fill(folder / "full", 0, max_jobs=FULL_JOBS)
    fill(folder / "growing", 0)
    async with serving(data) as served:
        async with (
            serving(folder / "full") as full,
            serving(folder / "growing") as growing,
        ):
            assert (await full.client.query("state_count", {"state": "Succeeded"})).value <= FULL_JOBS
            await compare_throughput(
                {"history": served, "no history, full store": full, "no history, growing store": growing},
                jobs,
            )
        await measure_reads(served.client, stored)
        await run_until_snapshot(served.client, data, 500)
        await trio.sleep(2)  # wait until the snapshot is saved
        saved = snapshots_in(data)
        await run_until_snapshot(served.client, data, 1)  # Single jobs take the longest to replay.
        print(f"peak memory (goal 200 MiB): {peak_mib(served.member.pid):.0f} MiB")
        served.member.kill()
    assert snapshots_in(data) <= saved, "the worst moment has passed: run this again"
    with member_on(data) as member:
        async with open_client([f"unix:{data}"], default_timeout=120) as client:
            await client.submit(c.EnqueueJobs((work.call(1, TEXT).job,)))
            print(f"start after kill -9 during a snapshot (goal 5 s): {cpu_seconds(member):.1f} s of CPU")
            print(f"gaps after that start: {(await client.query('history_status', {})).value['gaps']}")
            print(f"peak memory of that start (goal 200 MiB): {peak_mib(member.pid):.0f} MiB")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--stored", type=int, default=5_000_000, help="jobs in the history, at least 2,000")
    parser.add_argument("--jobs", type=int, default=60_000, help="jobs for measuring the throughput")
    parser.add_argument("--rounds", type=int, default=3, help="measurements on the same history")
    options = parser.parse_args()
    with TemporaryDirectory() as folder:
        on, began = Path(folder, "on"), time.process_time()
        fill(on, options.stored)
        size, seconds = (on / FILE).stat().st_size, time.process_time() - began
        print(f"{options.stored:,} jobs written in bulk: {size >> 20} MiB, {seconds:.1f} s of CPU")
        for number in range(1, options.rounds + 1):
            print(f"round {number} of {options.rounds}")
            with TemporaryDirectory() as others:
                trio.run(measure, on, Path(others), options.stored, options.jobs)


if __name__ == "__main__":
    main()
