"""Checks Raft members after every step.

The checks see what no member can: all disks and everything ever committed. They recompute from the
disks whether a commit was allowed. Each costs constant time per event. The first violation ends the
run.
"""

from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, field
from typing import Any, Final, Protocol
from zlib import crc32

from quorker_core.raft.effects import Persist
from quorker_core.raft.log import RaftLog
from quorker_core.raft.messages import (
    LEVEL,
    NORMAL,
    NOTHING,
    AppendEntries,
    AppendResponse,
    ConfState,
    DataLoss,
    Entry,
    Heartbeat,
    HeartbeatResponse,
    InstallSnapshot,
    Message,
    NodeId,
    RequestVote,
    SnapshotMeta,
    VoteResponse,
)
from quorker_sim.cluster.stories.words import format_configuration, format_message
from quorker_sim.disks.record_disk import DurableLog
from quorker_sim.world.phrases import format_members
from quorker_sim.world.violation import About, Violation

FIRST: Final = 1  # the index of the snapshot that every member starts from


class RaftView(Protocol):
    """Lists the attributes of a running `Raft` that the checks read."""

    @property
    def term(self) -> int: ...
    @property
    def commit_index(self) -> int: ...
    @property
    def last_index(self) -> int: ...
    @property
    def conf_state(self) -> ConfState: ...
    @property
    def log(self) -> RaftLog: ...


@dataclass(slots=True)
class Seen:
    """Holds the last observed state of a member. `granted` has the member's votes by term, and is
    kept across restarts."""

    term: int = 0
    commit_index: int = 0
    applied_index: int = 0
    conf_state: ConfState = field(default_factory=ConfState)
    granted: dict[int, NodeId] = field(default_factory=dict[int, NodeId])


def has_quorum(conf_state: ConfState, agrees: Callable[[NodeId], bool]) -> bool:
    """Return whether a majority of each voter set agrees."""
    return all(2 * sum(map(agrees, voters)) > len(voters) for voters in majorities_of(conf_state))


def majorities_of(conf_state: ConfState) -> tuple[tuple[NodeId, ...], ...]:
    """Return the voter sets that must each agree."""
    if conf_state.voters_outgoing:
        return conf_state.voters, conf_state.voters_outgoing
    return (conf_state.voters,)


def next_state(state: int, entry: Entry) -> int:
    """Return a digest of everything applied so far, in order."""
    return crc32(entry.data, state ^ entry.term) ^ entry.index


