"""Runs a user's workloads, oracles and faults (the *parts*) on the stack engine, in virtual time.

The stack engine runs on trio, and the parts are simpy processes. So one trio task processes the
events of a simpy environment when their time comes on trio's clock.
"""

from abc import ABC, abstractmethod
from collections.abc import Callable, Generator, Mapping
from contextlib import AbstractContextManager, contextmanager
from dataclasses import replace
from functools import partial
from typing import NoReturn, Protocol

import trio
from simpy.events import ProcessGenerator
from trio.testing import MockClock

from quorker_core.errors import InvalidInput, NotApplied
from quorker_core.jobs.commands.outcome import ApplyResult
from quorker_core.jobs.records.jobs import Job
from quorker_core.jobs.records.lifecycle import AWAITING, ENQUEUED, PROCESSING, SCHEDULED
from quorker_core.jobs.storage_api.notes import RANDOM_ID
from quorker_core.jobs.store import JobStore
from quorker_core.raft.messages import Entry
from quorker_sim.cases.case import Case
from quorker_sim.cases.faults import Fault
from quorker_sim.cluster.cases.lease_situations import CALL_SECONDS
from quorker_sim.cluster.cases.subjects import OnStack, SimulationOnStack
from quorker_sim.harness.director import Part
from quorker_sim.harness.handles import ClientCall, Done, SimulatedCluster
from quorker_sim.harness.phases import Resolve, Timeline
from quorker_sim.programs.processes.named_programs import named_function
from quorker_sim.programs.storage_api.liveness import StorageJobs, is_of_api
from quorker_sim.stack_engine.process import Process
from quorker_sim.stack_engine.run import BuildStack, StackRun
from quorker_sim.stack_engine.run_settings import RunSettings, search_settings
from quorker_sim.stack_engine.workload import StackWorkload
from quorker_sim.stories.events import NOTHING
from quorker_sim.stories.trace import Trace
from quorker_sim.world.kernel import SimKernel, when_processed
from quorker_sim.world.units import SECOND
from quorker_sim.world.violation import Violation
from quorker_transport.client.client import Client
from quorker_transport.member.node import Node


class Caller(Protocol):
    """Performs the calls of a workload in one client process."""

    @property
    def is_running(self) -> bool: ...

    def call(self, call: ClientCall, seconds: float, done: Done) -> None: ...


class TimelineRun(StackRun, ABC):
    """Implements `Stage` on the stack engine, and replaces the phases of quorker's own runs by a
    timeline."""

    starts_cold = False
    write_failure = "write failed"

    def __init__(
        self,
        case: Case[SimulationOnStack],
        trace: Trace,
        parts: Mapping[str, Part],
        resolve: Resolve,
        build: BuildStack,
    ) -> None:
        # Unlike the simulator's own clock, `MockClock` lets asyncio and threads wake trio before
        # time jumps ahead.
        super().__init__(case, trace, MockClock(autojump_threshold=0), build)
        self.case = case
        self.kernel = SimKernel()
        self.processes: dict[int, Caller] = {}
        self.ended_jobs: dict[str, tuple[str, str]] = {}  # task and state by id, as jobs leave the store
        self.timeline = Timeline(self, _AppHandle(self), parts, resolve)
        self._settled = self.kernel.event()
        self._faults: trio.Nursery
        self._operations: trio.Nursery
        self._idle = trio.CancelScope()

    def settings_of(self, case: Case[OnStack]) -> RunSettings:
        return replace(search_settings(case), call_seconds=CALL_SECONDS, runs_users_code=True)

    @abstractmethod
    def _simulating(self) -> AbstractContextManager[None]:
        """Return a context in which the user's code follows the simulated machines."""

    @abstractmethod
    async def serve(self, number: int, process: Process, cluster: Client | Node) -> None:
        """Run a client process, and add it to `processes` once it can make calls."""

    def owed(self) -> str:
        """Return what the recovery still waits for, apart from jobs and members, or ""."""
        for number, each in self.processes.items():
            if not each.is_running:
                return f"c{number} does not start"
        return self.timeline.director.owed()

    def coming_jobs(self) -> str:
        """Return what may still become a job after all requests and jobs have ended, or ""."""
        return ""

    @abstractmethod
    def on_entry(self, entry: Entry, outcome: ApplyResult) -> None:
        """Take note of a committed entry that has commands."""

    @contextmanager
    def _workload(self) -> Generator[None]:
        self.stack.workload = workload = _AppWorkload(self)
        with self._simulating():
            yield
        evidence = self.timeline.cluster.evidence
        evidence.jobs.update(workload.last_states())
        store = self.stack.log.store
        if gap := workload.storage_jobs.unjudged(store):
            evidence.gaps["unfinished job"] = gap
        if violation := self.world.violation:  # An explanation follows the jobs that a check names.
            violation.about(job=[each for each in RANDOM_ID.findall(violation.detail) if each in store.jobs])

    # ------------------------------------------------------------------ the stage

    async def _phases(self) -> None:
        self.stack.start_all()
        self._operator.start()
        await self._follow_timeline()
        self.stack.log.general.finish()

    async def _follow_timeline(self) -> None:
        """Run the timeline, and hold the tasks of its faults and operations until `recover`."""
        ended = trio.Event()
        self.world.nursery.start_soon(self._process_events)
        async with trio.open_nursery() as self._operations, trio.open_nursery() as self._faults:
            self.post(lambda: when_processed(self.kernel.process(self.timeline.run()), ended.set))
            await trio.sleep_forever()
        self.world.is_calm = True
        await self._settle()
        self.post(self._settled.succeed)
        await ended.wait()

    async def _settle(self) -> None:
        await self._wait_for_recovery("all faults end")
        self._common_store()

    def is_undisturbed(self) -> bool:
        return not self.world.subject.ops

    def unready(self) -> str:
        if self.stack.leader is None:
            return "no member leads"
        return "a client does not start" if len(self.processes) < self.stack.knobs.clients else ""

    def begin_chaos(self) -> None:
        self.world.origin_ns = self.kernel.now
        self._operations.start_soon(self._ask_all)

    def begin_fault(self, fault: Fault, position: int | None) -> None:
        if not self.world.is_over:
            self._faults.start_soon(self.strike(fault).perform, fault.for_ns, position)

    def recover(self) -> ProcessGenerator:
        self._faults.cancel_scope.cancel()
        yield self._settled

    # ------------------------------------------------------------------ simpy on trio

    def post(self, act: Callable[[], object]) -> None:
        """Call `act` in an event of the simpy environment, at trio's current time."""

        def call(_: object) -> None:
            act()

        self.kernel.after(self.world.now_ns() - self.kernel.now, call)
        self._idle.cancel()

    async def _process_events(self) -> None:
        world = self.world
        renewed_ns = 0
        while not world.is_over:
            if world.now_ns() - renewed_ns >= SECOND:
                renewed_ns = world.now_ns()
                world.events_max = world.trace.events + world.case.events_max
            with trio.CancelScope() as self._idle:
                try:
                    self._process_due_events()
                except Exception as error:  # noqa: BLE001  # reported as a violation
                    world.fail(error)
                # Wake up at least once a second, to notice that the run is over.
                self._idle.deadline = min(self.kernel.peek() / SECOND, world.seconds() + 1)
                await trio.sleep_forever()

    def _process_due_events(self) -> None:
        world = self.world
        for _ in range(world.case.events_max):
            if self.kernel.peek() > world.now_ns():
                return
            self.kernel.step()
            if world.trace.story is not None:
                world.trace.story.follow(NOTHING)
        raise Violation("event budget", f"a process never lets time pass at {world.now_ns()} ns")


