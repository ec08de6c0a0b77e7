"""Records what the members of a run have passed to a user's state machine, and at which log time.

Clients do not learn the log time of their calls, but an oracle needs it to repeat them.
"""

import sys
from collections.abc import Callable, Sequence
from pkgutil import resolve_name
from typing import NamedTuple

from quorker_core.jobs.commands.outcome import Reply
from quorker_core.member.hosted_machine import HostedMachine
from quorker_core.member.state_machine import MachineError, StateMachine, versions_of
from quorker_core.packing import Decoded
from quorker_sim.oracles.state_machine_rules import (
    Outcome,
    call_words,
    first_state,
    is_same_state,
    raise_error,
)


class MachineCall(NamedTuple):
    """Describes one call of the machine. `request` is a command in wire form, or a packed query."""

    request: Decoded
    now_ms: int
    reply: Reply
    at_ns: int


class Journal:
    """Holds every read, and every command, timer and switch of the code when the first member
    applied it. `deployed` has the class with which the run began, and that of each upgrade. `first`
    is the packed state and the version with which the cluster began, and `saved` is the final
    state."""

    def __init__(self, machine: type[StateMachine]) -> None:
        self.deployed = [machine]
        self.first = first_state(machine, machine.code_version)
        self.changes: list[MachineCall] = []
        self.reads: list[MachineCall] = []
        self.saved = b""
        self.on_error: Callable[[MachineError], None] = raise_error  # returns if the error is expected
        self._index = 0
        self._first = ""  # the process that has applied `_index` first

    def add_change(self, process: str, index: int, call: MachineCall) -> None:
        if index > self._index:
            self._index = index
            self._first = process
        if (index, process) == (self._index, self._first):
            self.changes.append(call)

    def packed(self) -> tuple[object, ...]:
        """Return what another process needs to repeat the commands, unless it could not import the
        class."""
        names = [*map(_import_name, self.deployed)]
        if not self.saved or not all(names):
            return ()
        return f"{__name__}:{first_difference.__name__}", names, self.first, self.changes, self.saved


def host_all(
    deployed: Sequence[type[StateMachine]], on_error: Callable[[MachineError], None]
) -> HostedMachine:
    """Return a host that can repeat a whole run, also if a deploy has dropped an old class."""
    hosted = HostedMachine(deployed[-1], on_error)
    hosted.classes = {version: kind for each in deployed for version, kind in versions_of(each).items()}
    return hosted


def _import_name(machine: type) -> str:
    """Return MODULE:NAME for the machine's class, or "" if another process cannot import it."""
    module = machine.__module__
    name = machine.__qualname__
    is_there = getattr(sys.modules.get(module), name, None) is machine
    return f"{module}:{name}" if is_there and module != "__main__" else ""


def first_difference(names: Sequence[str], first: tuple[bytes, int], changes: Decoded, saved: bytes) -> str:
    hosted = host_all([*map(resolve_name, names)], lambda _: None)
    hosted.load(*first)
    for wire, now_ms, expected, _ in changes:
        if (reply := hosted.perform(wire, now_ms)) != expected:
            here = Outcome(expected, b"").result
            there = Outcome(reply, b"").result
            return (
                f"{call_words(hosted.name, wire)} gave {here!r:.200}, but {there!r:.200} in another process"
            )
    is_same = is_same_state(saved, hosted.save())
    return "" if is_same else f"the same commands gave {hosted.name} another snapshot in another process"
