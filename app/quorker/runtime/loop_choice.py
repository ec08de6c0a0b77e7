"""Chooses between asyncio and trio for an `async def` task or hook that has no `runs_in`.

The function runs on trio if its module imports trio, directly or through other modules of the
project, and on asyncio if its module imports only asyncio. If it imports neither, the function runs
on asyncio, unless the program uses trio elsewhere: in another task, hook or filter, or in the code
that opens the worker.

The second sentence exists because code that imports neither library can still be handed trio
objects, such as a channel or an httpx client that the program opened on trio.

There is one exception. A function that never awaits is sync code in an `async def`. If it may call
Django's ORM or `asyncio.run`, which both refuse to run on an asyncio loop, it stays on trio.

The choice is made when it is first needed, so a process that only enqueues never reads any source.
"""

from __future__ import annotations

import dis
import inspect
from collections.abc import Callable
from contextvars import ContextVar
from typing import TYPE_CHECKING, Any, Final, Literal, TypeAlias

from quorker.runtime.late_imports import in_trio_run

if TYPE_CHECKING:
    import asyncio

    from quorker.runtime.import_graph import ImportGraph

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
        self._packages: dict[Callable[..., Any], set[str]] = {}
        self._own_loops: dict[Callable[..., Any], Loop | None] = {}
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
        return self._default or self._own_loop(function) or self._loop_of_program()

    def _own_loop(self, function: Callable[..., Any]) -> Loop | None:
        """Return the event loop that the function and its module ask for, if any."""
        if function not in self._own_loops:
            packages = self._packages_of(function)
            if "trio" in packages or _cannot_run_on_asyncio(function, packages):
                self._own_loops[function] = "trio"
            else:
                self._own_loops[function] = "asyncio" if "asyncio" in packages else None
        return self._own_loops[function]

    def _loop_of_program(self) -> Loop:
        if in_trio_run() and not _is_internal.get():
            return "trio"
        while self._unread and not self._uses_trio:
            self._uses_trio = "trio" in self._packages_of(self._unread.pop())
        return "trio" if self._uses_trio else "asyncio"

    def _packages_of(self, function: Callable[..., Any]) -> set[str]:
        if function not in self._packages:
            from quorker.runtime.import_graph import ImportGraph

            self._graph = self._graph or ImportGraph()
            self._packages[function] = self._graph.packages_of(function)
        return self._packages[function]


def _cannot_run_on_asyncio(function: Callable[..., Any], packages: set[str]) -> bool:
    """Return whether the function never awaits, and may call code that refuses an asyncio loop."""
    code = getattr(function, "__code__", None)
    if code is None or any(step.opname == "SEND" for step in dis.get_instructions(code)):
        return False
    if "asyncio" in code.co_names:
        return "run" in code.co_names
    return not packages.isdisjoint({"django", "asgiref"})
