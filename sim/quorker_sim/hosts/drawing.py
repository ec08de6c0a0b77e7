"""Draws the world and the faults at fixed times that a seed gives `Hosts`.

Each run has only a few kinds of faults (swarm testing). Held messages, jumps of wall clocks and
storms are added later, with draws of their own.
"""

from dataclasses import replace
from typing import Final

from quorker_sim.cases.case import Case, by_time
from quorker_sim.cases.fault_rules import without_idle_faults
from quorker_sim.cases.faults import Fault, FaultKind, Target, Trap
from quorker_sim.cases.subjects import SimulationOfHosts
from quorker_sim.generators.world import draw_clocks, draw_fault, draw_network, draw_some, draw_trap, narrowed
from quorker_sim.hosts.host import TRAP_POINTS
from quorker_sim.world.randomness import Stream
from quorker_sim.world.units import MS

K = FaultKind
LIKELY: Final = (K.CRASH, K.CRASH, K.ISOLATE, K.SPLIT, K.PAUSE)
USUAL: Final = (
    K.CRASH, K.POWER_CUT, K.PAUSE, K.ISOLATE, K.DEAF, K.MUTE, K.SPLIT, K.BRIDGE, K.LINK, K.CLOG, K.FSYNC_ERROR,
    K.CLOCK_RATE,
)  # fmt: skip
RARE: Final = (K.RING, K.FLAPPING, K.SWIZZLE, K.THROTTLE, K.SLOW_PAIR, K.CONNECTION_RESET)
RARE_PPM: Final = 350_000
CHAOS_MS: Final = (300, 900)
FAULTS_MAX: Final = 12
RARE_FAULTS_MAX: Final = 5
EVENTS_OF_REQUESTS: Final = 16_000
EVENTS_PER_MS: Final = 20  # for each host


def draw_case(seed: int, hosts: int) -> Case[SimulationOfHosts]:
    chaos_ms = Stream(seed, "duration").between(*CHAOS_MS)
    chaos_ns = chaos_ms * MS
    network = draw_network(Stream(seed, "network knobs"), chaos_ns)
    case = Case(
        SimulationOfHosts(hosts=hosts, resets_clocks=True, monotonic_restarts=True),
        seed,
        chaos_ns,
        events_max=EVENTS_OF_REQUESTS + EVENTS_PER_MS * chaos_ms * hosts,
        network=narrowed(network, Stream(seed, "network, further")),
        clocks=draw_clocks(Stream(seed, "clock knobs"), hosts),
        traps=_traps(Stream(seed, "traps"), chaos_ns),
    )
    plan = (replace(fault, target=Target.ANY) for fault in _faults(Stream(seed, "plan"), case))
    return without_idle_faults(replace(case, plan=by_time(plan)))


def _faults(draw: Stream, case: Case) -> list[Fault]:
    kinds = [*draw.sample(USUAL, draw.between(1, 3)), *draw.sample(LIKELY, draw.between(0, 3))]
    faults = [draw_fault(draw, case, kinds) for _ in range(draw.log_uniform(1, FAULTS_MAX))]
    return faults + draw_some(draw, case, RARE, RARE_FAULTS_MAX) if draw.chance(RARE_PPM) else faults


def _traps(draw: Stream, chaos_ns: int) -> tuple[Trap, ...]:
    count = draw.between(1, 2) if draw.below(3) == 0 else 0
    return tuple(draw_trap(draw, [*TRAP_POINTS.values()], chaos_ns) for _ in range(count))
