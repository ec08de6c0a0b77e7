"""Ends a run of trio that would never end by itself, and reports where its tasks wait.

A task that is shielded from cancellation can wait for ever, and a task that never sleeps stops the
simulated time. So the detector is no task, but is called in each turn of trio's loop. It cancels a
run that hangs, and takes away all shields. If a task ignores even that, the detector raises an
error in the loop, so that `trio.run` abandons its tasks.
"""

from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any, Final

import trio
from trio.lowlevel import Task

from quorker_sim.cases.faults import DURATION_MAX_NS
from quorker_sim.cluster.cases.long_work import waiting_ns
from quorker_sim.stack_engine.world import StackWorld
from quorker_sim.world.stuck import RUNTIMES
from quorker_sim.world.units import SECOND
from quorker_sim.world.violation import Violation
from quorker_transport.assumptions import assumption

RECOVERIES: Final = 10  # A run waits for its setup, two recoveries, and the audits after them.
SPARE_SECONDS: Final = 60  # for processes to unwind after the run
TURNS_MAX: Final = 1_000_000  # the most iterations of trio's loop in one simulated second
TURNS_TO_UNWIND: Final = 1_000
PLACES_NAMED: Final = 4


class RunAbandoned(Exception):
    """Ends trio's loop, because a task ignores its cancellation."""


class HangDetector:
    """Limits the simulated time of a run, and the iterations of trio's loop in each simulated
    second. The run must be inside `scope`, to whose deadline the clock jumps if all tasks wait for
    ever."""

    def __init__(self, world: StackWorld) -> None:
        chaos_ns = max([world.case.chaos_ns, *(op.at_ns for op in world.subject.ops)])
        if world.settings.runs_users_code:
            chaos_ns += 2 * DURATION_MAX_NS  # for a long setup, and for long injected faults
        recovery_ns = RECOVERIES * world.case.calm_ns + 2 * waiting_ns(world.case)
        self._deadline = (chaos_ns + recovery_ns) / SECOND + SPARE_SECONDS
        self.scope = trio.CancelScope(deadline=self._deadline)
        self._world = world
        self._counts_until = 0.0
        self._turns_left = TURNS_MAX
        self._has_cancelled = False

    def on_turn(self, now: float, ready: Sequence[Task]) -> None:
        """Count an iteration of trio's loop, and end the run if it has exceeded a limit."""
        self._turns_left -= 1
        if self._has_cancelled:
            if self._turns_left < 0:
                raise RunAbandoned
        elif now >= self._deadline:
            self._cancel_run(f"the run has not ended after {self._deadline:.0f} s")
        elif now >= self._counts_until:
            self._counts_until = now + 1
            self._turns_left = TURNS_MAX
        elif self._turns_left < 0:
            self._cancel_run(f"time does not pass at {now:.3f} s", ready)

    def _cancel_run(self, problem: str, ready: Sequence[Task] = ()) -> None:
        world = self._world
        root = trio.lowlevel.current_root_task()
        places = [*dict.fromkeys(place for task in _tasks_under(root) if (place := _place_of(task)))]
        detail = f"{problem}; tasks wait in {', '.join(places[:PLACES_NAMED])}"
        line = min((found for task in ready if (found := _line_of(task))), default="")
        hang = Violation("liveness", f"{detail}; a task keeps running at {line}" if line else detail)
        world.violation = world.violation or hang
        world.end()
        self._has_cancelled = True
        self._turns_left = TURNS_TO_UNWIND
        self.scope.cancel()
        trio.lowlevel.spawn_system_task(_remove_shields)


async def _remove_shields() -> None:
    """Keep removing the shields of all tasks. trio has no public way to find their scopes."""
    while _scopes_can_be_found():
        for task in _tasks_under(trio.lowlevel.current_root_task()):
            status = task._cancel_status  # pyright: ignore[reportPrivateUsage]
            while status.parent is not None:
                status._scope.shield = False  # pyright: ignore[reportPrivateUsage]
                status = status.parent
        await trio.lowlevel.checkpoint()


@assumption("the cancel scopes of a trio task", otherwise="a simulated run that hangs is not cleaned up")
def _scopes_can_be_found() -> bool:
    task: Any = trio.lowlevel.current_task()
    with trio.CancelScope() as scope:  # noqa: ASYNC100  # It is only looked for.
        return task._cancel_status._scope is scope and task._cancel_status.parent is not None
    return False


def _tasks_under(task: Task | None) -> Iterator[Task]:
    """Yield a task after all its descendants. Siblings are ordered by where they wait."""
    if task is not None:
        for nursery in task.child_nurseries:
            for child in sorted(nursery.child_tasks, key=_place_of):
                yield from _tasks_under(child)
        yield task


def _line_of(task: Task) -> str:
    """Return the innermost line of a task outside trio, Python and quorker, or ""."""
    for frame, line in reversed([*task.iter_await_frames()]):
        package = frame.f_globals["__name__"].partition(".")[0]
        if package not in RUNTIMES and not package.startswith("quorker"):
            return f"{Path(frame.f_code.co_filename).name}:{line}"
    return ""


def _place_of(task: Task) -> str:
    """Return the innermost function outside trio and contextlib in which a task waits, or ""."""
    frames = (frame for frame, _ in task.iter_await_frames())
    own = [each for each in frames if each.f_globals["__name__"].split(".")[0] not in ("trio", "contextlib")]
    return own[-1].f_code.co_qualname if own else ""