class _AppWorkload(StackWorkload):
    """Runs the user's App in each client process. This workload takes no backups, and has no
    oracles of its own."""

    def __init__(self, run: TimelineRun) -> None:
        self._run = run
        self.storage_jobs = StorageJobs(run.world)

    def begin_recovery(self) -> None:
        self.storage_jobs.begin_recovery()

    def on_entry(self, node: int, entry: Entry, outcome: ApplyResult | None) -> None:
        if outcome is not None:
            self._run.on_entry(entry, outcome)
            self.storage_jobs.on_entry(entry, self._run.stack.log.store)
            jobs = self._run.stack.log.store.jobs
            ended = self._run.ended_jobs
            ended |= {
                each: (job.spec.task, job.state) for each in outcome.finished if (job := jobs.get(each))
            }
            ended |= {each.job_id: (each.task, each.state) for each in outcome.records if each.job_id}

    def last_states(self) -> list[str]:
        """Return the last state of each job of the run, in lower case."""
        ended = {job_id: state for job_id, (_, state) in self._run.ended_jobs.items()}
        stored = {job.id: job.state for job in self._run.stack.log.store.jobs.values()}
        return sorted(state.lower() or "without a state" for state in (ended | stored).values())

    async def serve(self, number: int, process: Process, cluster: Client | Node) -> None:
        await self._run.serve(number, process, cluster)

    def _unfinished(self) -> list[Job]:
        """Return the jobs of tasks that will run without anybody's help."""
        store = self._run.stack.log.store
        return [
            job
            for job in store.jobs.values()
            if job.state in (ENQUEUED, SCHEDULED, PROCESSING) or (job.state == AWAITING and job.due_wt)
            if not is_of_api(store, job)
        ]

    def latest_wt(self) -> int:
        return max([self._run.stack.log.store.wt, *(job.due_wt for job in self._unfinished())])

    def missing(self, store: JobStore) -> str:
        jobs = [f"{job.spec.task} {job.id} is still {job.state}" for job in self._unfinished()]
        of_storage = self.storage_jobs.missing(self._run.stack.log.store)
        return self._run.owed() or "; ".join(jobs[:3]) or of_storage or self._run.coming_jobs()

    async def judge(self, store: JobStore) -> None:
        """Do nothing, because the timeline runs the user's checks."""


class _AppHandle(SimulatedCluster):
    def __init__(self, run: TimelineRun) -> None:
        super().__init__(run.case, run.kernel, run.world.trace.story)
        self._run = run

    @property
    def leader(self) -> int | None:
        leader = self._run.stack.leader
        return None if leader is None else leader.node_id

    @property
    def is_calm(self) -> bool:
        return self._run.world.is_calm

    @property
    def machine(self) -> NoReturn:
        raise InvalidInput(
            "an App or a program has no state machine: check your own fakes, or use `client.call`"
        )

    def named_function(self, target: str) -> Callable[..., object]:
        return named_function(target)

    def _send(self, call: ClientCall, timeout_ms: int, done: Done) -> None:
        if call.verb != "call":
            raise InvalidInput(
                f"`{call.verb}` needs a state machine or Hosts: use `call` with an App or Programs"
            )

        def post(value: object, error: Exception | None) -> None:
            self._run.post(partial(done, value, error))

        process = self._run.processes[call.client]
        if process.is_running:
            process.call(call, timeout_ms / 1000, post)
        else:
            post(None, NotApplied("the client is not running"))
