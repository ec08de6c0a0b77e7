"""Runs members with a job store, and clients that enqueue jobs, take locks and work.

At the end each member must serve a client, all jobs must end, and all stores must be equal.
"""

from collections.abc import Hashable, Mapping
from typing import Final

from simpy.events import ProcessGenerator

from quorker_core.jobs.commands.batch import decode_entry
from quorker_core.jobs.commands.catalogue import RemoveRecurring, SetQueuePaused, SetRule, SetServerPaused
from quorker_core.jobs.records.jobs import Job
from quorker_core.jobs.records.lifecycle import DELETED, QUARANTINED
from quorker_core.jobs.store import JobStore
from quorker_core.member.log_time import batch_in, founding_in, level_in
from quorker_core.raft.messages import NodeId
from quorker_sim.cases.devices import FASTEST_PPM
from quorker_sim.cases.faults import FaultKind
from quorker_sim.cluster.cases.operations import Op
from quorker_sim.cluster.cases.subjects import JobsOnCore
from quorker_sim.cluster.stories.facts import facts_of
from quorker_sim.core_engine.members.driver import leader_of
from quorker_sim.core_engine.members.member_node import MAINTENANCE_MS
from quorker_sim.core_engine.members.membership import check_addresses
from quorker_sim.core_engine.members.world import SimWorld
from quorker_sim.core_engine.oracles.memory import has_backlog, weigh_at_rest, weigh_client
from quorker_sim.core_engine.with_clients import ClientCluster
from quorker_sim.disks.record_disk import DurableLog, SimDisk
from quorker_sim.oracles.applied_entries import JobOracles, Order
from quorker_sim.oracles.lease_times import fastest_ppm, pace_of
from quorker_sim.oracles.overlapping_holders import Beliefs
from quorker_sim.sans_io.faults import Strike
from quorker_sim.sans_io.nodes_run import Recovery
from quorker_sim.workloads.jobs_on_core.client import SimClient
from quorker_sim.workloads.jobs_on_core.durable_client import DurableClient
from quorker_sim.workloads.jobs_on_core.node import ReplicaNode
from quorker_sim.workloads.jobs_on_core.upgrades import (
    Builds,
    UpgradableNode,
    has_upgrades,
    install_version,
    owed_raise,
)
from quorker_sim.world.clock import EPOCH_MS, NodeClock
from quorker_sim.world.phrases import format_members, listed
from quorker_sim.world.randomness import Stream
from quorker_sim.world.units import MS
from quorker_sim.world.violation import About, Violation

POLL_MS = 50
JUDGED_NS: Final = 8_000 * MS  # for this long, the recovery phase checks that no job starts late


