"""Finds and imports code: an App as `pkg.mod:app`, and the module or script of a task for worker
processes."""

import importlib
import importlib.util
import inspect
import os
import sys
import time
from collections.abc import Iterator
from importlib.machinery import ModuleSpec, PathFinder, SourceFileLoader
from traceback import walk_tb
from types import ModuleType
from typing import Any, Final

from quorker.runtime.late_imports import import_the_rest
from quorker.values.aliases import UserFunction
from quorker_core.errors import ConfigurationError
from quorker_core.frozen import record
from quorker_core.jobs.commands.new_job import JobGrant

MAIN: Final = "__main__"
# A worker process loads the script that started it by this name, so `__main__` code does not run.
MAIN_IN_CHILD: Final = "__mp_main__"
SCRIPT_VARIABLE: Final = "_QUORKER_SCRIPT"  # This tells `pool_main` the file of that script.
FACTORY_REMEDY: Final = (
    "If a factory makes the App, call it at the top level of a module and assign the App there"
)
_WSGI_FILES: Final = ("uwsgi_file_", "_mod_wsgi_")
"""uWSGI and mod_wsgi load an app's file under a module name with one of these prefixes. Such a name
cannot be imported."""


@record
class ModuleLocation:
    """A module to import: by `name`, or from `file` if it was run as a script."""

    name: str
    file: str = ""


def locate_module(name: str) -> ModuleLocation:
    """Return how another process can import the module that is called `name` here. Raises
    `ConfigurationError`."""
    if name.startswith(_WSGI_FILES) and name in sys.modules:
        return ModuleLocation(name, os.path.realpath(sys.modules[name].__file__ or ""))
    if name not in (MAIN, MAIN_IN_CHILD):
        return ModuleLocation(name)
    main = sys.modules[name]
    spec = getattr(main, "__spec__", None)
    if name == MAIN and spec is not None and not spec.name.endswith("." + MAIN):
        return ModuleLocation(spec.name)
    file = getattr(main, "__file__", None)
    if not file or file == "<stdin>":
        raise ConfigurationError(
            "sync tasks run in worker processes, which import their module; tasks from a prompt or from standard input "
            'have none: put them in a file, or use @app.task(runs_in="thread")'
        )
    return ModuleLocation(MAIN_IN_CHILD, os.path.realpath(file))


def locate_function(function: UserFunction, task_name: str) -> ModuleLocation:
    """Return the module where a worker process finds this function. Raises `ConfigurationError`."""
    if "<locals>" in function.__qualname__ or "<lambda>" in function.__qualname__:
        raise ConfigurationError(
            f"task {task_name} is defined inside {function.__qualname__.partition('.<')[0]!r}: worker processes find tasks "
            f'by import, so move it to the top of its module, or use @app.task(runs_in="thread")'
        )
    return locate_module(function.__module__)


def import_located(where: ModuleLocation) -> ModuleType:
    """Import the module in this process, once."""
    if not where.file:
        return importlib.import_module(where.name)
    # Import multiprocessing first. Its first import sets `sys.modules["__mp_main__"]`, which would
    # otherwise replace the script that is loaded below by that name.
    importlib.import_module("multiprocessing")
    known = sys.modules.get(where.name)
    if known is not None and getattr(known, "__file__", None) == where.file:
        return known
    # Python would find no loader for a source file with another ending, such as app.wsgi.
    loader: Any = None if where.file.endswith(".pyc") else SourceFileLoader(where.name, where.file)
    spec = importlib.util.spec_from_file_location(where.name, where.file, loader=loader)
    if spec is None or spec.loader is None:
        raise ConfigurationError(f"{where.file} cannot be imported: it is not a Python file")
    module = importlib.util.module_from_spec(spec)
    sys.modules[where.name] = module
    try:
        spec.loader.exec_module(module)
    except BaseException:
        del sys.modules[where.name]
        raise
    if where.name == MAIN_IN_CHILD:
        # With spawn and forkserver, the processes of a task's pool run the module of this spec.
        sys.modules[MAIN].__spec__ = ModuleSpec("quorker.runtime.pool_main", None)
        os.environ[SCRIPT_VARIABLE] = where.file
    return module


def import_attribute(target: str) -> object:
    """Return the object at `pkg.mod:attribute`. Raises `ConfigurationError`, which says whether the
    module or the attribute is wrong."""
    module_name, attribute = _read_target(target)
    _look_in_working_directory()
    module = import_or_explain(module_name)
    try:
        return getattr(module, attribute)
    except AttributeError:
        raise ConfigurationError(f"module {module_name!r} ({module.__file__}) has no {attribute!r}") from None


def _read_target(target: str) -> tuple[str, str]:
    """Return the names of the module and of the attribute."""
    module_name, _, attribute = target.partition(":")
    if not module_name or not attribute:
        module = target.strip(":").removesuffix(".py").replace("/", ".") or "tasks"
        raise ConfigurationError(f"{target!r} is not MODULE:ATTRIBUTE, for example {module}:app")
    if "(" in attribute:
        raise ConfigurationError(f"{target!r} is a call, but must name a variable. {FACTORY_REMEDY}")
    return module_name, attribute


def _look_in_working_directory() -> None:
    """Add the working directory to `sys.path`, because the module of the app may be there."""
    if "" not in sys.path and os.getcwd() not in sys.path:
        import_the_rest()
        sys.path.insert(0, os.getcwd())


