"""Runs a cluster for long under steady load and everyday trouble. Nothing may grow or get lost.

    python -m quorker_jepsen_like.soak --minutes 30 [--rate 200] [--seed 7]

Three members run as processes. Each minute two of them are restarted as by a deploy, the wall clock
of one is wrong for a while, and a worker process is killed. The log of the second member has no
reader. The first member runs all the time: its memory, descriptors, threads and disk are measured.
Ended jobs are kept for a minute.
"""

import os
import signal
from collections import deque
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, fields
from pathlib import Path
from random import Random
from statistics import median
from typing import Final, NamedTuple

import trio

from quorker.application import App
from quorker.demo.ledger import read_ledger
from quorker.demo.story import read_jobs, wait_settled
from quorker.demo.verdict import NO_REASON, DemoResult, JobRecord, counted, is_stuck, judge
from quorker_core.errors import NotApplied, Unknown
from quorker_jepsen_like.processes import ProcessCluster
from quorker_jepsen_like.recorded_tasks import recorded_app
from quorker_jepsen_like.runner import Say, exit_code_of, parser_of, report_plan
from quorker_jepsen_like.troubled_member import PROGRAM, WallClock
from quorker_transport.client.client import open_client
from quorker_transport.connection import Connection

OPTIONS: Final = ("--workers", "4")
MEASURED: Final = 1  # the member whose resource use is measured; it is never restarted
CLOSED_LOG: Final = 2
DEPLOYED: Final = (2, 3)
ROUND_SECONDS: Final = 60.0
CALLERS: Final = 16
KEPT_SECONDS: Final = 60.0
READ_AFTER_SECONDS: Final = 15.0  # most jobs have ended by then
POLL_SECONDS: Final = 10.0
WRONG_SECONDS: Final = 15.0
AHEAD_SECONDS: Final = (-365 * 86400.0, -3600.0, -5.0, 5.0, 3600.0, 365 * 86400.0)
COMPUTED_SHARE: Final = 0.01  # the share of jobs that run in worker processes
WORK_SECONDS: Final = {"deliver": 0.002, "compute": 0.1}
GROWTH_MAX: Final = 0.1


class Gauges(NamedTuple):
    """Holds the resources that one process uses."""

    memory_mib: float
    descriptors: int
    threads: int
    disk_mib: float


NOISE: Final = Gauges(8, 8, 4, 40)  # Snapshots and reconnections change the gauges by up to this much.


def measure(pid: int, data: Path) -> Gauges:
    process = Path(f"/proc/{pid}")
    pages = int((process / "statm").read_text().split()[1])
    return Gauges(
        pages * os.sysconf("SC_PAGE_SIZE") / 2**20,
        len(os.listdir(process / "fd")),
        len(os.listdir(process / "task")),
        sum(size_of(path) for path in data.rglob("*")) / 2**20,
    )


def parent_of(pid: int) -> int:
    """Return the id of a process's parent, or 0 if there is no such process."""
    with suppress(FileNotFoundError, ProcessLookupError):
        return int(Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[1])
    return 0


def size_of(path: Path) -> int:
    """Return the disk space that a file uses in bytes, or 0 if the file has just been deleted."""
    with suppress(FileNotFoundError):
        return path.stat().st_blocks * 512
    return 0


def grown(samples: Sequence[Gauges]) -> dict[str, str]:
    """Return the resources whose use was notably higher in the last third of the run than in the
    middle third, each with both values."""
    third = len(samples) // 3
    if not third:
        return {}
    before, after = (
        Gauges(*map(median, zip(*part, strict=True)))
        for part in (samples[third : 2 * third], samples[-third:])
    )
    return {
        name: f"{old:.0f} to {new:.0f}"
        for name, old, new, noise in zip(Gauges._fields, before, after, NOISE, strict=True)
        if new > old * (1 + GROWTH_MAX) + noise
    }


@dataclass(frozen=True, slots=True)
class SoakVerdict(DemoResult):
    refused: int = counted("refused, or without an answer")
    unread: int = counted("expired before they were read, so nothing is known of them")
    unexplained: int = counted("ran more than once for no visible reason", wrong=True)
    grown: dict[str, str] = counted("grew in the first member", wrong=True)


class SoakCluster(ProcessCluster):
    """Runs three members with wall clocks that can be set."""

    def __init__(self, directory: Path) -> None:
        super().__init__(directory, 3, options=OPTIONS)
        self.clocks = {node: WallClock(directory / f"n{node}.clock") for node in self.addresses}

    def program(self, node: int) -> Sequence[str]:
        return PROGRAM

    def environment(self, node: int) -> Mapping[str, str]:
        trouble = self.clocks[node].environment(closed_log=node == CLOSED_LOG)
        return {**super().environment(node), **trouble}

    def worker_processes(self, node: int) -> list[int]:
        """Return the ids of the member's worker processes that run or have run a job."""
        written = [int(path.stem.partition("-")[2]) for path in self.ledger.glob(f"{node}-*.jsonl")]
        return [pid for pid in written if parent_of(pid) == self[node].pid]


