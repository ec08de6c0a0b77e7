"""Draws the faults that strike the hosts and clients of programs."""

from collections.abc import Iterator, Sequence
from dataclasses import replace
from typing import Final

from quorker_sim.cases.case import UsersCase, by_time, with_custom
from quorker_sim.cases.fault_table import OF_CLIENTS, OF_PAIRS, On, kinds_on
from quorker_sim.cases.faults import Fault, FaultKind, Target
from quorker_sim.cluster.generators.on_stack import disturbs_clients, draw_fault
from quorker_sim.harness.step_survey import LEAD_NS
from quorker_sim.programs.faults.host_faults import OF_ONE_HOST
from quorker_sim.world.randomness import Stream
from quorker_sim.world.units import MS

K = FaultKind
CLIENTS: Final = 2
FAULTS_MAX: Final = 6
AIMED_MAX: Final = 3
DRAWN: Final = (
    K.CRASH, K.STOP, K.PAUSE, K.ISOLATE, K.DEAF, K.MUTE, K.FLAPPING, K.THROTTLE, K.CONNECTION_RESET, K.LINE_RESET,
    K.LINE_STALL, K.CLOCK_RATE, K.WALL_JUMP, K.WALL_STEP, K.WALL_STROBE, K.WALL_SLEW, K.WALL_FREEZE, K.POWER_CUT,
    K.LINK, K.SLOW_PAIR, K.SPLIT, K.BRIDGE, K.SWIZZLE, K.CLIENT_CRASH, K.CLIENT_PAUSE, K.CLIENT_CLOCK_RATE,
    K.CLIENT_WALL_JUMP,
)  # fmt: skip
"""Seeds draw these faults by default. Their order decides the case of each seed."""
LIKELY: Final = (K.CRASH, K.CRASH, K.PAUSE, K.ISOLATE, K.MUTE, K.CONNECTION_RESET, K.CONNECTION_RESET)
HOPS: Final = (4, 8, 16)  # An aimed fault begins up to this many packets' times after a request.
OF_NETWORK_CLIENTS: Final = (K.SILENT_CRASH, K.CLIENT_ISOLATE, K.CLIENT_CANCEL)
"""By default, these faults come from a stream of their own, and only in some seeds."""
CANCELS_MAX: Final = 8
MOMENTS_MAX: Final = (
    4,
    8,
    16,
    64,
)  # Most calls wait a few times, but those of some libraries far more often.


class FaultDrawing:
    """Knows which kinds of fault can strike these hosts, and draws the faults of each seed."""

    def __init__(self, hosts: Sequence[str], *, is_beside_app: bool) -> None:
        self._hosts = hosts
        self._is_beside_app = is_beside_app
        self.possible = OF_ONE_HOST if is_beside_app else kinds_on(On.PROGRAMS)
        self.defaults = tuple(kind for kind in (*DRAWN, *OF_NETWORK_CLIENTS, K.HOLD) if kind in self.possible)

    def drawn(self, case: UsersCase, kinds: Sequence[FaultKind] | None) -> list[Fault]:
        """Return the faults of a case. `kinds` is None for the default kinds."""
        if kinds is None:
            usual = [kind for kind in DRAWN if kind in self.possible]
            return [*self._draw_faults(case, [*usual, *LIKELY]), *self._draw_for_clients(case)]
        usable = [kind for kind in kinds if kind in self.possible]
        cancels = draw_cancels(case) if K.CLIENT_CANCEL in usable else ()
        return [*self._draw_faults(case, usable), *cancels] if usable else []

    def _draw_for_clients(self, case: UsersCase) -> Iterator[Fault]:
        """Yield each of `OF_NETWORK_CLIENTS` in half of the seeds that disturb clients. The even
        ones all get cancellations, because the bugs of pools need one at an exact moment."""
        if not disturbs_clients(case):
            return
        draw = Stream(case.seed, "faults of network clients")
        if draw.below(2) or not case.seed % 2:
            yield from draw_cancels(case)
        for kind in (K.SILENT_CRASH, K.CLIENT_ISOLATE):
            if not draw.below(2) and kind in self.possible:
                yield from self._with_targets(draw, [draw_fault(draw, case, [kind])])

    def _draw_faults(self, case: UsersCase, kinds: Sequence[FaultKind]) -> Iterator[Fault]:
        """Return faults of hosts. Some strike while a request is under way, which faults at random
        times seldom do."""
        draw = Stream(case.seed, "faults of hosts")
        faults = [draw_fault(draw, case, kinds) for _ in range(draw.between(1, FAULTS_MAX))]
        likely = [kind for kind in LIKELY if kind in kinds] or kinds
        count = min(len(case.subject.custom), draw.between(1, AIMED_MAX))
        for step in draw.sample(case.subject.custom, count):
            at_ns = min(
                case.chaos_ns, step.at_ns + draw.below(draw.choice(HOPS) * case.network.median_ns + 1)
            )
            faults.append(
                replace(draw_fault(draw, case, likely), at_ns=at_ns, for_ns=draw.log_uniform(20, 1_500) * MS)
            )
        return self._with_targets(draw, faults)

    def _with_targets(self, draw: Stream, faults: Sequence[Fault]) -> Iterator[Fault]:
        for fault in faults:
            host = draw.choice(self._hosts)
            others = [number for number, name in enumerate(self._hosts, 1) if name != host]
            peer = draw.choice(others) if fault.kind in OF_PAIRS and others else 0
            if fault.kind in OF_CLIENTS:
                yield replace(fault, target=Target.ANY, client=(fault.node - 1) % CLIENTS + 1)
            elif fault.kind not in OF_PAIRS or others:
                node = self._hosts.index(host) + 1 if not self._is_beside_app else 1
                yield replace(fault, target=Target.ANY, node=node, host=host, peer=peer)


def draw_cancels(case: UsersCase) -> Iterator[Fault]:
    """Yield cancellations that begin just before a request. Most are so short that they strike only
    its first call, so that each one can be shrunk away by itself. They aim at no more than half of
    the requests, because only calls that complete can show what a fault has done."""
    draw = Stream(case.seed, "cancellations")
    most = max(1, min(CANCELS_MAX, len(case.subject.custom) // 2))
    for step in draw.sample(case.subject.custom, draw.between(1, most)):
        for_ns = 2 * LEAD_NS if draw.below(4) else draw.log_uniform(20, 1_000) * MS
        moment = draw.between(1, draw.choice(MOMENTS_MAX))
        yield Fault(max(0, step.at_ns - LEAD_NS), K.CLIENT_CANCEL, for_ns, amount=moment, client=step.client)


def with_followers(case: UsersCase) -> UsersCase:
    """Move other requests close behind the cancelled ones, on the same client. What a
    cancellation leaves in a pool often harms only a call that comes at once."""
    draw = Stream(case.seed, "followers")
    steps = [*case.subject.custom]
    cancels = [fault for fault in case.plan if fault.kind is K.CLIENT_CANCEL]
    aimed = {fault.at_ns + LEAD_NS for fault in cancels}
    free = [number for number, step in enumerate(steps) if step.at_ns not in aimed]
    for fault, number in zip(cancels, draw.sample(free, len(cancels)), strict=False):
        delay_ns = 2 * LEAD_NS + draw.log_uniform(1, 2 * HOPS[-1]) * case.network.median_ns
        at_ns = min(case.chaos_ns, fault.at_ns + delay_ns)
        steps[number] = replace(steps[number], at_ns=at_ns, client=fault.client or steps[number].client)
    return with_custom(case, by_time(steps))
