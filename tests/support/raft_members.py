"""Raft members in memory, for tests of the core and for transcripts.

A `Member` is one core with its disk, and checks both at every step. A `Cluster` joins members by a
queue of messages. `settle` delivers everything; for faults, a test handles queue and writes itself.
For tests of single responses, the functions below the classes make member 1 of the voters 1, 2, 3
and play all the others.
"""

from collections import deque
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import replace
from typing import Any, Final

from quorker_core.raft.config import DurableState, RaftConfig
from quorker_core.raft.core import Raft
from quorker_core.raft.effects import Apply, Effect, InstallState, Persist, Role, Send
from quorker_core.raft.invariants import check_state, check_step, view
from quorker_core.raft.messages import (
    AppendEntries,
    AppendResponse,
    ConfState,
    Entry,
    EntryKind,
    HardState,
    Heartbeat,
    HeartbeatResponse,
    Message,
    NodeId,
    SnapshotMeta,
    VoteResponse,
)
from quorker_sim.disks.record_disk import DurableLog

ROUNDS_MAX: Final = 1000
TIMEOUT: Final = 10
VOTERS: Final = (1, 2, 3)
BASE: Final = SnapshotMeta(1, 1, ConfState(VOTERS))


class Member:
    """A Raft core with its disk. `writes` has the unfinished writes, and `log` every effect since
    the start."""

    def __init__(self, config: RaftConfig, disk: DurableLog) -> None:
        self.config = config
        self.disk = disk
        self.log: list[Effect] = []
        self.writes: deque[Persist] = deque()
        self.applied: list[Entry] = []
        self._boot(0)

    def _boot(self, now: int) -> None:
        self.raft = Raft(self.config, self.disk.recovered(), now)
        self._before = view(self.raft)

    def restart(self) -> None:
        """Crash: everything that is not on disk is forgotten."""
        self.config = replace(self.config, incarnation=self.config.incarnation + 1)
        self.log.clear()
        self.writes.clear()
        self.applied.clear()
        self._boot(self.raft.now)

    def compact(self, keep: int = 0) -> None:
        """Make a snapshot of what is applied. Keep the last `keep` entries that it covers."""
        meta = self.raft.applied_meta
        if meta is not None:
            self.disk.install(meta, None)
            self.raft.snapshot_made(meta, meta.index + 1 - keep)

    def drain(self) -> tuple[Effect, ...]:
        """Take the core's effects and check its invariants. Its writes wait for `write`."""
        effects = self.raft.drain()
        self.log.extend(effects)
        self.writes.extend(of_kind(effects, Persist))
        before, self._before = self._before, view(self.raft)
        violations = [*check_state(self.raft), *check_step(before, self._before), *self.check_durable()]
        assert not violations, f"member {self.config.node_id}: {'; '.join(violations)}"
        return effects

    def check_durable(self) -> Iterator[str]:
        """Entries that Raft takes for durable must survive a crash after any waiting write."""
        raft, found = self.raft, self.disk.image()
        for write in (None, *self.writes):
            if write is not None:
                found.write(write, None)
                if write.snapshot is not None:
                    return  # the snapshot replaces the log, which is compared after the installation
            for index in range(raft.first_index, raft.stable_index + 1):
                if not found.holds(index, raft.log.term_at(index) or 0):
                    yield f"takes {index} for durable, a crash would find another entry"

    def write(self) -> Persist:
        """The disk finishes the oldest write."""
        persist = self.writes.popleft()
        problem = self.disk.write(persist, None)
        assert not problem, problem
        return persist

    def data(self) -> list[bytes]:
        """The applied data, without empty entries and configuration changes."""
        return [entry.data for entry in self.applied if entry.data and entry.kind is EntryKind.NORMAL]

    def all[Kind](self, kind: type[Kind]) -> list[Kind]:
        return of_kind(self.log, kind)


