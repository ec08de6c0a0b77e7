"""Importing this module loads a Django project and finds its tasks: `App("shop",
imports=["quorker.contrib.django_workers"])`.

Django lets a task live in any module. A task that the site enqueues must have been imported by the
site, so a worker imports what the site imports at its start: the installed apps and the URLconf. It
also imports the module `tasks` of each app, for tasks that only schedules or commands enqueue.

Other people's apps may have a module `tasks` for another queue library, which the site never
imports. An error in such a module is only logged. An error in the project's own stops the worker.
A module is the project's own unless an installer such as pip has recorded it as part of another
distribution. A distribution is the project's own if it depends on quorker, or if it has the package
of the settings or of the URLconf.
"""

import logging
import os
import sys
from importlib import import_module
from typing import Final

from quorker.runtime.importing import import_or_explain
from quorker.telemetry.task_logging import enable_own_loggers, is_console
from quorker_core.errors import ConfigurationError
from quorker_core.optional import installed_by
from quorker_transport.loggers import get_logger
lazy from quorker.runtime.distributions import foreign_distribution

with installed_by("quorker[django]"):
    import django
    from django.apps import AppConfig, apps
    from django.conf import ENVIRONMENT_VARIABLE, settings
    from django.utils.log import RequireDebugTrue
    from django.utils.module_loading import module_has_submodule

logger = get_logger("quorker.worker")

SKIP_SETTING: Final = "QUORKER_SKIP_TASKS_OF"


def _require_settings() -> None:
    if settings.configured:
        return
    module = os.environ.get(ENVIRONMENT_VARIABLE)
    if not module:
        raise ConfigurationError(
            f"Django does not know its settings: set {ENVIRONMENT_VARIABLE}, for example to shop.settings, "
            f"or start the command with manage.py, as in `python manage.py quorker worker`"
        )
    try:
        import_or_explain(module)
    except ConfigurationError as error:
        raise ConfigurationError(f"{ENVIRONMENT_VARIABLE} is {module!r}: {error}") from error


def _import_task_modules() -> None:
    skipped = getattr(settings, SKIP_SETTING, ())
    if isinstance(skipped, str):
        raise ConfigurationError(f"{SKIP_SETTING} is {skipped!r}, but must be a list: write [{skipped!r}]")
    for config in apps.get_app_configs():
        if config.name not in skipped:
            _import_tasks_of(config)


def _import_tasks_of(config: AppConfig) -> None:
    module = f"{config.name}.tasks"
    try:
        import_or_explain(module)
    except Exception as error:
        if not module_has_submodule(config.module, "tasks"):
            return
        remedy = f"If the module has no tasks for quorker, add {config.name!r} to the setting {SKIP_SETTING}"
        cause = error.__cause__ if isinstance(error, ConfigurationError) else None
        if package := _foreign_package(module):
            logger.warning(
                "cannot import %s of the package %s, so its tasks will not run: %r. %s",
                *(module, package, cause or error, remedy),
            )
        elif isinstance(cause, ModuleNotFoundError):
            raise ConfigurationError(f"{error}. {remedy}") from error
        else:
            raise


def _foreign_package(module: str) -> str:
    names = (getattr(settings, name, None) for name in ("SETTINGS_MODULE", "ROOT_URLCONF"))
    return foreign_distribution(module, [name for name in names if isinstance(name, str)])


def _import_urlconf() -> None:
    """Import the URLconf, and with it the views and the tasks that they use.

    A worker's machine may lack something that only views need, so a failure does not stop the
    worker. Another thread may be importing the URLconf and waiting for this one, so a URLconf whose
    import has begun is not imported again.
    """
    urlconf = getattr(settings, "ROOT_URLCONF", None)
    if not isinstance(urlconf, str) or urlconf in sys.modules:
        return
    try:
        import_module(urlconf)
    except Exception:
        logger.warning(
            "cannot import %s, so tasks that only views import will not run", urlconf, exc_info=True
        )


def _is_not_printed_by_root(record: logging.LogRecord) -> bool:
    return not (
        logging.getLogger("django").propagate and any(_prints(each, record) for each in logging.root.handlers)
    )


def _prints(handler: logging.Handler, record: logging.LogRecord) -> bool:
    return handler.level <= record.levelno and is_console(handler)


def _print_log_lines_once() -> None:
    """Prevent duplicate log lines: with DEBUG, Django's default handler prints the lines that the
    root logger prints too."""
    for handler in logging.getLogger("django").handlers:
        is_for_debug = any(isinstance(each, RequireDebugTrue) for each in handler.filters)
        if is_for_debug and type(handler) is logging.StreamHandler:
            handler.addFilter(_is_not_printed_by_root)


if not apps.ready:
    _require_settings()
    django.setup()
enable_own_loggers()  # The setting LOGGING may have disabled them, which would hide the warnings below.
_print_log_lines_once()
_import_task_modules()
_import_urlconf()
