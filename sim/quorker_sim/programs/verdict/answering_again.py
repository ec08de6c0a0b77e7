"""Confirms, after the user's checks, that the servers answer again.

If a client's last call of a function has an unknown outcome, the client repeats calls that once
succeeded: one of each function, in their original order. The checks have ended, so the effects of
these calls are not judged, and the calls are not in the history.

A repeated call may rightly fail, as when it creates a user again. It may rightly wait, as when it
takes a lock that is held. So a refusal or an error counts as an answer, and a call that gets no
answer is excused if its hosts answer another call. An error counts as a failure only if new calls
of the workload have failed in a row after the last fault, and the user does not expect the error.
"""

from collections.abc import Awaitable, Callable, Mapping, Sequence
from functools import partial
from typing import Final, NamedTuple

import trio

from quorker_core.errors import Unknown
from quorker_sim.cases.units import duration_text
from quorker_sim.harness.evidence import ANSWERED, IF_INTENDED, PATIENCE_NS
from quorker_sim.harness.handles import ClientCall, SimulatedCluster, request_words
from quorker_sim.programs.processes.caller import Caller, tell_waits
from quorker_sim.programs.processes.hosts import ProgramStack
from quorker_sim.world.violation import Violation

PAUSE_SECONDS: Final = 1  # between two rounds of calls; it doubles
FAILURES_IN_A_ROW: Final = 3


class _Failure(NamedTuple):
    call: ClientCall  # the one that once succeeded
    error: Exception
    hosts: frozenset[str]  # that the client has tried to reach


class Recovery:
    """Repeats calls in a run whose checks have passed."""

    def __init__(self, stack: ProgramStack, cluster: SimulatedCluster, callers: Mapping[int, Caller]) -> None:
        self._stack = stack
        self._cluster = cluster
        self._callers = callers
        self._working: dict[str, ClientCall] = {}  # the last successful call of each function
        for call in cluster.history:
            if call.ok:
                self._working[function_of(call)] = call

    async def violation(self) -> Violation | None:
        for client in self._callers:
            last = {function_of(call): call for call in self._cluster.history if call.client == client}
            suspects = [name for name, call in last.items() if call.unknown and name in self._working]
            if suspects and (violation := await self._confirm(client, suspects)):
                return violation
        return None

    async def _confirm(self, client: int, suspects: Sequence[str]) -> Violation | None:
        began_ns = self._stack.world.now_ns()
        failures = [await self._repeat(client, self._working[name]) for name in suspects]
        if not any(failures):
            return None
        failure = await lasting_failure(self._stack, partial(self._round, client, suspects), began_ns)
        return None if failure is None else self._violation_of(client, failure)

    async def _round(self, client: int, suspects: Sequence[str]) -> _Failure | None:
        """Repeat a call of each function, and return a failure that nothing excuses."""
        caller = self._callers[client]
        answering = set[str]()
        failures = list[_Failure]()
        for name, call in self._working.items():
            failure = await self._repeat(client, call)
            if failure is None:
                answering |= caller.contacted
            elif name in suspects:
                failures.append(failure)
        for failure in failures:
            if failure.hosts - answering or self._has_kept_failing(failure.call):
                return failure
            others = (each for each in self._callers if each != client)
            for other in others:  # The client itself may be stuck, as when its pool has leaked.
                if not failure.hosts and await self._repeat(other, failure.call) is None:
                    return failure
        return None

    async def _repeat(self, client: int, call: ClientCall) -> _Failure | None:
        caller = self._callers[client]
        error = await caller.repeat(call)
        if not isinstance(error, Unknown):
            return None
        cause = error.__cause__
        if cause is not None and not _is_unanswered(cause) and not self._is_lasting(cause, call):
            return None
        return _Failure(call, error, caller.contacted)

    def _is_lasting(self, error: BaseException, call: ClientCall) -> bool:
        return self._has_kept_failing(call) and not self._stack.errors.is_declared(error)

    def _has_kept_failing(self, like: ClientCall) -> bool:
        """Return whether the calls of a function have all failed after the last fault."""
        if (end_ns := self._cluster.faults_end_ns) is None:
            return False
        name = function_of(like)
        calls = [
            each for each in self._cluster.history if each.called_ns > end_ns and function_of(each) == name
        ]
        return len(calls) >= FAILURES_IN_A_ROW and all(each.unknown for each in calls)

    def _violation_of(self, client: int, failure: _Failure) -> Violation:
        tell_waits(self._stack)
        hosts = sorted(failure.hosts)
        patience_ns = patience_of(self._stack)
        problem = f"{' or '.join(hosts)} never answers again" if hosts else f"c{client} is stuck"
        return Violation(
            ANSWERED,
            f"{problem}: {request_words(failure.call)} has succeeded before, but c{client} repeats it in vain for "
            f"{duration_text(patience_ns)} after the checks ({failure.error}). If the recovery takes longer, "
            f"raise `wait_seconds`; {IF_INTENDED}",
            blames=hosts[0] if hosts else f"c{client}",
        )


def patience_of(stack: ProgramStack) -> int:
    """Return the nanoseconds for which calls are repeated."""
    return max(PATIENCE_NS, stack.world.case.calm_ns)


async def lasting_failure[T](
    stack: ProgramStack, repeat: Callable[[], Awaitable[T | None]], began_ns: int
) -> T | None:
    """Call `repeat` while it returns a failure, and return the one that outlasts the patience."""
    pause_seconds = PAUSE_SECONDS
    while (failure := await repeat()) is not None and stack.world.now_ns() - began_ns < patience_of(stack):
        await trio.sleep(pause_seconds)
        pause_seconds *= 2
    return failure


def function_of(call: ClientCall) -> str:
    """Return a name that all closures of one function share."""
    function = call.request[0]
    while isinstance(function, partial):
        function = function.func
    owner = getattr(getattr(function, "__self__", None), "name", "")  # the task of `enqueue`
    return f"{owner}:{getattr(function, '__qualname__', type(function).__name__)}"


def _is_unanswered(error: BaseException | None) -> bool:
    """Return whether an error stems from a timeout or from a closed port."""
    seen: set[int] = set()
    while error is not None and id(error) not in seen:
        if isinstance(error, TimeoutError | ConnectionRefusedError):
            return True
        seen.add(id(error))
        error = error.__cause__ or error.__context__
    return False
