"""Refuses systems and patched modules with which quorker cannot work, and names the remedy."""

import sys
from functools import cache
from typing import Final
lazy import platform

from quorker_core.errors import ConfigurationError
from quorker_transport.loggers import get_logger
from quorker_transport.systems import refuse_windows

logger = get_logger("quorker.worker")

_PATCHERS: Final = {
    "gevent": ("gevent.monkey", "is_module_patched"),
    "eventlet": ("eventlet.patcher", "is_monkey_patched"),
}
_NEEDED: Final = ("socket", "select", "thread")


def is_patcher_imported() -> bool:
    """Return whether gevent or eventlet may have patched the modules of Python."""
    return any(module in sys.modules for module, _ in _PATCHERS.values())


def patching_library() -> str:
    """Return "gevent" or "eventlet" if it has patched the modules of Python, or else ""."""
    for library, (module, question) in _PATCHERS.items():
        patcher = sys.modules.get(module)
        if patcher is not None and any(map(getattr(patcher, question), _NEEDED)):
            return library
    return ""


def green_threads_problem() -> str:
    """Return the problem and its remedy if gevent or eventlet has patched the modules of Python,
    and otherwise an empty string."""
    if library := patching_library():
        return (
            f"{library} has patched Python's sockets and threads, and quorker needs the real ones: leave out the "
            f"monkey patching, for example with `gunicorn --worker-class gthread`"
        )
    return ""


def refuse_green_threads() -> None:
    """Raise `ConfigurationError` if gevent or eventlet has patched the modules of Python."""
    if problem := green_threads_problem():
        raise ConfigurationError(problem)


def refuse_members_and_workers() -> None:
    """Raise `ConfigurationError` on a system that cannot store or run jobs."""
    refuse_windows("a member or worker", "run it there, and connect from here with app.connect(address)")


def refuse_system() -> None:
    """Raise `ConfigurationError` on a system that cannot run jobs, and warn on an untested one."""
    refuse_members_and_workers()
    if platform.system() == "Darwin":
        _warn_of_macos()
    if not getattr(sys.modules.get("uwsgi"), "has_threads", True):
        logger.warning(
            "uWSGI runs without threads, so this member or worker stands still between requests: start uWSGI with "
            "its option enable-threads"
        )


@cache
def _warn_of_macos() -> None:
    logger.warning("quorker is not tested on macOS: use it there for development only")
