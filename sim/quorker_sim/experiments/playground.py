"""Provides a simulated cluster that a person breaks by hand. The page in `docs/playground/` drives
it.

Each action becomes a fault or an operation at the current simulated time, and is also added to the
case. So the exported scenario repeats the session, and can be shrunk or explained like any other.
"""

from __future__ import annotations

from dataclasses import replace
from itertools import combinations
from typing import Any, Final

from quorker_sim.cases.case import Case, Fault, FaultKind, JobsKnobs, NetworkKnobs, Op, OpKind, RaftKnobs
from quorker_sim.cases.limits import check_case
from quorker_sim.cases.scenario import Scenario, dump
from quorker_sim.experiments.views import NodeView, view_of
from quorker_sim.runs.jobs_cluster import JobsCluster
from quorker_sim.stories.story import Kind, Story
from quorker_sim.world.kernel import MS
from quorker_sim.world.trace import Trace

SESSION_MS: Final = 300_000
"""A session ends after this much simulated time, because it keeps every event in memory."""
SHOWN_KINDS: Final = frozenset({Kind.ROLE, Kind.FAULT, Kind.FAULT_END, Kind.START, Kind.DECISION})
SHOWN_ROWS: Final = 16


class Playground:
    """Simulates members with a job store, each of which runs a worker. Time passes only in
    `advance`."""

    def __init__(self, seed: int = 1, members: int = 3) -> None:
        self.case = Case(
            seed=seed,
            voters=members,
            chaos_ns=SESSION_MS * MS,
            calm_ns=3_600_000 * MS,
            events_max=100_000_000,
            raft=RaftKnobs(election_ms=500, heartbeat_ms=100),
            network=NetworkKnobs(median_ns=20 * MS),
            jobs=JobsKnobs(
                clients=members,
                colocated=members,
                ttl_ms=4_000,
                retransmit_ms=500,
                stuck_ms=2_000,
                work_ms=2_000,
            ),
        )
        check_case(self.case, "playground")
        self.story = Story()
        self._cluster = JobsCluster(self.case, Trace(self.story))
        self._kernel = self._cluster.world.kernel
        self._last_action_ns = 0
        self._shown_events: list[str] = []
        self._cluster.start()

    def advance(self, ms: int) -> bool:
        """Let time pass, and return whether the session has time left. Raises `Violation`."""
        known = len(self.story.events)
        self._cluster.phase("chaos", min(ms * MS, self.case.chaos_ns - self._kernel.now))
        self._shown_events += [
            f"{event.at_ns / 1e9:7.2f} s  {event.lane} {event.text}"
            for event in self.story.events[known:]
            if event.kind in SHOWN_KINDS
        ]
        return self._kernel.now < self.case.chaos_ns

    def strike(self, kind: str, node: int, for_ms: int, amount: int = 0, peer: int = 0) -> None:
        """Start a fault now. The arguments are those of a fault in a scenario file."""
        fault = Fault(self._next_instant(), FaultKind(kind), for_ms * MS, node=node, amount=amount, peer=peer)
        self._adopt(replace(self.case, plan=(*self.case.plan, fault)))
        self._cluster.nemesis.schedule(fault)

    def enqueue(self, node: int) -> None:
        """Enqueue one job from the process of this member."""
        op = Op(self._next_instant(), OpKind.ENQUEUE, node, timeout=10)
        self._adopt(replace(self.case, ops=(*self.case.ops, op)))
        self._cluster.schedule(op)

    def scenario(self) -> str:
        """Return a scenario file that repeats the session so far, and then checks the recovery."""
        case = replace(self.case, chaos_ns=max(self._kernel.now, self._last_action_ns) + 1)
        return dump(Scenario("playground", case, "A session in the playground."))

    def view(self) -> dict[str, Any]:
        """Return what the page shows, as JSON data. Jobs come from the most up-to-date member."""
        members = [view_of(node) for node in self._cluster.nodes.values()]
        running = [member for member in members if member.store is not None]
        newest = max(running, key=lambda member: member.applied_index, default=None)
        is_up = self._cluster.world.network.is_up
        return {
            "seconds": self._kernel.now / 1e9,
            "members": [self._member_view(member) for member in members],
            "links": [{"ends": pair, "is_up": is_up(*pair)} for pair in combinations(self.case.nodes, 2)],
            "jobs": self._jobs_view(newest.id) if newest else [],
            "events": self._shown_events[-SHOWN_ROWS:],
        }

    def _member_view(self, member: NodeView) -> dict[str, Any]:
        return {
            "id": member.id,
            "role": "frozen" if member.is_paused else member.role,
            "term": member.term,
            "commit_index": member.commit_index,
            "log": [(entry.index, entry.term) for entry in member.log[-SHOWN_ROWS:]],
            "wall_ms": self._cluster.nodes[member.id].clock.wall_ms(self._kernel.now),
        }

    def _jobs_view(self, node_id: int) -> list[dict[str, Any]]:
        store = self._cluster.nodes[node_id].replica.store
        rows: list[dict[str, Any]] = []
        for job in sorted(store.jobs.values(), key=lambda job: job.id)[-SHOWN_ROWS:]:
            row: dict[str, Any] = {"id": job.id, "state": job.state, "deliveries": job.deliveries}
            if lease := store.leases.get(job.token):
                session = store.sessions[lease.session]
                row |= {"worker": session.name, "lease_ms": session.expires_lt - store.lt}
            rows.append(row)
        return rows

    def _next_instant(self) -> int:
        """Return a distinct time for each action, so that a replay keeps their order."""
        self._last_action_ns = max(self._kernel.now, self._last_action_ns) + 1
        return self._last_action_ns

    def _adopt(self, case: Case) -> None:
        check_case(case, "playground")
        self.case = case
