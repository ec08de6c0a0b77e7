"""Makes the threads of programs wait for locks and queues in simulated time.

`Event`, `Condition`, `Semaphore`, `Queue`, `Future` and thread pools stay the real ones, because
all of them are built on the lock and on `SimpleQueue`. The methods of those classes are replaced,
and not their constructors, because a lock that a module made before the run would otherwise block
the whole simulation.

Hosts may share a lock through a library or a variable, which real hosts cannot. So the end of a
process releases the locks that it holds.
"""

import sys
import threading
from collections.abc import Callable, Generator
from contextlib import ExitStack, contextmanager, suppress
from functools import partial
from queue import Empty, SimpleQueue
from types import FrameType
from typing import Any, Final
from unittest.mock import patch

from quorker.isolation.immutable_types import replaced_methods
from quorker_sim.programs.processes.process import ProgramProcess, count_call, current
from quorker_sim.programs.threading.switching import is_collecting, pause, wait_until, wake
from quorker_sim.programs.time.standstill import LOOKS
from quorker_sim.programs.verdict.hanging_tasks import is_users_frame
from quorker_sim.stack_engine.threads import is_simulated_thread

LOCK: Final[Any] = type(threading.Lock())
REENTRANT: Final[Any] = type(threading.RLock())
OUTSIDE_SECONDS: Final = 1  # in real time, for a lock that a real thread may hold
_REAL: Final[dict[type, dict[str, Any]]] = {kind: {**vars(kind)} for kind in (LOCK, REENTRANT, SimpleQueue)}
_holders: Final[dict[Any, ProgramProcess]] = {}


def _pause_for_user() -> None:
    """No signal handler runs inside a `Condition`, where `Event.set` would deadlock, and an error
    would break the lock. Python has these races too, but a pause makes them far too likely."""
    is_in_condition = False
    frame: FrameType | None = sys._getframe(2) if is_simulated_thread() else None  # pyright: ignore[reportPrivateUsage]
    while frame is not None and frame.f_globals.get("__name__") in ("threading", "queue", __name__):
        name = frame.f_code.co_qualname
        frame = frame.f_back
        is_in_condition |= name.startswith("Condition.") and name != "Condition.__enter__"
    if frame is not None and is_users_frame(frame):
        pause(handles_signals=not is_in_condition)


def _acquire(lock: Any, blocking: bool = True, timeout: float = -1) -> bool:
    real = _REAL[LOCK if type(lock) is LOCK else REENTRANT]["acquire"]
    if (process := current()) is None:
        return bool(real(lock, blocking, timeout))
    _pause_for_user()
    is_taken = real(lock, False)
    if not is_taken and blocking and timeout:
        is_taken = (lock not in _holders and real(lock, True, OUTSIDE_SECONDS)) or wait_until(
            partial(real, lock, False), lock, "a lock", None if timeout < 0 else timeout
        )
    if is_taken:
        _holders[lock] = process
    else:
        count_call(LOOKS)
    return bool(is_taken)


def _is_lost(lock: Any) -> bool:
    """Return whether the caller's process has ended, which has released this lock already."""
    return (process := current()) is not None and process.is_dead and _holders.get(lock) is not process


def _release(lock: Any, *_: object) -> None:
    if _is_lost(lock):
        return
    is_plain = type(lock) is LOCK
    _REAL[LOCK if is_plain else REENTRANT]["release"](lock)
    if is_plain or not lock._is_owned():
        _holders.pop(lock, None)
        wake(lock)


def _release_fully(lock: Any) -> object:
    """Release a reentrant lock for `Condition.wait`."""
    state = _REAL[REENTRANT]["_release_save"](lock)
    _holders.pop(lock, None)
    wake(lock)
    return state


def _acquire_again(lock: Any, state: object) -> None:
    _acquire(lock)
    _REAL[REENTRANT]["release"](lock)
    _REAL[REENTRANT]["_acquire_restore"](lock, state)


def release_all(process: ProgramProcess) -> None:
    """Release the locks of a process that has ended."""
    for lock in [lock for lock, holder in [*_holders.items()] if holder is process]:
        del _holders[lock]
        with suppress(RuntimeError):  # A method that was bound before the run has released it.
            _REAL[LOCK]["release"](lock) if type(lock) is LOCK else lock._at_fork_reinit()
        wake(lock)


def _get(queue: SimpleQueue[Any], block: bool = True, timeout: float | None = None) -> Any:
    if current() is None or (timeout or 0) < 0:
        return _REAL[SimpleQueue]["get"](queue, block, timeout)
    _pause_for_user()
    if block and not wait_until(lambda: not queue.empty(), queue, "a queue", timeout):
        raise Empty
    return queue.get_nowait()


def _put(queue: SimpleQueue[Any], item: object, block: bool = True, timeout: float | None = None) -> None:
    _REAL[SimpleQueue]["put"](queue, item, block, timeout)
    if not is_collecting():
        wake(queue)


def _of_its_lock(name: str) -> property:
    """Return an attribute for `Condition`, which binds the methods of its lock when it is made."""
    own: Any = vars(threading.Condition).get(name)

    def get(condition: Any) -> Any:
        return getattr(condition._lock, name, None) or partial(own, condition)

    def keep(condition: Any, method: Callable[..., Any]) -> None:
        real = _REAL.get(condition._lock.__class__, {}).get(name)
        vars(condition)[name] = method if real is None else real.__get__(condition._lock)

    return property(get, keep)


@contextmanager
def simulated_locks() -> Generator[None]:
    """Replace the methods of locks and queues during the block."""
    of_locks = {"acquire": _acquire, "__enter__": _acquire, "release": _release, "__exit__": _release}
    of_waits = {"_release_save": _release_fully, "_acquire_restore": _acquire_again}
    with ExitStack() as undo:
        undo.callback(_holders.clear)
        undo.enter_context(replaced_methods(LOCK, of_locks))
        undo.enter_context(replaced_methods(REENTRANT, of_locks | of_waits))
        undo.enter_context(replaced_methods(SimpleQueue, {"get": _get, "put": _put, "put_nowait": _put}))
        for name in ("acquire", "release", *of_waits):
            undo.enter_context(patch.object(threading.Condition, name, _of_its_lock(name), create=True))
        yield