class SoakPlan:
    """Runs steady load under restarts, kills and wrong clocks, and then checks jobs and resource
    use."""

    def __init__(self, directory: Path, seconds: float, rate: float, seed: int, say: Say) -> None:
        self.cluster = SoakCluster(directory)
        self._seconds = seconds
        self._rate = rate
        self._draw = Random(f"{seed} soak")
        self._say = say
        self._acknowledged: list[str] = []
        self._refused = 0
        # Each item is the time at which to read a job's record, and the job's id.
        self._waiting: deque[tuple[float, str]] = deque()
        self._enqueued_at: dict[str, float] = {}  # the enqueue times of the jobs that have not been read yet
        self._unread: set[str] = set()
        self._records: dict[str, JobRecord | None] = {}
        self._samples: list[Gauges] = []

    async def load(self, healed: trio.Event, task_status: trio.TaskStatus[None]) -> None:
        address = self.cluster.addresses[MEASURED]
        async with open_client([address], name="judge") as connection, trio.open_nursery() as nursery:
            nursery.start_soon(self._measure, healed)
            nursery.start_soon(self._read_records, connection, healed)
            for _ in range(CALLERS):
                nursery.start_soon(self._enqueue, healed)
            task_status.started()

    async def judge(self) -> SoakVerdict:
        async with open_client([self.cluster.addresses[MEASURED]], name="judge") as connection:
            await wait_settled(connection)
            await self._read_ended(connection, READ_AFTER_SECONDS)
        read = [job_id for job_id in self._acknowledged if job_id not in self._unread]
        found = judge(read, self._records, read_ledger(self.cluster.ledger), ())
        unexplained = sum(count for reason, count in found.repeats.items() if NO_REASON in reason)
        return SoakVerdict(
            **{each.name: getattr(found, each.name) for each in fields(found)},
            refused=self._refused,
            unread=len(self._unread),
            unexplained=unexplained,
            grown=grown(self._samples),
        )

    # ------------------------------------------------------------------ load

    async def _enqueue(self, healed: trio.Event) -> None:
        """Enqueue jobs at a steady rate, through a separate client."""
        app = recorded_app()
        async with app.connect(*self.cluster.addresses.values()):
            while not healed.is_set():
                started = trio.current_time()
                await self._call(app)
                await trio.sleep_until(started + CALLERS / self._rate)

    async def _call(self, app: App) -> None:
        name = "compute" if self._draw.random() < COMPUTED_SHARE else "deliver"
        try:
            job = await app.tasks[name].using(retention=KEPT_SECONDS).aenqueue(WORK_SECONDS[name], b"")
        except NotApplied, Unknown:
            self._refused += 1
        else:
            self._acknowledged.append(job.id)
            self._enqueued_at[job.id] = trio.current_time()
            self._waiting.append((trio.current_time() + READ_AFTER_SECONDS, job.id))

    # ------------------------------------------------------------------ trouble

    async def inject_faults(self) -> None:
        until = trio.current_time() + self._seconds
        while trio.current_time() < until:
            began = trio.current_time()
            self._kill_worker_process()
            for node in DEPLOYED:
                await self.cluster.restart(node)
            await self._set_clock_wrong(until)
            await trio.sleep_until(min(until, began + ROUND_SECONDS))

    def _kill_worker_process(self) -> None:
        if found := self.cluster.worker_processes(MEASURED):
            os.kill(self._draw.choice(found), signal.SIGKILL)

    async def _set_clock_wrong(self, until: float) -> None:
        node = self._draw.choice([*self.cluster.clocks])
        ahead = self._draw.choice(AHEAD_SECONDS)
        self._say(f"the clock of member {node} is {ahead:+,.0f} s wrong for {WRONG_SECONDS:.0f} s")
        self.cluster.clocks[node].set(ahead)
        await trio.sleep_until(min(until, trio.current_time() + WRONG_SECONDS))
        self.cluster.clocks[node].set(0)

    # ------------------------------------------------------------------ what is seen

    async def _read_records(self, connection: Connection, healed: trio.Event) -> None:
        """Reads each job after its end and before it expires."""
        while not healed.is_set():
            await self._read_ended(connection)
            await trio.sleep(1)

    async def _read_ended(self, connection: Connection, ahead_seconds: float = 0.0) -> None:
        now = trio.current_time()
        due = list[str]()
        while self._waiting and self._waiting[0][0] <= now + ahead_seconds:
            due.append(self._waiting.popleft()[1])
        for job_id, record in (await read_jobs(connection, due)).items():
            self._records[job_id] = summary_of(record)
            if is_stuck(record):
                self._waiting.append((now + READ_AFTER_SECONDS, job_id))
                continue
            age = trio.current_time() - self._enqueued_at.pop(job_id)
            if record is None and age >= KEPT_SECONDS:
                self._unread.add(job_id)
            elif record is None:
                self._say(f"job {job_id} is lost {age:.1f} s after it was enqueued")

    async def _measure(self, healed: trio.Event) -> None:
        while not healed.is_set():
            await trio.sleep(POLL_SECONDS)
            pid = self.cluster[MEASURED].pid
            self._samples.append(found := measure(pid, self.cluster.data_path(MEASURED)))
            shown = ", ".join(f"{name} {value:.0f}" for name, value in found._asdict().items())
            self._say(f"{len(self._acknowledged)} jobs; {shown}")


def summary_of(record: JobRecord | None) -> JobRecord | None:
    """Return the parts of a job's record that the verdict needs."""
    if record is None:
        return None
    ends = [entry for entry in record.history if entry.name == "Succeeded"]
    return JobRecord.of({"state": record.state, "history": ends})


async def soak(seconds: float, rate: float, seed: int, say: Say) -> SoakVerdict:
    """Run the whole test in a temporary directory, and return its verdict."""
    return await report_plan(lambda directory: SoakPlan(directory, seconds, rate, seed, say), seed, say)


def main() -> int:
    parser = parser_of("soak", __doc__)
    parser.add_argument("--minutes", type=float, default=30.0)
    parser.add_argument("--rate", type=float, default=200.0, help="jobs a second")
    given = parser.parse_args()
    return exit_code_of(soak, given.minutes * 60, given.rate, given.seed)


if __name__ == "__main__":
    raise SystemExit(main())
