"""Runs the demo, in which clients enqueue jobs, members are killed, and every job is checked.

Jobs record their runs in a ledger outside the cluster. At the end, acknowledged jobs are compared
with what the store says and with what ran.
"""

import tempfile
import time
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Final

import trio

from quorker.admin import reads
from quorker.admin.text import count_text
from quorker.application import App
from quorker.connection_context import OpenConnection
from quorker.demo.ledger import ledger_environment, read_ledger
from quorker.demo.tasks import register_tasks
from quorker.demo.verdict import DemoResult, JobRecord, Kill, judge
from quorker.members.local_members import LocalMembers
from quorker_core.errors import NotApplied, QuorkerError, Unknown
from quorker_core.jobs.records.lifecycle import UNFINISHED
from quorker_core.raft.messages import NOBODY
from quorker_transport.connection import Connection

MEMBERS: Final = 3
SLOTS: Final = 8  # Each member runs this many jobs at a time.
CLIENTS: Final = 4
CALLS_PER_CLIENT: Final = 4  # Each client enqueues this many jobs concurrently.
SETTLE_SECONDS: Final = 60.0
READS_AT_ONCE: Final = 16
_POLL_SECONDS: Final = 0.05
_LEADER_SECONDS: Final = 20.0
_BUSY_SECONDS: Final = 20.0
_DOWN_SECONDS: Final = 1.0  # A killed member is started again after this time.
_LAST_JOBS_SECONDS: Final = 25.0  # The last jobs get this long to finish.
_PROGRESS_SECONDS: Final = 2.0
_RETRY_SECONDS: Final = 0.1
_UNIQUE_SECONDS: Final = 3600
_MIX: Final = (
    *(("deliver", 0.005),) * 5,
    ("stumble", 0.005),
    *(("compute", 0.005),) * 2,
    ("compute", 0.02),
    ("deliver", 1.0),
)
"""The last digit of a job's number selects its task and its seconds of work from this list. A few
jobs run long enough to be interrupted by a kill."""


@dataclass(frozen=True, slots=True)
class Script:
    """The settings of the demo. Clients enqueue for `seconds`."""

    jobs: int = 2000
    kills: int = 2
    blackout: bool = True
    seconds: float = 18.0


class DemoMembers(LocalMembers):
    """Runs the demo's members, whose jobs write to the ledger, and records when each member is
    started and killed. Times are wall times in seconds."""

    def __init__(self, directory: Path) -> None:
        super().__init__(directory, MEMBERS, "quorker.demo.tasks:app", options=("--workers", str(SLOTS)))
        self.ledger = directory / "ledger"
        self.ledger.mkdir()
        self.kills: list[Kill] = []
        self.started_at: dict[int, float] = {}

    async def start(self, node: int) -> None:
        self.started_at[node] = time.time()
        await super().start(node)

    async def kill(self, *nodes: int) -> None:
        at = time.time()
        await super().kill(*nodes)
        self.kills += [Kill(node, at) for node in nodes]

    def environment(self, node: int) -> Mapping[str, str]:
        return ledger_environment(self.ledger, node)

    def running_jobs(self, node: int) -> int:
        """Count the runs in the ledger that have begun since the member started and have not
        ended."""
        since = self.started_at[node]
        return sum(
            run.node == node and not run.ending and run.started > since for run in read_ledger(self.ledger)
        )


