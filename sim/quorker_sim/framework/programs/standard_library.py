"""Replaces, for one run, the functions through which programs reach the operating system.

Each function becomes a `_Switch`. A module that has imported a function by its name, as in
`from time import monotonic`, gets the switch too. After the run, everything is put back.
"""

from __future__ import annotations

import asyncio
import random
import signal
import socket
import sys
from collections.abc import Callable, Generator, Mapping
from contextlib import ExitStack, contextmanager, suppress
from contextvars import Context
from functools import cache, partial
from importlib import import_module
from types import MethodType, ModuleType
from typing import Any, Final, TypeAlias

import trio

from quorker.client.gateway import async_library, wait_for
from quorker_sim.framework.programs import dates, files, sockets
from quorker_sim.framework.programs.escapes import ESCAPES
from quorker_sim.framework.programs.lines import is_users
from quorker_sim.framework.programs.logs import LOGGING
from quorker_sim.framework.programs.polling import POLLING
from quorker_sim.framework.programs.process import block, current, here, in_thread
from quorker_sim.framework.programs.trio_sockets import TrioSocket
from quorker_sim.world.kernel import SECOND

Replacements: TypeAlias = Mapping[str, Callable[..., Any]]
"""Maps MODULE:NAME to a function that gets the real function, and then the arguments."""
NOT_SEARCHED: Final = frozenset({"quorker_sim", "quorker_transport", "builtins"})


class _Switch:
    """Calls `simulated` in the code of a simulated program, and `real` everywhere else."""

    def __init__(self, real: Any, simulated: Callable[..., Any]) -> None:
        self.real, self._simulated = real, simulated

    def __call__(self, /, *args: Any, **named: Any) -> Any:
        return self.real(*args, **named) if current() is None else self._simulated(self.real, *args, **named)

    def __get__(self, instance: object, owner: type | None = None) -> Any:
        is_method = (
            instance is not None and hasattr(self.real, "__get__") and not isinstance(self.real, MethodType)
        )
        return MethodType(self, instance) if is_method else self

    def __getattr__(self, name: str) -> Any:
        return getattr(self.real, name)


def instead(function: Callable[..., Any]) -> Callable[..., Any]:
    """Return a replacement that has no use for the real function."""
    return lambda _, /, *args, **named: function(*args, **named)  # pyright: ignore[reportUnknownLambdaType, reportUnknownVariableType]


def _new_socket(real: Any, kind: type, /, *_: object, **__: object) -> Any:
    return real(sockets.ProgramSocket if kind is socket.socket else kind)


def _seed(real: Any, generator: Any, a: object = None, version: int = 2) -> None:
    real(generator, here().machine.random.getrandbits(64) if a is None else a, version)


def _import(real: Any, /, *args: Any, **named: Any) -> Any:
    """Import outside the simulation, because only the first run would see the module's effects."""
    return Context().run(real, *args, **named)


async def _to_thread(function: Any, /, *args: Any, **_: object) -> Any:
    call = partial(function, *args)
    return await (asyncio.to_thread(call) if async_library() == "asyncio" else in_thread(call)())


def _result(real: Any, future: Any, timeout: float | None = None) -> Any:
    async def wait() -> None:
        with trio.move_on_after(float("inf") if timeout is None else timeout), suppress(Exception):
            await wait_for(future)

    if not future.done():
        block("Future.result", wait)
    return real(future, 0)


def _sleep(seconds: float) -> None:
    block("time.sleep", partial(trio.sleep, seconds))


def _random_bytes(size: int) -> bytes:
    return here().machine.random.randbytes(size)


def _full_name(name: str = "") -> str:
    return name or here().name


def _name_info(address: sockets.Address, _: int) -> tuple[str, str]:
    return address[0], str(address[1])


def _for_trio(sock: socket.socket) -> TrioSocket:
    return TrioSocket(sockets.socket_of(here(), sock))


def _raise_signal(number: int) -> None:
    here().on_signal(number)


def _set_handler(number: int, handler: object) -> object:
    before, here().handlers[number] = _get_handler(number), handler
    return before


def _get_handler(number: int) -> object:
    return here().handlers.get(number, signal.SIG_DFL)


_SIMULATED: Final[dict[str, Callable[..., Any]]] = {
    "time:time": lambda: here().time_ns() / SECOND,
    "time:time_ns": lambda: here().time_ns(),
    "time:monotonic": lambda: here().machine.monotonic_ns() / SECOND,
    "time:monotonic_ns": lambda: here().machine.monotonic_ns(),
    "time:perf_counter": lambda: here().machine.monotonic_ns() / SECOND,
    "time:perf_counter_ns": lambda: here().machine.monotonic_ns(),
    "time:sleep": _sleep,
    "os:urandom": _random_bytes,
    "socket:getaddrinfo": sockets.getaddrinfo,
    "socket:socketpair": sockets.socket_pair,
    "socket:gethostbyname": sockets.resolve,
    "socket:gethostname": lambda: here().name,
    "socket:getfqdn": _full_name,
    "socket:getnameinfo": _name_info,
    **POLLING,
    "signal:signal": _set_handler,
    "signal:getsignal": _get_handler,
    "signal:raise_signal": _raise_signal,
    "trio.socket:from_stdlib_socket": _for_trio,
    "trio.to_thread:run_sync": _to_thread,
    "anyio.to_thread:run_sync": _to_thread,
}


