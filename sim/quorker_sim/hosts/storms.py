"""Draws storms for `Hosts`: many faults of few kinds, in step with the requests.

A deep bug of a protocol needs a chain of events, such as four changes of the leader that each leave
work half done. A few short faults at random times almost never build that chain. A storm is an
ordinary plan, so it is saved, told and shrunk like any other.
"""

from collections.abc import Sequence
from dataclasses import dataclass, replace
from typing import Final

from quorker_sim.cases.case import UsersCase, by_time, with_custom
from quorker_sim.cases.fault_rules import without_idle_faults
from quorker_sim.cases.fault_table import rule_of
from quorker_sim.cases.faults import Fault, FaultKind, Step, Target
from quorker_sim.harness.step_drawing import STRUCK_MAX, in_bursts
from quorker_sim.world.randomness import Stream
from quorker_sim.world.units import MS, SECOND

K = FaultKind
ROUNDS: Final = 8
LONGEST_NS: Final = 3 * SECOND  # of a storm, unless the user has chosen the duration
OF_ROUNDS: Final = ((K.ISOLATE,), (K.ISOLATE, K.SPLIT), (K.ISOLATE, K.CLOG), (K.CLOG,), (K.ISOLATE, K.PAUSE))
CUTS: Final = (K.ISOLATE, K.MUTE, K.CLOG)


def with_storm(case: UsersCase, kinds: Sequence[FaultKind] | None, duration_ns: int) -> UsersCase | None:
    """Return the case with the storm of its seed, or None if that seed has no storm of the user's
    `kinds`. `duration_ns` is 0 unless the user has chosen it."""
    storms = _Storms(case, Stream(case.seed, "storm"), duration_ns)
    choices = (None, storms.rounds, storms.restarts_in_bursts, storms.cuts, storms.rounds_with_restarts)
    if (storm := choices[case.seed % len(choices)]) is None:
        return None
    stormy = without_idle_faults(storm())
    allowed = (fault for fault in stormy.plan if kinds is None or fault.kind in kinds)
    if not (plan := [fault for fault in allowed if 0 <= fault.at_ns < stormy.chaos_ns]):
        return None
    # Other outages would disturb the storm, so only those stay that the user has asked for.
    lacking = {*(kinds or ())} - {fault.kind for fault in plan}
    kept = (fault for fault in case.plan if fault.kind in lacking or not rule_of(fault.kind).lasts)
    plan += (replace(fault, at_ns=fault.at_ns * stormy.chaos_ns // case.chaos_ns) for fault in kept)
    return replace(stormy, plan=by_time(plan))


@dataclass(frozen=True, slots=True)
class _Storms:
    """Has a method for each storm, which returns the case with only the faults of that storm."""

    case: UsersCase
    draw: Stream
    duration_ns: int

    def rounds(self) -> UsersCase:
        """Let one partition follow another, each long enough for a timeout to act. Most strike the
        busiest host, which is the leader in many protocols."""
        case = self.case
        draw = self.draw
        round_ms = (self.duration_ns or LONGEST_NS) // MS // ROUNDS * draw.between(20, 100) // 100
        chaos_ns = self.duration_ns or ROUNDS * round_ms * MS
        kinds = draw.choice(OF_ROUNDS)
        plan = list[Fault]()
        starts = list[int]()
        at_ns = 0
        while at_ns < chaos_ns:
            for_ns = draw.between(round_ms // 2, round_ms * 3 // 2) * MS
            if at_ns and draw.below(6):
                fault = self._fault(at_ns, draw.choice(kinds), for_ns)
                is_aimed = fault.kind is not K.SPLIT and draw.below(5)
                plan.append(replace(fault, target=Target.BUSIEST, node=1) if is_aimed else fault)
            starts.append(at_ns)
            at_ns += for_ns
        # A request at the start of a round reaches a host that does not know that it is cut off.
        spread_ns = draw.choice((4 * case.network.median_ns, round_ms * MS))
        requests = (
            replace(request, at_ns=(draw.choice(starts) + draw.between(0, spread_ns)) % chaos_ns)
            for request in case.subject.custom
        )
        return replace(with_custom(case, by_time(requests)), chaos_ns=chaos_ns, plan=tuple(plan))

    def rounds_with_restarts(self) -> UsersCase:
        """Also restart some hosts just before the network changes."""
        case = self.rounds()
        crashes = (
            Fault(fault.at_ns + fault.for_ns - 2 * MS, K.CRASH, MS, node=node)
            for fault in case.plan
            for node in case.nodes
            if not self.draw.below(3)
        )
        return replace(case, plan=(*case.plan, *crashes))

    def restarts_in_bursts(self) -> UsersCase:
        """Let requests begin together, and restart hosts faster than a message travels."""
        case = in_bursts(self.case, gaps=(0,))
        draw = self.draw
        plan = list[Fault]()
        hop_ns = draw.between(4, 8) * MS
        # After a send, a host forgets what it has just said.
        step = draw.choice((Step.AFTER_SEND, Step.AFTER_SEND, Step.ANY))
        for request in draw.sample(case.subject.custom, STRUCK_MAX):
            crash = self._fault(request.at_ns + draw.below(2 * hop_ns), K.CRASH, MS)
            plan.append(replace(crash, step=step, nth=draw.between(1, 6 if step is Step.AFTER_SEND else 16)))
        network = replace(case.network, latency="exponential", median_ns=hop_ns)
        return replace(case, network=network, plan=tuple(plan))

    def cuts(self) -> UsersCase:
        """Cut a host off during each request until some later one, so that work stays half done."""
        case = self.case
        draw = self.draw
        ms = self.case.chaos_ns // MS
        plan = (
            self._fault(
                request.at_ns + draw.below(6 * case.network.median_ns),
                draw.choice(CUTS),
                draw.log_uniform(ms // 60, ms // 4) * MS,
            )
            for request in draw.sample(case.subject.custom, STRUCK_MAX)
        )
        return replace(case, plan=tuple(plan))

    def _fault(self, at_ns: int, kind: FaultKind, for_ns: int) -> Fault:
        nodes = self.case.nodes
        side = self.draw.below(1 << len(nodes)) << 1 if kind is K.SPLIT else 0
        return Fault(at_ns, kind, for_ns, node=self.draw.choice(nodes), amount=side)
