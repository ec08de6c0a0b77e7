"""Three members in memory with a perfect network, instant disks and a manual clock."""

from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from typing import Any

import pytest

from quorker_core.errors import QuorkerError
from quorker_core.jobs.commands.catalogue import Command
from quorker_core.jobs.store import JobStore
from quorker_core.member.deliveries import ClientMessage, Replies, RouteChanged, SendToClient
from quorker_core.member.effects import EntryApplied, Forward, LoadSnapshot, Refused, SaveSnapshot
from quorker_core.member.entry_work import ENTRY_WORK_MAX
from quorker_core.member.member import Member, RefuseForwarded, WaitOver
from quorker_core.member.replica import Replica, ReplicaConfig
from quorker_core.raft.config import DurableState, RaftConfig
from quorker_core.raft.effects import Persist, ReadFailed, ReadReady, Send
from quorker_core.raft.messages import ConfState, Entry, HardState, SnapshotMeta
from quorker_core.session import ClientSession, SessionConfig
from quorker_core.wire.requests import ProposeRefused

ELECTION_MS = 1000
HOUR_MS = 3_600_000


@dataclass
class Result:
    """The outcome of a command."""

    value: Any = None
    error: QuorkerError | None = None
    known: bool = False

    def resolve(self, value: Any, error: QuorkerError | None) -> None:
        self.value, self.error, self.known = value, error, True


@dataclass
class Cluster:
    replicas: dict[int, Replica] = field(default_factory=dict[int, Replica])
    members: dict[int, Member[int]] = field(default_factory=dict[int, Member[int]])  # the client is 0
    sessions: dict[int, ClientSession] = field(default_factory=dict[int, ClientSession])
    now_ms: int = 0
    wall_ms: dict[int, int] = field(default_factory=dict[int, int])
    cut: set[int] = field(default_factory=set[int])
    log: list[Entry] = field(default_factory=list[Entry])
    snapshots: dict[SnapshotMeta, list[bytes]] = field(default_factory=dict[SnapshotMeta, list[bytes]])
    refused: list[Refused] = field(default_factory=list[Refused])
    reads: list[ReadReady | ReadFailed] = field(default_factory=list[ReadReady | ReadFailed])
    save_snapshots: bool = True
    on_applied: Callable[[int, EntryApplied], None] = lambda node, effect: None

    def add(
        self,
        node: int,
        durable: DurableState,
        config: ReplicaConfig,
        store: JobStore | None = None,
        start: Callable[..., Replica] = Replica.start,
    ) -> None:
        self.wall_ms[node] = 1_700_000_000_000
        self.replicas[node] = start(config, durable, store or JobStore(), self.now_ms, self.wall_ms[node])
        self.members[node] = Member(self.replicas[node])
        self.sessions[node] = ClientSession(SessionConfig(f"n{node}"), nonce=node * 1000 + 7)

    def settle(self) -> None:
        while [node for node in self.replicas if self._step(node)]:
            pass

    def _step(self, node: int) -> bool:
        replica, session = self.replicas[node], self.sessions[node]
        group = session.take_group()
        if group is not None:
            self.members[node].submit(0, group)
        effects = self.members[node].drain()
        lane = [effect for effect in effects if isinstance(effect, Persist)]
        for effect in effects:
            if not isinstance(effect, Persist):
                self._perform(node, effect)
        for persist in lane:
            for send in persist.then:
                self._send(node, send)
            replica.persisted(persist.seq)
        return group is not None or bool(effects)

    def _perform(self, node: int, effect: Any) -> None:
        match effect:
            case Send():
                self._send(node, effect)
            case Forward(to, group):
                if not self.cut & {node, to}:
                    self.replicas[to].submit(group, node)
            case EntryApplied():
                self.on_applied(node, effect)
            case SendToClient(_, said):
                self._hear(self.sessions[node], said)
            case RefuseForwarded(to, refused):
                self.members[to].on_refused(refused)
            case WaitOver(wait):
                wait.done()
            case Refused():
                self.refused.append(effect)
            case ReadReady() | ReadFailed():
                self.reads.append(effect)
            case SaveSnapshot(meta, view) if self.save_snapshots:
                self.snapshots[meta] = list(view.chunks())
                self.replicas[node].snapshot_saved(meta)
            case LoadSnapshot(meta):
                self.replicas[node].snapshot_loaded(meta, JobStore.restore(self.snapshots[meta]))
            case _:
                pass

    def _send(self, node: int, send: Send) -> None:
        if not self.cut & {node, send.to}:
            self.replicas[send.to].receive(send.message)

    def _hear(self, session: ClientSession, said: ClientMessage) -> None:
        match said:
            case Replies(replies):
                for session_id, seq, reply in replies:
                    if not session_id:
                        session.on_opened(reply[1])
                    elif session_id == session.session_id:
                        session.on_reply(seq, reply)
            case ProposeRefused():
                session.on_refused(said.seqs, said.retry_after_ms, said.reason, said.leader)
            case RouteChanged():
                session.on_route_changed()
            case _:
                pass

    def advance(self, ms: int, step: int = 10) -> None:
        for _ in range(0, ms, step):
            self.now_ms += step
            for node, replica in self.replicas.items():
                self.wall_ms[node] += step
                replica.tick(self.now_ms, self.wall_ms[node])
                self.sessions[node].tick(self.now_ms)
            self.settle()

    def elect(self, node: int) -> None:
        self.replicas[node].raft.campaign()
        self.settle()

    def open_sessions(self) -> None:
        for session in self.sessions.values():
            session.open(self.now_ms)
        self.settle()

    def submit(self, node: int, command: Command, patience_ms: int = HOUR_MS) -> Result:
        result = Result()
        self.sessions[node].submit(command, self.now_ms, self.now_ms + patience_ms, result.resolve)
        self.settle()
        return result


def start_of(*voters: int) -> DurableState:
    return DurableState(HardState(1, 0, 1), SnapshotMeta(1, 1, ConfState(voters)))


def config_of(node: int, **changes: Any) -> ReplicaConfig:
    raft = RaftConfig(node, election_timeout=ELECTION_MS, heartbeat_interval=100, seed=node)
    return ReplicaConfig(raft, entry_work_max=ENTRY_WORK_MAX, **changes)


@pytest.fixture
def unstarted() -> Cluster:
    """Three members with empty logs, before their first election."""
    made = Cluster()
    for node in (1, 2, 3):
        made.add(node, start_of(1, 2, 3), config_of(node))
    return made


@pytest.fixture
def cluster(unstarted: Cluster) -> Iterator[Cluster]:
    """Three members, node 1 leads, every node has an open session."""
    made = unstarted
    made.elect(1)
    made.open_sessions()
    yield made
    stores = [replica.store for node, replica in made.replicas.items() if node not in made.cut]
    last = max(store.applied_index for store in stores)
    assert len({store.digest() for store in stores if store.applied_index == last}) == 1


@pytest.fixture
def lone() -> Cluster:
    """Return a single member, which leads. In a larger cluster it would claim its digest every
    second entry."""
    made = Cluster()
    made.add(1, start_of(1), config_of(1, claim_every_entries=2))
    made.elect(1)
    made.open_sessions()
    return made
