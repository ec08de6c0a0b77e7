"""Provides two ready oracles that judge the history of a run: for linearizability, and for lost or
repeated writes."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Hashable, Iterable, Sequence
from contextlib import suppress
from typing import Final

from quorker_core.errors import InvalidInput, Rejected
from quorker_core.member.state_machine import StateMachine, pack_value, unpack_value
from quorker_core.packing import UserValue
from quorker_sim.custom.handles import ClientCall, SimulatedClient, SimulatedCluster
from quorker_sim.custom.parts import Oracle
from quorker_sim.linearizability.histories import Operation
from quorker_sim.linearizability.search import Verdict, judge

STEPS_MAX: Final = 200_000
CALLS_SHOWN: Final = 4


class Linearizable(Oracle):
    """Checks that a single state machine could have given all answers, with each call taking effect
    at one instant between its start and its return.

    `model` is the class of that machine. With the default, the machine under test, the check finds
    stale reads. With a simpler class that has the same commands, it also finds wrong results. The
    model's `now_ms` is always 0. `key` maps a command or query to an independent part of the state,
    which speeds up the search. A call that failed must have no effect, but its error is not
    compared.
    """

    def __init__(
        self, model: type[StateMachine] | None = None, *, key: Callable[[UserValue], Hashable] | None = None
    ) -> None:
        self._model, self._key = model, key

    def check(self, client: SimulatedClient) -> None:
        calls = [call for call in self.cluster.history if call.ok or (call.unknown and call.verb == "submit")]
        machine: StateMachine = self.cluster.machine
        model = _MachineModel(self._model or type(machine), calls)
        operations = [self._operation(number, call) for number, call in enumerate(calls)]
        judgement = judge(operations, model, steps_max=STEPS_MAX)
        if judgement.verdict is Verdict.UNKNOWN:
            raise InvalidInput(
                f"no verdict on {len(calls)} calls after {STEPS_MAX} steps: pass `key`, or make fewer requests"
            )
        if judgement.verdict is Verdict.NOT_LINEARIZABLE:
            stuck = [calls[int(each.argument)] for each in judgement.stuck or judgement.conflict]
            last = (
                f"after {calls[int(judgement.placed[-1].argument)]}" if judgement.placed else "at the start"
            )
            raise AssertionError(f"{last}, no order explains {_listed(call for call in stuck if call.ok)}")

    def _operation(self, number: int, call: ClientCall) -> Operation:
        """Convert a call to an operation whose argument is `number`. Return times become even
        positions and start times odd ones, so a call that starts just as another returns counts as
        later."""
        returned = 2 * call.returned_ns if call.ok and call.returned_ns is not None else None
        key = None if self._key is None else self._key(call.request)
        return Operation(
            process=call.client,
            function=call.verb,
            argument=number,
            result=None,
            called=2 * call.called_ns + 1,
            returned=returned,
            key=key,
        )


class _MachineModel:
    """Lets the search for an order run a state machine. A state is a packed snapshot."""

    keyed = True

    def __init__(self, machine: type[StateMachine], calls: Sequence[ClientCall]) -> None:
        self._machine, self._calls = machine, calls

    def start(self) -> Hashable:
        return _packed(self._machine().snapshot())

    def step(self, state: bytes, operation: Operation) -> Hashable | None:
        call, machine = self._calls[int(operation.argument)], self._machine()
        machine.restore(unpack_value(state))
        with suppress(Rejected):
            perform = machine.apply if call.verb == "submit" else machine.read
            result = unpack_value(_packed(perform(unpack_value(_packed(call.request)))))
            if call.unknown or result == call.value:
                return _packed(machine.snapshot())
        return None


def _packed(value: object) -> bytes:
    return pack_value(value, "a value of the model", None)


class ExactlyOnce(Oracle):
    """Checks that no write is lost or repeated.

    `written` returns what a call writes, such as an order id, or None if it is no write. Calls that
    write the same value are retries of one write. `found` lists the values that exist at the end.
    An acknowledged write must be found once, a write with an unknown outcome at most once, and
    nothing else may be found.
    """

    def __init__(
        self,
        *,
        written: Callable[[ClientCall], Hashable | None],
        found: Callable[[SimulatedCluster], Iterable[Hashable]],
    ) -> None:
        self._written, self._found = written, found

    def check(self, client: SimulatedClient) -> None:
        writes: dict[Hashable, list[ClientCall]] = {}
        for call in self.cluster.history:
            if (value := self._written(call)) is not None:
                writes.setdefault(value, []).append(call)
        found = Counter(self._found(self.cluster))
        for value in (*writes, *found):
            calls = writes.get(value, [])
            if problem := _problem_of(found[value], calls):
                raise AssertionError(f"{value!r} {problem}: {_listed(calls) or 'no call wrote it'}")


def _problem_of(count: int, calls: Sequence[ClientCall]) -> str:
    if count > 1:
        return f"was written {count} times"
    if count == 0 and any(call.ok for call in calls):
        return "was acknowledged, but is lost"
    return "exists, but should not" if count and all(call.failed for call in calls) else ""


def _listed(calls: Iterable[ClientCall]) -> str:
    """Return the calls as text. If there are many, show only those that may have had an effect."""
    every = list(calls)
    shown = every if len(every) <= CALLS_SHOWN else sorted(every, key=lambda call: call.failed)[:CALLS_SHOWN]
    more = f"; and {len(every) - len(shown)} more" if len(shown) < len(every) else ""
    return "; ".join(str(call) for call in every if call in shown) + more
