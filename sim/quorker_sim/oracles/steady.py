"""Checks that a healthy cluster keeps its leader and replaces a broken one [A1, A2].

These steps end the runs whose case is `steady`. First one follower is cut off, deaf or mute for
several election timeouts: the leader and its term must stay. Then the leader's disk stalls, the
next leader is deaf, and the one after that crashes: each must be replaced in time. With a job store
a leader's disk also fills up, and a leader is stopped, which must hand over before any election
timeout.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import Final

from quorker_core.raft.messages import NodeId
from quorker_sim.cases.case import Case, FaultKind, NetworkKnobs
from quorker_sim.oracles.checks import Violation
from quorker_sim.runs.membership import CHANGES
from quorker_sim.stories.story import NEMESIS, Kind
from quorker_sim.world.host import Host, leader_of
from quorker_sim.world.kernel import MS, Call
from quorker_sim.world.randomness import Stream
from quorker_sim.world.world import World

AWAY: Final = 4  # upper election timeouts
SETTLES: Final = 3
HANDOVER: Final = 3  # the disk's limit and two election timeouts
SUCCESSION: Final = 12  # votes may split a few times
EVEN: Final = NetworkKnobs(latency="constant", median_ns=3 * MS)  # all members learn at once
VOTERS_MIN: Final = 3
UNNOTICED: Final = (FaultKind.FILE_ROT, FaultKind.FILE_STALE, FaultKind.FILE_MISDIRECTED)
WRITE: Final = 1 << 43  # a context that no workload uses


def obstacle(case: Case) -> str:
    """Return why the case cannot have a steady phase, or "". For example, two voters need each
    other."""
    if case.real:
        return "needs the simulated drivers; leave real out"
    if case.voters < VOTERS_MIN or case.spares or any(op.kind in CHANGES for op in case.ops):
        return f"needs {VOTERS_MIN} voters or more that stay the same"
    if case.dead_in_calm:
        return "needs all members; leave dead_in_calm out"
    if any(fault.kind in UNNOTICED for fault in case.plan):
        return "needs disks without hidden damage: the leader crashes here, and all others must start"
    if not (case.raft.pre_vote and case.raft.check_quorum):
        return "needs raft.pre_vote and raft.check_quorum: without them one member may unseat a leader (§9.6)"
    return ""


@dataclass(frozen=True, slots=True)
class TermLeader:
    """Describes the leader, and its term."""

    leader: NodeId
    term: int


class Steadiness:
    """Runs the steps of the steady phase. Each step checks the outcome of the one before, and the
    last sets `done`."""

    def __init__(self, world: World, nodes: Mapping[NodeId, Host]) -> None:
        self._world = world
        self._nodes = nodes
        self._upper_ns = 2 * world.case.raft.election_ms * MS * 11 // 10  # slow clocks included
        self._leadership = TermLeader(0, 0)
        self._late_ns = 0
        self.done = False

    @property
    def longest_ns(self) -> int:
        """Return the longest time from the start to the last step."""
        return self._late_ns + self._upper_ns * (AWAY + 9 * SETTLES + 2 * HANDOVER + 2 * SUCCESSION + 1)

    def start(self) -> None:
        """Start once the messages that the chaos delayed have arrived, because an old transfer
        request may depose a leader."""
        kernel, network = self._world.kernel, self._world.network
        network.set_knobs(EVEN)
        self._late_ns = network.quiet_at_ns - kernel.now
        kernel.after(self._late_ns, lambda _: self._after(SETTLES, self._isolate))

    def verdict(self) -> Violation:
        return Violation("liveness", f"the steady steps took more than {self.longest_ns} ns")

    # ------------------------------------------------------------------ one member is cut off

    def _isolate(self) -> None:
        self._leadership = self._current_leader()
        draw = Stream(self._world.case.seed, "steady")
        others = [node_id for node_id in self._nodes if node_id != self._leadership.leader]
        victim, way = draw.choice(others), draw.below(3)
        hears = [(other, victim) for other in self._nodes] if way != 1 else []
        speaks = [(victim, other) for other in self._nodes] if way != 0 else []
        self._record_phase(f"n{victim} is {('deaf', 'mute', 'cut off')[way]}")
        network = self._world.network
        network.cut(hears + speaks)

        def heal() -> None:
            network.cut(hears + speaks, by=-1)
            self._after(SETTLES, self._expect_the_same)

        self._after(AWAY, heal)

    def _expect_the_same(self) -> None:
        leadership = self._current_leader()
        if leadership != self._leadership:
            raise Violation("stable leader [A2]", f"one follower ended {self._leadership}: {leadership}")
        self._world.note("stable leader kept")
        self._stall()

    # ------------------------------------------------------------------ the leader has to go

    def _stall(self) -> None:
        leader = self._nodes[self._leadership.leader]
        self._record_phase(f"the disk of n{leader.id} stalls")
        leader.disk.stall()
        leader.ask(lambda raft: raft.propose([b""], WRITE))
        self._until_succeeded(HANDOVER, self._expect_another)

    def _expect_another(self) -> None:
        if not self._is_succeeded():
            raise Violation(
                "stalled leader hands over [A1]", f"its disk stalled, and now: {self._current_leader()}"
            )
        self._world.note("stalled leader handed over")
        self._nodes[self._leadership.leader].disk.resume()
        self._after(SETTLES, self._deafen if self._world.case.jobs is None else self._fill)

    def _fill(self) -> None:
        """Fill the leader's disk. It must hand over to a member with free space."""
        self._leadership = self._current_leader()
        leader = self._nodes[self._leadership.leader]
        self._record_phase(f"the disk of n{leader.id} is full")
        leader.disk.full = True
        self._until_succeeded(HANDOVER, self._expect_free_space)

    def _expect_free_space(self) -> None:
        if not self._is_succeeded():
            raise Violation(
                "full leader hands over [D5]", f"its disk is full, and now: {self._current_leader()}"
            )
        self._world.note("full leader handed over")
        self._nodes[self._leadership.leader].disk.full = False
        self._after(SETTLES, self._deafen)

    def _deafen(self) -> None:
        """Drop all messages to the leader. It must step down, because members that get its
        heartbeats elect no other."""
        self._leadership = self._current_leader()
        leader = self._leadership.leader
        self._record_phase(f"n{leader} is deaf")
        self._world.network.cut((other, leader) for other in self._nodes)
        self._until_succeeded(SUCCESSION, self._expect_it_to_doubt_itself)

    def _expect_it_to_doubt_itself(self) -> None:
        self._expect_a_successor()
        self._world.network.cut(((other, self._leadership.leader) for other in self._nodes), by=-1)
        self._after(SETTLES, self._kill if self._world.case.jobs is None else self._stop)

    def _stop(self) -> None:
        """Stop the leader. It must have a successor before any election timeout passes."""
        self._leadership = self._current_leader()
        leader, raft, kernel = self._nodes[self._leadership.leader], self._world.case.raft, self._world.kernel
        self._record_phase(f"n{leader.id} is stopped")
        leader.stop(SETTLES * self._upper_ns)

        def wait_for_its_end(_: Call) -> None:
            if leader.raft is not None:
                kernel.after(MS, wait_for_its_end)
            else:
                kernel.after((raft.election_ms - raft.heartbeat_ms) * MS * 9 // 10, self._expect_no_pause)

        kernel.after(MS, wait_for_its_end)

    def _expect_no_pause(self, _: Call) -> None:
        if not self._is_succeeded():
            raise Violation(
                "stopped leader hands over [A1]", f"{self._leadership} stopped, then {self._current_leader()}"
            )
        self._world.note("stopped leader handed over")
        self._after(3 * SETTLES, self._kill)

    def _kill(self) -> None:
        self._leadership = self._current_leader()
        self._record_phase(f"n{self._leadership.leader} crashes")
        self._nodes[self._leadership.leader].crash(None)
        self._until_succeeded(SUCCESSION, self._end)

    def _end(self) -> None:
        self._expect_a_successor()
        self.done = True
        self._world.kernel.stop()

    def _expect_a_successor(self) -> None:
        if not self._is_succeeded():
            raise Violation("succession [A1]", f"no successor of {self._leadership} in time")
        self._world.note("leader succeeded in a steady cluster")

    # ------------------------------------------------------------------ how

    def _current_leader(self) -> TermLeader:
        """Return the leader now, in the latest term."""
        leader = leader_of(self._nodes)
        terms = [node.raft.term for node in self._nodes.values() if node.raft is not None]
        return TermLeader(leader.id if leader is not None else 0, max(terms))

    def _is_succeeded(self) -> bool:
        return self._current_leader().leader not in (self._leadership.leader, 0)

    def _until_succeeded(self, timeouts: int, step: Callable[[], None]) -> None:
        """Call `step`, which checks the outcome, once another member leads or `timeouts` election
        timeouts have passed."""
        if timeouts == 0 or self._is_succeeded():
            step()
        else:
            self._after(1, lambda: self._until_succeeded(timeouts - 1, step))

    def _after(self, timeouts: int, step: Callable[[], None]) -> None:
        def take(_: Call) -> None:
            step()

        self._world.kernel.after(timeouts * self._upper_ns, take)

    def _record_phase(self, what: str) -> None:
        if self._world.trace.story is not None:
            self._world.trace.story.enter(NEMESIS, Kind.PHASE, what)
