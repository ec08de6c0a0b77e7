"""Provides two ready oracles that judge the history of a run: for linearizability, and for lost or
repeated writes."""

from collections import Counter
from collections.abc import Callable, Hashable, Iterable, Mapping, Sequence
from typing import Final

from quorker_core.errors import InvalidInput
from quorker_core.jobs.commands.outcome import Reply
from quorker_core.member.state_machine import (
    FireTimer,
    MachineCommand,
    MachineError,
    StateMachine,
    pack_value,
)
from quorker_core.packing import UserValue
from quorker_sim.harness.base_classes import Oracle
from quorker_sim.harness.handles import ClientCall, SimulatedClient, SimulatedCluster
from quorker_sim.oracles.linearizability.histories import Operation
from quorker_sim.oracles.linearizability.lost_writes import lost_writes
from quorker_sim.oracles.linearizability.search import HistoryVerdict, judge
from quorker_sim.oracles.machine_journal import Journal, MachineCall, host_all
from quorker_sim.oracles.state_machine_rules import Outcome, first_state, raise_error
from quorker_sim.world.units import MS

STEPS_MAX: Final = 200_000
CALLS_SHOWN: Final = 4
LEADER_CALL: Final = "leader"
KNOWN_BYTES_MAX: Final = 16 << 20  # of the results that a model keeps
ENTRY_BYTES: Final = 300  # roughly what each result costs besides its snapshots
MODEL_METHODS: Final = ("apply", "snapshot", "restore")
READS: Final = ("read", "read locally")


