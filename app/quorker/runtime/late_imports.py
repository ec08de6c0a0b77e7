"""Imports the slow modules that declaring tasks does not need, before a process runs jobs.

Trio alone takes longer to import than all the rest. The modules that `from quorker import App`
loads therefore name it in a `lazy import`.
"""

import sys
from importlib import import_module
from typing import Final

from quorker.runtime.unsupported import is_patcher_imported, refuse_green_threads

_REST: Final = (
    "trio",
    "decimal",
    "pathlib",
    "platform",
    "secrets",
    "uuid",
    "quorker_core.jobs.schedules.cron",
)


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
