"""Refuses what Windows cannot do.

Members need file locks and syncs of directories, and workers need signals and process groups. Every
module must still load on Windows, because `app.testing()` and the simulator run the code of members
and workers on devices in memory. So no module reads a name that Windows lacks when it is imported.
"""

import os
from typing import Final

from quorker_core.errors import ConfigurationError

IS_WINDOWS: Final = not hasattr(os, "fork")  # Type checkers would skip code that tests `sys.platform`.


def refuse_windows(what: str, remedy: str = "run it there") -> None:
    """Raise `ConfigurationError` on Windows. `what` is the subject of the message."""
    if IS_WINDOWS:
        raise ConfigurationError(f"{what} needs Linux, macOS or WSL: {remedy}")