class Oracles:
    """Checks Raft's guarantees in one run. `disks` has the durable log of every member, including
    crashed members."""

    def __init__(self, disks: Mapping[NodeId, DurableLog]) -> None:
        self.disks = disks
        self.seen: dict[NodeId, Seen] = {node_id: Seen(commit_index=FIRST) for node_id in disks}
        self.leaders: dict[int, NodeId] = {}
        self.leading: dict[int, RaftView] = {}
        self.highest_term = 0
        self.committed: list[Entry] = []  # committed[i] has index FIRST + 1 + i
        self.committed_in: list[int] = []  # the term in which each entry was committed
        self.states: list[int] = [0]  # states[i] is the digest after index FIRST + i
        self.note: Callable[[str], None] = lambda _: None  # reports rare situations, for coverage
        self.refused: dict[bytes, str] = {}  # payloads that a member promised not to append
        # This maps (index, term) to the written entry, and to the previous entry's term if known.
        self._written: dict[tuple[int, int], tuple[Entry, int | None]] = {}

    @property
    def commit_index(self) -> int:
        """Return the highest index that any leader ever committed."""
        return FIRST + len(self.committed)

    def uncommitted(self) -> list[Entry]:
        """Return the written entries after the commit index. Some of them may still be
        committed."""
        return [entry for (index, _), (entry, _) in self._written.items() if index > self.commit_index]

    # ------------------------------------------------------------------ starts and leaders

    def on_started(self, node_id: NodeId, raft: RaftView, applied_index: int) -> None:
        seen = self.seen[node_id]
        knows_its_vote = self.disks[node_id].hard_state.forgotten is not DataLoss.HARD_STATE
        if knows_its_vote and seen.granted and raft.term < max(seen.granted):
            raise Violation(
                "durability",
                f"n{node_id} restarts in term {raft.term}, but has voted in term {max(seen.granted)}",
                term=max(seen.granted),
                file=f"n{node_id}",
            )
        seen.term = raft.term
        seen.commit_index = raft.commit_index
        seen.applied_index = applied_index
        seen.conf_state = raft.conf_state

    def on_leader(self, node_id: NodeId, term: int, raft: RaftView) -> None:
        """Check election safety (§5.2) and leader completeness (§5.4)."""
        other = self.leaders.setdefault(term, node_id)
        if other != node_id:
            raise Violation("election safety", f"n{node_id} and n{other} both lead term {term}", term=term)
        if not any(node_id in voters for voters in majorities_of(raft.conf_state)):
            raise Violation(
                "leader is a voter",
                f"n{node_id} leads term {term}, but is not a voter: the cluster has {format_configuration(raft.conf_state)}",
                term=term,
            )
        self._must_be_elected(node_id, term, raft.conf_state)
        self.leading[term] = raft
        self.highest_term = max(self.highest_term, term)
        index = self.commit_index
        while index > FIRST and self.committed_in[index - FIRST - 1] >= term:
            index -= 1
        self._must_hold(node_id, term, raft, index)

    def _must_be_elected(self, node_id: NodeId, term: int, conf_state: ConfState) -> None:
        """Check that a majority of each voter set voted for the leader (§5.2, §6)."""
        seen = self.seen
        for voters in majorities_of(conf_state):
            by = [voter for voter in voters if voter == node_id or seen[voter].granted.get(term) == node_id]
            if 2 * len(by) <= len(voters):
                raise Violation(
                    "elected by majorities",
                    f"n{node_id} leads term {term} with the votes of {format_members(by)}, "
                    f"but needs a majority of {format_members(voters)}",
                    term=term,
                )

    def _must_hold(self, node_id: NodeId, term: int, raft: RaftView, index: int) -> None:
        if index <= FIRST or index < raft.log.first_index:
            return
        wanted = self.committed[index - FIRST - 1].term
        found = raft.log.term_at(index)
        if found != wanted:
            instead = "its log ends earlier" if found is None else f"it has one of term {found} there"
            raise Violation(
                "leader completeness",
                f"n{node_id} leads term {term} without the committed entry {index} of term {wanted}: {instead}",
                term=term,
                entry=index,
            )

    # ------------------------------------------------------------------ after every step

    def after_step(self, node_id: NodeId, raft: RaftView, leads: bool) -> None:
        seen = self.seen[node_id]
        if raft.term != seen.term:
            if raft.term < seen.term:
                raise Violation(
                    "monotonic term",
                    f"n{node_id} goes back from term {seen.term} to term {raft.term}",
                    term=(seen.term, raft.term),
                )
            seen.term = raft.term
        commit_index = raft.commit_index
        if commit_index != seen.commit_index:
            self._on_commit(node_id, seen, raft, commit_index, leads)
        if raft.conf_state is not seen.conf_state:
            seen.conf_state = raft.conf_state

    def _on_commit(self, node_id: NodeId, seen: Seen, raft: RaftView, commit_index: int, leads: bool) -> None:
        if commit_index < seen.commit_index:
            raise Violation(
                "monotonic commit",
                f"n{node_id} moves its commit index back from entry {seen.commit_index} to entry {commit_index}",
                entry=seen.commit_index,
            )
        if commit_index > raft.last_index:
            raise Violation(
                "commit within log",
                f"n{node_id} commits entry {commit_index}, but its log ends at entry {raft.last_index}",
                entry=commit_index,
            )
        seen.commit_index = commit_index
        term = raft.log.term_at(commit_index)
        if commit_index > self.commit_index:
            self._commit(node_id, seen, raft, commit_index, leads)
        elif commit_index > FIRST and term not in (None, self.committed[commit_index - FIRST - 1].term):
            raise Violation(
                "state-machine safety",
                f"n{node_id} commits entry {commit_index} of term {term}, but others have committed one of term "
                f"{self.committed[commit_index - FIRST - 1].term}",
                entry=commit_index,
            )

    def _commit(self, node_id: NodeId, seen: Seen, raft: RaftView, commit_index: int, leads: bool) -> None:
        """Check the first commit of an entry: the member must lead, and a majority must hold the
        entry durably."""
        if not leads:
            raise Violation(
                "only leaders commit",
                f"n{node_id} does not lead, but commits entry {commit_index} before any leader has committed it",
                entry=commit_index,
            )
        term = raft.log.term_at(commit_index)
        if term != raft.term:
            raise Violation(
                "own-term commit",
                f"n{node_id} leads term {raft.term} and commits entry {commit_index}, which is of the older "
                f"term {term}: it counts the copies on {format_members(self._holders(commit_index, term or 0))}, "
                f"although the first entry of its own term is not committed",
                entry=commit_index,
                term=raft.term,
            )
        # `held` also counts an entry that damage has destroyed after its member acknowledged it.
        if not any(
            self._is_on_majorities(conf_state, lambda disk: disk.held(commit_index, term or 0))
            for conf_state in (raft.conf_state, seen.conf_state)
        ):
            raise Violation(
                "commit on durable majority",
                f"n{node_id} commits entry {commit_index}, which is durable only on {format_members(self._holders(commit_index, raft.term))}, "
                f"but needs a majority of {format_configuration(raft.conf_state)}",
                entry=commit_index,
            )
        if raft.log.term_at(self.commit_index + 1) != raft.term:
            self.note("older entry committed by a newer term")
        for entry in raft.log.entries(self.commit_index + 1, commit_index + 1):
            self._append_committed(node_id, entry, raft.term)
        if commit_index != self.commit_index:
            raise Violation(
                "log has no gaps",
                f"n{node_id} commits up to entry {commit_index} without having all entries",
                entry=commit_index,
            )
        for later in range(raft.term + 1, self.highest_term + 1):
            if later in self.leading:
                self._must_hold(self.leaders[later], later, self.leading[later], commit_index)

    def _append_committed(self, node_id: NodeId, entry: Entry, term: int) -> None:
        why = self.refused.get(entry.data[:8]) if entry.data else None
        if why is not None:
            raise Violation(
                "honest refusal", f"n{node_id} commits entry {entry.index}, {why}", entry=entry.index
            )
        self.committed.append(entry)
        self.committed_in.append(term)
        self.states.append(next_state(self.states[-1], entry))

    def _is_on_majorities(self, conf_state: ConfState, has_entry: Callable[[DurableLog], bool]) -> bool:
        disks = self.disks
        return has_quorum(conf_state, lambda voter: voter in disks and has_entry(disks[voter]))

    def _holders(self, index: int, term: int) -> list[NodeId]:
        return [node_id for node_id, disk in self.disks.items() if disk.holds(index, term)]

    # ------------------------------------------------------------------ disk and network

    def on_persist(self, node_id: NodeId, record: Persist, previous_term: int | None) -> None:
        """Check log matching (§5.3): an index and a term name one entry with one predecessor."""
        written = self._written
        for entry in record.entries:
            name = (entry.index, entry.term)
            known = written.get(name)
            if known is None:
                written[name] = (entry, previous_term)
                if entry.kind is not NORMAL and entry.kind is not LEVEL:
                    self._must_be_the_only_change(node_id, entry, previous_term)
            elif (known[0] is not entry and known[0] != entry) or _differ(known[1], previous_term):
                raise Violation(
                    "log matching",
                    f"n{node_id} writes entry {entry.index} of term {entry.term} after one of term "
                    f"{previous_term}, but that entry has other data or another predecessor elsewhere",
                    entry=entry.index,
                )
            previous_term = entry.term

    def _must_be_the_only_change(self, node_id: NodeId, change: Entry, previous_term: int | None) -> None:
        """Check that a configuration change is written only after the previous one is committed
        (§6)."""
        index = change.index - 1
        term = previous_term
        while index > self.commit_index and term is not None:
            earlier, before = self._written[index, term]
            if earlier.kind is not NORMAL and earlier.kind is not LEVEL:
                raise Violation(
                    "one change at a time",
                    f"n{node_id} changes the members in entry {change.index}, but the change in entry {index} is not committed",
                    entry=(index, change.index),
                )
            index = index - 1
            term = before

    def on_durable(self, node_id: NodeId, problem: str) -> None:
        if problem:
            raise Violation("persist lane", f"n{node_id} {problem}", file=f"n{node_id}")

    def on_send(self, node_id: NodeId, message: Message) -> None:
        """Check that everything that a message promises is already durable."""
        disk = self.disks[node_id]
        if disk.hard_state.forgotten is not NOTHING and has_a_say(message):
            raise Violation(
                "no say",
                f"n{node_id} may have lost data and must not vote or acknowledge until it has rejoined, "
                f"but sends {format_message(message)}",
                file=f"n{node_id}",
            )
        promise = PROMISES.get(type(message))
        if promise is not None and (missing := promise(message, disk)):
            raise Violation(
                "durable before sent",
                f"n{node_id} {_promise_words(message)}, but {missing}",
                **_promised(message),
            )
        if type(message) is VoteResponse:
            self._on_vote(node_id, message)

    def _on_vote(self, node_id: NodeId, message: VoteResponse) -> None:
        if message.pre_vote and not message.granted:
            self.note("pre-vote rejected")
        elif message.granted and not message.pre_vote:
            voted_for = self.seen[node_id].granted.setdefault(message.term, message.to)
            if voted_for != message.to:
                raise Violation(
                    "one vote",
                    f"n{node_id} votes for n{voted_for} and then for n{message.to} in term {message.term}",
                    term=message.term,
                )

    # ------------------------------------------------------------------ the state machine

    def on_apply(self, node_id: NodeId, entries: Iterable[Entry]) -> None:
        seen = self.seen[node_id]
        disk = self.disks[node_id]
        index = seen.applied_index
        for entry in entries:
            index += 1
            if entry.index != index:
                raise Violation(
                    "apply in order",
                    f"n{node_id} applies entry {entry.index}, but entry {index} is next",
                    entry=(index, entry.index),
                )
            if index > self.commit_index:
                raise Violation(
                    "apply only committed",
                    f"n{node_id} applies entry {index}, but the log is only committed up to entry {self.commit_index}",
                    entry=index,
                )
            known = self.committed[index - FIRST - 1]
            if known is not entry and known != entry:
                raise Violation(
                    "state-machine safety",
                    f"n{node_id} applies entry {index} of term {entry.term}, but others apply another, of term {known.term}",
                    entry=index,
                )
            if not disk.holds(index, entry.term):
                raise Violation(
                    "apply only durable",
                    f"n{node_id} applies entry {index} before it is durable on its disk",
                    entry=index,
                )
        seen.applied_index = index

    def on_state(self, node_id: NodeId, index: int, state: int) -> None:
        """Check that the state machine at `index` is the same on all members."""
        if state != self.states[index - FIRST]:
            raise Violation(
                "replicas are equal",
                f"n{node_id} has another state than the others after entry {index}",
                entry=index,
            )

    def on_install(self, node_id: NodeId, snapshot: SnapshotMeta) -> None:
        seen = self.seen[node_id]
        if snapshot.index <= seen.applied_index:
            raise Violation(
                "monotonic apply",
                f"n{node_id} installs an old snapshot up to entry {snapshot.index}, "
                f"but has already applied entry {seen.applied_index}",
                entry=seen.applied_index,
            )
        if snapshot.index > self.commit_index:
            raise Violation(
                "apply only committed",
                f"n{node_id} installs a snapshot to the uncommitted entry {snapshot.index}",
                entry=snapshot.index,
            )
        seen.applied_index = snapshot.index

    def on_read(self, node_id: NodeId, index: int, floor: int) -> None:
        """Check that a read's index is at least `floor`, the commit index when the read was
        requested (§6.4)."""
        if index < floor:
            raise Violation(
                "linearizable read",
                f"n{node_id} answers a read as of entry {index}, but entry {floor} was committed before the read began",
                read=f"n{node_id}",
                entry=floor,
            )

    # ------------------------------------------------------------------ the end

    def scan(self) -> None:
        """Check that everything ever committed can be recovered from the disks."""
        index = self.commit_index
        if index == FIRST:
            return
        conf_state = self.leading[self.highest_term].conf_state  # Late votes can elect for an older term.
        term = self.committed[-1].term
        if not self._is_on_majorities(conf_state, lambda disk: disk.holds(index, term)):
            raise Violation(
                "durability",
                f"the committed entry {index} is not on a majority of {format_configuration(conf_state)}",
                entry=index,
            )
        for node_id, disk in self.disks.items():
            self._scan_disk(node_id, disk)

    def _scan_disk(self, node_id: NodeId, disk: DurableLog) -> None:
        commit_index = min(disk.hard_state.commit_index, disk.last)
        for entry in disk.entries[: max(0, commit_index - disk.snapshot.index)]:
            if entry != self.committed[entry.index - FIRST - 1]:
                raise Violation(
                    "durability",
                    f"n{node_id} has an entry {entry.index} on its disk that differs from the committed one",
                    entry=entry.index,
                )

    def scan_states(self) -> None:
        """Check that each snapshot holds the state of its index."""
        for node_id, disk in self.disks.items():
            index = disk.snapshot.index
            if index >= FIRST and disk.state != self.states[index - FIRST]:
                raise Violation(
                    "replicas are equal",
                    f"n{node_id} has a snapshot that claims to end at entry {index}, but holds a different state",
                    entry=index,
                    file=f"n{node_id}",
                )


