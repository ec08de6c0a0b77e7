"""Protects clean-up code on asyncio from cancellation, as a shielded scope does on trio."""

from collections.abc import Awaitable, Callable
from typing import Final
lazy import asyncio

POLL_SECONDS: Final = 0.02


async def finish_despite_cancellation(
    clean_up: Awaitable[None], may_give_up: Callable[[], bool] = lambda: False
) -> None:
    """Await `clean_up` to its end, and raise a cancellation only afterwards. Once `may_give_up`
    returns True, a cancellation ends `clean_up` too, also one that came before this call."""
    ending = asyncio.ensure_future(clean_up)
    cancellation = None
    while not ending.done():
        try:
            await asyncio.wait([ending], timeout=POLL_SECONDS)
        except asyncio.CancelledError as error:
            cancellation = error
        if may_give_up() and (caller := asyncio.current_task()) and caller.cancelling():
            ending.cancel()
    if cancellation is not None:
        raise cancellation
    return ending.result()
