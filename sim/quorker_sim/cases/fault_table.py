"""Describes each kind of fault in one row: its effect, its words, its unit and what it can strike.

Scenario files, `inject`, all engines, the stories and `quorker sim keys` read this table, and it
generates the table of docs/reference/faults.md. `tests/sim/core_engine/faults/test_matrix.py` tries
each row on each kind of code that the row names.
"""

from collections.abc import Mapping
from dataclasses import KW_ONLY, dataclass
from difflib import get_close_matches
from enum import Flag, StrEnum, auto
from typing import Final

from quorker_sim.cases.faults import FaultKind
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
from quorker_sim.world.units import MS, US

ANY: Final = (0, 1 << 16)
WORD: Final = (1, (1 << 32) - 1)
GROUP: Final = (0, (1 << 16) - 1)
HOUR_MS: Final = 3_600_000
YEAR_MS: Final = 365 * 24 * HOUR_MS
UNNOTICED: Final = 1  # the `amount` of a roll-back or wipe after which no option makes the member rejoin
MOMENTS: Final = (1, 16)  # the first and the last moment at which a call is cancelled
HEALED: Final = "the network is whole again"
LINKS_WORK: Final = "the links of {who} work again"


class On(Flag):
    """Names the kinds of runs in which a fault works."""

    CORE = auto()  # scenarios on the core engine
    MACHINE = auto()
    APP = auto()  # and scenarios with `real = true`
    HOSTS = auto()
    PROGRAMS = auto()
    PROCESSES = auto()  # scenarios on real processes


class Strikes(StrEnum):
    """Says whom a fault strikes. A node is a member or a host."""

    NODE = "a node"
    PAIR = "a node and its `peer`"
    SEVERAL = "several nodes"
    CLIENT = "a client"


@dataclass(frozen=True, slots=True)
class FaultRule:
    """Describes one kind of fault."""

    effect: str  # for the manual
    begins: str  # for stories
    ends: str = ""  # for stories, if the end is worth telling
    _: KW_ONLY
    on: On
    strikes: Strikes = Strikes.NODE
    lasts: bool = True  # False if the fault happens at one instant, and has no duration
    bounds: tuple[int, int] = (0, 0)  # of the amounts that seeds draw
    unit: Unit = WHOLE  # how people write the amount
    needs_amount: bool = False  # True if an amount of 0 makes no sense
    members: int = 1  # the minimum number of nodes
    of: str = ""  # what the case must have: "sessions", "clients", "wall clocks", "files" or "losses"