def _differ(one: int | None, other: int | None) -> bool:
    """Return whether two terms are both known and differ. None is the term of a compacted entry."""
    return one != other and one is not None and other is not None


# ---------------------------------------------------------------------- what messages promise


def has_a_say(message: Message) -> bool:
    """Return whether another member may count the message as a vote, a candidacy or an
    acknowledgement."""
    if isinstance(message, VoteResponse):
        return message.granted
    if isinstance(message, (AppendResponse, HeartbeatResponse)):
        return not message.rejoin
    return isinstance(message, RequestVote)


def _promise_words(message: Any) -> str:
    if isinstance(message, VoteResponse):
        return f"tells n{message.to} that it votes for it in term {message.term}"
    if isinstance(message, RequestVote):
        return f"asks n{message.to} for a vote in term {message.term}"
    if isinstance(message, AppendResponse) and not message.rejected:
        return f"acknowledges entry {message.index} to n{message.to} in term {message.term}"
    return f"sends a message of term {message.term} to n{message.to}"


def _promised(message: Any) -> About:
    return About(term=message.term, entry=message.index if isinstance(message, AppendResponse) else 0)


def _is_bound(disk: DurableLog, term: int, vote: NodeId) -> bool:
    """Return whether the disk prevents any other vote in `term`, even after a crash. It does if it
    holds this vote, or a later term and no other vote in `term`."""
    return disk.votes.get(term, vote) == vote if disk.hard_state.term > term else disk.votes.get(term) == vote


