"""The simulator switches threads only where this interpreter can.

A thread gives up the GIL at the same check at which it runs signal handlers. So each piece of code
runs once with a pending signal, and once under `SwitchPoints`, and both must agree on whether
something can come between its two assignments.
"""

import _thread
import signal
import sys
import threading
from contextlib import contextmanager
from dataclasses import dataclass
from textwrap import indent
from types import SimpleNamespace

import pytest

from quorker_core.errors import InvalidInput
from quorker_sim.programs.threading.locks import simulated_locks
from quorker_sim.programs.threading.switch_points import SwitchPoints

WARM_UP = 200  # The interpreter has then specialized each instruction.
SOURCE = """
def function(): pass
def generator():
    while True:
        yield
class Plain: pass
class Own:
    def __init__(self): pass
    def method(self): pass
    @property
    def value(self): pass

def run(state, trigger, number, items, table, own, started, lock):
    state.is_between = True
    trigger[number]
{}
    state.is_between = False
"""
SWITCHING = [
    "function()",
    "function(*())",
    "own.method()",
    "own.value",
    "Own()",
    "Plain()",
    "library()",
    "Record(1)",
    "for _ in started: break",
    "for _ in (1, 2): pass",
    "[each for each in (1, 2)]",
    "table.get(1)",
    "items.pop()",
    "abs(number)",
    "str(number)",
    "sorted((), reverse=True)",
    "max(*(1, 2))",
    "lock.locked()",
    "with lock: pass",
]
ATOMIC = [
    "state.count += 1",
    "if 1 not in table: table[1] = 2",
    "table[1] = table[1] + 1",
    "with lock: state.is_between = False",
    "len(items)",
    "isinstance(number, int)",
    "type(number)",
    "items.append(1)",
    "generator()",
    "library_generator()",
    "(each for each in items)",
    "for _ in (1, 2): break",
    "state.count = 1 if number else 2",
]
LIBRARY = {}
exec(compile("def library(): pass\ndef library_generator(): yield", "/site-packages/a.py", "exec"), LIBRARY)  # noqa: S102


@dataclass
class Record:
    value: int


class Signalling:
    __getitem__ = staticmethod(_thread.interrupt_main)  # It only sets the flag, without a call.


class Silent:
    __getitem__ = staticmethod(abs)


def runner(statement, state):
    names = {**LIBRARY, "Record": Record}
    exec(compile(SOURCE.format(indent(statement, "    ")), "/project/shop.py", "exec"), names)  # noqa: S102
    next(started := names["generator"]())
    arguments = int(signal.SIGUSR1), [1] * 2 * WARM_UP, {1: 1}, names["Own"](), started, threading.Lock()
    return lambda trigger: names["run"](state, trigger, *arguments)


def really_switches(statement):
    state, seen = SimpleNamespace(is_between=False, count=0), []
    run = runner(statement, state)
    before = signal.signal(signal.SIGUSR1, lambda *_: seen.append(state.is_between))
    try:
        for _ in range(WARM_UP):
            run(Silent())
        run(Signalling())
    finally:
        signal.signal(signal.SIGUSR1, before)
    (is_between,) = seen
    return is_between


@contextmanager
def watching(on_point, *, is_free_threaded=False):
    def on_shops_point(frame):
        return frame.f_code.co_filename != "/project/shop.py" or on_point(frame)

    points = SwitchPoints(on_shops_point, is_free_threaded=is_free_threaded)
    points.start()
    try:
        yield points
    finally:
        points.stop()


def points_in(statement, **options):
    state, seen = SimpleNamespace(is_between=False, count=0), []
    run = runner(statement, state)
    with simulated_locks(), watching(lambda _: seen.append(state.is_between) or True, **options):
        run(Silent())
    return sum(seen)


@pytest.mark.skipif(sys.gettrace() is not None, reason="a tracer adds calls")
@pytest.mark.parametrize("statement", SWITCHING + ATOMIC)
def test_points_are_where_the_interpreter_checks_for_other_threads(statement):
    assert really_switches(statement) == bool(points_in(statement)) == (statement in SWITCHING)


def test_without_the_gil_lines_and_assignments_are_points():
    def count(statement):
        return points_in(statement, is_free_threaded=True)

    assert count("a = 1\nb = 2") == count("a = 1") + 1 == count("state.count += 1") == count("table[1] += 1")


def test_point_that_is_of_no_use_rests_until_it_is_woken():
    seen = []
    run = runner("for _ in range(50): abs(1)", SimpleNamespace())
    with watching(lambda frame: seen.append(frame.f_lasti)) as points:
        run(Silent())
        sys.monitoring.restart_events()  # as a debugger does
        run(Silent())
        once = [*seen]
        points.wake()
        run(Silent())
    assert (len({*once}), seen) == (len(once), 2 * once)


def test_other_tools_keep_their_ids_and_without_a_free_id_the_error_names_them():
    free = [tool for tool in (3, 4) if sys.monitoring.get_tool(tool) is None]
    for tool in free:
        sys.monitoring.use_tool_id(tool, f"tool {tool}")
    try:
        with pytest.raises(InvalidInput, match=r"'tool \d'.* turn one of these tools off"):
            points_in("function()")
        sys.monitoring.free_tool_id(free[0])
        assert (points_in("function()"), sys.monitoring.get_tool(free[0])) == (1, None)
    finally:
        for tool in free:
            sys.monitoring.free_tool_id(tool)
