"""Notices when the premise of a guarantee does not hold, so that the verdict can name it.

An oracle is silent while its premise does not hold. Without this, a cluster that has stood still
for the whole run would end with "Every guarantee held".
"""

from typing import Final

from quorker_sim.cluster.cases.promised_times import FAST_SECONDS
from quorker_sim.deployment.ending import STEPS_PER_ELECTION, not_counting
from quorker_sim.stack_engine.stack import Stack
from quorker_sim.world.process_ids import member_id
from quorker_sim.world.text import fill, lane

LOOK_SECONDS: Final = 0.05
WRITES: Final = "A1 (writes continue)"
PROMPTNESS: Final = "A4 (no worker is left waiting)"
DURABILITY: Final = "D1 and D2 (no acknowledged job is lost)"
DELAYS: Final = "T6 (no delay or schedule ends early)"
RECOVERY: Final = "The recovery after all faults"


class Premises:
    """Watches a deployment from time zero to the end of its story."""

    def __init__(self, stack: Stack) -> None:
        self._stack = stack
        self._world = stack.world
        self._conditions = stack.conditions
        self._step_seconds = stack.world.case.subject.election_timeout_ms / 1000 / STEPS_PER_ELECTION
        self._looked_until = self._had_majority_at = stack.world.seconds()

    def check(self, until: float) -> None:
        """Look at the run before its clock jumps to the time `until`."""
        if self._world.is_calm or until < self._looked_until + LOOK_SECONDS:
            return
        self._looked_until = until
        self._check_majority()
        self._check_speed()
        self._check_clock()

    def _check_majority(self) -> None:
        """A moment without a majority, as when a new member gets its vote, does not count."""
        conditions = self._conditions
        if WRITES in self._world.unchecked or conditions.majority(self._step_seconds):
            self._had_majority_at = self._looked_until
        if self._looked_until - self._had_majority_at < self._step_seconds:
            return
        if usable := conditions.majority():
            problem = f"every majority of the members had {conditions.hindrance(usable, self._step_seconds)}"
        else:
            problem = fill("no majority of the members was up and connected{}", not_counting(self._stack))
        self._world.leave_unchecked(WRITES, fill("for some time, {}", problem))

    def _check_speed(self) -> None:
        conditions = self._conditions
        if PROMPTNESS in self._world.unchecked:
            return
        workers = filter(conditions.is_up, self._stack.processes_of_clients[:-1])
        if any(conditions.slowest_seconds(name) > FAST_SECONDS for name in workers):
            because = f"it needs syncs and packets of at most {FAST_SECONDS * 1000:g} ms, and no full disk"
            self._world.leave_unchecked(PROMPTNESS, because)

    def _check_clock(self) -> None:
        """A clock that is behind jumps ahead when it is corrected, or when another member leads."""
        leader = self._stack.leader
        if leader and self._stack.computers[name := member_id(leader.node_id)].clock.wall_offset_ms:
            self._world.leave_unchecked(DELAYS, fill("{} has led with a wrong clock", lane(name)))