class DemoWorkload:
    """Enqueues the demo's numbered jobs at a steady pace. `acknowledged` maps the id of each
    acknowledged job to its number."""

    def __init__(self, jobs: int, seconds: float) -> None:
        self.jobs = jobs
        self.acknowledged: dict[str, int] = {}
        self._next = 0
        self._allowed = 0
        self._interval = seconds / jobs
        self._started = 0.0
        self._changed = trio.Event()

    def allow(self, count: int) -> None:
        """Let clients enqueue the first `count` jobs. The remaining jobs are held back, so that
        jobs are still running when later members are killed."""
        self._allowed = count
        self._started = self._started or trio.current_time()
        self._notify()

    async def wait_acknowledged(self, count: int) -> None:
        while len(self.acknowledged) < count:
            await self._changed.wait()

    async def run_client(self, addresses: Sequence[str]) -> None:
        """Run one client with an app and a connection of its own, until no job is left."""
        app = register_tasks(App("demo"))
        async with app.connect(*addresses), trio.open_nursery() as nursery:
            for _ in range(CALLS_PER_CLIENT):
                nursery.start_soon(self._enqueue_jobs, app)

    async def _enqueue_jobs(self, app: App) -> None:
        while self._next < self.jobs:
            if self._next >= self._allowed:
                await self._changed.wait()
                continue
            number = self._next
            self._next += 1
            await self._enqueue(app, number)
            await trio.sleep_until(self._started + number * self._interval)

    async def _enqueue(self, app: App, number: int) -> None:
        """Enqueue one job, and retry until the cluster acknowledges it. The job's unique key makes
        retrying safe."""
        name, seconds = _MIX[number % len(_MIX)]
        task = app.tasks[name].using(unique=f"demo-{number}", unique_for=_UNIQUE_SECONDS)
        while True:
            try:
                job = await task.aenqueue(number, seconds)
            except Unknown:
                continue
            except NotApplied:
                await trio.sleep(_RETRY_SECONDS)
                continue
            self.acknowledged[job.id] = number
            self._notify()
            return

    def _notify(self) -> None:
        changed, self._changed = self._changed, trio.Event()
        changed.set()


