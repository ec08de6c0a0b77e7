"""Chooses between asyncio and trio for an `async def` task or hook that has no `runs_in`.

The function runs on trio if its module imports trio, directly or through other modules of the
project, and on asyncio if its module imports only asyncio. If it imports neither, the function runs
on asyncio, unless the program uses trio elsewhere: in another task, hook or filter, or in the code
that opens the worker.

The rest of the program matters because code that imports neither library can still be handed trio
objects, such as a channel or an httpx client that the program opened on trio.

Code that supports both libraries must not send an asyncio task to trio. So an import of trio that
is only likely to be needed loses against an import of asyncio, and an optional import in another
module does not count. See `import_graph.Need`.

There are two exceptions, for sync code in an `async def`. A function that starts an asyncio loop of
its own runs on trio, because asyncio refuses that: see `nested_loops`. So does a function that
never awaits and may call `asyncio.run` or Django's ORM, so that it does not block the loop of a web
server. In a Django project, the worker can run these tasks on a second trio loop, which renews no
leases. A function that awaits can use that ORM on both libraries: see `django_sync_orm`.

The choice is made when it is first needed, so a process that only enqueues never reads any source.

An optional import of trio, in a `try` with `except ImportError`, counts only in the module of the
task, and only if the task calls trio or nothing imports asyncio. A task that hides its call of
`asyncio.run` or `async_to_sync`, as in a method of a local object, needs `runs_in="trio"`.
"""

from __future__ import annotations

import dis
import inspect
import logging
from collections.abc import Collection, Iterable
from contextvars import ContextVar
from types import CodeType
from typing import TYPE_CHECKING, Final, Literal, NamedTuple, TypeAlias

from quorker.runtime.late_imports import asyncio, in_trio_run
from quorker.values.aliases import UserFunction
from quorker_transport.assumptions import assumption
from quorker_transport.loggers import get_logger

if TYPE_CHECKING:
    from quorker.runtime.import_graph import ImportGraph, LibraryUse

logger = get_logger("quorker.worker")
HOOKS_TASK_NAME: Final = "quorker-hooks"  # the asyncio task that waits between start and stop hooks
Loop: TypeAlias = Literal["asyncio", "trio"]
_NAMES_LOGGED: Final = 10

_is_internal: Final = ContextVar("quorker_internal_trio_loop", default=False)
_host_loop: Final[ContextVar[asyncio.AbstractEventLoop | None]] = ContextVar(
    "quorker_host_loop", default=None
)


def enter_internal_loop(host: asyncio.AbstractEventLoop | None = None) -> None:
    """Mark the running trio loop as one that quorker started, so that the loop is not taken as a
    sign that the user's program uses trio.

    `host` is the asyncio loop of the code that opens the connection, if there is one.
    """
    _is_internal.set(True)
    _host_loop.set(host)


def host_loop() -> asyncio.AbstractEventLoop | None:
    """Return the asyncio loop of the code that opened this connection, or None."""
    return _host_loop.get()


class Choice(NamedTuple):
    loop: Loop
    reason: str


_STARTS_LOOP: Final = Choice("trio", "the code starts an asyncio loop of its own, as asyncio.run does")
_NEVER_AWAITS: Final = Choice("trio", "the code never awaits, and may call asyncio.run or Django's sync ORM")


