"""Simulates members of different versions in one cluster, and upgrades and downgrades them during
the run.

All members run the same code, so a build differs only in the highest level that it supports, and in
the lowest level that it serves. Oracles check that no member gets anything above the first, and
appends no command below the second. Members connect by the real rule, `PeerIdentity.can_share_log`.
This module stands in for `quorker_transport.member.start`.

By default, all builds serve the level of the first build, so an upgrade waits for all members, as
the upgrade to the next level will. With `serves_from`, upgraded members raise an old log at once.
"""

from dataclasses import replace
from typing import Final, cast

from quorker_core.errors import ConfigurationError
from quorker_core.jobs.commands.bounds import FIRST_LEVEL
from quorker_core.jobs.levels import level_of
from quorker_core.member import upgrade
from quorker_core.member.effects import LevelNeeded
from quorker_core.member.log_time import batch_in, founding_in, level_in
from quorker_core.member.replica import ReplicaConfig
from quorker_core.raft import effects as e
from quorker_core.raft import membership
from quorker_core.raft.confchange import ChangeKind
from quorker_core.raft.core import Raft
from quorker_core.raft.messages import LEVEL, AppendEntries, Entry, InstallSnapshot, NodeId
from quorker_core.wire.handshake import PeerIdentity
from quorker_core.wire.requests import ProposeRefused
from quorker_sim.cases.case import Case
from quorker_sim.cases.faults import Fault, FaultKind, Point
from quorker_sim.cluster.cases.knobs import lowest_served
from quorker_sim.cluster.cases.subjects import WithClients
from quorker_sim.cluster.cases.variants import changes_versions
from quorker_sim.cluster.stories.words import Forwarded
from quorker_sim.core_engine.members.driver import Performers, SimMember
from quorker_sim.core_engine.members.world import SimWorld
from quorker_sim.disks.record_disk import SimDisk
from quorker_sim.oracles.applied_entries import JobOracles
from quorker_sim.sans_io.faults import End, missed
from quorker_sim.sans_io.links import Delivery
from quorker_sim.workloads.jobs_on_core.levels import Levels
from quorker_sim.workloads.jobs_on_core.node import ReplicaNode
from quorker_sim.world.clock import NodeClock
from quorker_sim.world.kernel import Callback
from quorker_sim.world.units import MS

RAISE_AFTER_MS: Final = 100
FIRST_ENTRY: Final = 2  # the first snapshot of a cluster is at index 1
HANDSHAKE_NS: Final = 10 * MS  # the interval at which a member checks its connections
REFUSED_NS: Final = 20 * MS  # the time to install a build that can open the disk


def has_upgrades(case: Case[WithClients]) -> bool:
    """Return whether the members' format level can rise."""
    return case.subject.jobs.supports > FIRST_LEVEL or changes_versions(case)


def wait_before_raise_ms(case: Case) -> int:
    """Return how long leaders wait before they raise the format level.

    A new cluster must not wait at all, and a short wait would hide that it does. So it gets the
    wait of production, which outlasts the recovery phase.
    """
    return RAISE_AFTER_MS if changes_versions(case) else upgrade.RAISE_AFTER_MS


class Builds:
    """Holds the identity and the format levels that each running member announces when it
    connects."""

    def __init__(self) -> None:
        self.parties: dict[NodeId, PeerIdentity] = {}
        self.levels = Levels()


