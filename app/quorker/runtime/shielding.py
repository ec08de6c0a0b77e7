"""Protects clean-up code on asyncio from cancellation, as a shielded scope does on trio."""

from __future__ import annotations

from collections.abc import Awaitable

from quorker.runtime.late_imports import asyncio


async def finish_despite_cancellation(clean_up: Awaitable[None]) -> None:
    """Await `clean_up` to its end, and raise a cancellation only afterwards."""
    ending, cancellation = asyncio.ensure_future(clean_up), None
    while not ending.done():
        try:
            await asyncio.shield(ending)
        except asyncio.CancelledError as error:
            cancellation = error
    if cancellation is not None:
        raise cancellation
    return ending.result()
