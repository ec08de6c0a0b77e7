"""Finds the places in the user's code at which Python can switch threads, with `sys.monitoring`.

A thread gives up the GIL only where the interpreter looks for signals too. In CPython 3.15 that is

* at the start of a Python function, and where a generator goes on after a plain `yield`,
* at the end of each turn of a loop,
* after the call of anything but a Python function, or a class with an `__init__` in Python. Once
  they have run a few times, calls of `len`, `isinstance`, `type` and `list.append` are exempt.
  So is the call with which `with` enters its block.

Libraries are not watched. The start of a library's function is therefore reported at the user's
call of it. The simulator replaces some functions of C by Python functions, such as the methods of
locks, so those are reported when they return.

Without the GIL, a switch can come anywhere. Then each line is a point too, and so is each
assignment to shared memory, which splits `count += 1`.

Only the start of a function is watched everywhere, and only until it proves to be a library's. So
libraries keep their speed.
"""

import dis
import inspect
import sys
from collections.abc import Callable
from traceback import walk_stack
from types import CodeType, FrameType, FunctionType, MethodType
from typing import Any, Final

from quorker.isolation import is_of_simulator
from quorker_core.errors import InvalidInput
from quorker_sim.harness.user_lines import is_users

MONITORING: Final = sys.monitoring
EVENTS: Final = MONITORING.events
TOOLS: Final = (4, 3)  # The other ids are reserved for debuggers, coverage, profilers and optimizers.
NEVER_SWITCHING: Final = frozenset(map(id, (len, isinstance, type, vars(list)["append"])))
STARTS_LATER: Final = inspect.CO_GENERATOR | inspect.CO_COROUTINE | inspect.CO_ASYNC_GENERATOR
STORES: Final = frozenset(
    dis.opmap[f"STORE_{each}"] for each in ("ATTR", "SUBSCR", "SLICE", "GLOBAL", "DEREF")
)
RESUME_PLACE: Final = 7  # These bits of the argument of RESUME say where it is.
AFTER_YIELD: Final = 1  # The start of a function is 0, and no other place lets threads switch.
_frame: Final = sys._getframe  # pyright: ignore[reportPrivateUsage]


