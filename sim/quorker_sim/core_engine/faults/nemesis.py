"""Performs the faults of quorker's members and their clients."""

from collections.abc import Callable, Mapping
from dataclasses import replace

from quorker_core.raft.messages import NodeId
from quorker_sim.cases.fault_table import OF_CLIENTS
from quorker_sim.cases.fault_words import MEMBERS, NO_HOLDER
from quorker_sim.cases.faults import Fault, FaultKind, Target
from quorker_sim.core_engine.faults.disk_damage import FileFaults, LogDamage
from quorker_sim.core_engine.faults.members import MemberFaults, MemberLinkFaults
from quorker_sim.core_engine.members.driver import SimMember, leader_of
from quorker_sim.core_engine.members.world import SimWorld
from quorker_sim.sans_io.faults import Strike
from quorker_sim.sans_io.nemesis import Nemesis


class MemberNemesis(Nemesis[SimMember]):
    """Adds the targets "leader" and "holder", and checks the damage of disks."""

    def __init__(
        self,
        world: SimWorld,
        nodes: Mapping[NodeId, SimMember],
        others: Mapping[FaultKind, Strike],
        job_holder: Callable[[], int],
    ) -> None:
        """`others` has the functions for faults whose target is not a member. `job_holder` returns
        the number of the client that holds a job, or 0."""
        self._job_holder = job_holder
        self._damage = (FileFaults if world.case.disk.files else LogDamage)(world, nodes)
        strikes = MemberLinkFaults(world, nodes).strikes() | MemberFaults(world, nodes).strikes()
        strikes |= {**self._damage.strikes(), **others}
        super().__init__(world, nodes, strikes, world.subject.overlapping, MEMBERS)

    def scan(self) -> None:
        """Checks the damage at the end of the run."""
        self._damage.scan()

    def _aimed(self, fault: Fault) -> Fault:
        return replace(fault, client=self._job_holder()) if fault.target is Target.HOLDER else fault

    def _name_of(self, fault: Fault, node: SimMember) -> str:
        if _finds_no_holder(fault):
            return NO_HOLDER
        if fault.kind in OF_CLIENTS and self._world.subject.clients:
            return f"c{self._world.subject.struck_client(fault)}"
        return super()._name_of(fault, node)

    def _strike_of(self, fault: Fault) -> Strike | None:
        return None if _finds_no_holder(fault) else super()._strike_of(fault)

    def _leader(self) -> SimMember | None:
        return leader_of(self._nodes)


def _finds_no_holder(fault: Fault) -> bool:
    return fault.target is Target.HOLDER and not fault.client
