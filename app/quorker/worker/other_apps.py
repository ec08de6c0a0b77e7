"""Sends each request of a worker process to the cluster of the App that made it.

A worker process has no connections: its worker carries out its requests. A task may use other Apps
than the one that runs it, and these may belong to other clusters. The worker chooses the
connection:

1. If the other App is connected in the worker, the request uses that connection, even a failed one.
2. If not, the request uses the worker's own connection, provided that the other App evidently
   belongs to this cluster: it has the name of the worker's App or of the cluster, it stands in
   for the worker's App in a module of tasks, or the cluster knows its tasks.
3. Otherwise the request is refused with `NotConnected`.
"""

import inspect
import os
from collections.abc import Mapping
from concurrent.futures import Future
from dataclasses import replace
from functools import partial
from typing import cast

import trio

from quorker.client.app_connections import AppConnections, has_failed_connection
from quorker.client.gateway import Gateway, LoopGateway, Request, RunThere, TakeLock, WaitFinished, wait_for
from quorker.client.lock_requests import submit_release
from quorker.client.operations import Operation, all_rows, run_operation
from quorker.errors import NotConnected
from quorker.runtime.app_origin import AppIdentity, find_app
from quorker.runtime.importing import whereabouts
from quorker.tasks import AppHost
from quorker.worker.child_protocol import (
    FIND_CLUSTER,
    OF_APP,
    answer_of,
    answer_request,
    request_from_wire,
    run_request,
)
from quorker.worker.reloaders import WorkerGateway
from quorker_core.packing import Decoded
from quorker_transport.loggers import get_logger

logger = get_logger("quorker.worker")


class RequestRouter:
    """Answers the requests of the worker processes of `app`, whose worker uses `gateway`."""

    def __init__(self, app: AppHost, gateway: WorkerGateway) -> None:
        self._app = app
        self._gateway = gateway
        self._in_this_cluster: set[AppIdentity] = set()

    async def answer(self, wire: Decoded) -> list[object]:
        """Carry out a request, and return the reply in its wire form."""
        if wire[0] == FIND_CLUSTER:
            return await answer_of(self._find_cluster(AppIdentity(*wire[1]), wire[2]))
        if wire[0] == OF_APP:
            return await answer_of(self._request(AppIdentity(*wire[1]), wire[2]))
        return await answer_request(self._gateway, wire)

    async def _find_cluster(self, identity: AppIdentity, tasks: Mapping[str, str]) -> str:
        """Return the name of the App's cluster, or "" if this worker does not know it. `tasks` maps
        each task name of the App to the `module.qualname` of its function."""
        if self._gateway_of(identity) is None and await self._belongs_here(identity, tasks):
            self._in_this_cluster.add(identity)
        gateway = self._gateway_of(identity)
        return "" if gateway is None else gateway.cluster

    def _gateway_of(self, identity: AppIdentity) -> Gateway | None:
        app: object = find_app(identity)
        if app is cast("object", self._app):
            return self._gateway
        if isinstance(app, AppConnections) and (app.is_connected or has_failed_connection(app)):
            return app.gateway()
        return self._gateway if identity in self._in_this_cluster else None

    async def _belongs_here(self, identity: AppIdentity, tasks: Mapping[str, str]) -> bool:
        name = identity.name
        if name in (self._app.identity.name, self._gateway.cluster) or self._stands_in(identity):
            return True
        if not tasks:
            logger.warning(
                "app %r is not connected in this worker, and it has no tasks that show its cluster: its calls go to "
                "cluster %r. If it belongs to another cluster, connect it in a function for on_worker_start",
                *(name, self._gateway.cluster),
            )
            return True
        own = {task.name: whereabouts(task.function) for task in self._app.tasks.values()}
        # Ignore a task if the worker's App has a different function under the same name.
        distinctive = {task for task, function in tasks.items() if own.get(task, function) == function}
        return bool(distinctive & own.keys()) or await run_operation(_knows_any(distinctive), self._gateway)

    def _stands_in(self, identity: AppIdentity) -> bool:
        """Return whether the App `identity` was created in a module that defines tasks of this
        worker, and that is not the module of the worker's own App. With an app factory, these tasks
        use the App of their module to reach the worker's cluster."""
        functions = [inspect.unwrap(task.function) for task in self._app.tasks.values()]
        files = {each.__code__.co_filename for each in functions if inspect.isfunction(each)}
        return identity.file != self._app.identity.file and identity.file in map(os.path.realpath, files)

    async def _request(self, identity: AppIdentity, wire: Decoded) -> object:
        gateway = self._gateway_of(identity)
        request = request_from_wire(wire)
        if gateway is None:
            raise NotConnected(f"the connection of app {identity.name!r} was closed in this worker")
        if gateway is not self._gateway and isinstance(request, WaitFinished) and request.slot_of:
            return await self._wait_elsewhere(gateway, replace(request, slot_of=""), request.slot_of)
        if (
            isinstance(request, TakeLock)
            and isinstance(gateway, LoopGateway)
            and not gateway.is_loop_of_caller()
        ):
            return await _lock_elsewhere(gateway, request)
        return await run_request(gateway, request)

    async def _wait_elsewhere(self, gateway: Gateway, request: Request, queue: str) -> object:
        """Wait for a job of another cluster, and let this worker take one more job meanwhile."""
        with self._gateway.connection.lend_slot(queue):
            return await gateway.request(request)


async def _lock_elsewhere(gateway: LoopGateway, request: TakeLock) -> object:
    """Take a lock in the event loop of another connection. The grant can cross a cancellation
    between the two loops, and is then released."""
    scope = trio.CancelScope()

    async def take() -> object:
        with scope:
            return await gateway.request(request)
        return None

    def release(taken: Future[Decoded]) -> None:
        if taken.exception() is None and (held := taken.result()):
            gateway.run_there(partial(submit_release, gateway.connection, request.lock.resource, held.token))

    taking = gateway.start(RunThere(take))
    try:
        return await wait_for(taking)
    except trio.Cancelled:
        gateway.run_there(scope.cancel)
        taking.add_done_callback(release)
        raise


def _knows_any(tasks: set[str]) -> Operation[bool]:
    """Return whether a worker of the cluster has one of these tasks, or a stored job does."""
    for announced in (yield from all_rows(lambda row: row["tasks"], "sessions")):
        if not tasks.isdisjoint(announced):
            return True
    return not tasks.isdisjoint((yield from all_rows(lambda row: row["task"], "tasks")))
