"""Says where the tasks of a program wait, for the story of a call that hangs."""

import sys
from collections.abc import Iterator, Sequence
from types import FrameType
from typing import Any, TypeAlias

import trio

from quorker_sim.harness.user_lines import is_users, path_of
from quorker_sim.stack_engine.cancellation import stepped_by
from quorker_sim.stack_engine.process import Process
from quorker_transport.machine import this_machine

Stack: TypeAlias = Sequence[tuple[FrameType, int]]
"""Lists frames with their lines, the outermost first."""


def _package_of(frame: FrameType) -> str:
    name: str = frame.f_globals.get("__name__", "")
    return name.partition(".")[0]


def _is_quorkers(frame: FrameType) -> bool:
    return _package_of(frame).partition("_")[0] == "quorker"


def is_users_frame(frame: FrameType) -> bool:
    return is_users(frame.f_code.co_filename) and not _is_quorkers(frame)


def stack_of(coroutine: Any) -> Stack:
    """Return the frames of a suspended coroutine and of those that it awaits."""
    stack: list[tuple[FrameType, int]] = []
    while frame := getattr(coroutine, "cr_frame", None) or getattr(coroutine, "gi_frame", None):
        stack.append((frame, frame.f_lineno))
        awaited = getattr(coroutine, "cr_await", None) or getattr(coroutine, "gi_yieldfrom", None)
        coroutine = awaited or stepped_by(frame)
    return stack


def trio_stacks(process: Process) -> Iterator[Stack]:
    """Yield the stacks of the trio tasks of a process."""
    tasks = [*filter(None, [trio.lowlevel.current_root_task()])]
    while tasks:
        task = tasks.pop()
        tasks += [child for nursery in task.child_nurseries for child in nursery.child_tasks]
        if task.context.copy().run(this_machine).devices is process:
            yield stack_of(task.coro)


def place_of(stack: Stack, *, in_each_library: bool = False) -> str:
    """Return the user's last line, a library's last line after it, and what they wait for. Return
    "" for a task of Python or of quorker. `in_each_library` adds the libraries between the two,
    such as a pool that calls a driver."""
    users = primitive = ""
    libraries: dict[str, str] = {}
    for frame, line in stack:
        name = frame.f_code.co_qualname.rpartition("<locals>.")[2]
        package = _package_of(frame)
        place = f"{name} at {path_of(frame)}:{line}"
        if package in ("trio", "anyio") or (package in sys.stdlib_module_names and not is_users_frame(frame)):
            primitive = primitive or ("" if "__" in name else name)
        elif is_users_frame(frame):
            users = place
            libraries.clear()
            primitive = ""
        elif not _is_quorkers(frame) and package != "outcome":
            libraries[package if in_each_library else ""] = place
            primitive = ""
    return ", in ".join(filter(None, (users, *libraries.values(), primitive))) if users or libraries else ""
