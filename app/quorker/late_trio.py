"""`trio`, imported at its first use.

Importing trio takes longer than importing all that declares tasks, so the modules that
`import quorker` loads take it from here. `app.node()` and `app.connect()` load it.
"""

from __future__ import annotations

import sys
from importlib import import_module
from typing import TYPE_CHECKING, Any

from quorker.unsupported import is_patcher_imported, refuse_green_threads

__all__ = ["in_trio_run", "load_trio", "trio"]


class LateTrio:
    """Shares the attributes of the module once it is loaded, so only the first use costs more."""

    def __getattr__(self, name: str) -> Any:
        if name.startswith("__"):  # `inspect` and `doctest` ask for such names
            raise AttributeError(name)
        load_trio()
        return getattr(sys.modules["trio"], name)


if TYPE_CHECKING:
    import trio
else:
    trio = LateTrio()


def load_trio() -> None:
    """Raises `ConfigurationError` if eventlet has removed what trio needs."""
    try:
        trio.__dict__ = vars(import_module("trio"))
    except AttributeError:
        refuse_green_threads()
        raise


def in_trio_run() -> bool:
    """Whether a trio loop runs in this thread. Does not load trio."""
    # Another thread may be importing trio at this moment. Then no loop runs here.
    is_running = getattr(sys.modules.get("trio.lowlevel"), "in_trio_run", None)
    return is_running is not None and is_running()


if is_patcher_imported():  # explains the failure before another module imports trio
    load_trio()
