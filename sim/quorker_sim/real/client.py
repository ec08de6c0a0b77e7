"""Performs the operations of a case through a real connection, and checks each answer."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from contextlib import nullcontext
from functools import partial
from typing import Any

import trio

from quorker_core.errors import OperationError, QuorkerError
from quorker_core.jobs.commands.catalogue import Command, JobGrant
from quorker_sim.cases.case import QUEUES, JobsKnobs, Op, OpKind
from quorker_sim.clients.drawn_requests import DrawnRequests
from quorker_sim.clients.job_requests import JobRequests
from quorker_sim.clients.ordering import OrderingClient
from quorker_sim.clients.requests import Resolve, StoreRequests, handler_of
from quorker_sim.clients.storage_api_requests import StorageApiRequests
from quorker_sim.network.connection import SimConnection, SimQuery
from quorker_sim.oracles.job_checks import Order
from quorker_sim.real.checks import Checks
from quorker_sim.real.devices import Process
from quorker_sim.real.worker import RESTART_SECONDS, Holder
from quorker_sim.stories.story import EventKind
from quorker_transport.client.client import Client
from quorker_transport.clock import wall_ms
from quorker_transport.connection import Consistency
from quorker_transport.machine import running_on
from quorker_transport.member.node import Node


class RealClient(OrderingClient):
    """Implements `Requester` for one life of a client, so that it has the operations of
    `SimClient`."""

    _tasks: trio.Nursery

    def __init__(self, number: int, process: Process, cluster: Client | Node, checks: Checks) -> None:
        case = process.site.case
        self.id, self.incarnation, self.oracles = number, process.computer.starts, checks.jobs
        self._knobs = case.jobs or JobsKnobs()
        self.connection: SimConnection | None = None  # only simulated members have these
        self.known_jobs = []
        self.seen = self.open_calls = 0
        self.takes_jobs = self._knobs.clients - number >= self._knobs.visitors
        self.declares_tasks = self._is_open = False
        self.store_requests: StoreRequests = _RealReads(self, case)
        others = (kind(self, case) for kind in (JobRequests, StorageApiRequests, DrawnRequests))
        self._requests = (self.store_requests, *others)
        self._process, self._cluster, self._checks = process, cluster, checks
        self._session = cluster.own if isinstance(cluster, Node) else cluster.driver
        self._holder = Holder(number, process, cluster, checks)

    async def serve(self) -> None:
        """Perform operations and run jobs until the process is asked to stop."""
        async with trio.open_nursery() as self._tasks:
            async with self._holder.working(self._tasks) if self.takes_jobs else nullcontext():
                self._is_open = True
                await self._process.stopping.wait()
            self._tasks.cancel_scope.cancel()

    @property
    def is_running(self) -> bool:
        return self._is_open and not self._process.is_dead and not self._process.stopping.is_set()

    def call(self, work: Callable[[], Awaitable[object]]) -> None:
        """Run `work` in a task of this client's process, unless that is ending."""

        async def counted() -> None:
            with self._process.judging():
                await work()
            self.open_calls -= 1

        if self.is_running:
            self.open_calls += 1
            with running_on(self._process.machine):
                self._tasks.start_soon(counted)

    def perform(self, op: Op) -> None:
        if not self.is_running or self._holder.paused:
            return
        self._tell(f"is asked to {op.kind}")
        if op.kind is OpKind.LOCK:
            self.call(partial(self._holder.lock, op))
        elif op.kind is OpKind.CLOSE:
            self._process.stop(RESTART_SECONDS)
        else:
            way = self.enqueue if op.kind is OpKind.ENQUEUE else handler_of(self._requests, op.kind)
            with running_on(self._process.machine):
                way(op)

    def _tell(self, text: str) -> None:
        self._process.site.tell(self._process.name, EventKind.OPERATION, text)

    # ------------------------------------------------------------------ what operations need

    @property
    def in_hand(self) -> Sequence[JobGrant]:
        return self._holder.running

    def wall_ms(self) -> int:
        return wall_ms()

    def note(self, what: str) -> None:
        self._process.site.note(what)

    def later(self, wait_ms: int, act: Callable[[], object]) -> None:
        async def act_later() -> None:
            await trio.sleep(wait_ms / 1000)
            act()

        self.call(act_later)

    def subscribe(self) -> None:
        self.declares_tasks = False
        if self._session.worker is not None:
            self._session.worker.change(QUEUES, self._knobs.slots if self.takes_jobs else 0)

    def on_grant(self, grant: JobGrant) -> None:
        self._session.on_grants([grant])

    def submit(self, command: Command, patience_ms: int, resolve: Resolve | None = None) -> None:
        self.call(partial(self._submit, command, patience_ms, resolve))

    async def _submit(self, command: Command, patience_ms: int, resolve: Resolve | None) -> None:
        value, error = None, None
        try:
            value = await self._cluster.submit(command, timeout=patience_ms / 1000)
        except OperationError as raised:
            error = raised
        if not self._process.is_dead:
            self._process.on_io()
            self._tell(f"{type(command).__name__} is answered with {error or value!r}")
            if resolve is not None:
                resolve(value, error)

    def on_enqueued(self, orders: Sequence[Order], value: Any, error: QuorkerError | None) -> None:
        super().on_enqueued(orders, value, error)
        if error is not None or self._checks.is_restored:
            return
        for order, job_id in zip(orders, value, strict=True):
            self._checks.check_id(f"c{self.id}", order, job_id)
            self.seen = max(self.seen, self._checks.created_at[job_id])
        self.oracles.real_time.newest = max(self.oracles.real_time.newest, self.seen)

    async def read(self, name: str, about: str, *, linearizable: bool) -> Any:
        """Return the checked value of a query, or None if the cluster does not answer."""
        real_time, query = self.oracles.real_time, SimQuery(0, name, about, linearizable, self.seen)
        floor = real_time.newest if linearizable else self.seen
        consistency: Consistency = "linearizable" if linearizable else "local"
        try:
            answer = await self._cluster.query(name, query.arguments, consistency=consistency)
        except OperationError:
            return None
        if not self._process.is_dead and not self._checks.is_restored:
            self._process.on_io()
            self._tell(f"reads the {name} of {about} as of {answer.applied_index}")
            real_time.on_read(answer.applied_index, floor, linearizable=linearizable)
            self.oracles.on_read(query, answer.applied_index, answer.value)
            self.seen = max(self.seen, answer.applied_index)
        return answer.value


class _RealReads(StoreRequests):
    """Sends the reads of operations through the real connection."""

    def query(self, name: str, about: str, *, linearizable: bool) -> None:
        assert isinstance(self.client, RealClient)
        self.client.call(partial(self.client.read, name, about, linearizable=linearizable))
