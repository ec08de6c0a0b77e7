"""Holds locks of the App, and checks that they behave as their options ask."""

from concurrent.futures import Future
from functools import partial
from typing import Any, Final, cast

import trio

from quorker.client.gateway import Gateway, wait_for
from quorker.client.operations import _answer_blocking  # pyright: ignore[reportPrivateUsage]
from quorker.errors import LockLost, LockTimeout
from quorker.locks import HeldLock, Lock
from quorker_core.errors import InvalidInput, OperationError
from quorker_core.jobs.commands.catalogue import ReleaseLock
from quorker_sim.cluster.stories.holders import lock_on
from quorker_sim.stack_engine.threads import call_in_loop, run_in_thread
from quorker_sim.workloads.an_app.calls import written
from quorker_sim.workloads.an_app.program import Planned, Program
from quorker_sim.workloads.an_app.timeline import AS_ASKED, TOLD_OF_LOSS, must_raise, require
from quorker_sim.world.randomness import Stream

LOCKS: Final = ("door", "gate")
NOTICE_SECONDS: Final = 0.3  # Without faults, `on_lost` is called within this time.
WAKE_MS: Final = 2_000  # Without faults, a waiter learns of its grant or its timeout within this time.


def answer_in_thread(request: Any, gateway: Gateway) -> Any:
    """Answer a request of sync code. The event loop stands still while a simulated thread runs, so
    the thread lets the loop wait for a future."""
    if isinstance(request, Future):
        return call_in_loop(partial(wait_for, cast("Future[object]", request)))
    return _answer_blocking(request, gateway)


async def hold_eventful_lock(program: Program, name: str) -> None:
    """Use one lock object for two blocks. The first raises, and the second loses its lock by a
    command, which only the release can notice."""
    lock = program.app.lock(name, timeout=1)
    intents = program.ledger.intents
    with must_raise(Planned, f"the failing block of the lock {name}", lock=name):
        async with lock:
            with must_raise(InvalidInput, f"a second block of the lock {name}", lock=name):
                await _pass_through(lock)
            with must_raise(LockTimeout, f"a rival for the lock {name}", when=intents.is_quiet, lock=name):
                await _pass_through(program.app.lock(name, timeout=0))
            raise Planned(name)
    with must_raise(LockLost, f"the block of the lost lock {name}", when=intents.is_quiet, lock=name):
        async with lock as held:
            await program.connection.submit(ReleaseLock(name, held.fence))


async def _pass_through(lock: Lock) -> None:
    async with lock:
        pass


