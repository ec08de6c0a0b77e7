"""Replaces, for one run, the functions through which programs reach the operating system.

Each function becomes a `_Switch`. A module that has imported a function by its name, as in
`from time import monotonic`, gets the switch too. After the run, everything is put back.
"""

import random
import shutil
import socket
import sys
import tempfile
from collections.abc import Callable, Generator, Mapping
from contextlib import ExitStack, contextmanager, suppress
from functools import cache, partial
from importlib import import_module
from types import MethodType, ModuleType
from typing import Any, Final, TypeAlias, cast

import trio

from quorker.client.job_threads import note_threads_of_jobs
from quorker.durable.threads import follow_threads
from quorker.isolation import is_of_simulator
from quorker.isolation.imported_names import ImportedNames
from quorker.worker.process_pools import follow_process_starts
from quorker_sim.programs.disk import files, sqlite
from quorker_sim.programs.disk.guard import CHECKS, outside
from quorker_sim.programs.disk.leftovers import OF_LEFTOVERS
from quorker_sim.programs.disk.temporary import OF_TEMPFILE, simulated_removal
from quorker_sim.programs.disk.terminal import without_terminal
from quorker_sim.programs.escapes import ESCAPES
from quorker_sim.programs.network import datagrams, sockets, tls
from quorker_sim.programs.network.asyncio_loop import OF_LOOPS
from quorker_sim.programs.network.polling import POLLING
from quorker_sim.programs.network.trio_sockets import TrioSocket
from quorker_sim.programs.processes.code_cache import OF_LOADERS
from quorker_sim.programs.processes.debugger import debugging_programs
from quorker_sim.programs.processes.named_programs import OF_MEMORY
from quorker_sim.programs.processes.pipes import PIPES
from quorker_sim.programs.processes.process import block, block_for, current, here
from quorker_sim.programs.processes.process_ids import PROCESS_IDS
from quorker_sim.programs.processes.sent_signals import SENT_SIGNALS
from quorker_sim.programs.processes.signals import SIGNALS
from quorker_sim.programs.threading.django_threads import number_threads
from quorker_sim.programs.threading.locks import simulated_locks
from quorker_sim.programs.threading.switching import switching_threads
from quorker_sim.programs.threading.threads import OF_THREADS
from quorker_sim.programs.time import dates
from quorker_sim.programs.time.timeouts import WAIT_SECONDS_MIN, duration_of
from quorker_sim.programs.verdict.log_settings import kept_log_settings
from quorker_sim.programs.verdict.logs import LOGGING
from quorker_sim.programs.verdict.tls_answers import TLS_ANSWERS
from quorker_sim.stack_engine.threads import Nap, call_in_loop
from quorker_sim.world.kernel import ignore
from quorker_sim.world.units import SECOND

Replacements: TypeAlias = Mapping[str, Callable[..., Any]]
"""Maps MODULE:NAME to a function that gets the real function, and then the arguments."""
NOT_SEARCHED: Final = frozenset({"quorker_transport", "builtins", "importlib"})
CLASSES: Final = ("io:FileIO", "mmap:mmap")  # Code subclasses them, and tests for their instances.
IMPORTERS: Final = (
    *("builtins:__import__", "importlib:__import__", "importlib:import_module"),
    *("importlib.metadata:import_module", "logging.config:BaseConfigurator.importer"),  # unseen aliases
)
ASKING_THE_SYSTEM: Final = ("platform:_Processor.get", "platform:architecture", "ctypes.util:find_library")
"""These functions run tools of the real system, such as ldconfig, which only describe it."""
IMPORTING: Final = (__name__, outside.__module__)  # the modules between an import and Python's own code


class _Switch:
    """Calls `simulated` in the code of a simulated program, and `real` everywhere else."""

    def __init__(self, real: Any, simulated: Callable[..., Any]) -> None:
        self.real = real
        self._simulated = simulated

    def __call__(self, /, *args: Any, **named: Any) -> Any:
        return self.real(*args, **named) if current() is None else self._simulated(self.real, *args, **named)

    def __get__(self, instance: object, owner: type | None = None) -> Any:
        is_method = (
            instance is not None and hasattr(self.real, "__get__") and not isinstance(self.real, MethodType)
        )
        return MethodType(self, instance) if is_method else self

    def __getattr__(self, name: str) -> Any:
        return getattr(self.real, name)


class _ImportSwitch(_Switch):
    """Leaves the simulator's frames out of the traceback of a failed import. Loaders of optional
    modules, such as Oscar's, count the frames to tell a missing module from a broken one."""

    def __call__(self, /, *args: Any, **named: Any) -> Any:
        try:
            return self.real(*args, **named) if current() is None else _import(self.real, *args, **named)
        except Exception as error:
            while (top := error.__traceback__) and top.tb_frame.f_globals.get("__name__") in IMPORTING:
                error.__traceback__ = top.tb_next
            raise  # Without an argument, it adds no frame.