class Cluster:
    """Members 1..n joined by a queue of messages.

    `cut`: pairs (sender, receiver) that lose all messages. `committed`: every entry that any member
    has applied, by index. Two members that disagree about one fail the test.
    """

    def __init__(self, size: int, voters: Iterable[NodeId] | None = None, **settings: Any) -> None:
        members = tuple(voters or range(1, size + 1))
        start = SnapshotMeta(1, 1, ConfState(members))
        self.members = {
            node_id: Member(self._config(node_id, settings), DurableLog(HardState(1, 0, 1), start, None))
            for node_id in range(1, size + 1)
        }
        self.queue: deque[Message] = deque()
        self.cut: set[tuple[NodeId, NodeId]] = set()
        self.dropped: list[Message] = []
        self.committed: dict[int, Entry] = {}

    @staticmethod
    def _config(node_id: NodeId, settings: dict[str, Any]) -> RaftConfig:
        return replace(RaftConfig(node_id, TIMEOUT), **settings)

    def __getitem__(self, node_id: NodeId) -> Raft:
        return self.members[node_id].raft

    def add(self, node_id: NodeId, **settings: Any) -> Member:
        """A new member with an empty disk: it knows of no cluster until a leader speaks to it."""
        disk = DurableLog(HardState(), SnapshotMeta(), None)
        self.members[node_id] = Member(self._config(node_id, settings), disk)
        return self.members[node_id]

    # Performing effects

    def perform(self, node_id: NodeId) -> bool:
        """Do what the member asks for, but finish no write. Returns whether there was anything."""
        member = self.members[node_id]
        effects = member.drain()
        for effect in effects:
            if isinstance(effect, Send):
                self.queue.append(effect.message)
            elif isinstance(effect, Apply):
                self._apply(member, effect.entries)
            elif isinstance(effect, InstallState):
                member.raft.applied(effect.snapshot.index)
        return bool(effects)

    def _apply(self, member: Member, entries: tuple[Entry, ...]) -> None:
        assert entries[0].index == member.raft.applied_index + 1, "entries are applied in order, each once"
        for entry in entries:
            first = self.committed.setdefault(entry.index, entry)
            assert first == entry, f"two members committed different entries: {first} and {entry}"
        member.applied.extend(entries)
        member.raft.applied(entries[-1].index)

    def sync(self, node_id: NodeId, count: int | None = None) -> int:
        """Finish the member's oldest `count` writes (all by default), and return how many there
        were."""
        member = self.members[node_id]
        done = 0
        while member.writes and done != count:
            persist = member.write()
            self.queue.extend(send.message for send in persist.then)
            member.raft.persisted(persist.seq)
            done += 1
        return done

    def deliver(self, keep: Callable[[Message], bool] | None = None) -> int:
        """Deliver all waiting messages except those that `keep` picks. Cut links lose theirs."""
        waiting, self.queue = self.queue, deque()
        for message in waiting:
            if keep is not None and keep(message):
                self.queue.append(message)
            elif (message.sender, message.to) in self.cut or message.to not in self.members:
                self.dropped.append(message)
            else:
                self[message.to].step(message)
        return len(waiting) - len(self.queue)

    def settle(self, only: Sequence[NodeId] = ()) -> None:
        """Perform effects, finish writes and deliver messages until nothing is left (among `only`,
        if given)."""
        ids = tuple(only) or tuple(self.members)
        for _ in range(ROUNDS_MAX):
            busy = [self.perform(node_id) for node_id in ids]
            busy += [self.sync(node_id) > 0 for node_id in ids]
            busy.append(self.deliver(lambda message: message.to not in ids) > 0)
            if not any(busy):
                return
        raise AssertionError("the cluster does not come to rest")

    # Shorthand

    def tick(self, units: int = 1, only: Sequence[NodeId] = ()) -> None:
        """Let time pass for the members, unit by unit, settling in between."""
        for _ in range(units):
            for node_id in tuple(only) or tuple(self.members):
                self[node_id].tick(self[node_id].now + 1)
            self.settle(only)

    def elect(self, node_id: NodeId) -> Raft:
        """Make the member the leader, and let the cluster settle."""
        self[node_id].campaign()
        self.settle()
        assert self[node_id].role is Role.LEADER
        return self[node_id]

    def elect_among(self, node_id: NodeId, *others: NodeId) -> Raft:
        """Make the first of these members the leader. Only they take part in the election."""
        ids = (node_id, *others)
        for _ in range(len(ids)):  # the first attempt may only learn the others' terms
            for member in ids:
                self[member].forget_leader()
            self[node_id].campaign()
            self.settle(ids)
            if self[node_id].role is Role.LEADER:
                return self[node_id]
        raise AssertionError(f"{node_id} does not win the votes of {others}")

    def elect_alone(self, node_id: NodeId, *voters: NodeId) -> Raft:
        """Make the member the leader with these votes, and cut it off before it can tell the
        others."""
        for member in (node_id, *voters):
            self[member].forget_leader()
        self[node_id].campaign()
        for actors in ((node_id,), voters):
            for actor in actors:
                self.perform(actor)
                self.sync(actor)
            self.deliver()
        assert self[node_id].role is Role.LEADER
        self.isolate(node_id)
        return self[node_id]

    def isolate(self, *node_ids: NodeId) -> None:
        """Cut the members off from all others, but not from each other."""
        inside = set(node_ids)
        others = [node_id for node_id in self.members if node_id not in inside]
        self.cut |= {(a, b) for a in node_ids for b in others} | {(b, a) for a in node_ids for b in others}

    def heal(self) -> None:
        self.cut.clear()

    def leaders(self) -> list[NodeId]:
        return [node_id for node_id, member in self.members.items() if member.raft.role is Role.LEADER]