K = FaultKind
NOWHERE: Final = On(0)  # Only a deployment has such a fault, and `deployments.vocabulary` describes it.
EVERYWHERE: Final = ~NOWHERE
RULES: Final[Mapping[FaultKind, FaultRule]] = {
    K.CRASH: FaultRule(
        "the process dies, and starts again after `for`",
        "{who} is killed, and stays down for {time}",
        on=EVERYWHERE,
    ),
    K.STOP: FaultRule(
        "the process shuts down gracefully, and starts again after `for`",
        "{who} is stopped by an operator for {time}",
        on=On.CORE | On.MACHINE | On.APP | On.PROGRAMS | On.PROCESSES,
        of="sessions",
    ),
    K.POWER_CUT: FaultRule(
        "all nodes crash at once, and start again after `for`",
        "all {node}s lose power for {time}",
        on=EVERYWHERE,
        strikes=Strikes.SEVERAL,
    ),
    K.PAUSE: FaultRule(
        "the process is frozen; its disk and the network go on",
        "{who} is frozen for {time}",
        "{who} runs again",
        on=EVERYWHERE,
    ),
    K.ISOLATE: FaultRule(
        "the target neither sends nor receives",
        "{who} is cut off from {rest} for {time}",
        LINKS_WORK,
        on=EVERYWHERE,
        members=2,
    ),
    K.DEAF: FaultRule(
        "the target sends, but receives nothing",
        "{who} can send, but receives nothing for {time}",
        LINKS_WORK,
        on=EVERYWHERE,
        members=2,
    ),
    K.MUTE: FaultRule(
        "the target receives, but nothing it sends arrives",
        "{who} can receive, but all that it sends is lost for {time}",
        LINKS_WORK,
        on=EVERYWHERE,
        members=2,
    ),
    K.SPLIT: FaultRule(
        "the network splits in two; `amount` has the nodes of one side",
        "the network separates {side} from {others} for {time}",
        HEALED,
        on=EVERYWHERE,
        strikes=Strikes.SEVERAL,
        bounds=GROUP,
        unit=NODES,
        members=2,
    ),
    K.BRIDGE: FaultRule(
        "like split, but both sides still reach the target",
        "the network separates {side} from {others} for {time}, but all reach {who}",
        HEALED,
        on=EVERYWHERE,
        bounds=GROUP,
        unit=NODES,
        members=3,
    ),
    K.LINK: FaultRule(
        "one direction is cut, from the target to `peer`",
        "messages from {who} to {peer} are lost for {time}",
        "{who} reaches {peer} again",
        on=EVERYWHERE,
        strikes=Strikes.PAIR,
        bounds=GROUP,
        members=2,
    ),
    K.CLOG: FaultRule(
        "all messages to and from the target are held until the fault ends",
        "messages to and from {who} are held back for {time}",
        "the held messages of {who} arrive",
        on=On.CORE | On.MACHINE | On.APP | On.HOSTS | On.PROCESSES,
        members=2,
    ),
    K.RING: FaultRule(
        "each node reaches a different majority; `amount` seeds the order",
        "each {node} reaches a different majority for {time}",
        HEALED,
        on=On.CORE | On.MACHINE | On.APP | On.HOSTS | On.PROCESSES,
        strikes=Strikes.SEVERAL,
        bounds=ANY,
        members=3,
    ),
    K.FLAPPING: FaultRule(
        "the target is isolated and reconnected every `amount`",
        "{flapping} is cut off and reconnected every {ms}, for {time}",
        HEALED,
        on=EVERYWHERE,
        bounds=(2, 400),
        unit=MILLISECONDS,
        members=2,
        needs_amount=True,
    ),
    K.SWIZZLE: FaultRule(
        "half of the nodes are clogged at random times, and unclogged in another order",
        "messages of half of the {node}s are held back for up to {time}",
        on=EVERYWHERE,
        strikes=Strikes.SEVERAL,
        bounds=ANY,
        members=2,
    ),
    K.FILTER: FaultRule(
        "messages of the kind `amount` to and from the target are lost",
        "each {message} to or from {who} is lost for {time}",
        LINKS_WORK,
        on=On.CORE | On.MACHINE,
        bounds=ANY,
        unit=MESSAGE,
        members=2,
    ),
    K.THROTTLE: FaultRule(
        "the target's links carry `amount` bytes a second",
        "the links of {who} carry only {amount} bytes a second for {time}",
        LINKS_WORK,
        on=EVERYWHERE,
        bounds=(4 << 10, 4 << 20),
        members=2,
        needs_amount=True,
    ),
    K.SLOW_PAIR: FaultRule(
        "messages between the target and `peer` take `amount` longer",
        "messages between {who} and {peer} take {us} longer for {time}",
        LINKS_WORK,
        on=On.CORE | On.MACHINE | On.APP | On.HOSTS | On.PROGRAMS,
        strikes=Strikes.PAIR,
        bounds=(100, 300_000),
        unit=MICROSECONDS,
        members=2,
        needs_amount=True,
    ),
    K.CONNECTION_RESET: FaultRule(
        "messages under way to and from the target are lost",
        "the connections of {who} break, and lose the messages in flight",
        on=EVERYWHERE,
        lasts=False,
        members=2,
    ),
    K.DISK_STALL: FaultRule(
        "nothing that the target writes becomes durable until the fault ends",
        "the disk of {who} finishes no write for {time}",
        "the disk of {who} works again",
        on=On.CORE | On.MACHINE | On.APP | On.PROCESSES,
    ),
    K.DISK_SLOW: FaultRule(
        "writes take `amount` times as long",
        "the disk of {who} is {amount} times slower for {time}",
        "the disk of {who} is fast again",
        on=On.CORE | On.MACHINE | On.APP | On.PROCESSES,
        bounds=(2, 100),
    ),
    K.FSYNC_ERROR: FaultRule(
        "the next fsync fails, and the process ends",
        "the next fsync of {who} will fail",
        on=EVERYWHERE,
        lasts=False,
    ),
    K.WALL_JUMP: FaultRule(
        "the wall clock jumps by `amount`, and keeps that offset",
        "the wall clock of {who} jumps {way} by {ms}",
        on=EVERYWHERE,
        lasts=False,
        bounds=(-HOUR_MS, HOUR_MS),
        unit=MILLISECONDS,
        of="wall clocks",
        needs_amount=True,
    ),
    K.CLOCK_RATE: FaultRule(
        "the monotonic clock runs `amount` too fast from then on",
        "the monotonic clock of {who} runs {rate} from now on",
        on=EVERYWHERE,
        lasts=False,
        bounds=(-90_000, 90_000),
        unit=FRACTION,
    ),
    K.WALL_STEP: FaultRule(
        "like wall-jump, but so small that other members accept the time",
        "the wall clock of {who} jumps {way} by {ms}",
        on=EVERYWHERE,
        lasts=False,
        bounds=(-5_000, 5_000),
        unit=MILLISECONDS,
        of="wall clocks",
        needs_amount=True,
    ),
    K.CLOCK_WRONG_FOR_GOOD: FaultRule(
        "the wall clock is off by `amount` until the fault ends; despite its name, it is temporary",
        "the wall clock of {who} is set {way} by {ms} for {time}",
        "the clock is set right",
        on=On.CORE | On.MACHINE | On.APP,
        bounds=(-YEAR_MS, YEAR_MS),
        unit=MILLISECONDS,
        of="wall clocks",
        needs_amount=True,
    ),
    K.WALL_STROBE: FaultRule(
        "the wall clock jumps forth and back by `amount`, again and again",
        "the wall clock of {who} jumps back and forth by {ms} for {time}",
        on=On.CORE | On.MACHINE | On.APP | On.PROGRAMS | On.PROCESSES,
        bounds=(1, HOUR_MS),
        unit=MILLISECONDS,
        of="wall clocks",
        needs_amount=True,
    ),
    K.WALL_SLEW: FaultRule(
        "the wall clock runs too fast by `amount`",
        "the wall clock of {who} runs {rate} for {time}",
        on=On.CORE | On.MACHINE | On.APP | On.PROGRAMS | On.PROCESSES,
        bounds=(-300_000, 300_000),
        unit=FRACTION,
        of="wall clocks",
        needs_amount=True,
    ),
    K.WALL_FREEZE: FaultRule(
        "the wall clock stands still",
        "the wall clock of {who} stands still for {time}",
        on=On.CORE | On.MACHINE | On.APP | On.PROGRAMS | On.PROCESSES,
        of="wall clocks",
    ),
    K.SLOW_NODE: FaultRule(
        "the process needs `amount` to handle each event",
        "{who} needs {us} for each event, for {time}",
        "{who} is fast again",
        on=On.CORE | On.MACHINE | On.PROCESSES,
        bounds=(100, 20_000),
        unit=MICROSECONDS,
        needs_amount=True,
    ),
    K.SLOW_APPLIER: FaultRule(
        "each batch takes `amount` to apply",
        "{who} needs {ns} to apply each batch, for {time}",
        "{who} is fast again",
        on=On.CORE | On.MACHINE,
        bounds=(100 * US, 30 * MS),
        unit=NANOSECONDS,
        needs_amount=True,
    ),
    K.TRANSFER: FaultRule(
        "node `amount` (0: the leader) is asked to transfer leadership to the target",
        "an operator asks to make {who} the leader",
        on=On.CORE | On.MACHINE | On.APP | On.PROCESSES,
        lasts=False,
    ),
    K.CAMPAIGN: FaultRule(
        "the target campaigns at once",
        "the election timer of {who} runs out",
        on=On.CORE | On.MACHINE | On.APP,
        lasts=False,
    ),
    K.SNAPSHOT: FaultRule(
        "the target saves a snapshot now",
        "{who} is told to save a snapshot",
        on=On.CORE | On.MACHINE | On.APP,
        lasts=False,
    ),
    K.CLIENT_CRASH: FaultRule(
        "a client's process dies, and another one starts after `for`",
        "{who} is killed, and stays down for {time}",
        on=On.CORE | On.MACHINE | On.APP | On.PROGRAMS | On.PROCESSES,
        strikes=Strikes.CLIENT,
        of="clients",
    ),
    K.CLIENT_PAUSE: FaultRule(
        "a client's process is frozen",
        "{who} is frozen for {time}",
        "{who} runs again",
        on=On.CORE | On.MACHINE | On.APP | On.PROGRAMS | On.PROCESSES,
        strikes=Strikes.CLIENT,
        of="clients",
    ),
    K.CLIENT_CLOCK_RATE: FaultRule(
        "a client's monotonic clock stays `amount` too fast",
        "the monotonic clock of {who} runs {rate} from now on",
        on=On.CORE | On.MACHINE | On.APP | On.PROGRAMS | On.PROCESSES,
        strikes=Strikes.CLIENT,
        lasts=False,
        bounds=(-90_000, 90_000),
        unit=FRACTION,
        of="clients",
    ),
    K.CLIENT_WALL_JUMP: FaultRule(
        "a client's wall clock jumps by `amount`, and keeps that offset",
        "the wall clock of {who} jumps {way} by {ms}",
        on=On.CORE | On.MACHINE | On.APP | On.PROGRAMS | On.PROCESSES,
        strikes=Strikes.CLIENT,
        lasts=False,
        bounds=(-HOUR_MS, HOUR_MS),
        unit=MILLISECONDS,
        of="clients",
        needs_amount=True,
    ),
    K.LINE_RESET: FaultRule(
        "the target's connections to clients break",
        "the connections between {who} and its clients break",
        on=On.CORE | On.MACHINE | On.APP | On.PROGRAMS | On.PROCESSES,
        lasts=False,
        of="clients",
    ),
    K.LINE_STALL: FaultRule(
        "the target's connections to clients deliver nothing until the fault ends",
        "nothing passes between {who} and its clients for {time}",
        "{who} reaches its clients again",
        on=On.CORE | On.MACHINE | On.APP | On.PROGRAMS | On.PROCESSES,
        of="clients",
    ),
    K.LOSE_SUFFIX: FaultRule(
        "the target crashes, and its disk has lost the last `amount` entries",
        "{who} crashes, and its disk loses the last {amount} entries",
        on=On.CORE | On.MACHINE | On.APP | On.PROCESSES,
        bounds=(1, 40),
        of="losses",
    ),
    K.SPOIL_SNAPSHOT: FaultRule(
        "the target crashes, and loses snapshot and log but not its vote",
        "{who} crashes, and its disk loses the snapshot and the log",
        on=On.CORE | On.MACHINE | On.APP | On.PROCESSES,
        of="losses",
    ),
    K.WIPE: FaultRule(
        "the target crashes and gets an empty disk; the stack engine has `--rejoin-if-empty` unless `amount` is 1",
        "{who} crashes, and gets an empty disk",
        on=On.CORE | On.MACHINE | On.APP | On.PROCESSES,
        of="losses",
    ),
    K.ROLL_BACK: FaultRule(
        "a crash undoes all writes made during the fault; the restart has `--rejoin` unless `amount` is 1",
        "the disk of {who} is copied",
        "{who} crashes, and gets the old copy of its disk",
        on=On.CORE | On.MACHINE | On.APP | On.PROCESSES,
        of="losses",
    ),
    K.UPGRADE: FaultRule(
        "the target stops (or crashes, if `amount` is 1) and starts with the next version",
        "{who} is upgraded to the next version",
        on=On.CORE | On.APP,
        lasts=False,
        bounds=(0, 1),
        of="sessions",
    ),
    K.DOWNGRADE: FaultRule(
        "like upgrade, but to the previous version, if the disk allows that",
        "{who} is taken back to the previous version",
        on=On.CORE | On.APP,
        lasts=False,
        bounds=(0, 1),
        of="sessions",
    ),
    K.FILE_ROT: FaultRule(
        "one durable bit flips",
        "one bit flips in the files of {who}",
        on=On.CORE | On.MACHINE | On.APP | On.PROCESSES,
        bounds=WORD,
        of="files",
    ),
    K.FILE_STALE: FaultRule(
        "a durable sector is as it was before its last write",
        "one sector in the files of {who} loses its last write",
        on=On.CORE | On.MACHINE | On.APP | On.PROCESSES,
        bounds=WORD,
        of="files",
    ),
    K.FILE_MISDIRECTED: FaultRule(
        "a durable sector was written to the place of another",
        "one sector in the files of {who} lands in the wrong place",
        on=On.CORE | On.MACHINE | On.APP | On.PROCESSES,
        bounds=WORD,
        of="files",
    ),
    K.FILE_ERROR: FaultRule(
        "the next write fails",
        "the next write of {who} will fail",
        on=On.CORE | On.MACHINE | On.APP | On.PROGRAMS | On.PROCESSES,
        lasts=False,
        of="files",
    ),
    K.FILE_FULL: FaultRule(
        "the disk has space for `amount` more bytes",
        "the disk of {who} has only {amount} free bytes for {time}",
        "the disk of {who} has space again",
        on=On.CORE | On.MACHINE | On.APP | On.PROGRAMS | On.PROCESSES,
        bounds=(0, 4_000),
        of="files",
    ),
    K.DISK_LOW: FaultRule(
        "the disk reports that it is nearly full, but every write succeeds",
        "the disk of {who} is nearly full for {time}",
        "the disk of {who} has space again",
        on=On.CORE | On.MACHINE,
        of="clients",
    ),
    K.SILENT_CRASH: FaultRule(
        "like crash, but no connection is closed; a peer gets a reset only if it sends, after the restart",
        "{who} loses power without closing its connections, and stays down for {time}",
        on=On.APP | On.PROGRAMS,
    ),
    K.CLIENT_ISOLATE: FaultRule(
        "a client neither sends nor receives",
        "{who} is cut off from everybody for {time}",
        LINKS_WORK,
        on=On.APP | On.PROGRAMS,
        strikes=Strikes.CLIENT,
        of="clients",
    ),
    K.CLIENT_THROTTLE: FaultRule(
        "a client's links carry `amount` bytes a second",
        "the links of {who} carry only {amount} bytes a second for {time}",
        LINKS_WORK,
        on=On.APP,
        strikes=Strikes.CLIENT,
        bounds=(4 << 10, 4 << 20),
        needs_amount=True,
        of="clients",
    ),
    K.CLIENT_CANCEL: FaultRule(
        "each async call of a client is cancelled when it has begun or ended a wait `amount` times",
        "the calls of {who} are cancelled at their moment {amount}, for {time}",
        on=On.APP | On.PROGRAMS,
        strikes=Strikes.CLIENT,
        bounds=(1, 12),
        of="clients",
        needs_amount=True,
    ),
    K.HOLD: FaultRule(
        "the target's next message is late by `for`, and delays those behind it on its connection",
        "a message of {who} is held back for {time}",
        on=On.HOSTS | On.PROGRAMS,
    ),
    K.THREAD_PAUSE: FaultRule(
        "one thread stops at the target's next switch point, while the other threads go on",
        "a thread of {who} pauses for {time}",
        on=On.PROGRAMS,
    ),
    K.DIVERGE: FaultRule(
        "the target's state changes in memory",
        "a number changes in the memory of {who}",
        on=On.APP,
        lasts=False,
        members=3,
    ),
    K.LINE_DROP: FaultRule(
        "the target's connections to clients stay open but never deliver anything again; new ones work",
        "a firewall forgets the connections between {who} and its clients",
        on=On.APP,
        lasts=False,
        of="clients",
    ),
    K.CONNECTION_DROP: FaultRule(
        "like line-drop, for the target's connections to other members",
        "a firewall forgets the connections between {who} and {rest}",
        on=On.APP,
        lasts=False,
        members=2,
    ),
    K.FAILING_TASK: FaultRule("a task fails", "a task fails for {time}", on=NOWHERE, unit=MILLISECONDS),
    K.CRASHING_TASK: FaultRule("a task crashes", "a task crashes for {time}", on=NOWHERE, unit=MILLISECONDS),
    K.LOSSY_LINK: FaultRule("only in a file with [cluster]", "", on=NOWHERE, unit=FRACTION),
    K.ADD_WORKER: FaultRule("only in a file with [cluster]", "", on=NOWHERE),
}


