"""Checks that a healthy cluster keeps its leader and replaces a broken one [A1, A2].

These steps end the runs whose case is `steady`. First one follower is cut off, deaf or mute for
several election timeouts: the leader and its term must stay. Then the leader's disk stalls, the
next leader is deaf, and the one after that crashes: each must be replaced in time. With a job store
a leader's disk also fills up, and a leader is stopped, which must hand over before any election
timeout.
"""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Final

import simpy
from simpy.events import ProcessGenerator

from quorker_core.raft.messages import NodeId
from quorker_sim.cases.devices import NetworkKnobs
from quorker_sim.cluster.cases.promised_times import SUCCESSION_TIMEOUTS
from quorker_sim.cluster.cases.subjects import JobsOnCore
from quorker_sim.core_engine.members.driver import SimMember, leader_of
from quorker_sim.core_engine.members.world import SimWorld
from quorker_sim.stories.events import NEMESIS, EventKind
from quorker_sim.world.phrases import counted, format_duration
from quorker_sim.world.randomness import Stream
from quorker_sim.world.text import fill, member
from quorker_sim.world.units import MS
from quorker_sim.world.violation import Violation

LONGEST: Final = 2.2  # A member waits for up to two election timeouts, on a clock that may be 10% slow.
AWAY: Final = 4  # This and the next three constants are numbers of such waits.
SETTLES: Final = 3
HANDOVER: Final = 3  # one timeout to notice the stalled disk, and two to elect a successor
SUCCESSION: Final = round(SUCCESSION_TIMEOUTS / LONGEST)  # votes may split a few times
SUCCEEDED: Final = "leader succeeded in a steady cluster"
# With a constant latency, all members get a leader's message at the same time.
EVEN: Final = NetworkKnobs(latency="constant", median_ns=3 * MS)
WRITE: Final = 1 << 43  # the context of our own proposal, which no workload uses


@dataclass(frozen=True, slots=True)
class TermLeader:
    """Describes the leader, and its term."""

    leader: NodeId
    term: int

    def __str__(self) -> str:
        return f"n{self.leader} as the leader of term {self.term}" if self.leader else "no leader"


