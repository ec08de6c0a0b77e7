"""Delivers the signals that a program sends to itself, or to another process of its host. None
reaches a real process."""

import errno
import operator
import os
import signal
import sys
import threading
from collections.abc import Callable
from contextvars import Context
from functools import partial
from traceback import walk_stack
from typing import Any, Final

from quorker_sim.harness.user_lines import place_of_call
from quorker_sim.programs.processes.process import ProgramProcess, here, refuse
from quorker_sim.programs.processes.process_ids import is_alive, process_with
from quorker_sim.programs.threading.switching import die
from quorker_sim.stack_engine.threads import in_loop
from quorker_sim.stories.events import EventKind

IGNORED: Final = ("SIGCHLD", "SIGCONT", "SIGURG", "SIGWINCH", "SIGPIPE", "SIGXFSZ")  # by Linux or Python
STOPPING: Final = ("SIGSTOP", "SIGTSTP", "SIGTTIN", "SIGTTOU")
SIGNAL_BY_ID: Final = "pass the id of one process of this host to os.kill"
CALL: Final = "_simulated_call"  # an attribute of the thread of a call, which identifies the call
STARTED_BY: Final = "_started_by_call"  # the same value, in the threads that descend from the call


def _send(target: ProgramProcess, number: int) -> None:
    sender = here()
    if sender.is_dead:
        die()
    name = _name_of(number)
    handler = target.handlers.get(number, signal.SIG_DFL)
    is_awaited = any(number in accepted for accepted in target.signal_waiters.values())
    if handler is signal.SIG_DFL and name in STOPPING:
        refuse(f"sends {name}, which is not simulated,", "inject the fault `pause` instead")
    place = place_of_call(walk_stack(sys._getframe()))  # pyright: ignore[reportPrivateUsage]
    sender.note(
        EventKind.NOTE, f"sends {name} to {'itself' if target is sender else f'`{target.main}`'} {place}"
    )
    if handler is signal.SIG_DFL and name in IGNORED and not is_awaited:
        return
    main = _main_thread_of(target)
    if target is sender and (not callable(handler) or main is threading.current_thread()):
        sender.on_signal(number)
    else:
        in_loop(lambda: Context().run(target.spawn, partial(_deliver, target, main, number)))


async def _deliver(target: ProgramProcess, main: threading.Thread | None, number: int) -> None:
    before, target.main_thread.thread = target.main_thread.thread, main
    try:
        target.send_signal(number)
    finally:
        target.main_thread.thread = before


def _name_of(number: int) -> str:
    if operator.index(number) not in signal.valid_signals():
        raise OSError(errno.EINVAL, os.strerror(errno.EINVAL))
    if number not in signal.Signals:
        refuse(f"sends the real-time signal {number}, which is not simulated,", "use SIGUSR1 or SIGUSR2")
    return signal.Signals(number).name


def as_outermost[T](function: Callable[[], T]) -> T:
    """Run a host's program or a client's call in the calling thread."""
    vars(threading.current_thread())[CALL] = object()
    return here().ending_on_interrupt(function)


def _main_thread_of(process: ProgramProcess) -> threading.Thread | None:
    """The calls of a client can overlap, and each is its own main thread. Prefer the call that has
    started the calling thread, and then the oldest."""
    if not process.is_client:
        return process.main_thread.thread
    calls = {vars(each)[CALL]: each for each in process.threads if CALL in vars(each)}
    return calls.get(_call_of_caller()) or next(iter(calls.values()), None)


def _call_of_caller() -> object:
    variables = vars(threading.current_thread())
    return variables.get(CALL) or variables.get(STARTED_BY)


def inherit_call(thread: threading.Thread) -> None:
    """Let a thread that the caller is starting belong to the same call of a client."""
    vars(thread)[STARTED_BY] = _call_of_caller()


def _raise_signal(_: object, number: int, /) -> None:
    if number:
        _send(here(), number)


def _interrupt_main(_: object, number: int = signal.SIGINT, /) -> None:
    if number not in signal.valid_signals():
        raise ValueError("signal number out of range")
    if callable(here().handlers.get(number)):
        _send(here(), number)


def _signal_thread(_: object, __: int, number: int, /) -> None:
    """Replace `pthread_kill`. Python runs the handler in the main thread, whichever gets the
    signal."""
    _raise_signal(None, number)


def _kill(_: object, pid: int, number: int, /) -> None:
    if operator.index(pid) <= 0:
        refuse("signals a group of processes", SIGNAL_BY_ID)
    if not is_alive(pid):
        raise ProcessLookupError(errno.ESRCH, os.strerror(errno.ESRCH))
    if number and (target := process_with(pid)) is not None:
        _send(target, number)
    elif number:
        refuse("signals its parent process, which is not simulated,", "let the program exit instead")


def _abort(_: object) -> None:
    here().handlers.pop(signal.SIGABRT, None)
    _send(here(), signal.SIGABRT)


def _exit(_: object, status: int) -> None:
    in_loop(partial(here().on_uncaught, SystemExit(status)))
    die()


SENT_SIGNALS: Final[dict[str, Callable[..., Any]]] = {
    "_thread:interrupt_main": _interrupt_main,
    "os:_exit": _exit,
    "os:abort": _abort,
    "os:kill": _kill,
    "signal:pthread_kill": _signal_thread,
    "signal:raise_signal": _raise_signal,
}
"""Holds the replacements by MODULE:NAME. Each gets the real function first."""
