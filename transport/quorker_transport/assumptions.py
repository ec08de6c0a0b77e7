"""Checks what quorker assumes about private APIs of Python and of libraries.

Any release may change a private API, and the feature that relies on it would then fail without a
sign. So each use has a check, which runs once in a process and logs a warning if it fails.
`tests/project/private-apis.md` lists the uses.
"""

from __future__ import annotations

import sys
from collections.abc import Callable
from contextvars import Context
from functools import cache, wraps

from quorker_transport.loggers import get_logger

logger = get_logger("quorker")


def assumption(about: str, *, otherwise: str) -> Callable[[Callable[[], bool]], Callable[[], bool]]:
    """Decorate a function that returns whether the private API `about` works as expected. Only its
    first call runs it. `otherwise` tells users what goes wrong if it returns False or raises."""

    def decorate(check: Callable[[], bool]) -> Callable[[], bool]:
        @cache
        @wraps(check)
        def holds() -> bool:
            try:
                if check():
                    return True
                why = ""
            except Exception as error:  # noqa: BLE001  # A changed private API may raise anything.
                why = f" ({error!r:.200})"
            logger.warning(
                "quorker relies on %s, which is missing or works differently here, on Python %s%s. As a "
                "result, %s. Upgrade quorker, or return to the previous version of Python or of the library",
                *(about, sys.version.split()[0], why, otherwise),
            )
            return False

        return holds

    return decorate


def in_own_thread(check: Callable[[], bool]) -> bool:
    """Run a check that starts an event loop, because the calling thread may already have one."""
    # Import it here, because `import quorker` does not need it.
    from concurrent.futures import ThreadPoolExecutor

    def wait_for_thread() -> bool:
        with ThreadPoolExecutor(1, "quorker-check") as pool:
            return pool.submit(check).result()

    # In the context of a simulated program, the thread or the wait for it would be simulated.
    return Context().run(wait_for_thread)
