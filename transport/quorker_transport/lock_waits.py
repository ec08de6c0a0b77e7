"""Lets the callers of one connection wait for locks without polling.

The store keeps the line of each lock, and sends a notice when it grants a lock to a ticket. The
notice only wakes the caller, who then reads its ticket. So a late or repeated notice does no harm.

Members do not repeat these notices. All callers therefore read their tickets after a reconnection.
A member sends no notice if a snapshot takes it past both the grant and the lock's expiry, and the
client cannot see that. For this case, the first caller of each lock reads its ticket every
`CHECK_SECONDS`.
"""

import math
from collections.abc import AsyncGenerator, Awaitable, Callable
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from typing import Any, Final

import trio

from quorker_core.jobs.queries.rows import TicketRow
from quorker_core.jobs.records.limits import DEFAULT_LIMITS
from quorker_transport.fetch_waits import FetchWaits
from quorker_transport.line import Line
from quorker_transport.shared_read import SharedRead

CHECK_SECONDS: Final = 5.0
# The store limits the sum of a session's locks and tickets. Half of it is left for other locks.
TICKETS_MAX: Final = DEFAULT_LIMITS.max_session_locks // 2


@dataclass(slots=True)
class _Callers:
    """Holds the callers that want one lock. `admitted` counts those that may ask the store, and
    `queued` has the others."""

    admitted: int = 0
    queued: trio.lowlevel.ParkingLot = field(default_factory=trio.lowlevel.ParkingLot)
    tickets: Line[int] = field(default_factory=lambda: Line[int](CHECK_SECONDS))


class LockWaits:
    """Tracks the callers of one connection that wait for locks. `holders` has the tasks that watch
    whether a held lock or fetch is lost, which plan their checks themselves. `fetch_limit` reads
    the length of a lease for all holders of fetches, and `fetches` has the callers that wait for a
    job. `clean_up_began` says since when callers wait for what they give back (see `grants`)."""

    def __init__(self) -> None:
        self.holders = Line[Any](math.inf)
        self.fetch_limit = SharedRead()
        self.fetches = FetchWaits()
        self.clean_up_began = math.inf
        self._callers: dict[str, _Callers] = {}
        self._admitted = 0

    @asynccontextmanager
    async def admitted(self, resource: str, deadline: float) -> AsyncGenerator[None]:
        """Enter the block once the caller may ask the store for a ticket, or raise
        `trio.TooSlowError` at the deadline.

        Beyond `TICKETS_MAX`, a caller waits here for the place of an earlier caller of the same
        lock. It never waits for the callers of another lock, because it may hold that lock.
        """
        callers = self._callers.setdefault(resource, _Callers())
        if callers.queued or (callers.admitted and self._admitted >= TICKETS_MAX):
            with trio.fail_at(deadline):
                await callers.queued.park()
        else:
            callers.admitted += 1
            self._admitted += 1
        try:
            yield
        finally:
            self._pass_place_on(resource, callers)

    def _pass_place_on(self, resource: str, callers: _Callers) -> None:
        if callers.queued.unpark():
            return
        callers.admitted -= 1
        self._admitted -= 1
        if not callers.admitted:
            del self._callers[resource]

    async def wait_granted(self, resource: str, ticket: int, read: Callable[[], Awaitable[TicketRow]]) -> int:
        """Return the token of the lock once the ticket has it, or 0 if the store no longer knows
        the ticket. `read` queries the ticket. The caller must be `admitted`."""
        line = self._callers[resource].tickets
        with line.place(ticket) as place:
            while (found := await read()).waiting:
                await line.sleep(place)
        if not found.token:  # The next caller has probably lost its ticket too.
            line.check_within(0)
        return found.token

    def on_granted(self, resource: str, ticket: int) -> None:
        callers = self._callers.get(resource)
        if not callers:
            return
        for place in callers.tickets:
            if place.subject == ticket:
                place.wake()
                return

    def wake_all(self) -> None:
        """Let all callers read their tickets, because the connection or the session has changed."""
        for callers in self._callers.values():
            for place in callers.tickets:
                place.wake()