class _CheckedSwitch(_Switch):
    """Shows the guard each real call before it is made."""

    def __init__(self, real: Any, simulated: Callable[..., Any], check: Callable[[Any], None]) -> None:
        super().__init__(real, simulated)
        self._check = check

    def __call__(self, /, *args: Any, **named: Any) -> Any:
        if current() is not None:
            return self._simulated(self.real, *args, **named)
        if args:
            self._check(args[0])
        return self.real(*args, **named)


class _ClassSwitch(type):
    """Is the type of a subclass that stands in for the class `real`, and switches its
    constructor."""

    real: type
    switch: _Switch

    def __call__(cls, /, *args: Any, **named: Any) -> Any:
        return cls.switch(*args, **named) if "real" in vars(cls) else super().__call__(*args, **named)

    def __instancecheck__(cls, instance: object) -> bool:
        return isinstance(instance, cls.real) if "real" in vars(cls) else super().__instancecheck__(instance)


def _switch(place: str, real: Any, simulated: Callable[..., Any]) -> object:
    if place in CHECKS:
        return _CheckedSwitch(real, simulated, CHECKS[place])
    switch = (_ImportSwitch if simulated is _import else _Switch)(real, simulated)
    return (
        _ClassSwitch(real.__name__, (real,), {"real": real, "switch": switch}) if place in CLASSES else switch
    )


def instead(function: Callable[..., Any]) -> Callable[..., Any]:
    """Return a replacement that has no use for the real function."""
    return lambda _, /, *args, **named: function(*args, **named)  # pyright: ignore[reportUnknownLambdaType, reportUnknownVariableType]


def _new_socket(real: Any, kind: type, /, *args: Any, **named: Any) -> Any:
    return real(datagrams.class_for(*args, **named) if kind is socket.socket else kind)


def _seed(real: Any, generator: Any, a: object = None, version: int = 2) -> None:
    real(generator, here().machine.random.getrandbits(64) if a is None else a, version)


def _import(real: Any, /, name: str, *args: Any, **named: Any) -> Any:
    """Import a shared module outside the simulation, because only the first run would see its
    effects. The process's own modules are imported inside."""
    if (memory := here().memory) is not None and memory.claims(_absolute(name, *args, **named)):
        module = real(name, *args, **named)
        number_threads(name)
        return module
    return outside(real, name, *args, **named)


@contextmanager
def _claiming_lazy_imports() -> Generator[None]:
    """If a module is loaded, `lazy from` binds its names at once, and does not call `__import__`.
    So the shared copy of an own module must be hidden before that."""
    other = sys.get_lazy_imports_filter()

    def is_lazy(importer: Any, name: str, names: Any) -> bool:
        if current() is not None and (memory := here().memory) is not None:
            memory.claims(name)
        return other is None or other(importer, name, names)

    sys.set_lazy_imports_filter(is_lazy)
    try:
        yield
    finally:
        sys.set_lazy_imports_filter(other)


def _absolute(
    name: str, base: Any = None, _: Any = None, __: Any = None, level: int = 0, **named: Any
) -> str:
    """Return the module that a call of `__import__` or `import_module` names, or its package."""
    if name.startswith("."):
        return str(base or named.get("package"))
    variables: dict[str, str] = base or named.get("globals") or {}
    return variables.get("__package__") or name if level else name


def _sleep(seconds: float) -> None:
    if seconds > 0:
        block_for("time.sleep", trio.sleep_forever, seconds)
    else:  # A loop around `sleep(0)` must let time pass too.
        block("time.sleep", partial(trio.sleep, seconds), ignore)
        here().main_thread.waiting(partial(call_in_loop, Nap(WAIT_SECONDS_MIN, is_optional=True)), ignore)


def _in_trio(real: Any, seconds: float, **named: Any) -> Any:
    """Replace a timeout of trio. The simulator's own delays use these functions too, and stay as
    they are, because they are whole nanoseconds."""
    return real(duration_of(seconds) if seconds < 1 / SECOND else seconds, **named)


def _random_bytes(size: int) -> bytes:
    return here().machine.random.randbytes(size)


def _full_name(name: str = "") -> str:
    return name or str(here().name)


def _name_info(address: sockets.Address, _: int) -> tuple[str, str]:
    return address[0], str(address[1])


def _for_trio(sock: socket.socket) -> TrioSocket:
    return TrioSocket(cast("sockets.ProgramSocket", sockets.waitable_of(here(), sock)))


_SIMULATED: Final[dict[str, Callable[..., Any]]] = {
    "time:sleep": _sleep,
    "uuid:getnode": lambda: here().hardware_address(),
    "os:urandom": _random_bytes,
    "os:reload_environ": lambda: None,  # A process has no other environment than `os.environ`.
    "pathlib._os:copyfileobj": shutil.copyfileobj,  # `Path.copy` would let the kernel copy the file.
    "socket:getaddrinfo": datagrams.getaddrinfo,
    "socket:socketpair": sockets.socket_pair,
    "socket:gethostbyname": sockets.resolve,
    "socket:gethostname": lambda: str(here().name),
    **dict.fromkeys(("socket:gethostbyaddr", "socket:gethostbyname_ex"), sockets.describe_host),
    "socket:getfqdn": _full_name,
    "socket:getnameinfo": _name_info,
    **POLLING,
    **SIGNALS,
    "trio.socket:from_stdlib_socket": _for_trio,
}


