"""Imports the App of a scenario, and guards its code in the simulator as that of a `Host`.

The import and the functions for keys, tenants and delays get the simulated clocks and random
numbers, and cannot reach a server, change a file or start a process. Only a library may do the last
two while it is imported, and it may start a process while the App is imported.

Many Apps cannot be imported twice, because they register models or metrics. So their modules stay
imported, until one of their files changes or a scenario of another folder runs.
"""

import importlib
import sys
import traceback
from collections.abc import Callable, Generator
from contextlib import contextmanager, suppress
from contextvars import ContextVar
from functools import partial
from importlib.machinery import PathFinder
from itertools import takewhile
from pathlib import Path
from types import FrameType
from typing import Final

from quorker.application import App, load_app
from quorker.isolation.dates import Clock, following
from quorker.isolation.effects import STARTING_PROCESS, Effect
from quorker.isolation.guard import Guard, guarded_frames
from quorker.isolation.stored_clocks import expect_subject
from quorker_core.errors import QuorkerError
from quorker_sim.cluster.cases.deployments.task_calls import AppRefused
from quorker_sim.cluster.cases.knobs import DeploymentKnobs
from quorker_sim.stack_engine.process import Process
from quorker_sim.stack_engine.world import StackWorld
from quorker_sim.world.host_randomness import HostRandomness, replacing
from quorker_sim.world.units import MS
from quorker_transport.machine import this_machine

INSTALLED: Final = {"site-packages", "dist-packages"}
_is_calling: Final = ContextVar("whether the App's code runs", default=False)
_imported: Final[dict[str, tuple[Path, int]]] = {}  # the file of each module of an App, and its time


def import_app(target: str, folder: Path) -> App:
    """Import the App from the folder, or else as `quorker worker` does. Raises `AppRefused`."""
    top = target.partition(":")[0].partition(".")[0]
    importlib.invalidate_caches()
    if any(not file.is_relative_to(folder) or _time_of(file) != at for file, at in _imported.values()):
        for name in _imported:
            sys.modules.pop(name, None)
        _imported.clear()
    beside = PathFinder.find_spec(top, [str(folder)])
    known = getattr(sys.modules.get(top), "__file__", None)
    if beside and beside.origin and known and Path(known).resolve() != Path(beside.origin).resolve():
        raise AppRefused(f"app {target!r}: {known} is already imported as {top!r}; rename {beside.origin}")
    before = {*sys.modules}
    try:
        return load_app(target)
    except QuorkerError as error:
        remedy = (
            f"; the scenario looks in {folder} first, so keep the file beside the App, or correct `app` "
            "(in a saved run, `folder`)"
        )
        raise AppRefused(f"app {target!r}: {error}{'' if beside and beside.origin else remedy}") from None
    except (Exception, SystemExit) as error:
        raise AppRefused(f"app {target!r}: its import raises {error!r}{_place_of(error)}") from error
    finally:
        for name in sys.modules.keys() - before:
            if _is_in(folder, file := str(getattr(sys.modules[name], "__dict__", {}).get("__file__"))):
                _imported[name] = Path(file), _time_of(Path(file))


def _time_of(file: Path) -> int:
    with suppress(OSError):
        return file.stat().st_mtime_ns
    return 0


def _is_in(folder: Path, file: object) -> bool:
    """Return whether this is a file of the user in the folder, and none of a library."""
    path = Path(str(file))
    is_library = not INSTALLED.isdisjoint(path.parts) or path.is_relative_to(sys.base_prefix + "/lib")
    return path.is_relative_to(folder) and not is_library and not _is_ours(path)


def _is_ours(path: Path) -> bool:
    packages = (sys.modules[name] for name in ("quorker", "quorker_core", "quorker_sim", "quorker_transport"))
    return any(path.is_relative_to(each.__path__[0]) for each in packages)


def _place_of(error: BaseException) -> str:
    places = [each for each in traceback.extract_tb(error.__traceback__) if Path(each.filename).exists()]
    if isinstance(error, SyntaxError) or not places:
        return ""
    return f" in {places[-1].filename}, line {places[-1].lineno}"