class Steadiness:
    """Runs the steady phase: one fault at a time, each followed by a check of its outcome."""

    def __init__(self, world: SimWorld, nodes: Mapping[NodeId, SimMember]) -> None:
        self._world = world
        self._nodes = nodes
        self._upper_ns = round(LONGEST * world.subject.raft.election_ms * MS)
        self._leadership = TermLeader(0, 0)
        self._late_ns = world.network.quiet_at_ns - world.kernel.now

    @property
    def longest_ns(self) -> int:
        """Return the time limit of the steady phase."""
        return self._late_ns + self._upper_ns * (AWAY + 9 * SETTLES + 2 * HANDOVER + 2 * SUCCESSION + 1)

    def watch(self) -> ProcessGenerator:
        """Start once the messages that the chaos delayed have arrived, because an old transfer
        request may depose a leader."""
        has_jobs = isinstance(self._world.subject, JobsOnCore)
        self._world.network.set_knobs(EVEN)
        yield self._world.kernel.timeout(self._late_ns)
        yield self._timeouts(SETTLES)
        yield from self._isolate()
        yield from self._stall()
        if has_jobs:
            yield from self._fill()
        yield from self._deafen()
        if has_jobs:
            yield from self._stop()
        yield from self._kill()

    def verdict(self) -> Violation:
        return Violation(
            "liveness",
            f"the cluster does not finish its leadership changes within {format_duration(self.longest_ns)}",
            term=self._leadership.term,
        )

    # ------------------------------------------------------------------ one member is cut off

    def _isolate(self) -> ProcessGenerator:
        self._leadership = self._current_leader()
        draw = Stream(self._world.case.seed, "steady")
        others = [node_id for node_id in self._nodes if node_id != self._leadership.leader]
        victim = draw.choice(others)
        way = draw.below(3)
        hears = [(other, victim) for other in self._nodes] if way != 1 else []
        speaks = [(victim, other) for other in self._nodes] if way != 0 else []
        self._record_phase("{} is " + ("deaf", "mute", "cut off")[way], victim)
        self._world.network.cut(hears + speaks)
        yield self._timeouts(AWAY)
        self._world.network.cut(hears + speaks, by=-1)
        yield self._timeouts(SETTLES)
        leadership = self._current_leader()
        if leadership != self._leadership:
            raise Violation(
                "stable leader [A2]",
                f"a single follower with a bad link has replaced {self._leadership} by {leadership}",
                term=(self._leadership.term, leadership.term),
            )
        self._world.note("stable leader kept")

    # ------------------------------------------------------------------ the leader must be replaced

    def _stall(self) -> ProcessGenerator:
        leader = self._nodes[self._leadership.leader]
        self._record_phase("the disk of {} stalls", leader.id)
        leader.disk.stall()
        leader.ask(lambda raft: raft.propose([b""], WRITE))
        yield from self._expect_successor(
            HANDOVER, "stalled leader hands over [A1]", "stalled leader handed over"
        )
        leader.disk.resume()
        yield self._timeouts(SETTLES)

    def _fill(self) -> ProcessGenerator:
        """Fill the leader's disk. It must hand over to a member with free space."""
        self._leadership = self._current_leader()
        leader = self._nodes[self._leadership.leader]
        self._record_phase("the disk of {} is full", leader.id)
        leader.disk.full = True
        yield from self._expect_successor(HANDOVER, "full leader hands over [D5]", "full leader handed over")
        leader.disk.full = False
        yield self._timeouts(SETTLES)

    def _deafen(self) -> ProcessGenerator:
        """Drop all messages to the leader. It must step down, because members that get its
        heartbeats elect no other."""
        self._leadership = self._current_leader()
        leader = self._leadership.leader
        self._record_phase("{} is deaf", leader)
        self._world.network.cut((other, leader) for other in self._nodes)
        yield from self._expect_successor(SUCCESSION, "succession [A1]", SUCCEEDED)
        self._world.network.cut(((other, leader) for other in self._nodes), by=-1)
        yield self._timeouts(SETTLES)

    def _stop(self) -> ProcessGenerator:
        """Stop the leader. It must have a successor before any election timeout passes."""
        self._leadership = self._current_leader()
        leader = self._nodes[self._leadership.leader]
        raft = self._world.subject.raft
        kernel = self._world.kernel
        self._record_phase("{} is stopped", leader.id)
        leader.stop(SETTLES * self._upper_ns)
        yield kernel.timeout(MS)
        while leader.raft is not None:
            yield kernel.timeout(MS)
        yield kernel.timeout((raft.election_ms - raft.heartbeat_ms) * MS * 9 // 10)
        yield from self._expect_successor(0, "stopped leader hands over [A1]", "stopped leader handed over")
        yield self._timeouts(3 * SETTLES)

    def _kill(self) -> ProcessGenerator:
        self._leadership = self._current_leader()
        self._record_phase("{} crashes", self._leadership.leader)
        self._nodes[self._leadership.leader].crash(None)
        yield from self._expect_successor(SUCCESSION, "succession [A1]", SUCCEEDED)

    # ------------------------------------------------------------------ waiting for a leader

    def _current_leader(self) -> TermLeader:
        """Return the leader now, in the latest term."""
        leader = leader_of(self._nodes)
        terms = [node.raft.term for node in self._nodes.values() if node.raft is not None]
        return TermLeader(leader.id if leader is not None else 0, max(terms))

    def _is_succeeded(self) -> bool:
        return self._current_leader().leader not in (self._leadership.leader, 0)

    def _expect_successor(self, timeouts: int, oracle: str, situation: str) -> ProcessGenerator:
        """Wait at most `timeouts` election timeouts until another member leads, and then record the
        `situation` for coverage."""
        for _ in range(timeouts):
            if self._is_succeeded():
                break
            yield self._timeouts(1)
        if not self._is_succeeded():
            raise Violation(
                oracle,
                f"no member takes over from {self._leadership} within {counted(timeouts, 'election timeout')}: the cluster has {self._current_leader()}",
                term=self._leadership.term,
            )
        self._world.note(situation)

    def _timeouts(self, count: int) -> simpy.Timeout:
        """Return an event that happens after `count` of the longest election timeouts."""
        return self._world.kernel.timeout(count * self._upper_ns)

    def _record_phase(self, template: str, node: int) -> None:
        if self._world.trace.story is not None:
            self._world.trace.story.enter(NEMESIS, EventKind.PHASE, fill(template, member(node)))
