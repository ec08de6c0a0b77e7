"""Wakes a waiting job at its deadline, or when a timeout of its event loop would have ended.

An alarm is the record of a sleep that no call of the body waits for. The store wakes a job when any
of its waits ends, so alarms need no rule of their own. The place (record id) of an alarm contains
`@`, so a replay does not check its order, and adding or removing an alarm is never a mismatch.
"""

import gc
import math
from collections.abc import Generator, Iterator
from contextlib import closing, nullcontext
from itertools import pairwise
from types import FunctionType, MethodType
from typing import Final

from quorker.durable.branch import Branch
from quorker.durable.frames import awaited
from quorker.durable.loops import concurrently, loop_time
from quorker.durable.run import BodyRun, recorded
from quorker.values.failure import describe
from quorker_core.jobs.commands.bounds import DURATION_MAX
from quorker_core.jobs.steps.commands import StepRecord
from quorker_core.packing import UserValue
from quorker_core.wire.records import pack
from quorker_transport.assumptions import assumption

_EXITS: Final = ("__exit__", "__aexit__")


async def _alarm(run: BodyRun, place: str, delay_ms: int) -> StepRecord:
    """Return the step record of an alarm, a timer that wakes the job. Write the record first if it
    does not exist."""
    new = StepRecord(place, "sleep", state="waiting", delay_ms=delay_ms)
    alarm = run.records.get(place) or await run.write(new)
    if alarm.state == "waiting":
        run.alarms.append(place)
    return alarm


async def watch_deadline(run: BodyRun) -> None:
    """Set the alarm for the deadline of the job, or raise `TimeoutError` if it has passed.

    The alarm is a timer that wakes the job. A deadline that has passed is recorded as a failed
    step. Requeueing the job either makes that step due again or increases the job's `generation`.
    In both cases, the next run sees the change and sets a new alarm.
    """
    number = 1
    place = f"deadline@#{run.generation}.1"
    while (passed := run.records.get(f"{place} passed")) is not None and passed.state != "failed":
        if passed.state == "due":
            await run.write(StepRecord(passed.place, tries=1))
        number += 1
        place = f"deadline@#{run.generation}.{number}"
    alarm = await _alarm(run, place, run.code.options.deadline_ms)
    if alarm.state == "waiting":
        run.deadline_wt = alarm.due_wt
        return
    seconds = (alarm.due_wt - alarm.started_wt) / 1000
    error = TimeoutError(f"the job did not finish within its deadline of {seconds:.12g} s")
    await run.write(
        StepRecord(f"{place} passed", state="failed", value=pack(tuple(describe(error))), tries=1)
    )
    raise recorded(error)


async def watch_timeouts(branch: Branch, place: str, due_wt: int = 0) -> None:
    """Quarantine the job if one of its waits outlasts an enclosing `asyncio.timeout` or cancel
    scope.

    A durable wait leaves the task's function with an exception, so the timeout never fires. That
    does no harm as long as the wait ends first. `due_wt` is when the wait ends at the latest, or 0.
    """
    run = branch.run
    if not run.code.is_async or run.only_replays or run.gateway is None or run.report is not None:
        return
    with branch.uninterrupted(place):
        seconds = await _seconds_to_timeout(branch.coroutine)
    is_new = (alarm := f"timeout@{place}") not in run.records
    if seconds * 1000 > DURATION_MAX or (is_new and 0 < due_wt <= run.now_wt() + seconds * 1000):
        return
    problem = (
        f"{place} waits inside asyncio.timeout, wait_for or a cancel scope, which cannot end the wait of a "
        f"durable job: give the wait a timeout=, or the task a deadline="
    )
    if is_new:
        run.warn(f"{branch.line()}: {problem}. The job is quarantined if it still waits in {seconds:.0f} s")
    with branch.uninterrupted(place):
        record = await _alarm(run, alarm, math.ceil(seconds * 1000))
    if record.state != "waiting":
        branch.misuse(problem)


async def _seconds_to_timeout(coroutine: object) -> float:
    """Return the seconds until the earliest `asyncio.timeout` or cancel scope in `coroutine`
    expires, or infinity if none is open. `coroutine` belongs to the calling task.

    Python shows the open `with` blocks of a coroutine only while the coroutine is suspended. So
    another task inspects the blocks while the caller waits.
    """
    deadlines = [math.inf]
    open_blocks_can_be_seen()

    async def collect() -> None:
        for inner in awaited(coroutine):
            deadlines.extend(_deadlines_in(inner))

    await concurrently([collect])
    return max(0.0, min(deadlines) - loop_time())


def _deadlines_in(coroutine: object) -> Iterator[float]:
    """Yield the deadlines of the timeouts and cancel scopes that are open in a coroutine."""
    for manager in _open_blocks(coroutine):
        package = type(manager).__module__.partition(".")[0]
        name = type(manager).__name__
        if package == "contextlib":
            yield from _deadlines_in(getattr(manager, "gen", None))
        elif (package, name) == ("asyncio", "Timeout") and manager.when() is not None:
            yield manager.when()
        elif package in ("trio", "anyio") and name == "CancelScope":
            yield manager.deadline


def _open_blocks(coroutine: object) -> Iterator[UserValue]:
    """Yield the context managers of the `with` blocks that are open in a suspended coroutine.

    The garbage collector shows the coroutine's stack, which holds the exit method of each block.
    That is the function, followed by its object, or a bound method if a descriptor made it.
    """
    for method, following in pairwise([*gc.get_referents(coroutine), None]):
        if type(method) is MethodType and method.__name__ in _EXITS:
            yield method.__self__
        elif type(method) is FunctionType and method.__name__ in _EXITS:
            yield following


@assumption(
    "the stack of a coroutine",
    refuses="an async durable task",
    otherwise="a timeout around its waits would be ignored",
)
def open_blocks_can_be_seen() -> bool:
    outer = nullcontext()
    inner = nullcontext()

    class Pause:
        def __await__(self) -> Generator[None]:
            yield

    async def waiting() -> None:
        with outer:
            async with inner:
                await Pause()

    with closing(waiting()) as suspended:
        suspended.send(None)
        return [*_open_blocks(suspended)] == [outer, inner]