class LoopChoice:
    """Chooses asyncio or trio for each async task and hook of one app. If `default` is given, it
    replaces the automatic choice."""

    def __init__(self, default: Loop | None) -> None:
        self._default = None if default is None else Choice(default, "App(runs_in=...) says so")
        self._graph: ImportGraph | None = None
        self._packages: dict[UserFunction, dict[str, LibraryUse]] = {}
        self._own_choices: dict[UserFunction, Choice | None] = {}
        self._added: dict[str, tuple[UserFunction, str | None]] = {}
        self._worker_hooks: list[tuple[UserFunction, str | None]] = []  # each with its `runs_in`
        self._unread: list[UserFunction] = []
        self._trio_of_program: Choice | None = None

    def add(self, function: UserFunction, name: str, runs_in: str | None = None) -> None:
        """Include an async task or hook among the functions that decide which event loop the
        program uses. A sync function is ignored. `name` is for the log."""
        if inspect.iscoroutinefunction(function):
            self._unread.append(function)
            self._added[name] = function, runs_in

    def add_hook(self, hook: UserFunction, name: str, runs_in: str | None) -> None:
        """Call `add` for a hook of the worker's start or end."""
        self.add(hook, name, runs_in)
        if inspect.iscoroutinefunction(hook):
            self._worker_hooks.append((hook, runs_in))

    def add_filter(self, added: object) -> None:
        """Call `add` for the async methods of a filter that run in the worker."""
        for name in ("performing", "performed", "electing", "applied"):
            self.add(getattr(type(added), name), f"{type(added).__name__}.{name}")

    def choice_of(self, function: UserFunction) -> Choice:
        """Return the event loop that runs the function, and why."""
        return self._default or self._own_choice(function) or self._choice_of_program()

    def only_avoids_asyncio(self, function: UserFunction, filter_hooks: Iterable[UserFunction]) -> bool:
        """Return whether the function gets trio for its sync code alone, so that another thread can
        run it. It stays on the worker's loop if the program may hand it trio objects, or if a hook
        of the user runs there, which may set or clear thread-local state such as a tenant."""
        return (
            self.choice_of(function) in (_NEVER_AWAITS, _STARTS_LOOP)
            and self._choice_of_program().loop == "asyncio"
            and all(self._is_on_asyncio(hook, runs_in) for hook, runs_in in self._worker_hooks)
            and not self.has_user_hook_on_trio(filter_hooks)
        )

    def has_user_hook_on_trio(self, filter_hooks: Iterable[UserFunction]) -> bool:
        """Return whether one of these hooks is the user's, and runs on the worker's own loop."""
        return not all(
            str(getattr(hook, "__module__", "")).startswith("quorker.") or self._is_on_asyncio(hook)
            for hook in filter_hooks
        )

    def _is_on_asyncio(self, hook: UserFunction, runs_in: str | None = None) -> bool:
        return inspect.iscoroutinefunction(hook) and (runs_in or self.choice_of(hook).loop) == "asyncio"

    def log_choices(self) -> None:
        """Log the event loop of each async task and hook, with one line for each reason."""
        if not logger.isEnabledFor(logging.INFO):
            return
        groups: dict[tuple[str, str], list[str]] = {}
        for name, (function, runs_in) in self._added.items():
            choice = (runs_in, "the option runs_in says so") if runs_in else self.choice_of(function)
            groups.setdefault(choice, []).append(name)
        for (loop, reason), names in groups.items():
            more = f" and {len(names) - _NAMES_LOGGED} more" if len(names) > _NAMES_LOGGED else ""
            logger.info("%s runs %s%s, because %s", loop, ", ".join(names[:_NAMES_LOGGED]), more, reason)

    def _own_choice(self, function: UserFunction) -> Choice | None:
        """Return the event loop that the function and its module ask for, if any."""
        if function not in self._own_choices:
            self._own_choices[function] = self._trio_import(function) or self._other_choice(function)
        return self._own_choices[function]

    def _trio_import(self, function: UserFunction) -> Choice | None:
        """Return the choice of trio if the function or its module needs trio."""
        from quorker.runtime.import_graph import Need, packages_named_by

        packages = self._packages_of(function)
        if (use := packages.get("trio")) is None or use.need is Need.OPTIONAL:
            return None
        is_needed = use.need is Need.CERTAIN or "asyncio" not in packages
        if is_needed or packages_named_by(function) & {"trio", "asyncio"} == {"trio"}:
            return Choice("trio", f"the module {use.importer} imports trio")
        return None

    def _other_choice(self, function: UserFunction) -> Choice | None:
        from quorker.runtime.nested_loops import starts_asyncio_loop

        packages = self._packages_of(function)
        if _cannot_run_on_asyncio(function, packages):
            return _NEVER_AWAITS
        if starts_asyncio_loop(function):
            return _STARTS_LOOP
        if use := packages.get("asyncio"):
            return Choice("asyncio", f"the module {use.importer} imports asyncio")
        return None

    def _choice_of_program(self) -> Choice:
        if in_trio_run() and not _is_internal.get():
            return Choice("trio", "trio code has opened the worker")
        while self._unread and self._trio_of_program is None:
            if found := self._trio_import(self._unread.pop()):
                self._trio_of_program = Choice("trio", f"the app uses trio elsewhere: {found.reason}")
        return self._trio_of_program or Choice("asyncio", "no task, hook or filter needs trio")

    def _packages_of(self, function: UserFunction) -> dict[str, LibraryUse]:
        if function not in self._packages:
            from quorker.runtime.import_graph import ImportGraph

            self._graph = self._graph or ImportGraph()
            self._packages[function] = self._graph.packages_of(function)
        return self._packages[function]


def _cannot_run_on_asyncio(function: UserFunction, packages: Collection[str]) -> bool:
    """Return whether the function never awaits, and may call code that refuses an asyncio loop."""
    code = getattr(function, "__code__", None)
    if code is None or not _bytecode_shows_awaits() or _awaits(code):
        return False
    if "asyncio" in code.co_names:
        return "run" in code.co_names
    return "django" in packages or "asgiref" in packages


def _awaits(code: CodeType) -> bool:
    return any(step.opname == "SEND" for step in dis.get_instructions(code))


@assumption("the bytecode for await", otherwise="an async task without runs_in= may get the wrong event loop")
def _bytecode_shows_awaits() -> bool:
    async def idle() -> None: ...

    async def waiting() -> None:
        await idle()

    return _awaits(waiting.__code__) and not _awaits(idle.__code__)
