"""Waits for a condition, with a deadline and a name for the failure."""

import time
from collections.abc import Awaitable, Callable
from typing import Final

import trio

PATIENCE_SECONDS: Final = 15.0
PROCESS_PATIENCE_SECONDS: Final = 60.0  # long, because it includes the start of processes
POLL_SECONDS: Final = 0.01


class NotReached(AssertionError):
    """Raised if a condition does not become true in time. The message names the condition."""


async def wait_until(reached: Callable[[], object], what: str, seconds: float = PATIENCE_SECONDS) -> None:
    """Returns when `reached()` is true. Raises `NotReached` with `what` after `seconds`."""

    async def ask() -> object:
        await trio.lowlevel.checkpoint()
        return reached() or None

    await poll(ask, what, seconds)


async def poll[T](ask: Callable[[], Awaitable[T | None]], what: str, seconds: float = PATIENCE_SECONDS) -> T:
    """Repeat a call until it returns something other than None, and return that. Raises
    `NotReached` with `what` after `seconds`."""
    with trio.move_on_after(seconds):
        while True:
            answer = await ask()
            if answer is not None:
                return answer
            await trio.sleep(POLL_SECONDS)
    raise NotReached(f"{what}: not within {seconds} s")


def until[T](
    reached: Callable[[], T | None],
    what: str = "what a test waits for",
    seconds: float = PROCESS_PATIENCE_SECONDS,
) -> T:
    """Call `reached` from sync code until it returns a true value, and return that value."""
    deadline = time.monotonic() + seconds
    while not (answer := reached()):
        if time.monotonic() > deadline:
            raise NotReached(f"{what}: not within {seconds} s")
        time.sleep(POLL_SECONDS)
    return answer
