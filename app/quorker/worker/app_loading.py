"""Loads the app in a worker process, in the same way as the worker has loaded it.

The worker describes its app as an `AppSetup`. A new worker process follows that description once,
before its first job and outside the timeout of that job:

1. It imports the modules that made the App or gave it hooks or filters.
2. It calls `django.setup()` if the worker did. This step comes first if it came first in the
   worker.
3. It imports the modules of `App(imports=...)`.

Whatever these modules configure, such as logging or an error tracker, is then configured in the
worker process too.
"""

import os
import sys
from collections.abc import Sequence
from functools import lru_cache, reduce
from importlib import import_module
from typing import Final, NamedTuple

from quorker.hooks import WorkerHooks, hook_name
from quorker.jobs import ReadResult
from quorker.runtime.app_origin import AppIdentity, all_apps, find_app, registering_module
from quorker.runtime.frameworks import django_settings_module, is_django_ready
from quorker.runtime.importing import (
    MAIN,
    ModuleLocation,
    OpenedDuringImport,
    import_located,
    locate_function,
    locate_module,
)
from quorker.tasks import AppHost
from quorker.values.aliases import UserFunction
from quorker.worker.child_protocol import ChildCall
from quorker.worker.log_forwarding import describe_loggers
from quorker_core.errors import ConfigurationError
from quorker_core.packing import Decoded, UserValue
from quorker_transport.loggers import get_logger

logger = get_logger("quorker.worker")


class AppSetup(NamedTuple):
    """What a worker process does to load the app. All fields are primitive data, for the pipe."""

    identity: Sequence[Decoded]  # an `AppIdentity`
    modules: Sequence[Sequence[str]]  # the name and the file of each `ModuleLocation`
    imports: Sequence[str]
    uses_django: bool
    django_settings: str  # "" if the program calls `settings.configure()` itself
    is_django_first: bool
    process_hooks: Sequence[str]
    job_hooks: Sequence[str]
    loggers: Sequence[Sequence[Decoded]]  # each is a `LoggerSetup`


def describe_app(app: AppHost) -> AppSetup:
    """In the worker: return how a worker process loads this app."""
    modules = [locate_module(name) for name in app.setup_modules] + _main_script(app)
    return AppSetup(
        identity=app.identity,
        modules=[(module.name, module.file) for module in modules],
        imports=app.imports,
        uses_django=is_django_ready(),
        django_settings=django_settings_module(),
        is_django_first=app.is_made_after_django,
        process_hooks=[*map(hook_name, app.process_hooks)],
        job_hooks=[*map(hook_name, app.job_hooks)],
        loggers=describe_loggers(),
    )


def _main_script(app: AppHost) -> list[ModuleLocation]:
    """Return the main script if it defines something that runs in worker processes. Other scripts
    need no `if __name__ == "__main__":`, so it is not safe to import them."""
    tasks = [task.function for task in app.tasks.values() if task.runs_in == "process"]
    if all(getattr(each, "__module__", "") != MAIN for each in (*tasks, *app.process_hooks, *app.job_hooks)):
        return []
    try:
        return [locate_module(MAIN)]
    except ConfigurationError:  # An interactive prompt has no file to import.
        return []


def load_described_app(setup: AppSetup) -> None:
    """In a worker process: load the app. Raises whatever its modules raise."""
    if setup.django_settings:
        os.environ.setdefault("DJANGO_SETTINGS_MODULE", setup.django_settings)
    if setup.uses_django and setup.is_django_first:
        _set_up_django()
    for name, file in setup.modules:
        _import_if_possible(ModuleLocation(name, file))
    if setup.uses_django:
        _set_up_django()
    for name in setup.imports:
        _import_if_possible(ModuleLocation(name))


def _import_if_possible(where: ModuleLocation) -> None:
    """Import a module. Only warn if it opens a connection during the import or cannot be found on
    `sys.path`, because tasks in other modules can run without it."""
    try:
        import_located(where)
    except (OpenedDuringImport, ModuleNotFoundError) as error:
        if isinstance(error, ModuleNotFoundError) and not f"{where.name}.".startswith(f"{error.name}."):
            raise
        logger.warning("this worker process runs without %s: %s", where.file or where.name, error)