class Linearizable(Oracle):
    """Checks that a single state machine could have given all answers, with each call taking effect
    at one instant between its start and its return.

    `model` is the class of that machine. With the default, the machine under test, the check finds
    stale reads. With a simpler class that has the same commands, it also finds wrong results. The
    model gets the `now_ms` that each call had in the run, and its timer fires where the machine's
    did. `key` maps a command or query to an independent part of the state, which speeds up the
    search. A call that failed must have no effect, but its error is not compared. A run whose
    search takes too long is undecided, and is tried again with fewer requests. If it stays
    undecided, the verdict is "not tested".

    Without a machine under test, `model` is required, and its `apply` gets every call: the request
    of `ask`, or a list of the name and the arguments of the function of `call`. Its `now_ms` is the
    true time at the start of the call.

    For example, for `client.call(put, "a", 1)`, the model's `apply` gets `["put", "a", 1]`, and
    returns what `put` should return. If the summary says that runs were undecided, pass `key`, or
    make fewer requests. Raises `InvalidInput` if the model lacks `apply`, `snapshot` or `restore`.
    """

    def __init__(
        self, model: type[StateMachine] | None = None, *, key: Callable[[UserValue], Hashable] | None = None
    ) -> None:
        if model is not None:
            _refuse_incomplete(model)
        self._model = model
        self._key = key

    def check(self, client: SimulatedClient) -> None:
        calls = [
            call for call in self.cluster.history if call.ok or (call.unknown and call.verb not in READS)
        ]
        journal = self.cluster.journal if isinstance(self.cluster.journal, Journal) else None
        if journal is not None:
            first = journal.first if self._model is None else first_state(self._model, journal.first[1])
            deployed = journal.deployed if self._model is None else [self._model]
            model = _MachineModel(deployed, first, calls, _log_times(calls, journal), journal.on_error)
        elif self._model is not None:
            first = first_state(self._model, self._model.code_version)
            model = _MachineModel([self._model], first, calls, {call: call.called_ns // MS for call in calls})
        else:
            raise InvalidInput("Linearizable needs a simulation of a state machine, or one as its model")
        operations = [self._operation(number, call) for number, call in enumerate(calls)]
        keys = dict.fromkeys(each.key for each in operations)
        if journal is not None:
            # Timers and switches of the code are calls of no client, which concern every key.
            operations += [
                Operation(0, LEADER_CALL, each, None, 2 * each.at_ns - 1, 2 * each.at_ns + 2, key=key)
                for each in journal.changes
                if each.request[0] != MachineCommand.OP
                for key in keys
            ]
        judgement = judge(operations, model, steps_max=STEPS_MAX)
        if judgement.verdict is HistoryVerdict.UNKNOWN:
            self.cluster.undecided += 1
            self.cluster.log(f"Linearizable is undecided on {len(calls)} calls: pass `key`, or make fewer")
        if judgement.verdict is HistoryVerdict.NOT_LINEARIZABLE:
            stuck, placed = (
                [calls[int(each.argument)] for each in found if each.function != LEADER_CALL]
                for found in (judgement.stuck or judgement.conflict, judgement.placed)
            )
            last = f"after {placed[-1]}" if placed else "at the start"
            problem = f"{last}, no order explains {_listed(call for call in stuck if call.ok)}"
            if lost := lost_writes(model, judgement, lambda each: each.function != LEADER_CALL):
                writes = _listed(calls[int(each.argument)] for each in lost)
                problem += f". It is as if {'this write was' if len(lost) == 1 else 'these writes were'} lost: {writes}"
            raise AssertionError(problem)

    def _operation(self, number: int, call: ClientCall) -> Operation:
        """Convert a call to an operation whose argument is `number`. Return times become even
        positions and start times odd ones, so a call that starts just as another returns counts as
        later."""
        returned = 2 * call.returned_ns if call.ok and call.returned_ns is not None else None
        key = None if self._key is None else self._key(_request_of(call))
        return Operation(
            process=call.client,
            function=call.verb,
            argument=number,
            result=None,
            called=2 * call.called_ns + 1,
            returned=returned,
            key=key,
        )


def _refuse_incomplete(model: object) -> None:
    lacking = getattr(model, "__abstractmethods__", ())
    if missing := [name for name in MODEL_METHODS if name in lacking or not hasattr(model, name)]:
        raise InvalidInput(
            f"the model {getattr(model, '__name__', model)!r:.200} of Linearizable lacks {', '.join(missing)}: "
            "pass a subclass of StateMachine that defines apply, snapshot and restore"
        )


def _log_times(calls: Sequence[ClientCall], journal: Journal) -> dict[ClientCall, int]:
    """Return the `now_ms` that each call had. Calls with the same request and result may swap their
    times. A call that was never applied gets the time at its start."""
    commands = [each for each in journal.changes if each.request[0] == MachineCommand.OP]
    times: dict[ClientCall, int] = {}
    for call in sorted(calls, key=lambda call: (not call.ok, call.returned_ns if call.ok else 0)):
        if call.verb != "submit":
            found = _first_match(call, reversed(journal.reads))
        elif found := _first_match(call, commands):
            commands.remove(found)
        earlier = (each.now_ms for each in journal.changes if each.at_ns <= call.called_ns)
        times[call] = found.now_ms if found else max(earlier, default=0)
    return times


def _first_match(call: ClientCall, candidates: Iterable[MachineCall]) -> MachineCall | None:
    request = _packed(call.request)
    for each in candidates:
        is_same = (each.request[1] if call.verb == "submit" else each.request) == request
        if not is_same or each.reply[0] or each.at_ns < call.called_ns:
            continue
        if not call.ok or (each.at_ns <= (call.returned_ns or 0) and _result_in(each.reply) == call.value):
            return each
    return None


def _result_in(reply: Reply) -> UserValue:
    return Outcome(reply, b"").result


class _MachineModel:
    """Lets the search for an order run a state machine. A state is a packed snapshot and the
    version of the code."""

    keyed = True

    def __init__(
        self,
        deployed: Sequence[type[StateMachine]],
        first: tuple[bytes, int],
        calls: Sequence[ClientCall],
        times: Mapping[ClientCall, int],
        on_error: Callable[[MachineError], None] = raise_error,
    ) -> None:
        self._hosted = host_all(deployed, on_error)
        self._calls = calls
        self._times = times
        self._hosted.load(*first)
        self._first = self._hosted.save(), self._hosted.version
        self._known: dict[tuple[Hashable, int], Hashable | None] = {}
        self._known_bytes = 0

    def start(self) -> Hashable:
        return self._first

    def step(self, state: tuple[bytes, int], operation: Operation) -> Hashable | None:
        """Return the state after the operation. The search tries the same pair many times if calls
        overlap, so results are kept, up to a limit."""
        if (pair := (state, id(operation))) not in self._known:
            if self._known_bytes > KNOWN_BYTES_MAX:
                self._known = {}
                self._known_bytes = 0
            self._known[pair] = after = self._step(state, operation)
            self._known_bytes += ENTRY_BYTES + len(state[0]) + (len(after[0]) if after else 0)
        return self._known[pair]

    def effect(self, state: tuple[bytes, int], operation: Operation) -> Hashable | None:
        """Return the state after the operation, whatever it answers."""
        return self._step(state, operation, any_answer=True)

    def _step(
        self, state: tuple[bytes, int], operation: Operation, *, any_answer: bool = False
    ) -> tuple[bytes, int] | None:
        hosted = self._hosted
        hosted.load(*state)
        if operation.function == LEADER_CALL:
            wire, now_ms, _, _ = operation.argument
            if wire[0] == FireTimer.OP or wire[1] in hosted.classes:
                hosted.perform(wire, now_ms)
        elif not self._explains(self._calls[int(operation.argument)]) and not any_answer:
            return None
        hosted.machine.now_ms = 0  # States that differ only in their time are the same.
        return hosted.save(), hosted.version

    def _explains(self, call: ClientCall) -> bool:
        request = _packed(_request_of(call))
        now_ms = self._times[call]
        if call.verb not in READS:
            reply = self._hosted.perform((MachineCommand.OP, request), now_ms)
        else:
            reply = self._hosted.read(request, now_ms)
        return not reply[0] and (call.unknown or _result_in(reply) == call.value)


def _request_of(call: ClientCall) -> UserValue:
    return [call.request[0].__name__, *call.request[1:]] if call.verb == "call" else call.request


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
        self._written = written
        self._found = found

    def check(self, client: SimulatedClient) -> None:
        writes: dict[Hashable, list[ClientCall]] = {}
        for call in self.cluster.history:
            if (value := self._written(call)) is not None:
                writes.setdefault(value, []).append(call)
        self.cluster.evidence.proofs.expect(
            "ExactlyOnce never saw an acknowledged write: check what its `written` returns",
            met=any(call.ok for calls in writes.values() for call in calls),
        )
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
