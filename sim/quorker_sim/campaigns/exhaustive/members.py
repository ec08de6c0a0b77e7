"""Numbers the states of single Raft members, and caches the steps between these states."""

from collections import deque
from collections.abc import Hashable, Iterable
from copy import deepcopy
from dataclasses import dataclass, replace
from enum import Enum
from typing import Final, Literal, TypeAlias, cast

from quorker_core.raft.config import RaftConfig
from quorker_core.raft.core import Raft
from quorker_core.raft.effects import Apply, Fatal, Persist, Role, Send
from quorker_core.raft.invariants import check_state, check_step, view
from quorker_core.raft.messages import ConfState, Entry, HardState, Message, NodeId, SnapshotMeta
from quorker_sim.disks.record_disk import DurableLog

Action: TypeAlias = Literal["campaign", "write", "crash"] | bytes | int
"""Stands for one input of a member. Bytes are a proposal, and an integer is the number of a
message."""

ELECTION_TIMEOUT: Final = 10
TIMER_FIELDS: Final = frozenset({"timeout_draws", "timeout_seed", "randomized_election_timeout"})
"""No timer fires in the search, so states that differ only in these fields are the same."""


class ExploredMember:
    """Holds a Raft core with its disk and its unfinished writes."""

    def __init__(self, node_id: NodeId, voters: tuple[NodeId, ...]) -> None:
        config = RaftConfig(node_id, ELECTION_TIMEOUT, pre_vote=False, check_quorum=False, lazy_commit=True)
        self.disk = DurableLog(HardState(1, 0, 1), SnapshotMeta(1, 1, ConfState(voters)), None)
        self.raft = Raft(config, self.disk.recovered(), 0)
        self.writes: deque[Persist] = deque()
        self.outbox: list[Message] = []
        self.problems: list[str] = []

    def crash(self) -> None:
        """Restart from the disk. Unfinished writes are lost."""
        config = replace(self.raft.config, incarnation=self.raft.config.incarnation + 1)
        self.writes.clear()
        self.raft = Raft(config, self.disk.recovered(), 0)

    def finish_write(self) -> None:
        """Make the oldest write durable, and send the messages that waited for it."""
        write = self.writes.popleft()
        if problem := self.disk.write(write, None):
            self.problems.append(problem)
        self.outbox += [send.message for send in write.then]
        self.raft.persisted(write.seq)

    def perform_effects(self) -> None:
        """Perform effects until the core has no more. Writes are only queued."""
        while effects := self.raft.drain():
            for effect in effects:
                match effect:
                    case Send():
                        self.outbox.append(effect.message)
                    case Persist():
                        self.writes.append(effect)
                    case Apply():
                        self.raft.applied(effect.entries[-1].index)
                    case Fatal():
                        self.problems.append(f"{effect.invariant}: {effect.detail}")
                    case _:
                        pass


@dataclass(frozen=True, slots=True)
class Summary:
    """Holds the parts of a member's state that the search checks. `durable` is the log on the
    member's disk."""

    is_leader: bool
    term: int
    log: tuple[Entry, ...]
    committed: tuple[Entry, ...]
    durable: tuple[Entry, ...]
    is_writing: bool
    problem: str


class MemberStates:
    """Holds all member states and messages that the search has seen, each with a number."""

    def __init__(self, *, instant_writes: bool) -> None:
        self.summaries: list[Summary] = []
        self.messages: list[Message] = []
        self._instant_writes = instant_writes
        self._members: list[ExploredMember] = []
        self._numbers: dict[Hashable, int] = {}
        self._message_numbers: dict[Message, int] = {}
        self._steps: dict[tuple[int, Action], tuple[int, frozenset[int]]] = {}

    def number_of(self, member: ExploredMember) -> int:
        """Return the number of the member's state. The member must not be changed afterwards."""
        number = self._numbers.setdefault(_fingerprint(member), len(self._members))
        if number == len(self._members):
            self._members.append(member)
            self.summaries.append(_summary_of(member))
        return number

    def step(self, state: int, action: Action) -> tuple[int, frozenset[int]]:
        """Return the member's state after the action, and the messages that it has sent."""
        known = self._steps.get((state, action))
        if known is None:
            member = deepcopy(self._members[state])
            self._perform(member, action)
            sent = frozenset(map(self._number_of_message, member.outbox))
            member.outbox.clear()
            known = self._steps[state, action] = self.number_of(member), sent
        return known

    def _perform(self, member: ExploredMember, action: Action) -> None:
        before = view(member.raft)
        match action:
            case "campaign":
                member.raft.campaign()
            case "write":
                member.finish_write()
            case "crash":
                member.crash()
                before = view(member.raft)
            case bytes():
                member.raft.propose([action], 1)
            case int():
                member.raft.step(self.messages[action])
        member.perform_effects()
        while self._instant_writes and member.writes:
            member.finish_write()
            member.perform_effects()
        member.problems += [*check_state(member.raft), *check_step(before, view(member.raft))]

    def _number_of_message(self, message: Message) -> int:
        number = self._message_numbers.setdefault(message, len(self.messages))
        if number == len(self.messages):
            self.messages.append(message)
        return number


def _summary_of(member: ExploredMember) -> Summary:
    raft = member.raft
    log = raft.log.entries(raft.first_index, raft.last_index + 1)
    return Summary(
        is_leader=raft.role is Role.LEADER,
        term=raft.term,
        log=log,
        committed=tuple(entry for entry in log if entry.index <= raft.commit_index),
        durable=tuple(member.disk.recovered().entries),
        is_writing=bool(member.writes),
        problem="; ".join(member.problems),
    )


def _fingerprint(value: object) -> Hashable:
    """Return a hashable copy of everything that the value contains."""
    if value is None or isinstance(value, int | float | str | bytes | Enum):
        return value
    if isinstance(value, dict):
        return frozenset(map(_fingerprint, cast("dict[object, object]", value).items()))
    if isinstance(value, set | frozenset):
        return frozenset(map(_fingerprint, cast("Iterable[object]", value)))
    if isinstance(value, list | tuple | deque):
        return tuple(map(_fingerprint, cast("Iterable[object]", value)))
    names = [name for kind in type(value).__mro__ for name in getattr(kind, "__slots__", ())]
    names += getattr(value, "__dict__", ())
    return type(value), *(_fingerprint(getattr(value, name)) for name in names if name not in TIMER_FIELDS)
