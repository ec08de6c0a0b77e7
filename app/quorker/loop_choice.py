"""Chooses between asyncio and trio for an `async def` task or hook that has no `runs_in`.

The function runs on trio if its module imports trio, directly or through other modules of the
project, and on asyncio if its module imports only asyncio. If it imports neither, the function runs
on asyncio, unless the program uses trio elsewhere: in another task, hook or filter, or in the code
that opens the worker.

The second sentence exists because code that imports neither library can still be handed trio
objects, such as a channel or an httpx client that the program opened on trio.

The choice is made when it is first needed, so a process that only enqueues never reads any source.
"""

from __future__ import annotations

import inspect
from collections.abc import Callable
from contextvars import ContextVar
from typing import TYPE_CHECKING, Any, Final, Literal, TypeAlias

from quorker.late_imports import in_trio_run

if TYPE_CHECKING:
    import asyncio

    from quorker.import_graph import ImportGraph

Loop: TypeAlias = Literal["asyncio", "trio"]

_is_internal: Final = ContextVar("quorker_internal_trio_loop", default=False)
_host_loop: Final[ContextVar[asyncio.AbstractEventLoop | None]] = ContextVar(
    "quorker_host_loop", default=None
)


def enter_internal_loop(host: asyncio.AbstractEventLoop | None = None) -> None:
    """Mark the running trio loop as one that quorker started, which says nothing about the program.

    `host` is the asyncio loop of the code that opens the connection, if there is one.
    """
    _is_internal.set(True)
    _host_loop.set(host)


def host_loop() -> asyncio.AbstractEventLoop | None:
    """Return the asyncio loop of the code that opened this connection, or None."""
    return _host_loop.get()


class LoopChoice:
    """Chooses the event loops for one app. A `default` replaces the automatic rule."""

    def __init__(self, default: Loop | None) -> None:
        self._default: Loop | None = default
        self._graph: ImportGraph | None = None
        self._imported: dict[Callable[..., Any], Loop | None] = {}
        self._unread: list[Callable[..., Any]] = []
        self._uses_trio = False

    def add(self, function: Callable[..., Any]) -> None:
        """Count a task or a hook as part of the program, if it is async."""
        if inspect.iscoroutinefunction(function):
            self._unread.append(function)

    def add_filter(self, added: object) -> None:
        """Count the async methods of a filter that run in the worker."""
        for name in ("performing", "performed", "electing", "applied"):
            self.add(getattr(type(added), name))

    def loop_of(self, function: Callable[..., Any]) -> Loop:
        """Return the event loop that runs the function."""
        return self._default or self._imported_by(function) or self._loop_of_program()

    def _loop_of_program(self) -> Loop:
        if in_trio_run() and not _is_internal.get():
            return "trio"
        while self._unread and not self._uses_trio:
            self._uses_trio = self._imported_by(self._unread.pop()) == "trio"
        return "trio" if self._uses_trio else "asyncio"

    def _imported_by(self, function: Callable[..., Any]) -> Loop | None:
        if function not in self._imported:
            from quorker.import_graph import ImportGraph

            self._graph = self._graph or ImportGraph()
            found = self._graph.packages_of(function)
            self._imported[function] = (
                "trio" if "trio" in found else "asyncio" if "asyncio" in found else None
            )
        return self._imported[function]