def member(
    terms: Sequence[int] = (),
    term: int = 0,
    conf_state: ConfState = BASE.conf_state,
    commit: int = 1,
    **settings: Any,
) -> Raft:
    """Member 1 with an entry for each of `terms` after (index 1, term 1). No pre-votes."""
    entries = tuple(Entry(entry_term, index) for index, entry_term in enumerate(terms, 2))
    hard_state = HardState(max([term, 1, *terms]), 0, commit)
    config = replace(RaftConfig(1, TIMEOUT, pre_vote=False), **settings)
    return Raft(config, DurableState(hard_state, replace(BASE, conf_state=conf_state), entries))


def candidate(terms: Sequence[int] = (), **settings: Any) -> Raft:
    """Member 1, which has asked for votes."""
    raft = member(terms, **settings)
    raft.campaign()
    flush(raft)
    assert raft.role is Role.CANDIDATE
    return raft


def leader(terms: Sequence[int] = (), **settings: Any) -> Raft:
    """Member 1 as a new leader, whose first entry nobody else has acknowledged."""
    raft = member(terms, **settings)
    raft.campaign()
    flush(raft)
    for voter in raft.configuration.voters.ids():
        if raft.role is not Role.LEADER:
            raft.step(VoteResponse(voter, 1, raft.term, granted=True))
    flush(raft)
    assert raft.role is Role.LEADER
    return raft


def settled_leader(terms: Sequence[int] = (), **settings: Any) -> Raft:
    """Member 1 as a leader to whom everybody has acknowledged everything."""
    raft = leader(terms, **settings)
    accept_all(raft)
    return raft


def accept_all(raft: Raft) -> None:
    """Every peer acknowledges the whole log."""
    for peer in raft.peers:
        accept(raft, peer, raft.last_index)
    flush(raft)
    for peer in raft.peers:  # also accept the appends that announce the commit
        accept(raft, peer, raft.last_index)
    flush(raft)


def flush(raft: Raft) -> list[Effect]:
    """Return all effects until the member is idle. Writes succeed, and their effects are
    included."""
    done: list[Effect] = []
    while effects := raft.drain():
        for effect in effects:
            done.append(effect)
            if isinstance(effect, Persist):
                done.extend(effect.then)
                raft.persisted(effect.seq)
            elif isinstance(effect, Apply):
                raft.applied(effect.entries[-1].index)
            elif isinstance(effect, InstallState):
                raft.applied(effect.snapshot.index)
    return done


def compact(raft: Raft, keep_from: int) -> SnapshotMeta:
    """Make a snapshot of what is applied, and drop the log before `keep_from`."""
    meta = raft.applied_meta
    assert meta is not None
    raft.snapshot_made(meta, keep_from)
    return meta


def of_kind[Kind](effects: Sequence[Effect], kind: type[Kind]) -> list[Kind]:
    return [effect for effect in effects if isinstance(effect, kind)]


def messages(effects: Sequence[Effect]) -> list[Message]:
    return [effect.message for effect in effects if isinstance(effect, Send)]


def said(raft: Raft) -> list[Message]:
    """Return the messages that the member sends until it is idle."""
    return messages(flush(raft))


def heard[Kind](raft: Raft, kind: type[Kind]) -> list[Kind]:
    """Return the messages of one kind that the member sends until it is idle."""
    return [message for message in said(raft) if isinstance(message, kind)]


def accept(raft: Raft, peer: NodeId, index: int) -> None:
    """The peer acknowledges the leader's log up to `index`."""
    _respond(raft, AppendResponse(peer, 1, raft.term, index))


def reject(raft: Raft, peer: NodeId, index: int, hint_index: int = 0, hint_term: int = 0) -> None:
    """The peer has no match for an append after `index`."""
    _respond(raft, AppendResponse(peer, 1, raft.term, index, True, hint_index, hint_term))


def _respond(raft: Raft, response: AppendResponse) -> None:
    known = raft.progress[response.sender]
    raft.step(replace(response, session=known.session, flight=known.flight))


def beat_back(raft: Raft, peer: NodeId, read_round: int = 0) -> None:
    """The peer answers a heartbeat."""
    raft.step(HeartbeatResponse(peer, 1, raft.term, read_round, raft.progress[peer].session))


def beat(raft: Raft, commit: int = 0, leader_id: NodeId = 2, term: int = 0) -> None:
    """Deliver a heartbeat from the leader."""
    raft.step(Heartbeat(leader_id, 1, term or raft.term, commit))


def append(
    raft: Raft,
    previous: tuple[int, int],
    entries: Sequence[Entry] = (),
    *,
    term: int = 0,
    commit: int = 0,
    leader_id: NodeId = 2,
) -> AppendResponse:
    """The leader of `term` appends after `previous` = (index, term). Returns the response."""
    index, previous_term = previous
    raft.step(AppendEntries(leader_id, 1, term or raft.term, index, previous_term, tuple(entries), commit))
    (answer,) = heard(raft, AppendResponse)
    return answer


def entries_of(term: int, first: int, count: int) -> tuple[Entry, ...]:
    return tuple(Entry(term, index, b"%d" % index) for index in range(first, first + count))