# mypy accepts these differently typed functions only in a table of their own.
_SINGLE_FUNCTIONS: Final[Replacements] = {
    "dbm:open": files.open_dbm,
    "socket:socket.__new__": _new_socket,
    "random:Random.seed": _seed,
}
REPLACEMENTS: Final[Replacements] = {
    **ESCAPES,
    **LOGGING,
    **TLS_ANSWERS,
    **tls.OF_TLS,
    **OF_LEFTOVERS,
    **OF_LOADERS,
    **OF_LOOPS,
    **OF_MEMORY,
    **OF_TEMPFILE,
    **OF_THREADS,
    **PROCESS_IDS,
    **SENT_SIGNALS,
    **PIPES,
    **dict.fromkeys(ASKING_THE_SYSTEM, outside),
    **{name: instead(function) for name, function in _SIMULATED.items()},
    **{f"os:{name}": function for name, function in files.OF_OS.items()},
    **{f"fcntl:{name}": function for name, function in files.OF_FCNTL.items()},
    **dict.fromkeys(("builtins:open", "io:open"), files.open_file),
    **dict.fromkeys(IMPORTERS, _import),
    **{f"time:{name}": function for name, function in dates.OF_TIME.items()},
    **dict(zip(CLASSES, (files.open_raw, files.map_file), strict=True)),
    **dict.fromkeys(("dbm.gnu:open", "dbm.ndbm:open"), files.open_dbm_in_c),
    **dict.fromkeys(("trio:sleep", "trio:move_on_after", "trio:fail_after"), _in_trio),
    **sqlite.OF_SQLITE,
    **_SINGLE_FUNCTIONS,
}


def _of_pytest() -> Replacements:
    """Let pytest cache the bytecode of a module whose assertions it rewrites, as Python may."""
    module = "_pytest.assertion.rewrite"
    names = ("try_makedirs", "_read_pyc", "_write_pyc") if module in sys.modules else ()
    return {f"{module}:{name}": outside for name in names}


def _of_notebooks() -> Replacements:
    """Let a program print in a notebook, whose output waits for a real thread."""
    module = "ipykernel.iostream"
    names = ("write", "flush") if module in sys.modules else ()
    return {f"{module}:OutStream.{name}": outside for name in names}


@contextmanager
def simulated_library(seed: int, more: Replacements) -> Generator[None]:
    """Apply `REPLACEMENTS` and `more` during the block, and seed the module `random`."""
    tempfile.gettempdir()  # Its first call writes a file.
    with ExitStack() as undo:
        table = {**REPLACEMENTS, **_of_pytest(), **_of_notebooks(), **without_terminal(), **more}
        table.update(undo.enter_context(kept_log_settings()))
        places = [(*at, _switch(name, at[2], each)) for name, each in table.items() if (at := find(name))]
        undo.callback(setattr, tempfile, "tempdir", tempfile.tempdir)
        undo.callback(random.setstate, random.getstate())
        random.seed(seed)
        undo.callback(_restore_new_modules, {*sys.modules})
        for install in (note_threads_of_jobs, follow_threads, follow_process_starts):
            if not install.cache_info().currsize:  # If a worker wraps a switch, both end with the run.
                undo.callback(install.cache_clear)
        aliases = [*_IMPORTED.find({id(real): switch for _, _, real, switch in places})]
        for owner, name, replacement in (*aliases, *((owner, name, each) for owner, name, _, each in places)):
            if name in vars(owner):
                undo.callback(setattr, owner, name, vars(owner)[name])
            else:
                undo.callback(delattr, owner, name)
            setattr(owner, name, replacement)
        with (
            dates.simulated_dates(),
            debugging_programs(),
            _claiming_lazy_imports(),
            switching_threads(),
            simulated_locks(),
            sqlite.guarded_classes(),
            simulated_removal(),
            tls.no_warning_of_the_date(),
        ):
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


def _is_searched(key: str, module: ModuleType) -> bool:
    """Modules in C are left out, because the import system needs the real functions of `posix`."""
    package = key.partition(".")[0]
    file = vars(module).get("__file__") or ""
    is_in_c = package in sys.stdlib_module_names and not file.endswith(".py")
    return not (package in NOT_SEARCHED or is_of_simulator(key) or is_in_c)


_IMPORTED: Final = ImportedNames(_is_searched)


def _is_switch(value: object) -> bool:
    return issubclass(type(value), _Switch) or (type(value) is _ClassSwitch and "real" in vars(value))


def _restore_new_modules(old: set[str]) -> None:
    """Take the switches out of the modules that were imported during the run."""
    for key in sys.modules.keys() - old:
        variables: dict[str, Any] = getattr(sys.modules[key], "__dict__", {})
        for name in [name for name, value in variables.items() if _is_switch(value)]:
            variables[name] = variables[name].real
