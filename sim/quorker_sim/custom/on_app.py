"""Runs a user's workloads, oracles and faults (the *parts*) against their App, on real members,
clients and workers in virtual time.

The real stack runs on trio, and the parts are simpy processes. So one trio task processes the
events of a simpy environment when their time comes on trio's clock. `app_process` connects the App
in each client process.
"""

from __future__ import annotations

from collections.abc import Callable, Generator, Mapping
from contextlib import contextmanager
from dataclasses import replace
from functools import partial
from typing import Final, NoReturn

import trio
from simpy.events import ProcessGenerator
from trio.testing import MockClock

from quorker import App
from quorker_core.errors import InvalidInput, NotApplied
from quorker_core.jobs.records.jobs import Job
from quorker_core.jobs.records.lifecycle import AWAITING, ENQUEUED, PROCESSING, SCHEDULED
from quorker_core.jobs.store import JobStore
from quorker_sim.cases.application import KINDS
from quorker_sim.cases.case import Case, Fault, JobsKnobs, by_time
from quorker_sim.cases.expansion import REAL, expand
from quorker_sim.cases.fault_rules import without_idle_faults
from quorker_sim.cases.real_stack import draw_fault
from quorker_sim.custom.app_process import AppProcess, open_app_process, simulating
from quorker_sim.custom.director import Director, Part
from quorker_sim.custom.handles import ClientCall, Done, SimulatedCluster
from quorker_sim.oracles.checks import Violation
from quorker_sim.real.cluster import POLL_SECONDS, RealCluster
from quorker_sim.real.devices import Process
from quorker_sim.real.faults import Strike
from quorker_sim.real.workload import RealWorkload
from quorker_sim.stories.story import NOTHING
from quorker_sim.stories.trace import Trace
from quorker_sim.world.kernel import SECOND, SimKernel, when_processed
from quorker_sim.world.randomness import Stream
from quorker_transport.client.client import Client
from quorker_transport.member.node import Node

FAULTS_MAX: Final = 7


def app_case(seed: int, members: int) -> Case:
    """Return the settings and built-in faults that a seed draws for an App."""
    draw, case = Stream(seed, "own app"), expand(seed, replace(REAL, sizes=(members,), churn_ppm=0))
    jobs = JobsKnobs(clients=2, colocated=draw.below(2), slots=draw.choice((2, 4)))
    plan = by_time(draw_fault(draw, case, KINDS) for _ in range(draw.between(2, FAULTS_MAX)))
    return without_idle_faults(replace(case, jobs=jobs, plan=plan, ops=(), restores=False))