class SwitchPoints:
    """Calls `on_point` with the user's frame at each point, between `start` and `stop`. If it
    returns False, that point rests until `wake`, so that a long loop keeps its speed."""

    def __init__(self, on_point: Callable[[FrameType], bool], *, is_free_threaded: bool) -> None:
        self._on_point = on_point
        self._events = (
            EVENTS.CALL | EVENTS.JUMP | (EVENTS.LINE | EVENTS.INSTRUCTION if is_free_threaded else 0)
        )
        self._tool: int | None = None
        # These go by `id`, because the hash of a code object is slow, and ignores its file.
        self._watched: dict[int, CodeType] = {}
        self._replacements: dict[int, CodeType] = {}
        self._resting: set[tuple[int, int]] = set()  # each with its offset

    def start(self) -> None:
        """Begin to watch, also in the functions that threads are running. Raises `InvalidInput`."""
        if self._tool is not None:
            return
        self._tool = tool = _free_tool()
        MONITORING.use_tool_id(tool, "quorker")
        callbacks: dict[int, Callable[..., object]] = {
            EVENTS.PY_START: self._on_resume,
            EVENTS.PY_RESUME: self._on_resume,
            EVENTS.PY_RETURN: self._on_replacement_returned,
            EVENTS.CALL: self._on_call,
            EVENTS.C_RETURN: self._on_returned,
            EVENTS.JUMP: self._on_jump,
            EVENTS.LINE: self._on_line,
            EVENTS.INSTRUCTION: self._on_instruction,
        }
        for event, callback in callbacks.items():
            MONITORING.register_callback(tool, event, callback)
        MONITORING.restart_events()  # An earlier run may have had other `own_packages`.
        MONITORING.set_events(tool, EVENTS.PY_START | EVENTS.PY_RESUME)
        for innermost in sys._current_frames().values():  # pyright: ignore[reportPrivateUsage]
            for frame, _ in walk_stack(innermost):
                self._watches(frame)

    def stop(self) -> None:
        if self._tool is None:
            return
        for code in (*self._watched.values(), *self._replacements.values()):
            self._set_events(code, EVENTS.NO_EVENTS)
        MONITORING.free_tool_id(self._tool)
        self._tool = None

    def wake(self) -> None:
        for code in {number: self._watched[number] for number, _ in self._resting}.values():
            self._set_events(code, EVENTS.NO_EVENTS)
            self._set_events(code, self._events)
        self._resting.clear()

    def _set_events(self, code: CodeType, events: int) -> None:
        if self._tool is not None:
            MONITORING.set_local_events(self._tool, code, events)

    def _watches(self, frame: FrameType) -> bool:
        """Return whether the frame runs the user's code, and watch that code from now on."""
        code = frame.f_code
        if id(code) not in self._watched and _is_users(code, frame.f_globals):
            self._watched[id(code)] = code
            self._set_events(code, self._events)
        return id(code) in self._watched

    def _reach(self, frame: FrameType) -> object:
        place = id(frame.f_code), frame.f_lasti
        if place not in self._resting and self._on_point(frame):
            return None
        self._resting.add(place)
        return MONITORING.DISABLE

    # ------------------------------------------------------------------ callbacks

    def _on_resume(self, code: CodeType, offset: int) -> object:
        if not self._watches(frame := _frame(1)) or code.co_code[offset + 1] & RESUME_PLACE > AFTER_YIELD:
            return MONITORING.DISABLE
        self._reach(frame)
        return None  # `wake` could not enable this event again.

    def _on_call(self, code: CodeType, offset: int, callee: object, _: object) -> object:
        if (id(code), offset) in self._resting:
            return MONITORING.DISABLE
        function = _python_function(callee)
        if function is None or function.__code__.co_flags & STARTS_LATER:
            return None
        called = function.__code__
        if is_of_simulator(str(function.__globals__.get("__name__"))):
            self._replacements[id(called)] = called
            self._set_events(called, EVENTS.PY_RETURN)
        elif not _is_users(called, function.__globals__):
            return self._reach(_frame(1))
        return None

    def _on_returned(self, _: CodeType, __: int, callee: object, ___: object) -> None:
        if id(callee) not in NEVER_SWITCHING and _python_function(callee) is None:
            self._after_call(_frame(1))

    def _on_replacement_returned(self, *_: object) -> None:
        caller = _frame(1).f_back
        if caller is not None and id(caller.f_code) in self._watched:
            self._after_call(caller)

    def _after_call(self, frame: FrameType) -> None:
        is_entering = frame.f_code.co_code[frame.f_lasti - 2] == dis.opmap["LOAD_SPECIAL"]
        if not is_entering:
            self._reach(frame)

    def _on_jump(self, code: CodeType, offset: int, _: int) -> object:
        is_loop = code.co_code[offset] == dis.opmap["JUMP_BACKWARD"]
        return self._reach(_frame(1)) if is_loop else MONITORING.DISABLE

    def _on_line(self, *_: object) -> object:
        return self._reach(_frame(1))

    def _on_instruction(self, code: CodeType, offset: int) -> object:
        return self._reach(_frame(1)) if code.co_code[offset] in STORES else MONITORING.DISABLE


def _free_tool() -> int:
    for tool in (each for each in TOOLS if MONITORING.get_tool(each) is None):
        return tool
    users = " and ".join(repr(MONITORING.get_tool(each)) for each in TOOLS)
    raise InvalidInput(
        f"thread-pause needs the id 3 or 4 of sys.monitoring, and {users} have them: turn one of these tools off"
    )


def _is_users(code: CodeType, variables: dict[str, Any]) -> bool:
    """Generated code, such as that of a dataclass, has no line that a story could name."""
    is_quorkers = str(variables.get("__name__")).startswith(("quorker.", "quorker_"))
    return not is_quorkers and not code.co_filename.startswith("<") and is_users(code.co_filename)


def _python_function(callee: Any) -> FunctionType | None:
    """Return the Python function that the interpreter enters directly for this call."""
    if type(callee) is MethodType:
        callee = callee.__func__
    elif issubclass(type(callee), type):
        callee = type.__getattribute__(callee, "__init__")
    return callee if type(callee) is FunctionType else None