def _vote_promise(message: VoteResponse, disk: DurableLog) -> str:
    if not message.granted or message.pre_vote or _is_bound(disk, message.term, message.to):
        return ""
    return "this vote is not durable"


def _candidate_promise(message: RequestVote, disk: DurableLog) -> str:
    if message.pre_vote or _is_bound(disk, message.term, message.sender):
        return ""
    return "its vote for itself is not durable"


def _acknowledgement_promise(message: AppendResponse, disk: DurableLog) -> str:
    if disk.hard_state.term < message.term:
        return f"its durable term is {disk.hard_state.term}"
    if not message.rejected and message.index > max(disk.last, disk.snapshot.index):
        return f"its durable log ends at entry {disk.last}"
    return ""


def _leader_promise(message: AppendEntries | Heartbeat | InstallSnapshot, disk: DurableLog) -> str:
    return "" if disk.hard_state.term >= message.term else f"its durable term is {disk.hard_state.term}"


PROMISES: Final[dict[type, Callable[[Any, DurableLog], str]]] = {
    VoteResponse: _vote_promise,
    RequestVote: _candidate_promise,
    AppendResponse: _acknowledgement_promise,
    AppendEntries: _leader_promise,
    Heartbeat: _leader_promise,
    InstallSnapshot: _leader_promise,
}