def _dated(real: Any, *seconds: float | None) -> Any:
    return real(here().time_ns() / SECOND if seconds in ((), (None,)) else seconds[0])


_KEPT_BY_GLOB: Final = ("scandir", "lstat") if sys.version_info[:2] == (3, 13) else ()
REPLACEMENTS: Final[Replacements] = {
    **ESCAPES,
    **LOGGING,
    **{name: instead(function) for name, function in _SIMULATED.items()},
    **{f"os:{name}": function for name, function in files.OF_OS.items()},
    **{f"fcntl:{name}": function for name, function in files.OF_FCNTL.items()},
    **{f"glob:_StringGlobber.{name}": files.OF_OS[name] for name in _KEPT_BY_GLOB},
    **dict.fromkeys(("builtins:open", "io:open"), files.open_file),
    **dict.fromkeys(("builtins:__import__", "importlib:import_module"), _import),
    **dict.fromkeys(("time:gmtime", "time:localtime", "time:ctime"), _dated),
    "socket:socket.__new__": _new_socket,
    "random:Random.seed": _seed,
    "concurrent.futures:Future.result": _result,
}


@contextmanager
def simulated_library(seed: int, more: Replacements) -> Generator[None]:
    """Apply `REPLACEMENTS` and `more` during the block, and seed the module `random`."""
    places = [(*place, each) for name, each in {**REPLACEMENTS, **more}.items() if (place := find(name))]
    switches = {id(real): _Switch(real, simulated) for _, _, real, simulated in places}
    with ExitStack() as undo:
        undo.callback(random.setstate, random.getstate())
        random.seed(seed)
        undo.callback(_restore_new_modules, {*sys.modules})
        owned = [(owner, name, _Switch(real, simulated)) for owner, name, real, simulated in places]
        for owner, name, replacement in (*_aliases(switches), *owned):
            if name in vars(owner):
                undo.callback(setattr, owner, name, vars(owner)[name])
            else:
                undo.callback(delattr, owner, name)
            setattr(owner, name, replacement)
        yield


def find(place: str) -> tuple[Any, str, Any] | None:
    """Return the owner, the name and the value for MODULE:NAME, or None if it is not installed."""
    module, _, path = place.partition(":")
    *owners, name = path.split(".")
    with suppress(AttributeError):
        owner: Any = _installed(module)
        for each in owners:
            owner = getattr(owner, each)
        return owner, name, getattr(owner, name)
    return None


@cache
def _installed(module: str) -> ModuleType | None:
    """Import a module before the run, because a program may import a database driver only when it
    connects."""
    with suppress(ImportError):
        return import_module(module)
    return None


_names_to_check: Final[dict[str, list[str]]] = {}  # by module; searching all modules in each run is slow


def _aliases(switches: Mapping[int, object]) -> list[tuple[ModuleType, str, object]]:
    """Return where modules have imported a replaced function by name, each with its replacement.
    Of the standard library, only `random` is included, for `secrets`."""
    for_users = {**switches, **{id(real): stand_in for real, stand_in in dates.STAND_INS}}
    found: list[tuple[ModuleType, str, object]] = []
    for key, module in [*sys.modules.items()]:
        if key not in _names_to_check or key == "__main__":  # which grows in a notebook
            _names_to_check[key] = _imported_names(key, module, for_users)
        for name in _names_to_check[key]:
            table = for_users if _is_users(key, module) else switches
            if (replacement := table.get(id(vars(module).get(name)))) is not None:
                found.append((module, name, replacement))
    return found


def _imported_names(key: str, module: object, table: Mapping[int, object]) -> list[str]:
    package = key.partition(".")[0]
    is_left = package in NOT_SEARCHED or (
        package in sys.stdlib_module_names and package not in ("random", "__main__")
    )
    if is_left or type(module) is not ModuleType:
        return []
    return [name for name, value in vars(module).items() if id(value) in table]


def _is_users(key: str, module: ModuleType) -> bool:
    return not key.startswith(("quorker.", "quorker_")) and is_users(vars(module).get("__file__") or "")


def _restore_new_modules(old: set[str]) -> None:
    """Take the switches out of the modules that were imported during the run."""
    for key in sys.modules.keys() - old:
        variables: dict[str, Any] = getattr(sys.modules[key], "__dict__", {})
        for name in [name for name, value in variables.items() if type(value) is _Switch]:
            variables[name] = variables[name].real
