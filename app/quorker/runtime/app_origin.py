"""Records where an App was made, so that a worker process can make the same App again.

A worker process is a new Python interpreter, and only data crosses its pipe. It gets its App by
importing the modules that built the App in the worker. Each App therefore remembers these modules,
and an `AppIdentity` by which both processes recognize it among the other Apps of the program.
"""

import os
import sys
import weakref
from collections.abc import Mapping
from contextlib import suppress
from inspect import currentframe
from types import FrameType
from typing import Any, Final, NamedTuple

from quorker.runtime.frameworks import django_settings_module
from quorker.runtime.importing import MAIN, MAIN_IN_CHILD
from quorker.values.aliases import UserFunction
from quorker_core.errors import InvalidInput


class AppIdentity(NamedTuple):
    """Identifies an App across processes by its name, the file whose import made it, and how many
    Apps of this name that import had made before."""

    name: str
    file: str
    number: int


class ModulePlace(NamedTuple):
    """Says where a module is. `file` is "" for code without one, as in `python -c`."""

    name: str
    file: str
    package: str

    @classmethod
    def of(cls, names: Mapping[str, Any]) -> ModulePlace:
        """Return the place of the module that has these global names."""
        file = names.get("__file__")
        return cls(
            names.get("__name__", ""),
            os.path.abspath(file) if file and file != "<stdin>" else "",
            getattr(names.get("__spec__"), "parent", ""),
        )


_apps: Final[weakref.WeakKeyDictionary[TracedApp, None]] = weakref.WeakKeyDictionary()
"""The Apps of this process, the oldest first."""
_registering: Final[weakref.WeakKeyDictionary[UserFunction, dict[str, str]]] = weakref.WeakKeyDictionary()
"""For each function, this maps a task name to the module that first registered the function under
that name."""


class TracedApp:
    """The part of `App` that knows which modules built it."""

    def __init__(self, name: str) -> None:
        frame = top_level_frame()
        self._made_by = code = None if frame is None else frame.f_code
        file = "" if code is None else os.path.realpath(code.co_filename)
        namesakes = [app for app in all_apps() if app._made_by is code and app.identity.name == name]
        self.identity: AppIdentity = AppIdentity(name, file, len(namesakes))
        self.made_in = _module_that_makes(self)
        self.setup_modules: list[str] = []
        self.note_setup_module()
        self.is_made_after_django = _has_django_loaded_before(self.setup_modules)
        _apps[self] = None

    def note_setup_module(self, name: str | None = None) -> None:
        """Add a module to those that worker processes import to build this App. The default is the
        module that is being imported now.

        The main script is left out, because it may start the worker when it is imported.
        """
        if name is None:
            frame = top_level_frame()
            name = None if frame is None else frame.f_globals["__name__"]
        if name is not None and name not in (MAIN, MAIN_IN_CHILD, *self.setup_modules):
            self.setup_modules.append(name)

    def connected_cluster(self) -> str:
        """Return the name of the cluster that the App's calls go to, or "" if it is not
        connected."""
        raise NotImplementedError


def all_apps() -> list[TracedApp]:
    """Return the Apps of this process, the oldest first. `keyrefs` copies the keys in one step, so
    another thread may make an App meanwhile."""
    return [app for reference in _apps.keyrefs() if (app := reference()) is not None]


def find_app(identity: AppIdentity) -> TracedApp | None:
    """Return the App of this process that matches an App of another process.

    Only the name must match. `identity.file` and `identity.number` just break ties, because a
    deploy may have moved the code between the starts of the two processes.
    """

    def likeness(app: TracedApp) -> tuple[bool, bool]:
        return app.identity.file == identity.file, app.identity.number == identity.number

    named = [app for app in reversed(all_apps()) if app.identity.name == identity.name]
    return max(named, key=likeness, default=None)


def note_registration(function: UserFunction, task: str) -> None:
    """Remember that the module which is being imported has made this function a task."""
    if (frame := top_level_frame()) is not None:
        with suppress(TypeError):  # Not every callable allows weak references.
            _registering.setdefault(function, {}).setdefault(task, frame.f_globals["__name__"])


def registering_module(function: UserFunction, task: str) -> str | None:
    """Return the module whose import made this function a task, if an import did."""
    return _registering[function].get(task) if function in _registering else None


def require_same_cluster(host: object, other: object, what: str) -> None:
    """Raise `InvalidInput` if `what`, which belongs to the App `other`, is used in a command of the
    App `host`, and the two Apps are connected to different clusters."""
    if host is other or not isinstance(host, TracedApp) or not isinstance(other, TracedApp):
        return
    here = host.connected_cluster()
    there = other.connected_cluster()
    if here and there and here != there:
        raise InvalidInput(
            f"{what} belongs to app {other.identity.name!r} in cluster {there!r}, but this call goes to "
            f"cluster {here!r} of app {host.identity.name!r}. A list of calls, a continuation or a batch cannot "
            f"span clusters: enqueue the job of the other app separately, for example from inside a task"
        )


def top_level_frame() -> FrameType | None:
    """Return the frame of the innermost module whose top-level code is running in this thread."""
    frame = currentframe()
    while frame is not None and not _is_top_level(frame):
        frame = frame.f_back
    return frame


def _is_top_level(frame: FrameType) -> bool:
    """Return whether the frame runs the top-level code of a module. Code that `exec` runs is also
    named "<module>", but does not count because it cannot be imported."""
    module = sys.modules.get(frame.f_globals.get("__name__", ""))
    return frame.f_code.co_name == "<module>" and getattr(module, "__dict__", None) is frame.f_globals


def _module_that_makes(app: TracedApp) -> ModulePlace:
    """Return the module whose code is calling `App(...)`. With a factory, that is the factory's
    module, whichever script or server has called it."""
    own = {each.__module__ for each in type(app).__mro__ if each.__module__.startswith("quorker.")}
    constructors = {getattr(vars(each).get("__init__"), "__code__", None) for each in type(app).__mro__}
    frame = currentframe()
    while frame is not None and (frame.f_globals.get("__name__") in own or frame.f_code in constructors):
        frame = frame.f_back
    return ModulePlace.of({} if frame is None else frame.f_globals)


def _has_django_loaded_before(modules: list[str]) -> bool:
    """Return whether Django had its settings before the import of the App's module began.

    If so, the module may import models. If not, the module may have to prepare Django first. A
    module keeps its position in `sys.modules` while it is being imported, so that dict shows the
    order.
    """
    order = list(sys.modules)
    settings = django_settings_module()
    return settings in order and all(order.index(settings) < order.index(name) for name in modules)
