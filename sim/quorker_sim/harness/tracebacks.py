"""Formats the error of a user's code with its causes."""

from pathlib import Path
from traceback import StackSummary, TracebackException
from typing import Final

import quorker.isolation
from quorker.values.remote_errors import formattable
from quorker_sim.world.violation import Violation

FOLDERS: Final = (str(Path(__file__).parents[1]), *quorker.isolation.__path__)
OF_SIMULATOR: Final = (*FOLDERS, "<frozen runpy>", "<frozen importlib")
OF_THREADS: Final = ("outcome", "_impl.py")  # It passes on the error of a simulated thread.


def traceback_lines(error: BaseException) -> list[str]:
    """Return the lines that Python would print, without the frames of the simulator. Control
    characters are not escaped."""
    pending = [whole := TracebackException.from_exception(formattable(error))]
    while pending:
        each = pending.pop()
        each.stack = StackSummary(frame for frame in each.stack if _is_shown(frame.filename))
        pending += filter(None, (each.__cause__, each.__context__, *(each.exceptions or ())))
    return "".join(whole.format()).splitlines()


def users_traceback(violation: Violation | None) -> str:
    """Return the traceback behind a violation, or "" if it has only frames of the simulator."""
    lines = traceback_lines(violation.__cause__) if violation and violation.__cause__ else []
    return "\n".join(lines) if any(line.lstrip(" |").startswith('File "') for line in lines) else ""


def _is_shown(file: str) -> bool:
    return not file.startswith(OF_SIMULATOR) and Path(file).parts[-2:] != OF_THREADS