class GuardedApp:
    """Calls the code of a scenario's App. Use it only within `run`."""

    def __init__(self, knobs: DeploymentKnobs, world: StackWorld) -> None:
        self._knobs = knobs
        self._world = world
        self._folder = Path(knobs.folder).resolve()
        self._names = (knobs.app, *knobs.versions)
        self._packages = {name.partition(":")[0].partition(".")[0] for name in self._names}
        self._randomness = HostRandomness(world.case.seed)
        self._is_importing = True
        self._guard = Guard(self._allows, self._culprit, self._refusal, is_own=self._is_own)

    def run(self, simulate: Callable[[dict[str, App]], None]) -> None:
        """Import each version of the App, and pass them to `simulate`. Raises `AppRefused`."""
        expect_subject((self._folder, *self._names))
        with _first_on_path(self._folder), replacing(), following(self._clock):
            try:
                self._guard.run(lambda: simulate(self._import()))
            except Exception as error:
                if error is self._guard.refusal and not isinstance(error, AppRefused):  # a logged typo
                    raise AppRefused(f"app {self._knobs.app!r} raises {error!r}{_place_of(error)}") from error
                raise

    def _import(self) -> dict[str, App]:
        """The import has random numbers of its own, because later runs do not repeat it."""
        apps = {
            name: self._call(partial(import_app, name, self._folder), HostRandomness(0))
            for name in self._names
        }
        self._is_importing = False
        return apps

    def call[T](self, call: Callable[[], T]) -> T:
        """Make a call that may run the user's code. If the guard stops it, the run ends."""
        return self._call(call, self._randomness)

    def _call[T](self, call: Callable[[], T], randomness: HostRandomness) -> T:
        try:
            with _is_calling.set(True):
                return self._guard.run(partial(randomness.in_host, call))
        except AppRefused as refusal:  # The worker would only log it.
            self._guard.refusal = refusal
            raise
        finally:
            if self._guard.refusal and self._world.origin_ns:
                self._world.end()

    def _allows(self, effect: Effect) -> bool:
        """Let a library start a process during the import, as Sentry does to ask git."""
        frames = (frame for frame, _ in traceback.walk_stack(None))
        of_others = takewhile(lambda frame: not self._is_own(frame), frames)
        files = (Path(frame.f_code.co_filename) for frame in of_others)
        is_of_library = any(INSTALLED.intersection(each.parts) and not _is_ours(each) for each in files)
        return effect.verb == STARTING_PROCESS.verb and is_of_library and self._is_importing

    def _culprit(self) -> str:
        return " or ".join(self._names) if _is_calling.get() else ""

    def _is_own(self, frame: FrameType) -> bool:
        package = str(frame.f_globals.get("__name__")).partition(".")[0]
        return package in self._packages or _is_in(self._folder, frame.f_code.co_filename)

    def _refusal(self, name: str, effect: Effect) -> AppRefused:
        own = next(filter(self._is_own, guarded_frames()), None)
        place = f" in {own.f_code.co_filename}, line {own.f_lineno}" if own else ""
        return AppRefused(
            f"app {name!r} would {effect.verb} {effect.target}{place}: a scenario runs the import of its "
            "App and its functions for keys, tenants and delays; move this call into a task or a hook"
        )

    def _clock(self) -> Clock | None:
        return Clock(self._read_clock, self._skip_sleep) if _is_calling.get() else None

    def _skip_sleep(self, _seconds: float) -> None:
        pass

    def _read_clock(self, is_wall: bool, _: str) -> int:
        process = this_machine().devices
        if not isinstance(process, Process):
            return self._knobs.clock_wt * MS if is_wall else 0
        clock = process.computer.clock
        return (clock.wall_ms if is_wall else clock.monotonic_ms)(self._world.now_ns()) * MS


@contextmanager
def _first_on_path(folder: Path) -> Generator[None]:
    before = [*sys.path]
    sys.path.insert(0, str(folder))
    try:
        yield
    finally:
        for added in (str(folder), str(Path.cwd())):  # `load_app` adds the second.
            if sys.path.count(added) > before.count(added):
                sys.path.remove(added)