class LockUser:
    """Takes one lock with drawn options, and holds it for a while."""

    def __init__(self, program: Program, draw: Stream, name: str = "") -> None:
        self._program = program
        self._ledger = program.ledger
        self._draw = draw
        self._name = name or draw.choice((*LOCKS, LOCKS[0]))
        self._ttl_ms = draw.choice((0, 0, 200, 900))
        self._timeout_ms = draw.choice((None, 0, 300, 1_200))
        self._era = self._ledger.era
        self._began = self._ledger.world.seconds()
        self._losses: list[str] = []
        self._holder = program.holder
        self._token = 0
        self._granted_ms: dict[int, int] = {}  # when each token of the lock was first seen
        self._is_brief = False

    async def hold_with_session(self) -> None:
        """Wait for the lock without a timeout, and hold it without a `ttl`."""
        self._ttl_ms = 0
        self._timeout_ms = None
        await self.hold()

    async def hold_in_line(self, *, has_ttl: bool) -> None:
        """Wait for the lock without a timeout, and soon pass it on."""
        self._ttl_ms = (self._ttl_ms or 200) if has_ttl else 0
        self._timeout_ms = None
        self._is_brief = True
        await self.hold()

    async def hold(self) -> None:
        draw = self._draw
        timeout_ms = self._timeout_ms
        ttl: Any = written(self._ttl_ms, draw.below(4)) if self._ttl_ms else None
        timeout: Any = None if timeout_ms is None else written(timeout_ms, draw.below(4))
        self._program.tell(f"asks for the lock {self._name} with ttl={ttl} and timeout={timeout}")
        lock = self._program.app.lock(self._name, ttl, timeout=timeout, on_lost=self._on_lost)
        try:
            with self._ledger.watching(self._program.process, self._look), self._holder.asking(self._name):
                is_lost = await (
                    self._enter(lock) if draw.below(3) else run_in_thread(partial(self._enter_sync, lock))
                )
        except LockTimeout:
            is_due = timeout_ms is not None and -10 <= self._elapsed_ms() - timeout_ms <= WAKE_MS
            self._require_without_faults(
                is_due and self._granted_ms, f"wrongly gets LockTimeout after {self._elapsed_ms()} ms"
            )
        except LockLost:
            self._check_loss()
        except OperationError as error:
            self._require_without_faults(self._program.process.stopping.is_set(), f"gets {error!r}")
            raise
        else:
            self._require(not is_lost, "loses it, but its block does not raise LockLost")
            row = self._row()
            self._require_without_faults(not row or row["token"] != self._token, "keeps it after its block")

    async def _enter(self, lock: Lock) -> bool:
        async with lock as held:
            return await self._work(held)

    def _enter_sync(self, lock: Lock) -> bool:
        with lock as held:
            return call_in_loop(partial(self._work, held))

    def _on_lost(self, reason: str) -> None:
        self._losses.append(reason)
        self._holder.let_go_of_timed(lock_on(self._name), self._token)

    async def _work(self, held: HeldLock) -> bool:
        """Check the lock from time to time, and return whether it is lost."""
        late_ms = self._elapsed_ms() - self._granted_ms.get(held.fence, self._elapsed_ms())
        self._require_without_faults(late_ms <= WAKE_MS, f"enters only {late_ms} ms after the grant")
        if not held.is_lost:
            self._token = held.fence
            self._holder.hold(lock_on(self._name), held.fence)
        try:
            return await self._watch(held)
        finally:
            self._holder.let_go_of_timed(lock_on(self._name), held.fence)

    async def _watch(self, held: HeldLock) -> bool:
        pauses = self._draw.sample((0.02, 0.12, 0.12, 0.25), self._draw.below(3))
        for seconds in (0.02 if self._is_brief else self._holder.work_seconds(0), *pauses):
            await trio.sleep(seconds)
            if not held.is_lost:
                held.check()
                self._check_options(held)
        self._require(
            held.is_lost or not self._losses, "loses it, but then counts it as held again", TOLD_OF_LOSS
        )
        if held.is_lost:
            await trio.sleep(NOTICE_SECONDS)
            problem = f"loses it, but calls `on_lost` {len(self._losses)} times, not once"
            self._require_without_faults(len(self._losses) == 1, problem, TOLD_OF_LOSS)
            check = f"`check()` of the lost lock {self._name}"
            with must_raise(LockLost, check, oracle=TOLD_OF_LOSS, token=held.fence):
                held.check()
        return held.is_lost

    def _check_options(self, held: HeldLock) -> None:
        if (row := self._row()) and row["token"] == held.fence:
            left_ms = row["expires_in_ms"]
            ttl_ms = self._ttl_ms
            is_right = bool(ttl_ms) != (left_ms is None) and (left_ms or 0) <= ttl_ms
            got = "without a ttl" if left_ms is None else f"for {left_ms} ms"
            asked = f"for {ttl_ms} ms" if ttl_ms else "without a ttl"
            self._require(is_right, f"gets it {got} instead of {asked}")

    def _check_loss(self) -> None:
        has_expired = self._ttl_ms and self._elapsed_ms() >= self._ttl_ms / 2
        problem = f"loses it after {self._elapsed_ms()} ms, without a fault"
        self._require_without_faults(has_expired, problem, "leases last [T2]")

    def _look(self) -> None:
        if lock := self._ledger.store.locks.get(self._name):
            self._granted_ms.setdefault(lock.token, self._elapsed_ms())

    def _row(self) -> Any:
        if not self._program.process.is_dead:
            self._program.process.on_io()
        return self._ledger.store.query("lock", {"resource": self._name})

    def _elapsed_ms(self) -> int:
        return round(1000 * (self._ledger.world.seconds() - self._began))

    def _require_without_faults(self, holds: object, problem: str, oracle: str = AS_ASKED) -> None:
        intents = self._ledger.intents
        self._require(holds or not (intents.is_quiet and intents.is_fast), problem, oracle)

    def _require(self, holds: object, problem: str, oracle: str = AS_ASKED) -> None:
        problem = f"{self._holder.lane} asks for the lock on {self._name} and {problem}"
        require(holds, oracle, problem, lock=self._name, token=self._token)
