"""Checks what quorker assumes about private APIs of Python and of libraries.

Any release may change a private API, and the feature that relies on it would then fail without a
sign. So each use has a check, which runs once in a process. If its failure can cause a wrong result
or let a wrong test pass, the feature refuses to run. Otherwise a warning is logged.
`tests/project/private-apis.md` lists the uses.
"""

import sys
from collections.abc import Callable
from contextvars import Context
from functools import wraps
from typing import Final
lazy import concurrent.futures

from quorker_core.errors import ConfigurationError
from quorker_transport.loggers import get_logger

logger = get_logger("quorker")
problems: Final[dict[Callable[[], bool], str]] = {}
"""What each check has found, or "" if its assumption holds."""
_REMEDY: Final = "Upgrade quorker, or return to the previous version of Python or of the library"


def assumption(
    about: str, *, otherwise: str, refuses: str = ""
) -> Callable[[Callable[[], bool]], Callable[[], bool]]:
    """Decorate a function that returns whether the private API `about` works as expected. Only its
    first call runs it. `otherwise` tells users what goes wrong if it returns False or raises.

    `refuses` names the feature that must not run in that case. Each call then raises
    `ConfigurationError`.
    """

    def decorate(check: Callable[[], bool]) -> Callable[[], bool]:
        @wraps(check)
        def holds() -> bool:
            if check not in problems:
                problems[check] = _problem_of(check, about)
                if problems[check] and not refuses:
                    logger.warning("%s. As a result, %s. %s", problems[check], otherwise, _REMEDY)
            found = problems[check]
            if found and refuses:
                raise ConfigurationError(f"{refuses} cannot run, because {otherwise}: {found}. {_REMEDY}")
            return not found

        return holds

    return decorate


def _problem_of(check: Callable[[], bool], about: str) -> str:
    try:
        if check():
            return ""
        why = ""
    except Exception as error:  # noqa: BLE001  # A changed private API may raise anything.
        why = f" ({error!r:.200})"
    python = sys.version.split()[0]
    return f"quorker relies on {about}, which is missing or works differently here, on Python {python}{why}"


def in_own_thread(check: Callable[[], bool]) -> bool:
    """Run a check that starts an event loop, because the calling thread may already have one."""

    def wait_for_thread() -> bool:
        with concurrent.futures.ThreadPoolExecutor(1, "quorker-check") as pool:
            return pool.submit(check).result()

    # In the context of a simulated program, the thread or the wait for it would be simulated.
    return Context().run(wait_for_thread)
