"""Delays the import of slow modules that declaring tasks does not need.

Trio alone takes longer to import than all the rest. Modules that `import quorker` loads therefore
use a stand-in from this module, which imports trio at its first use. There is also a stand-in for
asyncio, which only some apps need.
"""

import sys
from importlib import import_module
from typing import TYPE_CHECKING, Final

from quorker.runtime.unsupported import is_patcher_imported, refuse_green_threads

__all__ = ["asyncio", "cron_calendar", "import_the_rest", "in_trio_run", "platform", "trio"]

_REST: Final = (
    "trio",
    "decimal",
    "pathlib",
    "platform",
    "secrets",
    "uuid",
    "quorker_core.jobs.schedules.cron",
)


class LateModule:
    """Stands in for a module, and imports it at the first use. It then shares the module's
    attributes, so later uses do not call `__getattr__`."""

    __slots__ = ("__dict__", "_module_name")

    def __init__(self, module_name: str) -> None:
        self._module_name = module_name

    def __getattr__(self, name: str) -> object:
        if name.startswith("_"):  # `inspect` and `copy` try such names on everything
            raise AttributeError(name)
        module = import_module(self._module_name)
        self.__dict__ = vars(module)
        return getattr(module, name)


if TYPE_CHECKING:
    import asyncio
    import platform

    import trio

    from quorker_core.jobs.schedules import cron as cron_calendar
else:
    asyncio, platform, trio = map(LateModule, ("asyncio", "platform", "trio"))
    cron_calendar = LateModule("quorker_core.jobs.schedules.cron")


def import_the_rest() -> None:
    """Import the slow modules that `import quorker` postpones. Call this before threads start, and
    before an app's modules can shadow modules of the standard library.

    Raises `ConfigurationError` if eventlet has removed what trio needs.
    """
    try:
        for name in _REST:
            import_module(name)
    except AttributeError:
        refuse_green_threads()
        raise


def in_trio_run() -> bool:
    """Return whether a trio loop runs in this thread. Does not import trio."""
    # If another thread is still importing trio, the function is missing, and no trio loop runs
    # here.
    is_running = getattr(sys.modules.get("trio.lowlevel"), "in_trio_run", None)
    return is_running is not None and is_running()


if is_patcher_imported():  # This gives a clear error before trio fails on the patched modules.
    import_the_rest()