class JobsCluster(ClientCluster[ReplicaNode, SimClient]):
    """Runs members with a job store and their clients, which are numbered from 1."""

    def prepare(self) -> None:
        super().prepare()
        case = self.case.of(JobsOnCore)
        pace = pace_of(case, MAINTENANCE_MS, case.subject.raft)
        lost_max = self.knobs.max_lost_deliveries
        self.jobs = JobOracles(self.world.oracles, fastest_ppm(case), pace, lost_max)
        self.jobs.compares_entries = self.knobs.compare_entries
        if self.knobs.max_bytes:
            self.jobs.check_byte_limit()
        if self.knobs.durable_jobs:
            self.jobs.model = None  # The reference model does not know durable jobs.
        if self.knobs.compare_entries or self.knobs.durable_jobs:
            self.jobs.check_in_general(self.case.seed)
        self.beliefs = Beliefs(self.world)
        self.jobs.on_revoked = self.beliefs.revoke
        self.jobs.on_lease_expired = self._on_lease_expired
        story = self.world.trace.story
        if story is not None:
            self.jobs.on_event = story.decide
            facts_of(story).orders = self.jobs.orders
            facts_of(story).begin_log(self.jobs.store)
        self._builds = Builds() if has_upgrades(self.case.of(JobsOnCore)) else None

    def node(self, node_id: NodeId, clock: NodeClock, disk: SimDisk) -> ReplicaNode:
        if self._builds is not None:
            return UpgradableNode(self.world, node_id, clock, disk, self.jobs, self._builds)
        return ReplicaNode(self.world, node_id, clock, disk, self.jobs)

    def _on_lease_expired(self, session_id: int) -> None:
        """Record for coverage that a lease expired while its holder was alive and not paused, as
        happens in a partition."""
        holders = [client for client in self.clients.values() if client.session.session_id == session_id]
        if any(holder.alive and not holder.paused for holder in holders):
            self.world.note("lease expired while its holder was alive")

    def client(self, number: int, clock: NodeClock, home: ReplicaNode | None) -> SimClient:
        client_class = DurableClient if self.knobs.durable_jobs else SimClient
        return client_class(number, clock, self._dialer, self.jobs, self.beliefs, home)

    def perform(self, op: Op) -> None:
        client = self.clients.get(op.node)
        if client is not None:
            client.perform(op)

    # ------------------------------------------------------------------ faults

    def strikes(self) -> Mapping[FaultKind, Strike]:
        return {**super().strikes(), FaultKind.UPGRADE: install_version, FaultKind.DOWNGRADE: install_version}

    def job_holder(self) -> int:
        return self.beliefs.job_holder()

    def _jump(self, clock: NodeClock, by_ms: int) -> None:
        if by_ms < 0 and self.jobs.are_running:
            self.world.note("clock set back while jobs run")
        super()._jump(clock, by_ms)

    # ------------------------------------------------------------------ the end

    def recovery(self, core: list[NodeId]) -> Recovery:
        if self.judges_lateness:
            self._set_walls_to(EPOCH_MS + self.world.kernel.now // MS)
        else:
            self.set_walls()
        self.lift_limits()
        for node_id in core:
            if isinstance(node := self.nodes[node_id], UpgradableNode):
                node.install(node.newest, crash=True)
        for client in self.clients.values():
            self.revive(client)
            if client.alive and client.declares_tasks:  # jobs may wait for a worker with their task
                client.subscribe()
        return JobsRecovery(self, core)

    @property
    def judges_lateness(self) -> bool:
        """Return whether all wall clocks are right when the recovery phase begins."""
        return any(fault.kind is FaultKind.CLOCK_WRONG_FOR_GOOD for fault in self.case.plan)

    def _set_walls_to(self, wall_ms: int) -> None:
        for node in self.nodes.values():
            node.clock.jump_wall(wall_ms - node.clock.wall_ms(self.world.kernel.now))

    def set_walls(self) -> None:
        """Sets all wall clocks to the latest time that anybody waits for, so that all jobs end."""
        now = self.world.kernel.now
        latest = max(
            [
                self.jobs.latest_due_wt,
                *(node.clock.wall_ms(now) for node in self.nodes.values()),
                *(node.replica.clock.wt for node in self.nodes.values() if node.raft is not None),
                *(
                    decode_entry(batch).wt
                    for entry in self.world.oracles.uncommitted()
                    if (batch := batch_in(entry))
                ),
            ]
        )
        self._set_walls_to(latest)

    def scan(self) -> None:
        """Check the disks: after a power cut, the disks alone must return every acknowledged job
        [D1]. Then let all times to live expire, if the case asks for that."""
        commit_index = self.world.oracles.commit_index
        committed = self.world.oracles.committed
        term = committed[-1].term if committed else 1
        disks = {
            what_it_applies(node.disk.durable, commit_index): node.disk.durable
            for node in self.nodes.values()
        }
        stores = [
            store for each in disks.values() if (store := recovered(each, commit_index, term)) is not None
        ]
        if not stores:
            raise Violation(
                "acknowledged is not lost [D1]",
                f"no member can recover the committed entry {commit_index} from its disk after a power cut",
                entry=commit_index,
            )
        for store in stores:
            self.jobs.scan(store)
        self.jobs.finish()
        if self.knobs.expire_all:
            self.jobs.expire_all(Stream(self.case.seed, "expiry"))


def what_it_applies(durable: DurableLog, commit_index: int) -> Hashable:
    """Return a key that is equal for disks from which the same store is recovered."""
    entries = [
        (entry.index, entry.term, entry.data) for entry in durable.entries if entry.index <= commit_index
    ]
    return durable.snapshot, durable.state, *entries


def recovered(durable: DurableLog, commit_index: int, term: int) -> JobStore | None:
    """Return the store on this disk, or None if it lacks the last committed entry. An entry of
    another `term` at that index came from a deposed leader."""
    if durable.snapshot.index > commit_index or not durable.holds(commit_index, term):
        return None
    store = JobStore.restore([durable.state]) if durable.state else JobStore()
    store.history.assume_empty()
    reached = durable.snapshot.index
    for entry in durable.entries:
        if reached < entry.index <= commit_index:
            reached = entry.index
            if batch := batch_in(entry):
                store.apply(entry.index, batch)
            elif level := level_in(entry):
                store.raise_level(entry.index, level, founding_in(entry))
    return store if reached == commit_index else None


def is_expired(job: Job) -> bool:
    """Return whether the job was not started in time."""
    return job.current is not None and job.state == DELETED and job.current.reason.startswith("expired")


class JobsRecovery:
    """Watches the recovery phase, which ends when each member has served its own client, all jobs
    have finished and the stores are equal."""

    def __init__(self, cluster: JobsCluster, core: list[NodeId]) -> None:
        self._cluster = cluster
        self._world: SimWorld = cluster.world
        self._nodes = {node_id: cluster.nodes[node_id] for node_id in core}
        # By node id and the incarnation of the node's client.
        self._probes: dict[tuple[NodeId, int], Order] = {}
        self._clients: dict[NodeId, SimClient] = {}
        self._read: set[NodeId] = set()
        self._contexts = 1 << 40
        self._why = "a leader"
        self._stuck = About()  # what `_why` names
        self._since_wt = self._wall_ms()
        self._judged_until_ns = self._world.kernel.now + JUDGED_NS if cluster.judges_lateness else 0
        self._at_rest_ns = self._world.kernel.now + self._resend_ns()
        for node in self._nodes.values():
            node.on_read = lambda node_id, _: self._read.add(node_id)

    def _resend_ns(self) -> int:
        """Return the time in which each lost request is sent again and answered, on the slowest
        clock. A follower repeats a read at the first heartbeat after an election timeout."""
        raft = self._world.subject.raft
        due_ms = max(raft.election_ms + raft.heartbeat_ms, self._cluster.knobs.retransmit_ms)
        return due_ms * MS * 10**6 // (10**6 - FASTEST_PPM) + POLL_MS * MS

    def watch(self) -> ProcessGenerator:
        kernel = self._world.kernel
        yield kernel.timeout(POLL_MS * MS)
        while self._judged_until_ns:
            self._judge_lateness()
            yield kernel.timeout(POLL_MS * MS)
        while (leader := self._recovered_leader()) is None:
            yield kernel.timeout(POLL_MS * MS)
        self._check_store(leader)

    def verdict(self) -> Violation:
        problem = f"the cluster does not recover after all faults ended, and still waits for {self._why}"
        if self._stuck and "who" not in self._stuck:
            return Violation("liveness", problem, **self._stuck)
        shown = ", ".join(
            f"n{node.id} is {f'{node.raft.role.value} at entry {node.applied_index}' if node.raft else 'down'}"
            for node in self._nodes.values()
        )
        about = self._stuck or About(who=[f"n{node}" for node in self._nodes])
        return Violation("liveness", f"{problem}; {shown}", **about)

    def _blame(self, nodes: list[NodeId]) -> str:
        """Note that the recovery waits for these members, and return their names."""
        self._stuck = About(who=[f"n{node}" for node in nodes])
        return format_members(nodes)

    def _wall_ms(self) -> int:
        return max(node.clock.wall_ms(self._world.kernel.now) for node in self._nodes.values())

    def _judge_lateness(self) -> None:
        """Check for overdue jobs while the clocks are right. Then set the clocks to the time for
        which the last job waits."""
        now = self._world.kernel.now
        punctual = self._cluster.jobs.punctual
        leader = leader_of(self._nodes)
        if leader is not None and leader.raft is not None and leader.replica.has_applied_own_term:
            punctual.check(now, leader.raft.term, leader.replica.store)
        if now >= self._judged_until_ns:
            self._judged_until_ns = 0
            self._cluster.set_walls()
            self._since_wt = self._wall_ms()
            if punctual.judged:
                self._world.note("lateness judged after clocks were wrong")

    def _recovered_leader(self) -> ReplicaNode | None:
        """Return the leader if the cluster has nothing left to do."""
        leader = leader_of(self._nodes)
        if leader is None or leader.raft is None:
            return None
        members = self._cluster.settle_members(leader, self._nodes.values())
        self._stuck = About()
        self._why = self._owed(leader, members)
        return None if self._why else leader

    def _check_store(self, leader: ReplicaNode) -> None:
        check_addresses(leader.replica)
        self._cluster.jobs.compare(leader.replica.store)
        self._cluster.jobs.scan(leader.replica.store)
        if any(job.state == QUARANTINED for job in leader.replica.store.jobs.values()):
            self._world.note("job quarantined")
        if any(is_expired(job) for job in leader.replica.store.jobs.values()):
            self._world.note("job expired")

    def _owed(self, leader: ReplicaNode, members: list[ReplicaNode]) -> str:
        """Return the first thing that the cluster still has to do, or ""."""
        unread = [node for node in members if node.id not in self._read]
        for node in unread:
            self._contexts += 1
            node.read(self._contexts)
        if unread:
            return f"reads through {self._blame([node.id for node in unread])}"
        unserved = [node.id for node in members if not self._is_served(node)]
        if unserved:
            return f"answers to the clients of {self._blame(unserved)}"
        recurring = self._recurring(leader)
        if recurring:
            return recurring
        unfinished = self._cluster.jobs.unfinished(leader.replica.store)
        if unfinished:
            self._open_queues(leader)
            states = dict([*unfinished.items()][:3])
            self._stuck = About(job=states)
            return listed([f"{job} ({state})" for job, state in states.items()]) + " to finish"
        locks = sorted(
            resource
            for session in leader.replica.store.sessions.values()
            for resource in (*session.locks.values(), *session.waits.values())
        )
        if locks:
            self._stuck = About(lock=locks[:5])
            return f"the release of the lock on {listed(locks[:5])}, which no client wants any more"
        if fetching := [f"c{client.id}" for client in self._cluster.clients.values() if client.fetches]:
            self._stuck = About(who=fetching)
            return f"the fetches of {listed(fetching)} to end"
        behind = [node.id for node in members if node.applied_index != self._world.oracles.commit_index]
        if behind or any(node.replica.loading for node in members):
            return f"{self._blame(behind) if behind else 'a member'} to catch up"
        learners = [node.id for node in members if node.id in leader.awaiting_vote]
        if learners and not self._world.subject.dead_in_calm:  # a dead voter may prevent the promotion
            return f"the promotion of {self._blame(learners)} to voters"
        if not self._world.subject.dead_in_calm and (owed := owed_raise(leader)):
            return owed
        silent = [node.id for node in members if node.raft is not None and node.raft.rejoining is not None]
        if silent:
            return f"{self._blame(silent)} to rejoin"
        owing = [node.id for node in members if node.owes_an_answer]
        # Only cases with `compare_entries` wait for this, so that the digests of other runs stay
        # the same.
        if owing and self._cluster.jobs.compares_entries:
            return f"answers to callers that wait at {self._blame(owing)}"
        sessions = [client.session for client in self._clients.values()]
        is_at_rest = self._world.kernel.now >= self._at_rest_ns
        if not is_at_rest and has_backlog([node.replica for node in members], sessions):
            return "requests that are not due to be sent again yet"
        for node in members:
            weigh_at_rest(node.id, node.replica)
            self._cluster.jobs.on_state(node.id, node.replica.store.applied_index, node.replica.store)
            self._cluster.jobs.check_invariants(node.id, node.replica.store)
        for client in self._clients.values():
            weigh_client(client.id, client.session)
        return ""

    def _recurring(self, leader: ReplicaNode) -> str:
        """Return which schedules must still fire or be removed, or "". Once all have fired, remove
        them, so that they create no more jobs."""
        wall_ms = leader.clock.wall_ms(self._world.kernel.now)
        owed = self._cluster.jobs.schedules.owed(wall_ms, self._since_wt)
        if owed:
            self._stuck = About(key=owed)
            return f"the recurring jobs {listed(owed)} to fire"
        client = next(iter(self._clients.values()))
        left = list(leader.replica.store.recurring)
        for name in left:
            client.submit(RemoveRecurring(name), POLL_MS)
            self._stuck = About(key=left)
        return f"the recurring jobs {listed(left)} to be removed" if left else ""

    def _open_queues(self, leader: ReplicaNode) -> None:
        """Resume all paused queues, workers and limits. This is repeated, because a late copy of an
        old command may pause them again."""
        client = next(iter(self._clients.values()))
        for queue in leader.replica.store.queues.values():
            if queue.paused:
                client.submit(SetQueuePaused(queue.name, paused=False), POLL_MS)
        for name in leader.replica.store.paused_workers:
            client.submit(SetServerPaused(name, paused=False), POLL_MS)
        for (name,) in leader.replica.store.run_rules.paused:
            client.submit(SetRule("limit", name, paused=False), POLL_MS)

    def _is_served(self, node: ReplicaNode) -> bool:
        client = self._clients.get(node.id)
        if client is None:
            client = self._clients[node.id] = self._cluster.hire_probe(node)
            client.calm = True
            self._cluster.clients[client.id] = client
        # A restarted client has lost its probe request, so each incarnation sends its own.
        process = node.id, client.incarnation
        order = self._probes.get(process)
        if order is None or order.fate not in ("asked", "acknowledged"):
            self._probes[process] = client.probe()
            return False
        return order.fate == "acknowledged"
