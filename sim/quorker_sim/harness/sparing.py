"""Keeps the faults of a case away from the hosts that a simulation spares.

Seeds, Hypothesis and shrinking each choose the targets of faults. So one function corrects the
finished case, and leaves a correct case as it is. A fault moves to another host, which keeps the
run as harsh as before. A fault that finds its target only during the run asks `StepFaults.spared`.
"""

from collections.abc import Sequence
from dataclasses import dataclass, replace

from quorker_core.errors import InvalidInput
from quorker_sim.cases.case import Case
from quorker_sim.cases.devices import ClockKnobs
from quorker_sim.cases.fault_rules import without_idle_faults
from quorker_sim.cases.fault_table import OF_NO_MEMBER, OF_PAIRS
from quorker_sim.cases.fault_targets import peer_of
from quorker_sim.cases.faults import Fault, FaultKind, Target
from quorker_sim.cases.subjects import Subject
from quorker_sim.world.randomness import key


def numbers_of[T](spared: Sequence[T], hosts: Sequence[T]) -> frozenset[int]:
    """Return the numbers of the user's `spared` hosts, from 1. Raises `InvalidInput`."""
    if type(spared) not in (list, tuple) or not all(
        type(each) is type(hosts[0]) and each in hosts for each in spared
    ):
        raise InvalidInput(f"spared is {spared!r:.200}: pass a list of some of the hosts {[*hosts]}")
    return frozenset(hosts.index(each) + 1 for each in spared)


@dataclass(frozen=True, slots=True)
class Sparing:
    spared: frozenset[int] = frozenset()
    names: Sequence[str] = ()  # of all hosts, if they have names
    has_members: bool = False  # whether the nodes of a case are quorker's members, and not the hosts

    def __call__[S: Subject](self, case: Case[S]) -> Case[S]:
        if not self.spared:
            return case
        count = len(self.names) or len(case.nodes)
        plan = tuple(filter(None, (self._moved(fault, count) for fault in case.plan)))
        clocks = tuple(
            ClockKnobs() if number in self.spared and not self.has_members else clock
            for number, clock in enumerate(case.clocks, 1)
        )
        moved = replace(case, plan=plan, clocks=clocks)
        return moved if plan == case.plan else without_idle_faults(moved)

    def _moved(self, fault: Fault, count: int) -> Fault | None:
        """Return the fault with a target that is not spared, or None if it can have none."""
        if self.has_members and fault.host not in self.names:
            return fault
        others = [number for number in range(1, count + 1) if number not in self.spared]
        is_for_all = fault.target is Target.ALL or fault.host == Target.ALL
        if fault.kind in OF_NO_MEMBER:
            return None if fault.kind is FaultKind.POWER_CUT else fault
        if is_for_all:
            return fault if fault.waits else None
        if Target.BUSIEST in (fault.target, fault.host):
            return fault if others else None
        old = self.names.index(fault.host) + 1 if fault.host in self.names else fault.node
        if old not in self.spared:
            return fault
        if not others:
            return None
        new = others[key(fault.at_ns, old) % len(others)]
        if fault.kind in OF_PAIRS and peer_of(fault, count) == new:
            fault = replace(fault, peer=old)
        host = fault.host and self.names[new - 1]
        if host in fault.others:
            return None
        return replace(fault, node=fault.node if self.has_members else new, host=host)