def _set_up_django() -> None:
    """Call `django.setup()`, unless only the main script configures the settings."""
    has_settings = "DJANGO_SETTINGS_MODULE" in os.environ or import_module("django.conf").settings.configured
    if has_settings and not is_django_ready():
        import_module("django").setup()


def require_hooks(setup: AppSetup) -> WorkerHooks | None:
    """In a worker process: return the loaded App, after checking that it has all the hooks of the
    worker's App. Returns None if importing the modules does not create the App."""
    found = find_app(AppIdentity(*setup.identity))
    app = found if isinstance(found, WorkerHooks) else None
    for name in _missing(setup.process_hooks, app.process_hooks if app else ()):
        logger.warning("%s", _not_registered(name))
    for name in _missing(setup.job_hooks, app.job_hooks if app else ()):
        raise ConfigurationError(_not_registered(name))
    return app


def _missing(expected: Sequence[str], hooks: Sequence[UserFunction]) -> list[str]:
    registered = set(map(hook_name, hooks))
    return [name for name in expected if name not in registered]


def _not_registered(name: str) -> str:
    return (
        f"the hook {name} does not exist in this worker process, because no import registers it: register it at "
        f'the top level of a module, not in a function that is called later or under `if __name__ == "__main__":`'
    )


# ---------------------------------------- finding the function of a task
#
# Usually the function has its own name in its module, and the process needs nothing but that
# module. That also works if no import creates the App. But the name may belong to another function:
# to the one inside a wrapper, or to a later one of the same name. The worker checks this. The
# process then imports the module that registered the task, and takes the function from the App.

_TASKS_MAX: Final = 4096


class TaskLocation(NamedTuple):
    """The module to import, and the function's name in it, or "" to look in the App."""

    module: ModuleLocation
    qualname: str


@lru_cache(_TASKS_MAX)
def locate_task(function: UserFunction, name: str) -> TaskLocation:
    """In the worker: return where a worker process finds a task. Raises `ConfigurationError`."""
    own_module = locate_function(function, name)
    found = _attribute(sys.modules.get(function.__module__), function.__qualname__)
    if function.__module__ not in sys.modules or _is_same(_function_of(found), function):
        return TaskLocation(own_module, function.__qualname__)
    registering = registering_module(function, name)
    return TaskLocation(own_module if registering is None else locate_module(registering), "")


def _is_same(found: object, function: object) -> bool:
    """Return whether two functions are equal, or are copies with the same code and closure.
    Django's tasks run in such copies."""
    parts = ("__code__", "__closure__", "__defaults__", "__kwdefaults__", "__globals__")
    is_copy = hasattr(function, "__code__") and all(
        getattr(found, part, None) is getattr(function, part, None) for part in parts
    )
    return is_copy or bool(found == function)


def _attribute(module: object, qualname: str) -> UserValue:
    return reduce(lambda owner, name: getattr(owner, name, None), qualname.split("."), module)


def _function_of(found: UserValue) -> UserValue:
    return found.function if hasattr(found, "host") else found


def find_task(call: ChildCall, name: str, app: UserValue) -> tuple[UserFunction, ReadResult]:
    """In a worker process: return the task's function, and its app's function that converts job
    results. The worker has chosen the task, so a job's payload cannot choose which code runs. `app`
    is None if importing the modules does not create the App."""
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


def _registered(name: str, module: str, where: str, own_app: object) -> UserValue:
    """Return the task of this name that the module has registered, in the worker's App or else in a
    task group."""
    apps: list[object] = [own_app, *reversed(all_apps())]
    for app in apps:
        task = getattr(app, "tasks", {}).get(name)
        if task is not None and module in (registering_module(task.function, name), task.function.__module__):
            return task
    raise ConfigurationError(
        f"task {name} does not exist in this worker process, because importing {where!r} does not register it, and "
        f"its function cannot be found by its name: register the task at the top level of a module, or give its "
        f'function a name of its own there, or use runs_in="thread"'
    )