KINDS: Final = tuple(kind for kind in FaultKind if RULES[kind].on)  # those of files without `[cluster]`


def rule_of(kind: FaultKind) -> FaultRule:
    return RULES[kind]


OTHER_NAMES: Final = {
    "partition": (K.ISOLATE, K.SPLIT, K.LINK),
    "clock-skew": (K.WALL_JUMP, K.CLOCK_RATE, K.CLIENT_WALL_JUMP),
}
"""Maps the names that other tools have for faults to the nearest kinds."""


def advice_on_kind(name: object) -> str:
    """Return the end of an error about an unknown kind: the nearest kinds, or else all kinds."""
    known = {**{kind.value: (kind,) for kind in KINDS}, **OTHER_NAMES}
    close = get_close_matches(str(name).lower(), known, cutoff=0.66)
    if nearest := dict.fromkeys(kind.value for each in close for kind in known[each]):
        return f"did you mean {' or '.join(map(repr, nearest))}? `quorker sim keys --all` lists all kinds"
    return f"one of: {', '.join(KINDS)}"


def kinds_on(runs: On) -> tuple[FaultKind, ...]:
    """Return the kinds of faults that work in these runs."""
    return tuple(kind for kind, rule in RULES.items() if runs in rule.on)


def _striking(*whom: Strikes) -> frozenset[FaultKind]:
    return frozenset(kind for kind, rule in RULES.items() if rule.strikes in whom)


OF_SWITCHES: Final = frozenset({
    K.PAUSE, K.CLIENT_PAUSE, K.DISK_STALL, K.DISK_SLOW, K.DISK_LOW, K.FILE_FULL, K.SLOW_APPLIER, K.WALL_SLEW,
    K.WALL_FREEZE, K.LINE_STALL,
})  # fmt: skip
"""These faults switch something on, and their end switches it off. They do not add up."""
OF_CLIENTS: Final = _striking(Strikes.CLIENT)
OF_PAIRS: Final = _striking(Strikes.PAIR)
OF_NO_MEMBER: Final = _striking(Strikes.CLIENT, Strikes.SEVERAL)
"""These faults have no single member as their target, whichever member the plan names."""
OF_SIDES: Final = frozenset(kind for kind, rule in RULES.items() if rule.unit is NODES)
