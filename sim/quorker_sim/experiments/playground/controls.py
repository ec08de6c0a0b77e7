"""Turns the visitor's actions into faults and operations, and adds them to the case.

A fault of the visitor lasts until the visitor ends it. So its end is planned for a distinct time
after the session, and is moved to the present when the visitor heals the fault. The case then gets
the true duration, so that an exported scenario runs the same way.
"""

from collections.abc import Callable
from dataclasses import replace
from typing import Final, NamedTuple

from quorker_sim.cases.faults import Fault, FaultKind
from quorker_sim.cases.fields import HOUR_MS, HOUR_NS
from quorker_sim.cluster.cases.operations import EnqueueOp
from quorker_sim.cluster.cases.variants import with_only_ops
from quorker_sim.core_engine.phases import AnyPhases
from quorker_sim.workloads.jobs_on_core.run import JobsCluster
from quorker_sim.world.units import MS

K = FaultKind
NEVER_NS: Final = 24 * HOUR_NS
DROP_NS: Final = 2 * MS  # "drop" cuts one direction of a link for this long
SENTENCES: Final = {
    "enqueue": "You enqueue a job through member {member}.",
    "kill": "You kill member {member}. Only its disk is left.",
    "restart": "You restart member {member}.",
    "freeze": "You freeze member {member} and its worker.",
    "resume": "You let member {member} and its worker continue.",
    "isolate": "You cut all links of member {member}.",
    "reconnect": "You heal the links of member {member}.",
    "stall": "You stall the disk of member {member}.",
    "unstall": "You let the disk of member {member} continue.",
    "clock-ahead": "You set the clock of member {member} ahead by an hour.",
    "clock-back": "You set the clock of member {member} back by an hour.",
    "campaign": "You make the election timer of member {member} run out.",
    "cut": "You cut the link between members {member} and {peer}.",
    "heal": "You heal the link between members {member} and {peer}.",
    "drop": "You drop a message from member {member} to member {peer}.",
    "power-cut": "You cut the power of all members.",
    "heal-all": "You heal everything that you broke.",
}
"""Lists all actions by their verbs, each with the sentence that reports it."""


class Damage(NamedTuple):
    """Names a fault without its time. Only a cut link has a `peer`."""

    kind: FaultKind
    node: int
    peer: int = 0


class Effect(NamedTuple):
    """Describes one part of an action. Different actions can have equal parts: to isolate a member
    is to cut each of its links."""

    function: Callable[..., None]
    arguments: tuple[object, ...]