class UpgradableNode(ReplicaNode):
    """Simulates a member whose software build can be replaced. `supports` is the highest format
    level that its current process supports, and `installed` is that of its next process. An upgrade
    installs the level `newest`, and a downgrade the level `oldest`."""

    def __init__(
        self,
        world: SimWorld,
        node_id: NodeId,
        clock: NodeClock,
        disk: SimDisk,
        jobs: JobOracles,
        builds: Builds,
    ) -> None:
        super().__init__(world, node_id, clock, disk, jobs)
        self.supports: int = self.knobs.supports
        self.installed: int = self.supports
        self.newest: int = max(self.supports, self.knobs.upgrades_to if changes_versions(world.case) else 0)
        self.oldest = min(self.supports, self.newest - 1)
        self._parties = builds.parties
        self._levels = builds.levels
        self._connected: dict[NodeId, tuple[int, int]] = {}  # each peer's incarnation and format level

    def performers(self) -> Performers:
        return {**super().performers(), LevelNeeded: self._need_level}

    # ------------------------------------------------------------------ life and death

    def start(self) -> None:
        self.supports = self.disk.supports = self.installed
        try:
            super().start()
        except ConfigurationError:
            self.world.note("older version refused by its disk")
            self.installed = self.disk.supports = self.newest
            self.world.kernel.after(REFUSED_NS, self._restart, self.incarnation)

    @property
    def _serves_from(self) -> int:
        return lowest_served(self.knobs, self.supports)

    def _config(self) -> ReplicaConfig:
        return replace(super()._config(), serves_from=self._serves_from)

    def boot(self) -> Raft:
        raft = super().boot()
        self._levels.on_read(self.id, self.supports, self.replica.level, "a disk")
        raising = upgrade.Upgrade(self.replica, self.supports, wait_before_raise_ms(self.world.case))
        self.member = self.member_class(self.replica, raising)
        self._parties[self.id] = PeerIdentity(
            node_id=self.id,
            incarnation=self.incarnation,
            state_machine=self.disk.level,
            supports=self.supports,
        )
        if self.supports < self.newest:  # messages for the previous build may need a higher level
            self.world.network.reset([(other, self.id) for other in self.world.case.nodes])
        self.world.kernel.after(HANDSHAKE_NS, self._handshake, self.incarnation)
        return raft

    def forget(self) -> None:
        super().forget()
        del self._parties[self.id]
        self._connected.clear()

    def install(self, supports: int, *, crash: bool) -> bool:
        """Restart the member with a build that supports format levels up to `supports`. Return
        False if that build is already installed."""
        if self.installed == supports:
            return False
        self.installed = supports
        if self.raft is not None:
            (self.crash if crash else self.stop)(MS)
        return True

    # ------------------------------------------------------------------ other members

    def _can_reach(self, peer: NodeId) -> bool:
        """Return whether this member and `peer` accept each other's format level. A stopped member
        refuses nobody."""
        other = self._parties.get(peer)
        return other is None or other.can_share_log(self._parties[self.id])

    @property
    def connected(self) -> list[NodeId]:
        return [peer for peer in super().connected if self._can_reach(peer)]

    def _handshake(self, call: Callback) -> None:
        """Tells the member which connections began or ended."""
        if call.payload != self.incarnation:
            return
        self.world.kernel.after(HANDSHAKE_NS, self._handshake, self.incarnation)
        parties = {peer: self._parties[peer] for peer in self.connected}
        standing = {peer: (party.incarnation, party.supports) for peer, party in parties.items()}
        if standing != self._connected:
            self.ask(lambda _: self._reconnect(standing))

    def _reconnect(self, standing: dict[NodeId, tuple[int, int]]) -> None:
        for peer in [peer for peer, known in self._connected.items() if standing.get(peer) != known]:
            self._disconnect(peer)
        for peer in [peer for peer in standing if peer not in self._connected]:
            self._connected[peer] = standing[peer]
            self.member.peer_connected(peer, standing[peer][1])

    def _disconnect(self, peer: NodeId) -> None:
        self._connected.pop(peer, None)
        self.lose(peer)

    def on_connection_lost(self, peer: NodeId) -> None:
        self.later(MS, lambda _: self._disconnect(peer))

    def _transmit(self, effect: e.Send) -> None:
        if self._can_reach(effect.to):
            super()._transmit(effect)
        elif type(effect.message) is InstallSnapshot:
            self.later(MS, lambda raft: raft.snapshot_status(effect.to, False))

    def _send_to_member(self, to: NodeId, message: Forwarded | ProposeRefused) -> None:
        if self._can_reach(to):
            super()._send_to_member(to, message)

    # ------------------------------------------------------------------ levels

    def _need_level(self, effect: LevelNeeded) -> None:
        """Record that the disk needs a higher format level. Older builds can then neither open this
        disk nor stay connected."""
        self._levels.on_read(self.id, self.supports, effect.level, "something")
        self.disk.need_level(effect.level)
        if self.raft is None:
            return
        self._parties[self.id] = replace(self._parties[self.id], state_machine=effect.level)
        for peer in self._connected:
            if not self._can_reach(peer):
                self.world.note("older version disconnected")
                self.on_connection_lost(peer)

    def deliver(self, item: Delivery) -> None:
        if self.raft is not None and not self.paused:
            message, state = item
            if type(message) is InstallSnapshot:
                level = level_of(state)
                self._levels.on_read(self.id, self.supports, level, "a snapshot")
                self.replica.need_level(level)
            elif type(message) is AppendEntries:
                level = max(map(level_in, message.entries), default=0)
                self._levels.on_read(self.id, self.supports, level, "an entry")
        super().deliver(item)

    def _persist(self, record: e.Persist) -> None:
        for entry in record.entries:
            if self.replica.is_leader and entry.term == self.replica.raft.term:
                self._judge_appended(entry)
        super()._persist(record)
        if self.raft is not None and any(map(level_in, record.entries)) and self.replica.store.wt:
            self.reaches(Point.RAISE_ISSUED)

    def _judge_appended(self, entry: Entry) -> None:
        if entry.kind is LEVEL:
            self._judge_raise(entry)
        elif batch_in(entry):
            lowest = self._serves_from if changes_versions(self.world.case) else self.supports
            self._levels.on_commands(self.id, entry.index, self.replica.store.level, lowest)

    def _judge_raise(self, entry: Entry) -> None:
        raft = self.replica.raft
        self.world.note("level raised")
        members = {*raft.configuration.members()}
        for before in raft.log.entries(raft.applied_index + 1, entry.index):
            change = membership.decode(before)
            if change is not None:
                members |= {step.node_id for step in change.changes if step.kind is not ChangeKind.REMOVE}
        connected = {peer: supports for peer, (_, supports) in self._connected.items()}
        if self.replica.store.level == FIRST_LEVEL and not self.replica.store.wt:
            members &= connected.keys()  # A new cluster waits for nobody.
        if level_in(entry) > self._serves_from:
            self._levels.on_raise(level_in(entry), members, {**connected, self.id: self.supports})
        elif self.replica.store.wt:
            self.world.note("old log raised at once")
        if self.replica.store.level == FIRST_LEVEL:
            self._levels.on_founding(founding_in(entry))
            if not changes_versions(self.world.case) and raft.log.term_at(FIRST_ENTRY) != raft.term:
                self.world.note("level raised by a later leader")

    def work(self) -> bool:
        self._levels.on_state(self.id, self.replica.store)
        return super().work()


# ---------------------------------------------------------------------- operators


def install_version(member: SimMember, fault: Fault) -> End | None:
    """Perform an `upgrade` or `downgrade` fault, which installs another version on a member."""
    node = cast("UpgradableNode", member)
    supports = node.newest if fault.kind is FaultKind.UPGRADE else node.oldest
    return None if node.install(supports, crash=fault.amount > 0) else missed


def owed_raise(leader: ReplicaNode) -> str:
    """Return why the leader has not raised the format level although all members support the next
    one, or "".

    Without PreVote and CheckQuorum, which real members always use, the result is "": a removed
    member could then depose each leader before that leader raises the level.
    """
    if not isinstance(leader, UpgradableNode) or not leader.member.upgrade.is_pending:
        return ""
    if not (leader.world.subject.raft.pre_vote and leader.world.subject.raft.check_quorum):
        return ""
    delay = "the leader waits as after an upgrade" if leader.member.upgrade.waits_ms() else "it is time"
    return f"the next level: {leader.member.upgrade.obstacle() or delay}"