class AppRun(RealCluster):
    """Adds two phases to a run of the real stack: the user's `setup` methods run before the faults,
    and the `check` methods after the recovery."""

    def __init__(self, case: Case, trace: Trace, app: App, parts: Mapping[str, Part]) -> None:
        if not case.real:
            raise InvalidInput("real: an App needs real members; add real = true")
        # Unlike the simulator's own clock, `MockClock` lets asyncio and threads wake trio before
        # time jumps ahead.
        super().__init__(case, trace, MockClock(autojump_threshold=0))
        self.app, self.kernel = app, SimKernel()
        self.processes: dict[int, AppProcess] = {}
        self.faults: trio.Nursery | None = None
        self.director = Director(parts, _AppHandle(self), trace.story)
        self._idle = trio.CancelScope()

    @contextmanager
    def _workload(self) -> Generator[None]:
        self.deployment.workload = _AppWorkload(self)
        with simulating(self.app):
            yield

    async def _chaos(self) -> None:
        async with trio.open_nursery() as self.faults:
            self.post(self.director.start)
            await super()._chaos()
            self.faults.cancel_scope.cancel()

    async def _prepare(self) -> None:
        self.site.nursery.start_soon(self._process_events)
        while self.deployment.leader is None or len(self.processes) < self.deployment.knobs.clients:  # noqa: ASYNC110
            await trio.sleep(POLL_SECONDS)
        await self.finish("setup", self.director.setup)

    async def finish(self, name: str, hooks: Callable[[], ProcessGenerator]) -> None:
        """Run `hooks`, which calls the method `name` of every workload, oracle and fault, and wait
        until all of those calls finish."""
        ended = trio.Event()
        self.post(lambda: when_processed(self.kernel.process(hooks()), ended.set))
        with trio.move_on_after(self.site.case.calm_ns / SECOND):
            await ended.wait()
        if not ended.is_set():
            raise Violation("liveness", f"a `{name}` method does not end")

    def post(self, act: Callable[[], None]) -> None:
        """Call `act` in an event of the simpy environment, at trio's current time."""
        self.kernel.after(self.site.now_ns() - self.kernel.now, lambda _: act())
        self._idle.cancel()

    async def _process_events(self) -> None:
        site = self.site
        while not site.is_over:
            with trio.CancelScope() as self._idle:
                try:
                    self._process_due_events()
                except Exception as error:  # noqa: BLE001  # reported as a violation
                    site.fail(error)
                # Wake up at least once a second, to notice that the run is over.
                self._idle.deadline = min(self.kernel.peek() / SECOND, site.seconds() + 1)
                await trio.sleep_forever()

    def _process_due_events(self) -> None:
        site = self.site
        for _ in range(site.case.events_max):
            if self.kernel.peek() > site.now_ns():
                return
            self.kernel.step()
            if site.trace.story is not None:
                site.trace.story.follow(NOTHING)
        raise Violation("event budget", f"a process never lets time pass at {site.now_ns()} ns")


class _AppWorkload(RealWorkload):
    """Runs the user's App in each client process. This workload takes no backups, and has no
    oracles of its own."""

    def __init__(self, run: AppRun) -> None:
        self._run = run

    async def serve(self, number: int, process: Process, cluster: Client | Node) -> None:
        run = self._run
        async with open_app_process(run.app, process, cluster, run.deployment.knobs.slots) as opened:
            run.processes[number] = opened
            await process.stopping.wait()

    def _unfinished(self) -> list[Job]:
        """Return the jobs that will run without anybody's help."""
        return [
            job
            for job in self._run.deployment.log.store.jobs.values()
            if job.state in (ENQUEUED, SCHEDULED, PROCESSING) or (job.state == AWAITING and job.due_wt)
        ]

    def latest_wt(self) -> int:
        return max([self._run.deployment.log.store.wt, *(job.due_wt for job in self._unfinished())])

    def missing(self, store: JobStore) -> str:
        for number, each in self._run.processes.items():
            if not each.is_running:
                return f"c{number} does not start"
        jobs = [f"{job.spec.task} {job.id} is still {job.state}" for job in self._unfinished()]
        return self._run.director.owed() or "; ".join(jobs[:3])

    async def judge(self, store: JobStore) -> None:
        await self._run.finish("check", self._run.director.check)


class _AppHandle(SimulatedCluster):
    def __init__(self, run: AppRun) -> None:
        super().__init__(run.site.case, run.kernel, run.site.trace.story)
        self._run = run

    @property
    def leader(self) -> int | None:
        leader = self._run.deployment.leader
        return None if leader is None else leader.node_id

    @property
    def is_calm(self) -> bool:
        return self._run.site.is_calm

    @property
    def machine(self) -> NoReturn:
        raise InvalidInput("an App has no state machine: check your own fakes, or use `client.call`")

    def _strike(self, fault: Fault) -> None:
        nursery = self._run.faults or self._run.site.nursery
        nursery.start_soon(Strike(self._run.deployment, fault).perform)

    def _send(self, call: ClientCall, timeout_ms: int, done: Done) -> None:
        if call.verb != "call":
            raise InvalidInput("`submit` and `read` need a state machine: use `call` with an App")

        def post(value: object, error: Exception | None) -> None:
            self._run.post(partial(done, value, error))

        process = self._run.processes[call.client]
        if process.is_running:
            process.call(partial(*call.request), timeout_ms / 1000, post)
        else:
            post(None, NotApplied("the client is not running"))
