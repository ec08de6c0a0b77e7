"""Holds the one audit hook that keeps simulated code away from the real machine.

The hook cannot be removed, so it only passes the `EVENTS` on to listeners. Each of them does
nothing unless the caller is code that it simulates.
"""

from __future__ import annotations

import sys
from collections.abc import Callable
from typing import Any, Final, TypeAlias

from quorker_sim.world.effects import EVENTS

Listener: TypeAlias = Callable[[str, tuple[Any, ...]], None]
"""Gets the name and the arguments of an audit event, and stops the call by raising an error."""

_listeners: Final[list[Listener]] = []


def listen(listener: Listener) -> None:
    """Pass the events to `listener` from now on, unless it gets them already."""
    if not _listeners:
        sys.addaudithook(_hook(_listeners))
    if listener not in _listeners:
        _listeners.append(listener)


def _hook(listeners: list[Listener]) -> Listener:
    events = EVENTS  # The hook outlives this module.
    is_finalizing = sys.is_finalizing

    def hook(event: str, args: tuple[Any, ...]) -> None:
        if event in events and not is_finalizing():
            for listener in listeners:
                listener(event, args)

    return hook
