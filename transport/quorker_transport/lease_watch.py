"""Tells the holder of a lock or of a fetched job when its lease may be lost (guarantee T3).

A lease ends with its session, after a time to live, or with whichever comes first. The holder
judges both by its own clock, and sends no request. So it notices the loss before another process
can get the lease, even if it is cut off from the cluster.
"""

import math
from collections.abc import Callable
from typing import Final, NamedTuple, TypeAlias, cast

lazy import trio

from quorker_core.session_terms import LEASE_SHARE
from quorker_core.signatures import signature_of
from quorker_transport.clock import monotonic_ms
from quorker_transport.connection import Connection

WATCH_SECONDS: Final = 0.2  # short, because timers stop while the machine is suspended
NO_SESSION: Final = 0
OVER: Final = "its time to live is over"
OnLost: TypeAlias = Callable[[str], object] | Callable[[], object]
"""Is called when a lease is lost, with the reason if it takes an argument."""


class GrantedLease(NamedTuple):
    """Describes a granted lock or fetch. Unless `session_id` is 0, the lease ends when that session
    ends. A lease with a time to live may be lost once `monotonic_ms()` has passed `until_ms`."""

    token: int
    session_id: int
    until_ms: int = 0

    @property
    def is_of_session(self) -> bool:
        return self.session_id != NO_SESSION

    @property
    def has_ttl(self) -> bool:
        return self.until_ms != 0 or not self.is_of_session


def local_deadline_ms(sent_ms: int, ttl_ms: int) -> int:
    """Return when the holder must give up a lease that it requested or renewed at `sent_ms`."""
    return sent_ms + int(ttl_ms * LEASE_SHARE)


def why_lost(connection: Connection, held: GrantedLease) -> str:
    """Return why the lease may be lost, or "" if it is certainly still held. This function only
    reads numbers, so any thread may call it."""
    if held.is_of_session and connection.end_reason:
        return "its connection was closed"
    if held.is_of_session and connection.session_id != held.session_id:
        return "the session that held it has ended"
    if held.is_of_session and connection.lease_seconds <= 0:
        return "its session could not be renewed in time"
    return why_over(held) if held.has_ttl else ""


def why_over(held: GrantedLease) -> str:
    """Return why a lease with a time to live is lost, or "" if it is still held. This needs no
    connection."""
    return OVER if monotonic_ms() >= held.until_ms else ""


def call_on_lost(on_lost: OnLost, reason: str) -> None:
    """Call the user's function, and pass the reason unless the function takes no argument."""
    try:
        signature_of(on_lost, follow_wrapped=False).bind()  # A decorator may need the reason.
        takes_reason = any(
            each.kind not in (each.KEYWORD_ONLY, each.VAR_KEYWORD)
            for each in signature_of(on_lost).parameters.values()
        )
    except TypeError, ValueError:  # It needs an argument, or is built in and has no signature.
        takes_reason = True
    cast("Callable[..., object]", on_lost)(*([reason] if takes_reason else []))


async def until_lost(connection: Connection, held: GrantedLease, stop: trio.Event) -> str:
    """Return why the lease was lost, or "" once `stop` is set."""
    holders = connection.locks.holders
    with holders.place(held._replace(token=0)) as place:  # Without tokens, the locks of a session are equal.
        while not (reason := why_lost(connection, held)) and not stop.is_set():
            holders.check_within(_seconds_to_check(connection, held))
            if await holders.sleep(place, stop.wait):
                _check_holders(connection)
    return reason


def _check_holders(connection: Connection) -> None:
    """Wake the holders whose leases are lost, and plan the next check."""
    holders = connection.locks.holders
    different: set[GrantedLease] = {place.subject for place in holders}
    left = {held: _seconds_to_check(connection, held) for held in different if not why_lost(connection, held)}
    holders.check_within(min(left.values(), default=WATCH_SECONDS))
    for place in holders:
        if place.subject not in left:
            place.wake()


def _seconds_to_check(connection: Connection, held: GrantedLease) -> float:
    of_session = connection.lease_seconds if held.is_of_session else math.inf
    of_ttl = (held.until_ms - monotonic_ms()) / 1000 if held.has_ttl else math.inf
    return max(0.001, min(of_session, of_ttl, WATCH_SECONDS))
