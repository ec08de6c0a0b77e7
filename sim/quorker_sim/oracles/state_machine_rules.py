"""Checks that a user's state machine keeps the rules that replication depends on.

Each call of the machine is repeated on two copies that were restored from its snapshot a moment
before. If the copies disagree with each other, the code is not deterministic. If they agree, but
differ from the running machine, the snapshot leaves something out. Only behaviour is compared, so a
machine may have caches that `restore` rebuilds. A further instance gets the same calls but is never
saved, which shows a `snapshot` that changes the state.
"""

from collections.abc import Callable, Mapping
from itertools import pairwise
from reprlib import Repr
from typing import Final, NamedTuple

from quorker_core.errors import ConfigurationError
from quorker_core.jobs.commands.outcome import Reply
from quorker_core.member.hosted_machine import HostedMachine
from quorker_core.member.state_machine import (
    FAILED,
    FireTimer,
    MachineCommand,
    MachineError,
    StateMachine,
    SwitchCode,
    unpack_value,
)
from quorker_core.packing import Decoded, UserValue
from quorker_sim.world.violation import Violation

SNAPSHOT_CHANGES: Final = "a snapshot changes nothing"


class Outcome(NamedTuple):
    """Holds the reply to a call, and the packed state after it."""

    reply: Reply
    saved: bytes

    @property
    def result(self) -> UserValue:
        packed: Decoded = self.reply[1]
        if self.reply[0]:
            return self.reply[1:]
        return None if packed is None else unpack_value(packed)  # A switch of the code has no result.

    def equals(self, other: Outcome) -> bool:
        return self.reply == other.reply and is_same_state(self.saved, other.saved)

    def __str__(self) -> str:
        return f"result {_shown(self.result)} and snapshot {_shown(_state_in(self.saved))}"


class CheckedMachine(HostedMachine):
    """Hosts a user's state machine, and raises a `Violation` if a command or query misbehaves, for
    example if it is not deterministic. `on_change` receives each command in wire form with its
    reply."""

    def __init__(
        self,
        machine: type[StateMachine],
        on_change: Callable[[Decoded, Reply], None],
        on_error: Callable[[MachineError], None],
    ) -> None:
        super().__init__(machine, on_error)
        self._newest = machine
        self._on_change = on_change
        self._never_saved = HostedMachine(machine, on_error)

    def load(self, saved: bytes, version: int = 0) -> None:
        super().load(saved, version)
        self._never_saved.load(saved, version)

    def perform(self, wire: Decoded, now_ms: int) -> Reply:
        call = call_words(self.name, wire)
        before, after = self._compare(call, lambda hosted: HostedMachine.perform(hosted, wire, now_ms))
        if after.reply[0] and not is_same_state(before, after.saved):
            raised = "an error" if after.reply[1] == FAILED else "Rejected"
            raise Violation("a refusal changes nothing", f"{call} raised {raised} after it changed the state")
        if wire[0] == FireTimer.OP and (due_ms := self.next_timer_ms()) is not None and due_ms <= now_ms:
            raise Violation("a timer ends", f"after {call} at {now_ms}, next_timer_ms() still gives {due_ms}")
        self._on_change(wire, after.reply)
        return after.reply

    def read(self, query: bytes, now_ms: int) -> Reply:
        call = f"{self.name}.read({_shown(unpack_value(query))})"
        before, after = self._compare(call, lambda hosted: HostedMachine.read(hosted, query, now_ms))
        if not is_same_state(before, after.saved):
            raise Violation("a read changes nothing", f"{call} changed the state of one member")
        return after.reply

    def next_timer_ms(self) -> int | None:
        try:
            return super().next_timer_ms()
        except MachineError as error:
            raise Violation("the machine raises nothing", str(error)) from error.__cause__

    def _compare(self, call: str, perform: Callable[[HostedMachine], Reply]) -> tuple[bytes, Outcome]:
        """Perform a call on this state machine and on two copies. Return the packed state before
        the call, and the outcome."""
        try:
            before = self.save()
            again = self.save()
            copies = [self._copy(before), self._copy(before)]
            hint = _differing_attributes(self.machine, copies[0].machine)
            own, first, second = (Outcome(perform(each), each.save()) for each in (self, *copies))
            unsaved = Outcome(perform(self._never_saved), b"")
        except (MachineError, ConfigurationError) as error:
            raise Violation("the machine raises nothing", f"{call}: {error}") from error.__cause__
        if not is_same_state(before, again):
            raise Violation(SNAPSHOT_CHANGES, f"before {call}, two calls of `snapshot` gave different values")
        if not first.equals(second):
            raise Violation(
                "the machine is deterministic",
                f"{call} on the same state gave {first}, and then {second}: use no clock, random "
                "number or variable outside the instance, such as a list or dict in the body of the class",
            )
        if not own.equals(first):
            raise Violation(
                "a snapshot holds the whole state",
                f"{call} gave {own}, but after a restore {first}{hint}",
            )
        if own.reply != unsaved.reply:
            raise Violation(
                SNAPSHOT_CHANGES,
                f"{call} gave {_shown(own.result)}, but {_shown(unsaved.result)} on an instance whose "
                "`snapshot` was never called: either `snapshot` changes the state, or all instances share "
                "a list or dict, such as one in the body of the class",
            )
        return before, own

    def _copy(self, saved: bytes) -> HostedMachine:
        copy = HostedMachine(self._newest, self._on_error)
        copy.load(saved, self.version)
        return copy


def first_state(machine: type[StateMachine], version: int) -> tuple[bytes, int]:
    """Return the arguments of `load` for a new cluster whose members have `version`. As on real
    members, the empty state passes through each class before the first command."""
    hosted = HostedMachine(machine, raise_error)
    try:
        for step in hosted.steps_to(version):
            hosted.perform((SwitchCode.OP, step), 0)
    except MachineError as error:
        raise Violation("the machine raises nothing", f"in a new cluster, {error}") from error.__cause__
    return (hosted.save(), hosted.version) if hosted.version else (b"", 0)


def check_equal(members: Mapping[int, HostedMachine]) -> None:
    """Check that members which have applied the same entries have the same state."""
    for (one, first), (other, second) in pairwise((node, each.save()) for node, each in members.items()):
        if not is_same_state(first, second):
            raise Violation(
                "the machine is deterministic",
                f"after the same commands, n{one} has {_shown(_state_in(first))} and n{other} has "
                f"{_shown(_state_in(second))}",
            )


def call_words(name: str, wire: Decoded) -> str:
    """Describe what a command in wire form makes the machine `name` do."""
    if wire[0] == MachineCommand.OP:
        return f"{name}.apply({_shown(unpack_value(wire[1]))})"
    return f"{name}.on_timer()" if wire[0] == FireTimer.OP else f"{name}'s switch to code_version {wire[1]}"


def raise_error(error: MachineError) -> None:
    raise error


def _state_in(saved: bytes) -> UserValue:
    _now_ms, state = unpack_value(saved)
    return state


def is_same_state(first: bytes, second: bytes) -> bool:
    """Compare two packed states. The order of the keys of a dict may differ."""
    return first == second or bool(_state_in(first) == _state_in(second))


def _differing_attributes(running: StateMachine, restored: StateMachine) -> str:
    """Name the attributes that a restore did not bring back, as a hint at the end of a message."""
    theirs = vars(restored)
    names = [name for name, value in vars(running).items() if name not in theirs or theirs[name] != value]
    return f": these attributes differ after a restore: {', '.join(names)}" if names else ""


def _shown(value: object) -> str:
    short = Repr()
    short.maxstring = short.maxother = 60
    return short.repr(value)
