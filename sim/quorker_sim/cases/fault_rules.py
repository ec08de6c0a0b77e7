"""Defines what each kind of fault needs: its amount, the number of nodes, and the parts of a case
that it strikes."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from dataclasses import dataclass, replace
from typing import Final

from quorker_sim.cases.case import Case, Fault, FaultKind, Target
from quorker_sim.cases.units import (
    FRACTION,
    MESSAGE,
    MICROSECONDS,
    MILLISECONDS,
    NANOSECONDS,
    NODES,
    WHOLE,
    Unit,
)
from quorker_sim.world.kernel import MS, US

ANY: Final = (0, 1 << 16)
WORD: Final = (1, (1 << 32) - 1)
GROUP: Final = (0, (1 << 16) - 1)
HOUR_MS: Final = 3_600_000
YEAR_MS: Final = 365 * 24 * HOUR_MS


@dataclass(frozen=True, slots=True)
class FaultRule:
    """Describes what a kind of fault needs from a case.

    `bounds` limits the amounts that seeds draw, `unit` says how files write the amounts, and
    `members` is the minimum number of nodes. `of` names what the fault concerns: "sessions",
    "clients", "wall clocks", "files" or "losses" of durable data.
    """

    bounds: tuple[int, int] = (0, 0)
    unit: Unit = WHOLE
    members: int = 1
    of: str = ""


K = FaultKind
RULES: Final[Mapping[FaultKind, FaultRule]] = {
    K.STOP: FaultRule(of="sessions"),
    K.ISOLATE: FaultRule(members=2),
    K.DEAF: FaultRule(members=2),
    K.MUTE: FaultRule(members=2),
    K.SPLIT: FaultRule(GROUP, NODES, members=2),
    K.BRIDGE: FaultRule(GROUP, NODES, members=3),
    K.LINK: FaultRule(GROUP, members=2),
    K.CLOG: FaultRule(members=2),
    K.RING: FaultRule(ANY, members=3),
    K.FLAPPING: FaultRule((2, 400), MILLISECONDS, members=2),
    K.SWIZZLE: FaultRule(ANY, members=2),
    K.FILTER: FaultRule(ANY, MESSAGE, members=2),
    K.THROTTLE: FaultRule((4 << 10, 4 << 20), members=2),
    K.SLOW_PAIR: FaultRule((100, 300_000), MICROSECONDS, members=2),
    K.CONNECTION_RESET: FaultRule(members=2),
    K.DISK_SLOW: FaultRule((2, 100)),
    K.DISK_LOW: FaultRule(of="clients"),
    K.CLOCK_RATE: FaultRule((-90_000, 90_000), FRACTION),
    K.WALL_JUMP: FaultRule((-HOUR_MS, HOUR_MS), MILLISECONDS, of="wall clocks"),
    K.WALL_STEP: FaultRule((-5_000, 5_000), MILLISECONDS, of="wall clocks"),
    K.CLOCK_WRONG_FOR_GOOD: FaultRule((-YEAR_MS, YEAR_MS), MILLISECONDS, of="wall clocks"),
    K.WALL_STROBE: FaultRule((1, HOUR_MS), MILLISECONDS, of="wall clocks"),
    K.WALL_SLEW: FaultRule((-300_000, 300_000), FRACTION, of="wall clocks"),
    K.WALL_FREEZE: FaultRule(of="wall clocks"),
    K.SLOW_NODE: FaultRule((100, 20_000), MICROSECONDS),
    K.SLOW_APPLIER: FaultRule((100 * US, 30 * MS), NANOSECONDS),
    K.CLIENT_CRASH: FaultRule(of="clients"),
    K.CLIENT_PAUSE: FaultRule(of="clients"),
    K.CLIENT_CLOCK_RATE: FaultRule((-90_000, 90_000), FRACTION, of="clients"),
    K.CLIENT_WALL_JUMP: FaultRule((-HOUR_MS, HOUR_MS), MILLISECONDS, of="clients"),
    K.LINE_RESET: FaultRule(of="clients"),
    K.LINE_STALL: FaultRule(of="clients"),
    K.LOSE_SUFFIX: FaultRule((1, 40), of="losses"),
    K.SPOIL_SNAPSHOT: FaultRule(of="losses"),
    K.WIPE: FaultRule(of="losses"),
    K.ROLL_BACK: FaultRule(of="losses"),
    K.UPGRADE: FaultRule((0, 1), of="sessions"),
    K.DOWNGRADE: FaultRule((0, 1), of="sessions"),
    K.FILE_ROT: FaultRule(WORD, of="files"),
    K.FILE_STALE: FaultRule(WORD, of="files"),
    K.FILE_MISDIRECTED: FaultRule(WORD, of="files"),
    K.FILE_ERROR: FaultRule(of="files"),
    K.FILE_FULL: FaultRule((0, 4_000), of="files"),
}
PLAIN: Final = FaultRule()
DAMAGE: Final = frozenset(
    {kind for kind, rule in RULES.items() if rule.of in ("files", "losses")} - {K.FILE_ERROR, K.FILE_FULL}
)
"""These kinds of faults destroy durable data."""
OF_SIDES: Final = frozenset({K.SPLIT, K.BRIDGE})
OF_PAIRS: Final = frozenset({K.LINK, K.SLOW_PAIR})
OF_ALL_LINKS: Final = frozenset({K.ISOLATE, K.DEAF, K.MUTE, K.FLAPPING, K.THROTTLE, K.CONNECTION_RESET})
"""On the host of a program, these faults strike the links to clients too."""


def rule_of(kind: FaultKind) -> FaultRule:
    return RULES.get(kind, PLAIN)


def why_idle(fault: Fault, case: Case) -> Iterator[str]:
    """Yield the reasons why the fault would have no effect in this case, each with its key and a
    remedy."""
    kind, rule = fault.kind, rule_of(fault.kind)
    if rule.of == "files" and not case.disk.files and not fault.host:
        yield f"kind: {kind} strikes files only; add disk.files = true"
    if kind in DAMAGE and case.disk.files and case.spares:
        yield f"kind: {kind} strikes no files where the membership can change; leave spares or disk.files out"
    if rule.of == "sessions" and case.jobs is None:
        yield f"kind: {kind} closes sessions, and only a job store has them; add [jobs], or use crash"
    if rule.of == "clients" and case.jobs is None:
        yield f"kind: {kind} is about clients of a job store; add [jobs]"
    if rule.of == "wall clocks" and case.jobs is None:
        yield f"kind: {kind} changes nothing for Raft, which looks at no wall clock; add [jobs]"
    if fault.target is Target.ALL and kind is not K.CLOCK_WRONG_FOR_GOOD:
        yield f"target: only {K.CLOCK_WRONG_FOR_GOOD} strikes all nodes; name one"
    if fault.host and not case.simulation:
        yield "host: only the Programs of a simulation have hosts; use node"
    if len(case.nodes) < rule.members and not (fault.host and kind in OF_ALL_LINKS):
        yield f"kind: {kind} takes {rule.members} nodes, and there are {len(case.nodes)}"
    elif kind in OF_SIDES:
        yield from _why_undivided(fault, case)
    yield from _of_peer(fault, case)


def _why_undivided(fault: Fault, case: Case) -> Iterator[str]:
    everybody = _everybody(case)
    if strangers := fault.amount & ~everybody:
        yield f"amount: {strangers.bit_length() - 1} must be one of the nodes 1 to {len(case.nodes)}"
    elif fault.amount in (0, everybody):
        yield f"amount: all nodes are on one side; name those of one of two, such as [{fault.node}]"


def _of_peer(fault: Fault, case: Case) -> Iterator[str]:
    if fault.peer and fault.kind not in OF_PAIRS:
        yield f"peer: only {' and '.join(sorted(OF_PAIRS))} have one; leave it out"
    if fault.peer and fault.peer not in case.nodes:
        yield f"peer: {fault.peer} must be one of the nodes 1 to {len(case.nodes)}"
    if fault.peer == fault.node and fault.target is Target.ANY:
        yield f"peer: {fault.peer} is the target itself; name another node"


def without_idle_faults(case: Case) -> Case:
    """Return the case without faults that would have no effect, and with members on both sides of
    each network split."""
    plan = [_divided(fault, case) if fault.kind in OF_SIDES else fault for fault in case.plan]
    return replace(case, plan=tuple(fault for fault in plan if next(why_idle(fault, case), None) is None))


def _divided(fault: Fault, case: Case) -> Fault:
    everybody = _everybody(case)
    side = fault.amount & everybody
    return replace(fault, amount=side ^ 1 << fault.node if side in (0, everybody) else side)


def _everybody(case: Case) -> int:
    """Return a bit mask of all nodes, in which bit i stands for node i."""
    return sum(1 << node for node in case.nodes)
