"""Leads a run of the real stack through its phases, in a deterministic trio loop."""

from __future__ import annotations

import logging
import sys
from collections.abc import Generator
from contextlib import ExitStack, contextmanager
from functools import partial
from random import Random
from typing import Final
from unittest.mock import patch

import trio
from trio.testing import MockClock

from quorker_core.jobs.tables.lifecycle import SUCCEEDED
from quorker_sim.cases.case import Case, Op, OpKind
from quorker_sim.oracles.checks import Violation
from quorker_sim.real import faults
from quorker_sim.real.application import Caller
from quorker_sim.real.backups import Backup, restore_cluster, take_backups
from quorker_sim.real.deployment import Deployment
from quorker_sim.real.devices import Computer, Process, Site
from quorker_sim.stories.story import RUN, Kind
from quorker_sim.world.kernel import SECOND
from quorker_sim.world.randomness import Stream
from quorker_sim.world.trace import Trace
from quorker_transport.machine import running_on, this_machine

POLL_SECONDS: Final = 0.07


class RealCluster:
    """Runs one case on the real stack. Call `run` once; `site` then has the verdict."""

    def __init__(self, case: Case, trace: Trace) -> None:
        assert case.jobs is not None, "real members have a job store"
        self._clock = MockClock(autojump_threshold=0)
        self.site = Site(case, trace, self._clock)
        self.deployment = Deployment(self.site, case.jobs)
        self._application = self.deployment.application
        self._clients = range(1, case.jobs.clients + 1)
        self._operator = Process(self.site, Computer(f"c{case.jobs.clients + 1}"))
        self._backups: list[Backup] = []
        self._served: set[int] = set()  # the clients that have enqueued a job in this recovery
        if trace.story is not None:
            trace.story.now = self.site.now_ns

    def run(self) -> None:
        with _isolated(self.site):
            try:
                trio.run(self._main, clock=self._clock)
            except BaseExceptionGroup as group:
                if group.subgroup(KeyboardInterrupt):
                    raise KeyboardInterrupt from None
                raise

    async def _main(self) -> None:
        site = self.site
        async with trio.open_nursery() as site.nursery:
            try:
                with site.course:
                    await self._phases()
            except Exception as error:  # noqa: BLE001  # reported as a violation
                site.fail(error)
            site.is_over = True
            self.deployment.kill(*self.deployment.processes)
            self._operator.kill()

    async def _phases(self) -> None:
        case, deployment = self.site.case, self.deployment
        deployment.start(*deployment.computers)
        self._operator.start(partial(take_backups, deployment, self._backups))
        async with trio.open_nursery() as chaos:
            for fault in case.plan:
                chaos.start_soon(faults.perform, deployment, fault)
            for op in case.ops:
                chaos.start_soon(self._ask, op)
            await trio.sleep(case.chaos_ns / SECOND)
            chaos.cancel_scope.cancel()
        await self._recover("all faults end")
        restore_cluster(deployment, Stream(case.seed, "restore").choice(self._backups))
        await self._recover("the cluster is restored from a backup")

    async def _ask(self, op: Op) -> None:
        await trio.sleep_until(op.at_ns / SECOND)
        if caller := self._application.caller(op.node):
            with running_on(caller.process.machine):
                caller.tasks.start_soon(self._application.perform, caller, op)

    async def _recover(self, text: str) -> None:
        """Wait until each client is served and all jobs have succeeded, and check the stores."""
        site, deployment, ledger = self.site, self.deployment, self._application.ledger
        site.tell(RUN, Kind.PHASE, text)
        deadline_ns = site.now_ns() + site.case.calm_ns
        self._served.clear()
        async with trio.open_nursery() as probes:
            for number in self._clients:
                probes.start_soon(self._probe, number)
            while missing := self._missing():
                if site.now_ns() > deadline_ns:
                    raise Violation("liveness", f"{text}, but {missing}")
                deployment.start(*deployment.computers)
                await trio.sleep(POLL_SECONDS)
            stores = {name: node.replica.store for name, node in deployment.nodes.items()}
            if len({store.digest() for store in stores.values()}) > 1:
                raise Violation("replicas are equal [C5]", f"the stores of {', '.join(stores)} differ")
            for name, store in stores.items():
                ledger.check(name, store, ledger.acknowledged)

    async def _probe(self, number: int) -> None:
        while number not in self._served:
            await trio.sleep(POLL_SECONDS)
            if caller := self._application.caller(number):
                await self._enqueue_as(number, caller)

    async def _enqueue_as(self, number: int, caller: Caller) -> None:
        before = caller.last_job
        with running_on(caller.process.machine):
            if await self._application.perform(caller, Op(0, OpKind.ENQUEUE, number)):
                self._served.add(number)
            elif self.deployment.is_restored and caller.last_job != before:  # no fault explains it
                raise Violation("liveness", f"{caller.process.name} cannot read its job {caller.last_job}")

    def _missing(self) -> str:
        """Return what does not work yet, or "" if the cluster has recovered."""
        nodes, leader = self.deployment.nodes, self.deployment.leader
        if leader is None:
            return "no member leads"
        for number in self._clients:
            if number not in self._served:
                return f"c{number} cannot enqueue and read a job"
        if self._application.open_calls or not self._operator.is_dead:
            return "a call or a backup does not end"
        for job_id, job in leader.replica.store.jobs.items():
            if job.state != SUCCEEDED:
                return f"{job_id} stays {job.state}"
        for name in self.deployment.members:
            if (
                name not in nodes
                or nodes[name].replica.store.applied_index != leader.replica.store.applied_index
            ):
                return f"{name} does not catch up"
        return ""


class _StoryHandler(logging.Handler):
    """Adds the log records of simulated processes to the story."""

    def emit(self, record: logging.LogRecord) -> None:
        process = this_machine().devices
        if isinstance(process, Process) and not process.is_dead:
            process.site.tell(process.name, Kind.NOTE, f"logs: {record.getMessage()}")


@contextmanager
def _isolated(site: Site) -> Generator[None]:
    """Seed trio's scheduler with the switch that it has for Hypothesis, and capture the log."""
    logger = logging.getLogger("quorker")
    with ExitStack() as undo:
        undo.enter_context(
            patch.multiple("trio._core._run", _ALLOW_DETERMINISTIC_SCHEDULING=True, _r=Random(site.case.seed))
        )
        undo.enter_context(patch.multiple(logger, handlers=[_StoryHandler()], propagate=False))
        undo.callback(logger.setLevel, logger.level)
        undo.callback(
            sys.setswitchinterval, sys.getswitchinterval()
        )  # members change it as they load snapshots
        logger.setLevel(logging.INFO)
        yield
