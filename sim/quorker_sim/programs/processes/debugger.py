"""Lets pdb stop in a program, and talk to the user's terminal.

The program stands still at the prompt, and so does the run, because only one thread has the turn.
pdb reads its commands outside the simulation, with the streams of the test. It carries them out
inside, so an expression sees the program's modules, clock and disk, and cannot change real data.
An expression that waits or uses a file is a step of the program, so it can change the run.

pdb follows only the thread in which it was started, but a sync program has threads of its own. So
while there are breakpoints, all threads get a trace function. Only pdb's backend `settrace` allows
that.
"""

import bdb
import pdb  # noqa: T100
import sys
import threading
from collections.abc import Callable, Generator
from contextlib import ExitStack, contextmanager, nullcontext
from functools import partial, partialmethod
from traceback import walk_stack
from types import FrameType
from typing import Any, Final, NoReturn
from unittest.mock import patch

from quorker_sim.programs.disk.guard import refusing_real_changes
from quorker_sim.programs.disk.turns import TURNS
from quorker_sim.programs.processes.process import ProgramProcess, current
from quorker_sim.stack_engine.threads import call_in_loop, in_loop
from quorker_transport.machine import REAL, running_on

OF_TERMINAL: Final = frozenset({"c", "cont", "continue", "commands", "q", "quit", "exit", "EOF", "interact"})
"""These commands read more input, or change the real streams and signal handlers."""


@contextmanager
def _as(process: ProgramProcess, *, is_inside: bool) -> Generator[None]:
    """Run the block as this process, or as the test."""
    was_inside = current() is not None
    process.memories.use(process.memory if is_inside else None)
    try:
        with (
            running_on(process.machine if is_inside else REAL),
            TURNS.given_to(process if is_inside else None),
        ):
            yield
    finally:
        process.memories.use(process.memory if was_inside else None)


def _as_test(real: Callable[..., Any]) -> Callable[..., Any]:
    def call(*args: Any, **named: Any) -> Any:
        with nullcontext() if (process := current()) is None else _as(process, is_inside=False):
            return real(*args, **named)

    return call


def _run_command(process: ProgramProcess, debugger: pdb.Pdb, real: Callable[[str], bool], line: str) -> bool:
    command = debugger.parseline(line)[0]
    guard = refusing_real_changes(str) if command == "interact" else nullcontext()
    with _as(process, is_inside=command not in OF_TERMINAL), guard:
        return real(line)


def _interact(debugger: pdb.Pdb, real: Any, /, *args: Any) -> None:
    """Replace `Pdb.interaction`, which shows the prompt until a command lets the code go on."""
    if (process := current()) is None:
        real(debugger, *args)
    else:
        _interact_in(process, debugger, partial(real, debugger, *args))
    _follow_threads(debugger)


def _interact_in(process: ProgramProcess, debugger: pdb.Pdb, interact: Callable[[], None]) -> None:
    run_command = partial(_run_command, process, debugger, debugger.onecmd)
    try:
        with _as(process, is_inside=False), patch.object(debugger, "onecmd", run_command):
            interact()
    except SystemExit:
        debugger.set_quit()
    finally:
        if getattr(debugger, "quitting", False):  # The program must not catch this, or be blamed for it.
            in_loop(_interrupt_run)
    if all(frame.f_code is not call_in_loop.__code__ for frame, _ in walk_stack(sys._getframe())):  # pyright: ignore[reportPrivateUsage]
        in_loop(int)  # After a request, the time at the prompt cannot count as that of a stuck thread.


def _on_exception(debugger: Any, real: Any, frame: FrameType, details: tuple[type, ...]) -> None:
    """Replace `Pdb.user_exception`. During `next` in a coroutine, pdb stops where any coroutine
    ends. Those of the simulator end all the time, so `next` would never get past an `await`."""
    is_waiting = debugger.stopframe not in (None, frame) and debugger.stopframe.f_generator is not None
    if not (is_waiting and details[0] in (StopIteration, GeneratorExit)):
        real(debugger, frame, details)


def _interrupt_run() -> NoReturn:
    raise KeyboardInterrupt


def _follow_threads(debugger: Any) -> None:
    """Let all threads stop at the breakpoints. Steps concern only the calling thread."""
    if not debugger.breaks or debugger.quitting:
        return
    if debugger.monitoring_tracer is not None:
        debugger.stop_trace()
        debugger.backend = "settrace"
        debugger.monitoring_tracer = None
    threading.settrace_all_threads(partial(_trace_breakpoints, debugger))
    debugger.start_trace()
    for innermost in sys._current_frames().values():  # pyright: ignore[reportPrivateUsage]
        for frame, _ in walk_stack(innermost):
            frame.f_trace = debugger.trace_dispatch if debugger.break_anywhere(frame) else frame.f_trace


def _trace_breakpoints(debugger: bdb.Bdb, frame: FrameType, event: str, arg: object) -> Any:
    return debugger.trace_dispatch(frame, event, arg) if debugger.break_anywhere(frame) else None


def _return_to_test() -> None:
    """Let the debugger step in the test's thread again, if it has last stopped in another."""
    if isinstance(trace := sys.gettrace(), partial) and trace.func is _trace_breakpoints:
        trace.args[0].start_trace()


@contextmanager
def debugging_programs() -> Generator[None]:
    """Prepare pdb, and pytest's use of it, for the run in the block."""
    with ExitStack() as undo:
        undo.callback(threading.settrace, threading.gettrace())
        undo.callback(_return_to_test)
        undo.enter_context(
            patch.multiple(
                pdb.Pdb,
                __init__=_as_test(pdb.Pdb.__init__),
                interaction=partialmethod(_interact, pdb.Pdb.interaction),
                user_exception=partialmethod(_on_exception, pdb.Pdb.user_exception),
            )
        )
        if plugin := getattr(sys.modules.get("_pytest.debugging"), "pytestPDB", None):  # It ends the capture.
            undo.enter_context(patch.object(plugin, "_init_pdb", _as_test(plugin._init_pdb)))
        tracers = (getattr(frame.f_trace, "__self__", None) for frame, _ in walk_stack(sys._getframe()))  # pyright: ignore[reportPrivateUsage]
        if debugger := next((each for each in tracers if isinstance(each, bdb.Bdb)), None):
            _follow_threads(debugger)
        yield
