"""Finds the function of a sync task in a worker process.

Usually the function has its own name in its module, and the process needs nothing but that module.
That also works if no import creates the App. But the name may belong to another function: to the
one inside a wrapper, or to a later one of the same name. The worker checks this. The process then
imports the module that registered the task, and takes the function from the App.
"""

from __future__ import annotations

import sys
from collections.abc import Callable
from functools import lru_cache, reduce
from typing import Any, Final, NamedTuple

from quorker.jobs import ReadResult
from quorker.runtime.app_origin import all_apps, registering_module
from quorker.runtime.importing import ModuleLocation, import_located, locate_function, locate_module
from quorker.worker.child_protocol import ChildCall
from quorker_core.errors import ConfigurationError

_TASKS_MAX: Final = 4096


class TaskLocation(NamedTuple):
    """The module to import, and the function's name in it, or "" to look in the App."""

    module: ModuleLocation
    qualname: str


@lru_cache(_TASKS_MAX)
def locate_task(function: Callable[..., Any], name: str) -> TaskLocation:
    """In the worker: return where a worker process finds a task. Raises `ConfigurationError`."""
    own_module = locate_function(function, name)
    found = _attribute(sys.modules.get(function.__module__), function.__qualname__)
    if function.__module__ not in sys.modules or _is_same(_function_of(found), function):
        return TaskLocation(own_module, function.__qualname__)
    registering = registering_module(function, name)
    return TaskLocation(own_module if registering is None else locate_module(registering), "")


def _is_same(found: Any, function: Any) -> bool:
    """Return whether calls of both do the same. Django's tasks run in copies of one function."""
    parts = ("__code__", "__closure__", "__defaults__", "__kwdefaults__", "__globals__")
    is_copy = hasattr(function, "__code__") and all(
        getattr(found, part, None) is getattr(function, part, None) for part in parts
    )
    return is_copy or bool(found == function)


def _attribute(module: object, qualname: str) -> Any:
    return reduce(lambda owner, name: getattr(owner, name, None), qualname.split("."), module)


def _function_of(found: Any) -> Any:
    return found.function if hasattr(found, "host") else found


def find_task(call: ChildCall, name: str, app: Any) -> tuple[Callable[..., Any], ReadResult]:
    """In a worker process: return the function, and the converter for results of its app. The
    worker chose the task; payloads name no code. `app` is None if no import makes the App."""
    module = import_located(ModuleLocation(call.module_name, call.module_file))
    where = call.module_file or call.module_name
    found = (
        _attribute(module, call.qualname) if call.qualname else _registered(name, module.__name__, where, app)
    )
    if found is None:
        raise ConfigurationError(
            f"the worker process finds no {call.qualname!r} in {where!r}: was the file changed after the worker "
            f"started?"
        )
    if hasattr(found, "host"):
        return found.function, found.host.read_result
    return found, (lambda task, value: value) if app is None else app.read_result


def _registered(name: str, module: str, where: str, own_app: Any) -> Any:
    """Return the task of this name that the module has registered, in the worker's App or else in a
    task group."""
    apps: list[Any] = [own_app, *reversed(all_apps())]
    for app in apps:
        task = getattr(app, "tasks", {}).get(name)
        if task is not None and module in (registering_module(task.function, name), task.function.__module__):
            return task
    raise ConfigurationError(
        f"task {name} does not exist in this worker process, because importing {where!r} does not register it, and "
        f"its function cannot be found by its name: register the task at the top level of a module, or give its "
        f'function a name of its own there, or use runs_in="thread"'
    )
