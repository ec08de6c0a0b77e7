"""Keeps the open connections of an App, and chooses the one that a call uses.

Only `is_connected` is for users. The other methods are for the modules of quorker.
"""

import sys
from abc import abstractmethod
from collections.abc import Callable, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

from quorker.body_scope import current_body, origin_of_thread, thread_origin
from quorker.client.gateway import Gateway, LoopGateway, inherited_gateways
from quorker.errors import NotConnected
from quorker.runtime.app_origin import AppIdentity, all_apps
from quorker.runtime.frameworks import (
    connect_from_settings,
    connect_in_app_context,
    is_django_project,
    is_django_test,
)
from quorker_transport.forks import call_in_forked_child


class AppConnections:
    """The part of `App` that knows its connections."""

    name: str
    identity: AppIdentity

    def __init__(self) -> None:
        self._gateways: list[Gateway] = []
        self._left_behind = False  # True in a forked process whose connections stayed in the parent
        self._close_for_tests: Callable[[], None] | None = None

    @property
    @abstractmethod
    def tasks(self) -> Mapping[str, object]: ...

    @property
    def is_connected(self) -> bool:
        """Return whether this process has an open node, client or test store. A worker process uses
        the connection that its worker has to the cluster of this app."""
        return not has_failed_connection(self) if self._gateways else self._inherited_gateway() is not None

    def connected_cluster(self) -> str:
        return self.gateway().cluster if self.is_connected else ""

    def _inherited_gateway(self) -> Gateway | None:
        process = inherited_gateways()
        return None if process is None else process.gateway_of(self.identity, self.tasks)

    def gateway(self) -> Gateway:
        """Return the connection that was opened last. If there is none, open the connection of
        Django's settings or of the current Flask app. Raises `NotConnected`. A Django test gets a
        store in memory in place of the connection of the settings.

        In the body of a durable task, the returned gateway saves each call in a step record.
        """
        if (body := current_body.get()) is not None:
            recording: Gateway = body.gateway_of(self)
            return recording
        if thread_origin.get() is not None and (origin := origin_of_thread()) is not None:
            origin.body.on_unrecorded_call(is_repeated=origin.is_repeated)
        if self._close_for_tests is not None and is_django_test():
            with ThreadPoolExecutor(1) as closing:  # This thread may run an event loop.
                closing.submit(self._close_for_tests).result()
            self._close_for_tests = None
        if not self._gateways and self._inherited_gateway() is None:
            in_memory: Gateway | None = connect_from_settings(self)
            if in_memory is not None:
                return in_memory
            connect_in_app_context(self)
        if self._gateways:
            return self._gateways[-1]
        if (inherited := self._inherited_gateway()) is None:
            raise NotConnected(self._why_not_connected())
        return inherited

    def _why_not_connected(self) -> str:
        if inherited_gateways() is not None:
            return (
                f"app {self.name!r} is not connected in this worker, and the worker's cluster knows none of its tasks, so "
                f"it may belong to another cluster: connect it in a function for on_worker_start or on_process_start, "
                f"or make this call inside `with app.connect(address):` of that app"
            )
        if self._left_behind:
            return (
                f"app {self.name!r} was opened before this process was forked, and its thread stayed in the parent: open it in "
                "each process, after the fork (quorker.contrib.per_process_connection.PerProcessConnection, init_flask, or a hook of the server)"
            )
        if self._has_connected_twin():
            return (
                f"app {self.name!r} exists twice, and only the other one is connected: its module was started as a script and "
                f"imported too. Start it from a file of its own, which imports the app"
            )
        if is_django_project():
            return (
                f"app {self.name!r} is not connected: in the setting TASKS, give its backend the option "
                f'"open": lambda app: app.connect(address). In tests, use `with app.testing():`'
            )
        return (
            f"app {self.name!r} is not connected: run this inside `with app.node(...)` (a member) or "
            f"`with app.connect(address)` (a client); in async code, `async with`"
        )

    def _has_connected_twin(self) -> bool:
        main = getattr(sys.modules.get("__main__"), "__dict__", {})
        twins = [each for each in main.values() if isinstance(each, AppConnections) and each is not self]
        return any(each.name == self.name and each.is_connected for each in twins)

    def add_gateway(self, gateway: Gateway, after: Gateway | None = None) -> None:
        """Add a connection as the newest, or directly `after` one that it replaces."""
        if after is not None:
            with suppress(ValueError):  # Its block has just ended.
                self._gateways.insert(self._gateways.index(after) + 1, gateway)
                return
        self._gateways.append(gateway)

    def remove_gateway(self, gateway: Gateway) -> None:
        self._gateways.remove(gateway)

    def leave_gateways(self) -> None:
        """Forget the connections in a forked child, because their threads stayed in the parent.
        In-memory stores are copied by the fork, and stay usable."""
        here = [gateway for gateway in self._gateways if not isinstance(gateway, LoopGateway)]
        self._left_behind = len(here) < len(self._gateways)
        self._gateways = here


def has_failed_connection(app: AppConnections) -> bool:
    """Return whether the app's calls go to a failed connection that nothing could replace."""
    with suppress(IndexError):
        gateway = app._gateways[-1]  # pyright: ignore[reportPrivateUsage]  # A method would be public in `App`.
        return isinstance(gateway, LoopGateway) and gateway.is_down
    return False


def close_before_tests(app: AppConnections, close: Callable[[], None]) -> None:
    """Call `close` before a Django test uses the App. A project can open the connection of its
    settings before the test runner starts, for example in `AppConfig.ready`."""
    app._close_for_tests = close  # pyright: ignore[reportPrivateUsage]  # A method would be public in `App`.


def _leave_gateways_in_child() -> None:
    for app in all_apps():
        if isinstance(app, AppConnections):
            app.leave_gateways()


call_in_forked_child(_leave_gateways_in_child)
