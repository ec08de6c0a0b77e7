"""Renews the lease of a fetched job in the background, and tells its holder when it is lost.

A fetch ends with its session, or when it was not renewed for the store's limit `invisibility_ms`.
`lease_watch` judges both by this process's clock, as it does for a lock. Each renewal first reads
the limit, and then counts it from the moment at which the renewal is sent. In the other order, a
limit that was raised in between could prolong a lease that has already ended.

The read is linearizable, because a follower may not know yet that the limit was lowered. The
holders of one connection share it, because a member answers a burst of queries far more slowly than
a burst of renewals.
"""

from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager
from dataclasses import dataclass
from math import ceil
from typing import Final

import trio

from quorker_core.errors import QuorkerError, Unknown
from quorker_core.jobs.commands.catalogue import RenewFetched
from quorker_core.jobs.storage_api.commands import NOT_REQUEUED
from quorker_core.packing import Decoded
from quorker_core.session import RENEW_SHARE
from quorker_core.session_terms import FETCH_RENEW_MS_MAX, Resolve
from quorker_transport.clock import monotonic_ms
from quorker_transport.connection import Connection
from quorker_transport.hangfire_api.records import LeaseLost
from quorker_transport.lease_watch import (
    GrantedLease,
    OnLost,
    call_on_lost,
    local_deadline_ms,
    until_lost,
    why_lost,
)
from quorker_transport.loggers import get_logger

log = get_logger("quorker.storage")
RETRY_MS: Final = 50
TAKEN_BACK: Final = "the store has taken the job back"


@dataclass(slots=True)
class Settlement:
    """Records the holder's attempts to settle a fetch, which means to acknowledge or requeue it.

    `was_held` says whether the lease still existed when the fetch was settled. An attempt is open
    while its command may have ended the lease, but has no reply, even if its caller has left.
    """

    was_held: bool = False
    was_requeued: bool = False
    had_ended: bool = False  # a requeue has only ended the lease, because the job had ended
    was_refused: bool = False
    open_attempts: int = 0

    @property
    def is_done(self) -> bool:
        """Return whether the lease has ended, and it is known whether the holder ended it."""
        return self.was_held or (self.was_refused and not self.open_attempts)

    def begin_attempt(self, *, requeues: bool = False) -> Resolve:
        """Open an attempt, and return the callback for the outcome of its command."""
        self.open_attempts += 1

        def resolve(was_accepted: Decoded, error: QuorkerError | None) -> None:
            if isinstance(error, Unknown):
                return
            self.open_attempts -= 1
            if was_accepted:
                self.was_held = True
                self.was_requeued = requeues
                self.had_ended = was_accepted == NOT_REQUEUED
            elif error is None:
                self.was_refused = True

        return resolve


class RenewedLease:
    """Represents the lease of a fetched job during an `async with fetched.renewing()` block."""

    def __init__(
        self, connection: Connection, job_id: str, granted: GrantedLease, settlement: Settlement
    ) -> None:
        self._connection = connection
        self._job_id = job_id
        self._granted = granted
        self._settlement = settlement
        self._renew_at_ms = 0
        self._changed = trio.Event()
        self._lost = ""

    @property
    def is_lost(self) -> bool:
        """Return whether the lease is lost, so that another process may have the job. Sends no
        request; once True it stays True. Acknowledging or requeuing the job is not a loss."""
        if not self._lost and not self._settlement.was_held:
            self._lost = TAKEN_BACK if self._settlement.is_done else why_lost(self._connection, self._granted)
        return bool(self._lost)

    def check(self) -> None:
        """Raise `LeaseLost` if the lease is lost. Call it before each step that needs the lease."""
        if self.is_lost:
            raise LeaseLost(self._job_id, self._lost)

    @asynccontextmanager
    async def kept(self, on_lost: OnLost | None) -> AsyncGenerator[RenewedLease]:
        """Implement `LeasedJob.renewing`."""
        await self._renew()
        if self._settlement.was_held:  # by a call that was cancelled, or had an unknown outcome
            raise LeaseLost(self._job_id, "it was acknowledged or requeued")
        self.check()
        # The shield keeps the lease while a cancelled block cleans up.
        background = trio.CancelScope(shield=True)
        error: BaseException | None = None
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._keep, background, on_lost)
            try:
                yield self
            except BaseException as raised:  # noqa: BLE001  # The nursery would wrap it in a group.
                error = raised
            background.cancel()
        if error is not None:
            raise error
        if not self._settlement.was_held:
            self.check()

    async def _keep(self, scope: trio.CancelScope, on_lost: OnLost | None) -> None:
        """Watch the deadline in this task, because a renewal can wait for longer than the lease."""
        with scope:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._keep_renewing)
                while self._is_held():
                    self._changed = trio.Event()
                    await until_lost(self._connection, self._granted, self._changed)
                if self._lost and on_lost is not None and not scope.cancel_called:
                    self._notify(on_lost)
                scope.cancel()

    def _is_held(self) -> bool:
        return not self.is_lost and not self._settlement.is_done

    def _notify(self, on_lost: OnLost) -> None:
        try:
            call_on_lost(on_lost, self._lost)
        except Exception:
            log.exception("on_lost of the fetched job %r raised", self._job_id)

    async def _keep_renewing(self) -> None:
        while True:
            await trio.sleep(max(0, self._renew_at_ms - monotonic_ms()) / 1000)
            if not self._is_held():
                break
            try:
                await self._renew()
            except QuorkerError as error:
                log.debug("the lease of the fetched job %r was not renewed: %s", self._job_id, error)
                self._renew_at_ms = monotonic_ms() + RETRY_MS
        self._changed.set()

    async def _renew(self) -> None:
        lease_ms = await self._connection.locks.fetch_limit.get(self._read_limit)
        sent_ms = monotonic_ms()
        if await self._connection.submit(RenewFetched(self._granted.token)):
            self._extend(sent_ms, lease_ms)
        elif self._settlement.open_attempts or self._settlement.was_held:
            self._renew_at_ms = monotonic_ms() + RETRY_MS  # The holder may have ended the lease itself.
        else:
            self._lost = self._lost or TAKEN_BACK
        self._changed.set()

    async def _read_limit(self) -> int:
        limits = await self._connection.query("store_limits", {}, consistency="linearizable")
        return int(limits.value["invisibility_ms"])

    def _extend(self, sent_ms: int, lease_ms: int) -> None:
        self._granted = self._granted._replace(until_ms=local_deadline_ms(sent_ms, lease_ms))
        self._renew_at_ms = sent_ms + min(ceil(lease_ms * RENEW_SHARE), FETCH_RENEW_MS_MAX)
