"""Holds locks of the App, and checks that they behave as their options ask."""

from __future__ import annotations

from typing import Any, Final

import trio

from quorker.errors import LockLost, LockTimeout
from quorker.locks import HeldLock
from quorker_sim.real.application.calls import written
from quorker_sim.real.application.program import Program
from quorker_sim.real.application.timeline import AS_ASKED, require
from quorker_sim.world.randomness import Stream

LOCKS: Final = ("door", "gate")
NOTICE_SECONDS: Final = 0.3  # Without faults, `on_lost` is called within this time.


class LockUser:
    """Takes one lock with drawn options, and holds it for a while."""

    def __init__(self, program: Program, draw: Stream, name: str = "") -> None:
        self._program, self._ledger, self._draw = program, program.ledger, draw
        self._name = name or draw.choice((*LOCKS, LOCKS[0]))
        self._ttl_ms, self._timeout_ms = draw.choice((0, 0, 200, 900)), draw.choice((None, 0, 300, 1_200))
        self._era, self._began = self._ledger.era, trio.current_time()
        self._losses: list[str] = []
        self._holder, self._token, self._was_taken = program.holder, 0, False

    async def hold_with_session(self) -> None:
        """Wait for the lock without a timeout, and hold it without a `ttl`."""
        self._ttl_ms, self._timeout_ms = 0, None
        await self.hold()

    async def hold(self) -> None:
        draw, timeout_ms = self._draw, self._timeout_ms
        ttl: Any = written(self._ttl_ms, draw.below(4)) if self._ttl_ms else None
        timeout: Any = None if timeout_ms is None else written(timeout_ms, draw.below(4))
        self._program.tell(f"asks for the lock {self._name} with ttl={ttl} and timeout={timeout}")
        lock = self._program.app.lock(self._name, ttl, timeout=timeout, on_lost=self._on_lost)
        try:
            with self._ledger.watching(self._program.process, self._look), self._holder.asking(self._name):
                async with lock as held:
                    is_lost = await self._work(held)
        except LockTimeout:
            is_due = timeout_ms is not None and self._elapsed_ms() >= timeout_ms - 10
            self._require_without_faults(
                is_due and self._was_taken, f"times out after {self._elapsed_ms()} ms"
            )
        except LockLost:
            self._check_loss()
        else:
            require(not is_lost, AS_ASKED, f"the block of the lost lock {self._name} ends without an error")
            row = self._row()
            self._require_without_faults(not row or row["token"] != held.fence, "is held after its block")

    def _on_lost(self, reason: str) -> None:
        self._losses.append(reason)
        self._holder.let_go_of_timed(f"lock {self._name}", self._token)

    async def _work(self, held: HeldLock) -> bool:
        """Check the lock from time to time, and return whether it is lost."""
        if not held.is_lost:
            self._token = held.fence
            self._holder.hold(f"lock {self._name}", held.fence)
        try:
            return await self._watch(held)
        finally:
            self._holder.let_go_of_timed(f"lock {self._name}", held.fence)

    async def _watch(self, held: HeldLock) -> bool:
        pauses = self._draw.sample((0.02, 0.12, 0.12, 0.25), self._draw.below(3))
        for seconds in (self._holder.work_seconds(0), *pauses):
            await trio.sleep(seconds)
            if not held.is_lost:
                held.check()
                self._check_options(held)
        if held.is_lost:
            await trio.sleep(NOTICE_SECONDS)
            self._require_without_faults(len(self._losses) == 1, f"is lost, and on_lost got {self._losses}")
        return held.is_lost

    def _check_options(self, held: HeldLock) -> None:
        if (row := self._row()) and row["token"] == held.fence:
            left_ms, ttl_ms = row["expires_in_ms"], self._ttl_ms
            is_right = bool(ttl_ms) != (left_ms is None) and (left_ms or 0) <= ttl_ms
            require(is_right, AS_ASKED, f"{held} is {row}")

    def _check_loss(self) -> None:
        has_expired = self._ttl_ms and self._elapsed_ms() >= self._ttl_ms / 2
        self._require_without_faults(has_expired, f"is lost after {self._elapsed_ms()} ms")

    def _look(self) -> None:
        self._was_taken |= self._name in self._ledger.store.locks

    def _row(self) -> Any:
        if not self._program.process.is_dead:
            self._program.process.on_io()
        return self._ledger.store.query("lock", {"resource": self._name})

    def _elapsed_ms(self) -> int:
        return round(1000 * (trio.current_time() - self._began))

    def _require_without_faults(self, holds: object, problem: str) -> None:
        intents = self._ledger.intents
        require(
            holds or not (intents.is_quiet and intents.is_fast), AS_ASKED, f"the lock {self._name} {problem}"
        )
