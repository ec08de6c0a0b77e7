"""One member of a transcript: a `Member` in memory, driven as etcd's notation says.

It folds the effects into one Ready per handling. In the synchronous form each Ready is written,
applied and acknowledged at once. In the asynchronous form the transcript runs disk and state
machine as threads.
"""

from collections import deque
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field, replace
from typing import Final, TypeAlias

from quorker_core.raft.config import RaftConfig
from quorker_core.raft.core import Raft
from quorker_core.raft.effects import (
    Apply,
    Dropped,
    DropReason,
    Effect,
    Fatal,
    InstallState,
    Persist,
    Role,
    Send,
)
from quorker_core.raft.messages import (
    AppendResponse,
    Entry,
    ForwardProposal,
    HardState,
    Message,
    NodeId,
    SnapshotMeta,
    VoteResponse,
)
from quorker_sim.disks.record_disk import DurableLog
from tests.support.raft_members import Member
from tests.support.transcript.format import Ready, SoftState, Wire, format_ready, wire_of

APPEND_THREAD: Final = "AppendThread"
APPLY_THREAD: Final = "ApplyThread"
PROPOSAL_DROPPED: Final = "raft proposal dropped"
UNKNOWN_PEER: Final = "raft: cannot step as peer not found"


@dataclass(frozen=True, slots=True)
class LocalResponse:
    """A message to a node from its own disk (`persisted`) or state machine (`applied`)."""

    to: NodeId
    wire: Wire
    persisted: int = 0
    applied: int = 0


Envelope: TypeAlias = Message | LocalResponse


def envelope_wire(envelope: Envelope) -> Wire:
    return envelope.wire if isinstance(envelope, LocalResponse) else wire_of(envelope)


@dataclass(frozen=True, slots=True)
class Work:
    """The work of a thread, and what the thread sends afterwards. `writes` counts the Persists that
    it finishes."""

    wire: Wire
    responses: tuple[Envelope, ...]
    writes: int = 0


@dataclass(slots=True)
class Outbox:
    """What the core asked for since the last Ready. `answers` follow a write; `sends` do not."""

    persists: list[Persist] = field(default_factory=list[Persist])
    committed: list[Entry] = field(default_factory=list[Entry])
    sends: list[Envelope] = field(default_factory=list[Envelope])
    answers: list[Envelope] = field(default_factory=list[Envelope])

    def __bool__(self) -> bool:
        return bool(self.persists or self.committed or self.sends or self.answers)

    def written(self) -> tuple[tuple[Entry, ...], SnapshotMeta | None]:
        """All writes as one: the entries that remain, and the last snapshot."""
        entries: list[Entry] = []
        snapshot: SnapshotMeta | None = None
        for persist in self.persists:
            if persist.truncate_from is not None:
                entries = [entry for entry in entries if entry.index < persist.truncate_from]
            if persist.snapshot is not None:
                snapshot, entries = persist.snapshot, []
            entries += persist.entries
        return tuple(entries), snapshot


