"""Checks that each start, stop, cut and clock change of a deployment belongs to a line of its file.

The check looks at the machines before each jump of the clock, so it also sees what any other part
of the simulator does to them. It takes from a fault only its times and whom it has struck.
"""

from collections.abc import Container, Iterator, Sequence
from typing import Final, NamedTuple

from quorker_sim.cases.faults import FaultKind
from quorker_sim.cluster.cases.deployments.faults import OF_FREEZES, OF_LIFE, OF_LINKS, OF_RATES
from quorker_sim.cluster.cases.operations import OpKind
from quorker_sim.deployment.faults import PlannedFault
from quorker_sim.stack_engine.process import Process
from quorker_sim.stack_engine.stack import Stack
from quorker_sim.world.process_ids import ProcessId, member_id
from quorker_sim.world.violation import Violation

K = FaultKind
ORACLE: Final = "only what the file says"


class Life(NamedTuple):
    process: Process | None
    is_running: bool
    is_dead: bool


class UnplannedEvents:
    """Watches the machines from time zero on."""

    def __init__(self, stack: Stack, faults: Sequence[PlannedFault], crashed: Container[Process]) -> None:
        self._crashed = crashed  # by a job, as a `crashing-task` says
        self._stack = stack
        self._world = stack.world
        self._faults = faults
        self._lives = {name: self._life_of(name) for name in stack.computers}

    def check(self, _: float) -> None:
        if self._world.is_calm:
            return
        for name, what in self._unplanned():
            self._world.fail(
                Violation(ORACLE, f"{name} {what}, although no line of the file says so", who=name)
            )

    def _unplanned(self) -> Iterator[tuple[str, str]]:
        world = self._world
        for name, computer in self._stack.computers.items():
            before = self._lives[name]
            life = self._life_of(name)
            self._lives[name] = life
            if life != before and not self._may_change(name, before):
                yield name, "starts" if before.is_dead else "stops"
            if computer.clock.wall_offset_ms and not self._is_struck(name, K.CLOCK_WRONG_FOR_GOOD):
                yield name, "has a wrong clock"
            if computer.clock.rate_ppm and not self._is_struck(name, *OF_RATES):
                yield name, "has a clock that drifts"
        for one, other in world.losses:
            is_planned = self._is_struck(one, K.LOSSY_LINK) or self._is_struck(other, K.LOSSY_LINK)
            if all(map(self._stack.exists, (one, other))) and not is_planned:
                yield one, f"loses packets to {other}"
        for process in world.frozen:
            if not process.is_syncing and not self._is_struck(process.name, *OF_FREEZES):
                yield process.name, "is frozen"
        for one, other in +world.cuts:
            if all(map(self._stack.exists, (one, other))) and not self._is_cut(one, other):
                yield one, f"is cut off from {other}"

    def _is_cut(self, one: ProcessId, other: ProcessId) -> bool:
        return self._is_struck(one, *OF_LINKS) or self._is_struck(other, *OF_LINKS)

    def _life_of(self, name: ProcessId) -> Life:
        process = self._stack.processes.get(name)
        return Life(process, bool(process and process.is_running), not process or process.is_dead)

    def _may_change(self, name: ProcessId, before: Life) -> bool:
        """Return whether this process may start or stop now. After SIGTERM, it decides by itself
        when it ends."""
        now_ns = self._world.run_ns()
        is_shutting_down = not before.is_running and not before.is_dead
        change = OpKind.ADD_MEMBER if before.process is None else OpKind.REMOVE
        is_changed = any(
            (op.kind, member_id(op.node)) == (change, name) and op.at_ns <= now_ns
            for op in self._world.subject.ops
        )
        is_refused = before.is_running and self._stack.computers[name].cannot_rejoin
        processes = (before.process, self._stack.processes.get(name))
        is_crashed = any(each in self._crashed for each in processes if each is not None)
        return (
            is_crashed
            or is_shutting_down
            or is_refused
            or is_changed
            or self._is_struck(name, *OF_LIFE, K.FILE_FULL, K.ADD_WORKER)
        )

    def _is_struck(self, name: ProcessId, *kinds: FaultKind) -> bool:
        now_ns = self._world.run_ns()
        return any(
            name in (*each.struck, *each.later)
            and each.fault.kind in kinds
            and now_ns <= each.fault.at_ns + each.fault.for_ns + 1
            for each in self._faults
        )