class Demo:
    """Runs the demo once, and passes each line of output to `say`."""

    def __init__(self, script: Script, say: Callable[[str], None]) -> None:
        self.script = script
        self.workload = DemoWorkload(script.jobs, script.seconds)
        self._say = say
        self._started = trio.current_time()
        self._app = App("demo")

    async def run(self) -> DemoResult:
        """Run the demo in a temporary directory, and return its verdict."""
        with tempfile.TemporaryDirectory(prefix="quorker-demo-") as directory:
            members = DemoMembers(Path(directory))
            try:
                return await self._run(members)
            except Exception:
                self._say(members.logs())
                raise
            finally:
                await members.stop_all()

    async def _run(self, members: DemoMembers) -> DemoResult:
        script = self.script
        self.say(f"starting {MEMBERS} members on {', '.join(members.addresses.values())}")
        await members.start_all()
        async with self._app.connect(*members.addresses.values()) as watch:
            leader = await self._wait_leader(watch)
            self.say(f"node {leader} leads; {CLIENTS} clients enqueue {script.jobs} jobs")
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._report_progress, watch)
                async with trio.open_nursery() as clients:
                    self._start_clients(clients, list(members.addresses.values()))
                    await self._break_things(members, watch)
                self.say(f"all {script.jobs} jobs are acknowledged; waiting until they finish")
                await wait_settled(watch.connection, _LAST_JOBS_SECONDS)
                nursery.cancel_scope.cancel()
            self.say("comparing every acknowledged job with the cluster and the ledger")
            records = await read_jobs(watch.connection, self.workload.acknowledged)
        result = judge(self.workload.acknowledged, records, read_ledger(members.ledger), members.kills)
        if not result.is_good:
            self._say(members.logs())
        for line in result.lines():
            self._say(line)
        return result

    def _start_clients(self, nursery: trio.Nursery, addresses: list[str]) -> None:
        """Start the clients, each of which connects to a different member first."""
        for number in range(CLIENTS):
            first = number % len(addresses)
            nursery.start_soon(self.workload.run_client, addresses[first:] + addresses[:first])

    async def _break_things(self, members: DemoMembers, watch: OpenConnection) -> None:
        """Kill the leader several times and then all members, as the settings request. The kills
        are spread evenly over the jobs."""
        kills = [self._kill_leader] * self.script.kills + [self._kill_everything] * self.script.blackout
        shares = len(kills) + 1
        self.workload.allow(self.script.jobs // shares)
        for number, kill in enumerate(kills, 1):
            await self.workload.wait_acknowledged(self.script.jobs * number // shares)
            self.workload.allow(self.script.jobs * (number + 1) // shares)
            await kill(members, watch)
        self.workload.allow(self.script.jobs)

    async def _kill_leader(self, members: DemoMembers, watch: OpenConnection) -> None:
        leader, running = await self._freeze_busy(members, watch, everybody=False)
        await members.kill(leader)
        killed_at = trio.current_time()
        self.say(f"killed node {leader}, the leader, with SIGKILL while it ran {count_text(running, 'job')}")
        successor = await self._wait_leader(watch, other_than=leader)
        self.say(f"node {successor} leads, {trio.current_time() - killed_at:.1f} s later")
        await trio.sleep(_DOWN_SECONDS)
        await members.start(leader)
        self.say(f"node {leader} is back")

    async def _kill_everything(self, members: DemoMembers, watch: OpenConnection) -> None:
        _, running = await self._freeze_busy(members, watch, everybody=True)
        acknowledged = len(self.workload.acknowledged)
        await members.kill(*members.running)
        self.say(
            f"killed all members at once while they ran {count_text(running, 'job')}; {acknowledged} acknowledged"
        )
        await trio.sleep(_DOWN_SECONDS)
        await members.start_all()
        leader = await self._wait_leader(watch)
        self.say(f"all members are back; node {leader} leads")

    async def _wait_leader(self, watch: OpenConnection, other_than: int = NOBODY) -> int:
        """Wait until a member names a leader other than `other_than`, and return that leader."""
        with trio.fail_after(_LEADER_SECONDS):
            while True:
                leader = NOBODY
                with suppress(QuorkerError):
                    leader = (await watch.astatus()).leader
                if leader not in (NOBODY, other_than):
                    return leader
                await trio.sleep(_POLL_SECONDS)

    async def _freeze_busy(
        self, members: DemoMembers, watch: OpenConnection, *, everybody: bool
    ) -> tuple[int, int]:
        """Freeze the leader, or all members, at a moment when they run jobs. Return the leader's id
        and the number of frozen jobs.

        A frozen member cannot finish its jobs before it is killed. Raises `QuorkerError` if no job
        runs there in time.
        """
        with trio.move_on_after(_BUSY_SECONDS):
            while True:
                leader = await self._wait_leader(watch)
                frozen = members.running if everybody else [leader]
                for node in frozen:
                    members[node].pause()
                if running := sum(map(members.running_jobs, frozen)):
                    return leader, running
                for node in frozen:
                    members[node].resume()
                await trio.sleep(_POLL_SECONDS)
        raise QuorkerError(f"no job ran on the member to kill within {_BUSY_SECONDS:g} s: use more --jobs")

    async def _report_progress(self, watch: OpenConnection) -> None:
        while True:
            await trio.sleep(_PROGRESS_SECONDS)
            counts = await state_counts(watch.connection)
            finished = "" if counts is None else f", {counts.get('Succeeded', 0)} succeeded"
            self.say(f"{len(self.workload.acknowledged)} of {self.script.jobs} jobs acknowledged{finished}")

    def say(self, text: str) -> None:
        self._say(f"{trio.current_time() - self._started:6.1f} s  {text}")


# What the store says ----------------------------------------------------------------------------


async def state_counts(connection: Connection) -> Mapping[str, int] | None:
    """Return the number of jobs in each state, or None while no member answers."""
    with suppress(QuorkerError):
        return await reads.run(connection, reads.state_counts())
    return None


async def wait_settled(connection: Connection, seconds: float = SETTLE_SECONDS) -> None:
    """Wait until all jobs have finished, for at most `seconds`. The verdict counts any remaining
    jobs as stuck."""
    with trio.move_on_after(seconds):
        while True:
            counts = await state_counts(connection)
            if counts is not None and not any(counts.get(state) for state in UNFINISHED):
                return
            await trio.sleep(_POLL_SECONDS)


async def read_jobs(connection: Connection, ids: Iterable[str]) -> dict[str, JobRecord | None]:
    """Return the stored details of each job by id, with None for a job that the store does not
    have."""
    await connection.query("clock", {}, consistency="linearizable")
    limiter = trio.CapacityLimiter(READS_AT_ONCE)
    records: dict[str, JobRecord | None] = {}

    async def read(job_id: str) -> None:
        async with limiter:
            records[job_id] = await reads.run(connection, reads.find_job(job_id, "local"))

    async with trio.open_nursery() as nursery:
        for job_id in ids:
            nursery.start_soon(read, job_id)
    return records