class Controls:
    """Performs the visitor's actions on one cluster. `case` has all actions so far, and `instants`
    has their times."""

    def __init__(self, cluster: AnyPhases) -> None:
        self.case = cluster.case
        self.instants: list[int] = []
        self._cluster = cluster
        self._kernel = cluster.world.kernel
        self._lasting: dict[Damage, Fault] = {}

    def effects(self, verb: str, member: int = 0, peer: int = 0) -> list[Effect]:
        """Return what an action consists of. That is nothing if the action is impossible now."""
        nodes = self._cluster.nodes
        if verb == "power-cut":
            return [effect for each in nodes for effect in self.effects("kill", each)]
        if verb == "heal-all":
            return self._end(*self._lasting)
        if member not in nodes:
            return []
        links = _both_ways(member, *(each for each in nodes if each != member))
        link = [each for each in links if peer in each[1:] and peer != member]
        crash, pause, stall = (Damage(kind, member) for kind in (K.CRASH, K.PAUSE, K.DISK_STALL))
        is_up = nodes[member].raft is not None
        is_frozen = nodes[member].paused
        has_jobs = isinstance(self._cluster, JobsCluster)
        is_active = is_up and not is_frozen
        effects = {
            "enqueue": [Effect(self._enqueue, (member,))] if self._has_worker(member) else [],
            "kill": self._begin(crash) + self._end(pause) if is_up else [],
            "restart": self._end(crash),
            "freeze": self._begin(pause) if is_active else [],
            "resume": self._end(pause),
            "isolate": self._begin(*links),
            "reconnect": self._end(*links),
            "cut": self._begin(*link),
            "heal": self._end(*link),
            "drop": [Effect(self._drop, (member, peer))] if link else [],
            "stall": self._begin(stall),
            "unstall": self._end(stall),
            "clock-ahead": self._once(K.WALL_JUMP, member, HOUR_MS) if has_jobs else [],
            "clock-back": self._once(K.WALL_JUMP, member, -HOUR_MS) if has_jobs else [],
            "campaign": self._once(K.CAMPAIGN, member)
            if is_active and nodes[member].raft.leader != member
            else [],
        }
        return effects.get(verb, [])

    def plan_until(self, end_ns: int) -> tuple[Fault, ...]:
        """Return the faults that begin before `end_ns`. Lasting faults end at that time."""
        lasting = set(self._lasting.values())
        plan = [fault for fault in self.case.plan if fault.at_ns < end_ns]
        return tuple(replace(each, for_ns=end_ns - each.at_ns) if each in lasting else each for each in plan)

    def _has_worker(self, member: int) -> bool:
        client = self._cluster.clients.get(member) if isinstance(self._cluster, JobsCluster) else None
        return client is not None and client.home is not None and client.alive and not client.paused

    def _begin(self, *damages: Damage) -> list[Effect]:
        return [Effect(self._begin_one, (each,)) for each in damages if each not in self._lasting]

    def _end(self, *damages: Damage) -> list[Effect]:
        return [Effect(self._end_one, (each,)) for each in damages if each in self._lasting]

    def _once(self, kind: FaultKind, member: int, amount: int = 0) -> list[Effect]:
        return [Effect(self._strike_once, (kind, member, amount))]

    def _strike_once(self, kind: FaultKind, member: int, amount: int) -> None:
        self._strike(Fault(self._instant(), kind, 0, node=member, amount=amount))

    def _begin_one(self, damage: Damage) -> None:
        fault = Fault(self._instant(), damage.kind, NEVER_NS, node=damage.node, peer=damage.peer)
        self._lasting[damage] = fault
        self._strike(fault)

    def _end_one(self, damage: Damage) -> None:
        fault = self._lasting.pop(damage)
        end_ns = self._instant()
        self._kernel.reschedule(fault.at_ns + fault.for_ns, end_ns)
        ended = replace(fault, for_ns=end_ns - fault.at_ns)
        self.case = replace(
            self.case, plan=tuple(ended if each is fault else each for each in self.case.plan)
        )

    def _drop(self, member: int, peer: int) -> None:
        at_ns = self._instant()
        self.instants.insert(-1, at_ns + DROP_NS)  # The narration skips the end of the fault, too.
        self._strike(Fault(at_ns, K.LINK, DROP_NS, node=member, peer=peer))

    def _strike(self, fault: Fault) -> None:
        self.case = replace(self.case, plan=(*self.case.plan, fault))
        self._cluster.nemesis.schedule(fault)

    def _enqueue(self, member: int) -> None:
        assert isinstance(self._cluster, JobsCluster)
        op = EnqueueOp(self._instant(), member, patience_ms=HOUR_MS)
        self.case = with_only_ops(self.case, (*self.case.subject.ops, op))
        self._cluster.schedule(op)

    def _instant(self) -> int:
        """Return a time just after now for a new action. Each action gets a different offset in
        nanoseconds, so that it never coincides with a timer of an earlier action and a replay keeps
        the order."""
        now = self._kernel.now
        self.instants.append(now - now % MS + len(self.instants) + 1)
        return self.instants[-1]


def _both_ways(member: int, *peers: int) -> list[Damage]:
    return [Damage(K.LINK, *ends) for peer in peers for ends in ((member, peer), (peer, member))]
