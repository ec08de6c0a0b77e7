"""Serves the pages of one process: /livez, /readyz and /metrics.

Only a blocked event loop fails the liveness probe, because a restart fixes neither a missing leader
nor a full disk. The readiness probe says in one line why it fails.
"""

import errno
from collections.abc import AsyncGenerator, Callable, Iterator
from contextlib import asynccontextmanager, suppress
from functools import partial
from time import perf_counter
from typing import Final

import trio

from quorker.telemetry.http_server import HttpAnswer, Pages, serve_http
from quorker.telemetry.messaging import WorkerCounts
from quorker.telemetry.metrics import LOOP_DELAY, Registry, Sample, run_in_turns
from quorker.telemetry.prometheus import CONTENT_TYPE, exposition
from quorker.telemetry.samples import client_samples, member_samples, worker_samples
from quorker_core.counts import FAST, Histogram
from quorker_core.errors import ConfigurationError
from quorker_core.member.findings import Finding
from quorker_core.raft.messages import NOBODY
from quorker_transport.client.client import Client
from quorker_transport.connection import Status
from quorker_transport.loggers import get_logger
from quorker_transport.member.node import Node
from quorker_transport.network.reachability import out_of_reach
from quorker_transport.side_work import keep_running

log = get_logger("quorker.http")

TICK_SECONDS: Final = 0.5  # The delay of the event loop is measured this often.
TAKE_OVER_SECONDS: Final = 1.0

LAG_MAX: Final = 1_000  # A member is not ready while it lacks this many log entries.


class Monitor:
    """Serves the health checks and metrics of this process at `address`. It can answer before the
    member or client has started."""

    def __init__(self, address: str) -> None:
        self.address = address
        self.registry = Registry()
        self.registry.sources["loop"] = self._loop_samples
        self._loop_delay = Histogram(FAST)
        self._scraping = trio.Lock()  # Concurrent scrapes would block the event loop for longer.
        self._errors: Callable[[], list[Finding]] = list
        self._why_not_ready: Callable[[], str] = lambda: "it is starting"
        self.pages: Pages = {"/livez": self._livez, "/readyz": self._readyz, "/metrics": self._metrics}

    @asynccontextmanager
    async def serve(self) -> AsyncGenerator[Monitor]:
        """Serve /livez, /readyz and /metrics on this event loop while the block runs. Raises
        `InvalidInput` or `ConfigurationError` if the address cannot be used."""
        async with serve_http(self.address, self.pages, self._measure_loop) as bound:
            log.info("health and metrics at http://%s", bound)
            try:
                yield self
            finally:
                self.registry.sources.pop("connection", None)

    @asynccontextmanager
    async def serve_when_free(self) -> AsyncGenerator[Monitor]:
        """Serve the health checks and metrics as soon as the address is free. The processes of a
        web server all have the same address, so one process answers, and another takes over when it
        exits."""
        async with trio.open_nursery() as nursery:
            if not await nursery.start(self._serve_unless_taken):
                log.warning(
                    "another process listens at %s: this one shows no metrics until that one exits",
                    self.address,
                )
                nursery.start_soon(keep_running, "taking over the port of the metrics", self._take_over)
            yield self
            nursery.cancel_scope.cancel()

    async def _serve_unless_taken(
        self, task_status: trio.TaskStatus[bool] = trio.TASK_STATUS_IGNORED
    ) -> None:
        try:
            async with self.serve():
                task_status.started(value=True)
                await trio.sleep_forever()
        except ConfigurationError as error:
            if getattr(error.__cause__, "errno", None) != errno.EADDRINUSE:
                raise
            task_status.started(value=False)

    async def _take_over(self) -> None:
        while True:
            await trio.sleep(TAKE_OVER_SECONDS)
            with suppress(ConfigurationError):
                await self._serve_unless_taken()

    @asynccontextmanager
    async def observe(self) -> AsyncGenerator[Callable[[Node], None]]:
        """Serve the health checks and metrics like `serve`, in the form that `NodeConfig.observe`
        expects."""
        async with self.serve():
            yield self.watch_member

    def watch_member(self, node: Node) -> None:
        self._why_not_ready = lambda: why_member_not_ready(node.status_now())
        self._errors = lambda: [each for each in node.findings() if each.severity == "error"]
        self.registry.sources["connection"] = partial(member_samples, node)

    def watch_client(self, client: Client) -> None:
        self._why_not_ready = partial(why_client_not_ready, client)
        self.registry.sources["connection"] = partial(client_samples, client)

    def watch_worker(self, counts: WorkerCounts, slots: int, busy: Callable[[], int]) -> None:
        self.registry.sources["worker"] = lambda: worker_samples(counts, slots, busy())

    def _livez(self) -> HttpAnswer:
        return HttpAnswer("ok\n")

    def _readyz(self) -> HttpAnswer:
        """Answer the readiness probe. A member that refuses new jobs stays ready, because workers
        and operators must reach it to finish or delete jobs."""
        if why := self._why_not_ready():
            return HttpAnswer(f"not ready: {why}\n", 503)
        return HttpAnswer("".join(f"degraded: {finding}\n" for finding in self._errors()) or "ok\n")

    async def _metrics(self) -> HttpAnswer:
        async with self._scraping:
            return HttpAnswer(await run_in_turns(exposition(self.registry)), content_type=CONTENT_TYPE)

    def _loop_samples(self) -> Iterator[Sample]:
        yield Sample(LOOP_DELAY, self._loop_delay)

    async def _measure_loop(self) -> None:
        while True:
            due = perf_counter() + TICK_SECONDS
            await trio.sleep(TICK_SECONDS)
            self._loop_delay.add(max(0.0, perf_counter() - due))


# Readiness --------------------------------------------------------------------------------------


def why_member_not_ready(status: Status) -> str:
    """Return why a member is not ready, or "" if it knows a leader, votes and is up to date."""
    node = status.node_id
    if status.faulted:
        return f"it stops: {status.faulted}"
    if status.leader == NOBODY:
        missing = out_of_reach(status)
        return f"it knows no leader{missing and f': {missing}'}"
    if status.rejoining or node in status.awaiting_vote:
        return "it has no vote until it has caught up"
    if node not in (*status.members, *status.learners):
        return f"it is not a member yet: run `quorker member add {node}`"
    if status.lag is None or status.lag >= LAG_MAX:
        return f"it lags by {status.lag} log entries"
    return ""


def why_client_not_ready(client: Client) -> str:
    """Return why a client is not ready, or "" if it is connected and, as a worker, takes jobs."""
    if not client.route.is_up:
        return "it is not connected to the cluster"
    worker = client.driver.worker
    if worker is not None and not worker.takes_jobs:
        return "it takes no jobs: it is starting or stopping"
    return ""