class TranscriptNode(Member):
    """A member and its driver. `work` has the work of its two threads. `soft` and `hard_state` are
    the values last shown."""

    def __init__(self, config: RaftConfig, base: SnapshotMeta, *, asynchronous: bool) -> None:
        super().__init__(config, DurableLog(HardState(commit_index=base.index), base, None))
        self.node_id = config.node_id
        self.name = f"{config.node_id:x}"
        self.asynchronous = asynchronous
        self.latest_snapshot = base
        self.outbox = Outbox()
        self.work: dict[str, deque[Work]] = {APPEND_THREAD: deque(), APPLY_THREAD: deque()}
        self._dropped = False
        self._unwritten: int | None = None  # the first entry that etcd would still call unstable
        self._unacknowledged: list[int] = []
        self._acknowledged: set[int] = set()
        self._stood_in = 0  # the last term in which this node voted for itself
        self._offered = 0  # the last entry that the state machine was asked to apply
        self._install: int | None = None  # the snapshot to install after that entry
        self._collect()
        self.soft, self.hard_state = self._soft(), self.raft.hard_state

    def ask(self, act: Callable[[Raft], object]) -> str:
        """Feed the core. Returns what etcd answers: an error, or nothing."""
        self._dropped = False
        act(self.raft)
        self._collect()
        return PROPOSAL_DROPPED if self._dropped else ""

    def forget_log(self, last: int) -> None:
        """Forget the log up to and with `last`, which the latest snapshot covers."""
        self.disk.install(SnapshotMeta(last, self.raft.log.term_at(last) or 0), None)
        self.ask(lambda raft: raft.snapshot_made(self.latest_snapshot, last + 1))

    def receive(self, envelope: Envelope) -> str:
        """Deliver a message, and return what etcd would answer: an error, or nothing."""
        if isinstance(envelope, LocalResponse):
            self._receive_local(envelope)
            return ""
        conf_state = self.raft.conf_state
        members = conf_state.voters + conf_state.learners + conf_state.voters_outgoing
        if wire_of(envelope).kind.endswith("Resp") and envelope.sender not in members:
            return UNKNOWN_PEER
        last_index, forwarded = self.raft.last_index, self._forwarded()
        self.ask(lambda raft: raft.step(envelope))
        went_on = self.raft.last_index > last_index or self._forwarded() > forwarded
        return PROPOSAL_DROPPED if isinstance(envelope, ForwardProposal) and not went_on else ""

    def _forwarded(self) -> int:
        return sum(isinstance(message, ForwardProposal) for message in self.outbox.sends)

    def _receive_local(self, response: LocalResponse) -> None:
        if response.persisted:
            self._note_stable(response.wire)
            self._persisted(response.persisted)
        if response.applied:
            self._applied(response.applied)

    # Handling a Ready

    def _soft(self) -> SoftState:
        return SoftState(self.raft.leader, self.raft.role)

    def has_ready(self) -> bool:
        return self._soft() != self.soft or self.raft.hard_state != self.hard_state or bool(self.outbox)

    def handle_ready(self) -> tuple[str, list[Envelope]]:
        """Take the next Ready and, in the synchronous form, do everything it asks for.

        Returns how the Ready looks, and what leaves at once.
        """
        outbox, self.outbox = self.outbox, Outbox()
        ready = self._ready(outbox)
        sent = outbox.sends if self.asynchronous else outbox.sends + outbox.answers
        wires = [envelope_wire(envelope) for envelope in sent]
        if not self.asynchronous:
            self._perform(outbox)
        if self.asynchronous and (outbox.persists or outbox.answers):
            wires.append(self._queue_write(outbox, ready))
        if self.asynchronous and outbox.committed:
            wires.append(self._queue_apply(ready.committed))
        return format_ready(ready, wires), sent

    def _ready(self, outbox: Outbox) -> Ready:
        entries, snapshot = outbox.written()
        soft, hard = self.soft, self.hard_state
        self.soft, self.hard_state = self._soft(), self.raft.hard_state
        promised = (hard.term, hard.voted_for) != (self.hard_state.term, self.hard_state.voted_for)
        must_sync = promised or bool(entries)
        assert not must_sync or any(persist.must_sync for persist in outbox.persists), "nothing is synced"
        written = [persist.hard_state for persist in outbox.persists if persist.hard_state is not None]
        assert self.hard_state in (hard, *written[-1:]), f"{self.hard_state} is promised but not written"
        return Ready(
            None if soft == self.soft else self.soft,
            None if hard == self.hard_state else self.hard_state,
            must_sync,
            entries,
            snapshot,
            tuple(outbox.committed),
        )

    def _perform(self, outbox: Outbox) -> None:
        seqs = [self.write().seq for _ in outbox.persists]
        if outbox.committed:
            self._applied(outbox.committed[-1].index)
        if seqs:
            self.ask(lambda raft: raft.persisted(seqs[-1]))

    def process(self, thread: str) -> Work:
        """Let the thread finish its oldest work, and send its answers."""
        work = self.work[thread].popleft()
        seqs = [self.write().seq for _ in range(work.writes)]
        if seqs and not any(isinstance(response, LocalResponse) for response in work.responses):
            self._persisted(seqs[-1])
        return work

    def _queue_write(self, outbox: Outbox, ready: Ready) -> Wire:
        """Hand the writes to the append thread, and return the message that etcd would show."""
        hard, responses = ready.hard_state or HardState(), self._responses(outbox, ready.snapshot)
        wire = Wire(
            self.name,
            APPEND_THREAD,
            "MsgStorageAppend",
            hard.term,
            commit=hard.commit_index,
            vote=hard.voted_for,
            entries=ready.entries,
            snapshot=ready.snapshot,
        )
        self._unacknowledged += [persist.seq for persist in outbox.persists[-1:]]
        self.work[APPEND_THREAD].append(Work(wire, responses, len(outbox.persists)))
        return replace(wire, responses=tuple(map(envelope_wire, responses)))

    def _queue_apply(self, entries: tuple[Entry, ...]) -> Wire:
        """Hand the committed entries to the apply thread, and return the message that etcd would
        show."""
        wire = Wire(self.name, APPLY_THREAD, "MsgStorageApply", entries=entries)
        done = Wire(APPLY_THREAD, self.name, "MsgStorageApplyResp", entries=entries)
        response = LocalResponse(self.node_id, done, applied=entries[-1].index)
        self.work[APPLY_THREAD].append(Work(wire, (response,)))
        return replace(wire, responses=(done,))

    def _responses(self, outbox: Outbox, snapshot: SnapshotMeta | None) -> tuple[Envelope, ...]:
        """What is sent after the write. Each local response acknowledges the whole write."""
        seq = outbox.persists[-1].seq if outbox.persists else 0
        answers = tuple(
            replace(answer, persisted=seq) if isinstance(answer, LocalResponse) else answer
            for answer in outbox.answers
        )
        if self._unwritten is None and snapshot is None:
            return answers
        last = self.raft.last_index if self._unwritten is not None else 0
        log_term = self.raft.log.term_at(last) or 0 if last else 0
        kind, term = "MsgStorageAppendResp", self.raft.term
        wire = Wire(APPEND_THREAD, self.name, kind, term, log_term, last, snapshot=snapshot)
        return (*answers, LocalResponse(self.node_id, wire, persisted=seq))

    # What the disk and the state machine report

    def _note_stable(self, wire: Wire) -> None:
        """Track what etcd would call stable: its notation shows that."""
        known = self.raft.log.term_at(wire.index) == wire.log_term and wire.term == self.raft.term
        if wire.kind == "MsgStorageAppendResp" and wire.index and known and self._unwritten is not None:
            after = max(wire.index + 1, self._unwritten)
            self._unwritten = after if after <= self.raft.last_index else None

    def _persisted(self, seq: int) -> None:
        """Tell the core, unless an earlier write is still on its way: `persisted` is cumulative."""
        self._acknowledged.add(seq)
        reached = 0
        while self._unacknowledged and self._unacknowledged[0] in self._acknowledged:
            reached = self._unacknowledged.pop(0)
        if reached:
            self.ask(lambda raft: raft.persisted(reached))

    def _applied(self, index: int) -> None:
        """The state machine has applied `index`, and keeps its newest state as a snapshot."""
        self.raft.applied(index)
        meta = self.raft.applied_meta
        if meta is not None:
            self.latest_snapshot = meta
            self.raft.snapshot_made(meta, self.raft.first_index)
        self._collect()

    # What the core asks for

    def _collect(self) -> None:
        for effect in self.drain():
            self._take(effect)
        if self._install is not None and self.raft.applied_index >= self._offered:
            index, self._install = self._install, None
            self._applied(index)

    def _take(self, effect: Effect) -> None:
        match effect:
            case Send(message=message):
                self._take_message(message)
            case Persist():
                self._take_persist(effect)
            case Apply(entries=entries):
                self.outbox.committed += entries
                self._offered = entries[-1].index
            case InstallState(snapshot=snapshot):
                self._install = snapshot.index
            case Dropped(reason=reason):
                # A change that has to wait leaves an empty entry: etcd prints nothing.
                self._dropped = reason is not DropReason.CONFIG_PENDING
            case Fatal():
                raise AssertionError(f"{effect.invariant}: {effect.detail}")
            case _:
                pass  # these effects report changes, and a transcript shows only states

    def _take_message(self, message: Message) -> None:
        follows_write = isinstance(message, AppendResponse | VoteResponse)
        (self.outbox.answers if follows_write else self.outbox.sends).append(message)

    def _take_persist(self, persist: Persist) -> None:
        self.outbox.persists.append(persist)
        if persist.snapshot is not None:
            self._unwritten = None
        if persist.entries:
            first = persist.entries[0].index
            self._unwritten = first if self._unwritten is None else min(first, self._unwritten)
        if self.asynchronous:
            self.outbox.answers += self._own_answers(persist)
            self.outbox.answers += [send.message for send in persist.then]
        else:
            for send in persist.then:
                self._take_message(send.message)

    def _own_answers(self, persist: Persist) -> Iterator[Envelope]:
        """What etcd's node tells itself after the write: its own vote and acknowledgement."""
        hard, role = persist.hard_state, self.raft.role
        has_stood = hard is not None and hard.voted_for == self.node_id and hard.term > self._stood_in
        if role is Role.CANDIDATE and hard is not None and has_stood:
            self._stood_in = hard.term
            yield LocalResponse(self.node_id, Wire(self.name, self.name, "MsgVoteResp", hard.term))
        if role is Role.LEADER and persist.entries:
            last = persist.entries[-1].index
            done = Wire(self.name, self.name, "MsgAppResp", self.raft.term, 0, last)
            yield LocalResponse(self.node_id, done)
