"""`app.lock(...)` holds a cluster-wide lock around a block of sync, asyncio or trio code."""

import threading
from collections.abc import Callable

from quorker.client.gateway import (
    Gateway,
    HoldLock,
    LoopGateway,
    SubmitOne,
    TakeLock,
    async_library,
    refuse_blocking,
)
from quorker.client.lock_requests import GrantedLock, Hold, LockRequest, notify_lost
from quorker.client.operations import Operation, OperationHost, run_operation, run_operation_sync
from quorker.errors import LockLost
from quorker_core.errors import InvalidInput, QuorkerError, Rejected
from quorker_core.jobs.commands.catalogue import ReleaseLock
from quorker_transport.clock import monotonic_ms
from quorker_transport.lease_watch import WATCH_SECONDS, OnLost, why_over
from quorker_transport.machine import REAL, this_machine
from quorker_transport.side_work import side_thread


class HeldLock:
    """Represents a lock while a `with app.lock(...)` block holds it.

    `fence` is a fencing token, which is greater than the token of every earlier holder. Pass it to
    the systems that the block writes to, and let them refuse smaller tokens: a frozen process may
    not know yet that its lock is lost.
    """

    def __init__(self, name: str, fence: int, ask_lost: Callable[[], str]) -> None:
        self.name = name
        self.fence = fence
        self._read_loss = ask_lost
        self._lost = ""

    def __repr__(self) -> str:
        return f"HeldLock({self.name!r}, fence={self.fence}{', lost' if self.is_lost else ''})"

    @property
    def is_lost(self) -> bool:
        """Return whether another process may have the lock. Sends no request; once True it stays
        True."""
        self.see_lost()
        return bool(self._lost)

    def see_lost(self) -> None:
        """Check whether the lock is lost, and if so, remember the reason."""
        self._lost = self._lost or self._read_loss()

    def check(self) -> None:
        """Raise `LockLost` if the lock is lost. Call it before each step that needs the lock."""
        if self.is_lost:
            raise LockLost(self.name, self._lost)

    def end(self, reason: str, error: BaseException | None) -> None:
        """End the block. Raises `LockLost` if the lock was lost, unless that would hide the block's
        own error."""
        self._lost = reason or self._lost
        if self._lost and error is None:
            raise LockLost(self.name, self._lost)


class Lock:
    """This context manager holds a lock while its `with` block runs. It serves one block at a time,
    and `app.lock(...)` creates it."""

    def __init__(self, host: OperationHost, wish: LockRequest, on_lost: OnLost | None) -> None:
        self._host = host
        self._request = wish  # Renaming the parameter `wish` would break existing callers.
        self._on_lost = on_lost
        self._held: HeldLock | None = None
        self._gateway: Gateway
        # This function gets the error of the block, and returns why the lock was lost, or "".
        self._release: Callable[[BaseException | None], Operation[str]]

    def __enter__(self) -> HeldLock:
        refuse_blocking("async with app.lock(...):")
        self._gateway = self._host.gateway()
        return run_operation_sync(self._take(self._gateway), self._gateway)

    async def __aenter__(self) -> HeldLock:
        self._gateway = self._host.gateway()
        return await run_operation(self._take(self._gateway), self._gateway)

    def __exit__(self, kind: object, error: BaseException | None, trace: object) -> None:
        run_operation_sync(self._end(error), self._gateway)

    async def __aexit__(self, kind: object, error: BaseException | None, trace: object) -> None:
        await run_operation(self._end(error), self._gateway)

    def _take(self, gateway: Gateway) -> Operation[HeldLock]:
        if self._held is not None:
            raise InvalidInput(
                f"this lock of {self._request.resource} is in use: make another one with app.lock(...)"
            )
        if isinstance(gateway, LoopGateway):
            self._held = yield from self._take_on_loop(gateway)
        else:
            self._held = yield from self._take_alone(gateway)
        return self._held

    def _end(self, error: BaseException | None) -> Operation[None]:
        assert self._held is not None
        held, self._held = self._held, None  # The release continues even if this call is cancelled.
        reason = yield from self._release(error)
        held.end(reason, error)

    def _take_on_loop(self, gateway: LoopGateway) -> Operation[HeldLock]:
        """Take the lock, and let the event loop of the connection watch it."""
        hold = Hold(self._request, self._on_lost)
        name = self._request.resource
        # A simulated crash also cancels the connection's tasks, and must run no code of the holder.
        hold.outlives_loop = this_machine() is REAL and not gateway.is_loop_of_caller()
        hold.closing = gateway.closing
        holding = gateway.start(HoldLock(hold))
        holding.add_done_callback(hold.on_ended)
        try:
            held: GrantedLock = yield hold.granted
        except BaseException:
            hold.outlives_loop = False
            holding.cancel()
            raise

        def why_lost() -> str:
            return hold.why_lost or gateway.why_lost(name, held)

        def release(failure: BaseException | None) -> Operation[str]:
            # After other errors, wait for the reply, or an exit would leave a lock with a ttl held.
            hold.is_interrupted = not isinstance(failure, Exception | SystemExit | None)
            gateway.run_there(hold.release.set)
            try:
                return str((yield holding))
            except QuorkerError as error:
                return str(error)

        self._release = release
        return HeldLock(name, held.token, why_lost)

    def _take_alone(self, gateway: Gateway) -> Operation[HeldLock]:
        """Take the lock in a worker process or an in-memory store, where no event loop watches
        it."""
        name = self._request.resource
        held = GrantedLock(*(yield TakeLock(self._request)))
        lock = HeldLock(name, held.token, lambda: gateway.why_lost(name, held))
        watch = LockWatch(name, held, self._on_lost)

        def release(_: BaseException | None) -> Operation[str]:
            lock.see_lost()  # The store may accept the release although the lock has just expired.
            watch.end()
            try:
                yield SubmitOne(ReleaseLock(name, held.token))
            except Rejected as refused:
                return refused.detail
            return ""

        self._release = release
        return lock


class LockWatch:
    """Calls `on_lost` when a lock's time to live is over, unless the lock's `with` block has ended.
    Worker processes need this class, because no event loop watches their locks."""

    def __init__(self, resource: str, held: GrantedLock, on_lost: OnLost | None) -> None:
        self._resource = resource
        self._held = held
        self._on_lost = on_lost
        self._ended = threading.Event()
        self._thread = side_thread("quorker-lock", self._watch)
        if on_lost is not None and held.until_ms:  # A lock of an in-memory store has no end in real time.
            self._thread.start()

    def end(self) -> None:
        """Stop watching: `on_lost` is not called any more. A running call continues."""
        self._ended.set()
        if self._thread.is_alive() and async_library() is None:
            self._thread.join()

    def _watch(self) -> None:
        assert self._on_lost is not None
        while not (reason := why_over(self._held)):
            left = (self._held.until_ms - monotonic_ms()) / 1000
            # Wait in short intervals, because the lock's time to live also passes while the machine
            # is suspended, but the timeout of `wait` does not.
            if self._ended.wait(min(max(left, 0.0), WATCH_SECONDS)):
                return
        if not self._ended.is_set():
            notify_lost(self._on_lost, self._resource, reason)
