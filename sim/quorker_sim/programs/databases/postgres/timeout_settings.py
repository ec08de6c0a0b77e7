"""Lists PostgreSQL's timeouts, which the bridge enforces in simulated time.

The server would measure them in real time. So a program's `lock_timeout` is stored under another
name, `quorker.lock_timeout`, where it has no effect. PostgreSQL still decides which value holds,
for example after `SET LOCAL` and a rollback, and the bridge asks for it.
"""

import re
from typing import Final, NamedTuple

PREFIX: Final = "quorker."
UNITS: Final = {"us": 1e-6, "": 1e-3, "ms": 1e-3, "s": 1, "min": 60, "h": 3_600, "d": 86_400}
DURATION: Final = re.compile(rf"\s*\+?((?:\d+\.?\d*|\.\d+)(?:[eE][-+]?\d+)?)\s*({'|'.join(UNITS)})\s*")


class Timeout(NamedTuple):
    """Holds a setting, and the error that PostgreSQL reports for it."""

    name: str
    code: str
    words: str
    ends_session: bool

    @property
    def message(self) -> str:
        act = "terminating connection" if self.ends_session else "canceling statement"
        return f"{act} due to {self.words} timeout"


STATEMENT: Final = Timeout("statement_timeout", "57014", "statement", ends_session=False)
LOCK: Final = Timeout("lock_timeout", "55P03", "lock", ends_session=False)
TRANSACTION: Final = Timeout("transaction_timeout", "25P04", "transaction", ends_session=True)
IDLE: Final = Timeout("idle_session_timeout", "57P05", "idle-session", ends_session=True)
IDLE_IN_TRANSACTION: Final = Timeout(
    "idle_in_transaction_session_timeout", "25P03", "idle-in-transaction", ends_session=True
)
TIMEOUTS: Final = {each.name: each for each in (STATEMENT, LOCK, TRANSACTION, IDLE, IDLE_IN_TRANSACTION)}
IN_OPTIONS: Final = re.compile(
    rf"((?:^|\s)(?:-c\s*|--))(?=(?:{'|'.join(TIMEOUTS).replace('_', '[-_]')})=)", re.IGNORECASE
)
DEADLOCK_SECONDS: Final = 1  # A real server looks for a deadlock after so long a wait.
IN_FUNCTION: Final = (
    "reaches its lock_timeout in PL/pgSQL, where the simulation cancels the statement: unlike on a real "
    "server, EXCEPTION WHEN lock_not_available or OTHERS does not catch that, so use NOWAIT, or handle "
    "the error in the program"
)
HANDLER: Final = re.compile(
    r"\bexception\s+when\b.*\b(others|lock_not_available|object_not_in_prerequisite_state|55P03|55000)\b",
    re.IGNORECASE | re.DOTALL,
)
"""Finds PL/pgSQL that may catch the error of `lock_timeout`."""


def before_deadlock_words(timeout: Timeout) -> str:
    return (
        f"is in a deadlock, which the simulation reports at once (40P01); a real server looks for it after "
        f"a second, so the {timeout.name} may strike first ({timeout.code}): handle both errors"
    )


def seconds_of(value: str) -> float | None:
    """Return the value of a timeout, or None if it is no duration. 0 turns a timeout off."""
    found = DURATION.fullmatch(value)
    return None if found is None else round(float(found[1]) * UNITS[found[2]], 3)


def renamed(parameters: dict[str, str]) -> dict[str, str]:
    """Rename the timeouts among the parameters with which a client connects."""
    own = {PREFIX + name if name.lower() in TIMEOUTS else name: value for name, value in parameters.items()}
    return {**own, "options": IN_OPTIONS.sub(rf"\1{PREFIX}", own.get("options", ""))}