def require_module(target: str) -> None:
    """Find the module of `pkg.mod:attribute` without importing anything. Raises
    `ConfigurationError`."""
    module_name, _ = _read_target(target)
    _look_in_working_directory()
    first, *inner = _parts_of(module_name)
    found = importlib.util.find_spec(first)
    name = first
    for part in inner:
        name = f"{name}.{part}"
        inside = found and found.submodule_search_locations
        found = PathFinder.find_spec(name, inside) if inside else None
    if found is None:
        raise _no_module(name)


def import_or_explain(module_name: object) -> ModuleType:
    """Import a module. Raises `ConfigurationError` if it or a module that it imports is missing.
    Other errors of the module are raised unchanged."""
    module_name = ".".join(_parts_of(module_name))
    try:
        return importlib.import_module(module_name)
    except ModuleNotFoundError as error:
        if error.name is None or not f"{module_name}.".startswith(f"{error.name}."):
            raise ConfigurationError(
                f"importing {module_name!r} failed: it needs {error.name!r}, not installed{_importer_of(error)}"
            ) from error
        raise _no_module(error.name) from None
    except Exception as error:
        if remedy := _remedy_for_django(error):
            raise ConfigurationError(f"importing {module_name!r} failed, because {remedy}") from error
        raise


def _importer_of(error: ImportError) -> str:
    """Return the place of the import that has failed, which may be in another module."""
    for frame, line in reversed([*walk_tb(error.__traceback__)]):
        if not str(frame.f_globals.get("__name__")).startswith(("importlib", "_frozen_importlib")):
            return f" (imported in {frame.f_code.co_filename}, line {line})"
    return ""


def _remedy_for_django(error: Exception) -> str:
    """Explain an error that comes from using Django before it is set up. Return "" for others."""
    errors = sys.modules.get("django.core.exceptions")
    conf = sys.modules.get("django.conf")
    if errors is None or conf is None:
        return ""
    has_settings = conf.settings.configured or os.environ.get("DJANGO_SETTINGS_MODULE")
    if isinstance(error, errors.ImproperlyConfigured) and not has_settings:
        return "Django does not know its settings: set DJANGO_SETTINGS_MODULE, for example to shop.settings"
    if isinstance(error, errors.AppRegistryNotReady):
        return (
            "it uses models before Django is set up: create the App in a module that imports no models, "
            'and begin its imports with "quorker.contrib.django_workers"'
        )
    return ""


def _parts_of(module_name: object) -> list[str]:
    if not isinstance(module_name, str) or not all(module_name.split(".")):
        raise ConfigurationError(f"{module_name!r} is not the full name of a module, for example shop.tasks")
    return module_name.split(".")


def _no_module(name: str) -> ConfigurationError:
    return ConfigurationError(f"no module {name!r} here (in {os.getcwd()} or on the Python path)")


def is_same_function(one: UserFunction, other: UserFunction) -> bool:
    """Return whether two functions have the same module and name, as they do after a reload."""
    return (one.__module__, one.__qualname__) == (other.__module__, other.__qualname__)


def require_same_function(task_name: str, known: UserFunction, other: UserFunction) -> None:
    """Raise `ConfigurationError` if a second function takes the name of a task."""
    if is_same_function(known, other):
        return
    if _is_imported_twice(known, other):
        raise ConfigurationError(
            f"one file is imported as {known.__module__!r} and as {other.__module__!r}: "
            f"use only one of these names"
        )
    raise ConfigurationError(
        f"two tasks are called {task_name!r}: {whereabouts(known)} and "
        f"{whereabouts(other)}; give one of them @app.task(name=...), or put it into a TaskGroup with a prefix"
    )


def _is_imported_twice(one: UserFunction, other: UserFunction) -> bool:
    """Return whether both functions come from one definition in a file with two module names."""
    places = [
        (each.__code__.co_filename, each.__code__.co_firstlineno)
        for each in map(inspect.unwrap, (one, other))
        if hasattr(each, "__code__")
    ]
    return one.__module__ != other.__module__ and len(places) == 2 and places[0] == places[1]


def whereabouts(function: UserFunction) -> str:
    return f"{function.__module__}.{function.__qualname__}"


class OpenedDuringImport(ConfigurationError):
    """A module opened a node or a client while a worker process imported it."""


IMPORT_TRIES_MAX: Final = 120  # With half a minute between tries, this many take an hour.
_BEGAN: Final = time.time()


class Postponed(Exception):
    """The job returns to its queue to be tried later, without using up an attempt."""


class CodeChanged(Postponed):
    """The module of a task cannot be imported, and its code has changed: the task has not run, and
    may run later."""


def may_wait_for_other_code(grant: JobGrant) -> bool:
    return grant.deliveries - grant.attempt < IMPORT_TRIES_MAX


def is_unfinished_change(grant: JobGrant, script: str) -> bool:
    """Return whether to retry a failed import later, because code has changed since this process
    started. After `IMPORT_TRIES_MAX` tries, the job fails with the import error.

    `script` is the file of the task's module if that is loaded by its path, and otherwise "".
    """
    if not may_wait_for_other_code(grant):
        return False
    return any(map(_has_changed, filter(None, (script, *_loaded_files()))))


def _loaded_files() -> Iterator[str]:
    """Yield the files of imported modules. `__file__` is not used, because it can be any text."""
    for module in list(sys.modules.values()):
        spec = getattr(module, "__dict__", {}).get("__spec__")
        if spec is not None and getattr(spec, "has_location", False) and isinstance(spec.origin, str):
            yield spec.origin


def _has_changed(file: str) -> bool:
    try:
        found = os.stat(file)
    except FileNotFoundError:
        return True
    except OSError:  # The module is inside an archive.
        return False
    return max(found.st_mtime, found.st_ctime) > _BEGAN  # A copied file may keep its old mtime.
