"""Requests fetches and locks, and gives back those that their caller has given up.

A session can survive an outage of any length, and then keeps all that the store has granted to it.
So the session follows each request until it knows the outcome, even if the caller has timed out or
was cancelled, and a late grant is given back. A command that gives something back is resent until
it is answered.

None of this needs the caller. It waits only so that, on a healthy cluster, the job or lock is free
when its call ends. A caller that is cancelled or handles an error waits for `CLEAN_UP_SECONDS` at
most. All waits of a connection count from the first unanswered one, so that nested blocks do not
each add their own delay.

The functions import trio themselves, because worker processes start sooner without it.
"""

import math
import sys
from contextlib import suppress
from contextvars import copy_context
from typing import Final, NamedTuple

lazy import trio

from quorker_core.errors import NotApplied, QuorkerError, Unknown
from quorker_core.jobs.commands.catalogue import AcquireLock, FetchNext, ReleaseLock, RequeueFetched
from quorker_core.packing import Decoded
from quorker_core.session_terms import Resolve
from quorker_transport.connection import Connection

CLEAN_UP_SECONDS: Final = 1.0


class Grant(NamedTuple):
    """Holds the store's reply to a request, and the session that got the reply."""

    value: Decoded
    session_id: int


async def request_grant(
    connection: Connection, command: FetchNext | AcquireLock, timeout: float | None = None
) -> Grant:
    """Ask for a job or a lock. After an error or a cancellation, the caller holds nothing."""
    return await _Request(connection, command).answer(timeout)


class _Request:
    """Follows one request, and gives its grant back if the caller has stopped waiting."""

    def __init__(self, connection: Connection, command: FetchNext | AcquireLock) -> None:
        self._connection = connection
        self._command = command
        self._loop = trio.lowlevel.current_trio_token()
        self._grant = Grant(None, 0)
        self._is_abandoned = False
        self._ended = trio.Event()  # set once a cancelled caller has nothing left to wait for

    async def answer(self, timeout: float | None) -> Grant:
        try:
            await self._connection.submit_followed(self._command, self._resolve, timeout, withdraws=True)
        except QuorkerError:
            self._abandon()
            raise
        except BaseException:
            self._abandon()
            await _wait_for_reply(self._connection, self._ended, 0)
            raise
        return self._grant

    def _abandon(self) -> None:
        self._is_abandoned = True
        if self._grant.value is not None:
            self._give_back()

    def _resolve(self, value: Decoded, error: QuorkerError | None) -> None:
        self._grant = Grant(value, self._connection.session_id)
        if value is None:
            self._end(value, error)
        elif self._is_abandoned:
            # Do not submit in this callback, because the session is still delivering replies.
            self._loop.run_sync_soon(copy_context().run, self._give_back)

    def _give_back(self) -> None:
        asked = self._command
        token = self._grant.value[-1]
        back = RequeueFetched(token) if isinstance(asked, FetchNext) else ReleaseLock(asked.resource, token)
        give_back_nowait(self._connection, back, self._end)

    def _end(self, _value: Decoded, _error: QuorkerError | None) -> None:
        self._ended.set()
        if self._is_abandoned:
            self._connection.locks.clean_up_began = math.inf


def _ignore(_value: Decoded, _error: QuorkerError | None) -> None: ...


def give_back_nowait(
    connection: Connection, command: ReleaseLock | RequeueFetched, resolve: Resolve = _ignore
) -> None:
    """Give back a job, a lock, or a ticket in a lock's line. `resolve` gets the first outcome."""

    def on_outcome(value: Decoded, error: QuorkerError | None) -> None:
        connection.locks.clean_up_began = math.inf
        if isinstance(error, Unknown) and isinstance(command, ReleaseLock):
            # The session has ended, but a lock with a time to live outlasts its session.
            loop = trio.lowlevel.current_trio_token()
            loop.run_sync_soon(copy_context().run, lambda: give_back_nowait(connection, command))
        resolve(value, error)

    if connection.end_reason:
        resolve(None, NotApplied(connection.end_reason))
    else:
        connection.submit_nowait(command, on_outcome)


async def give_back(
    connection: Connection,
    command: ReleaseLock | RequeueFetched,
    resolve: Resolve = _ignore,
    seconds: float | None = None,
) -> None:
    """Like `give_back_nowait`, but wait up to `seconds` for the outcome. By default, the wait ends
    with the connection's timeout or at the session's local deadline.

    A cancellation shortens the wait, and is raised only by the caller's next checkpoint. So the
    caller can give back several things, and can still return the result of a commit.
    """
    answered = trio.Event()

    def on_outcome(value: Decoded, error: QuorkerError | None) -> None:
        resolve(value, error)
        answered.set()

    give_back_nowait(connection, command, on_outcome)
    if seconds is None:
        seconds = min(connection.default_timeout, connection.lease_seconds)
    await _wait_for_reply(connection, answered, seconds)


async def _wait_for_reply(connection: Connection, answered: trio.Event, seconds: float) -> None:
    if answered.is_set():
        await trio.lowlevel.cancel_shielded_checkpoint()
        return
    began = connection.locks.clean_up_began = min(connection.locks.clean_up_began, trio.current_time())
    with trio.move_on_at(began + CLEAN_UP_SECONDS, shield=True):
        await answered.wait()
    if not answered.is_set() and sys.exception() is None:  # Ctrl-C cancels no scope.
        with suppress(trio.Cancelled), trio.move_on_at(began + seconds):
            await answered.wait()
