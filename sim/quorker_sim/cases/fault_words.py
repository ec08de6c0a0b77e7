"""Describes faults in plain words, for stories, replays and the playground."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final

from quorker_sim.cases.case import Fault, FaultKind, Point, Target
from quorker_sim.cases.units import MESSAGES
from quorker_sim.world.kernel import MS, US
from quorker_sim.world.phrases import members_words, time_words

K = FaultKind
HEALED: Final = "the network is whole again"
LINKS_WORK: Final = "the links of {who} work again"
WORDS: Final[dict[FaultKind, tuple[str, str]]] = {
    K.CRASH: ("{who} is killed, and stays down for {time}", ""),
    K.STOP: ("{who} is stopped by an operator for {time}", ""),
    K.POWER_CUT: ("all members lose power for {time}", ""),
    K.PAUSE: ("{who} is frozen for {time}", "{who} runs again"),
    K.ISOLATE: ("{who} is cut off from the other members for {time}", LINKS_WORK),
    K.DEAF: ("{who} can send, but receives nothing for {time}", LINKS_WORK),
    K.MUTE: ("{who} can receive, but all that it sends is lost for {time}", LINKS_WORK),
    K.SPLIT: ("the network separates {side} from {others} for {time}", HEALED),
    K.BRIDGE: ("the network separates {side} from {others} for {time}, but all reach {who}", HEALED),
    K.LINK: ("messages from {who} to {peer} are lost for {time}", "{who} reaches {peer} again"),
    K.CLOG: ("messages to and from {who} are held back for {time}", "the held messages of {who} arrive"),
    K.RING: ("each member reaches a different majority for {time}", HEALED),
    K.FLAPPING: ("{flapping} is cut off and reconnected every {ms}, for {time}", HEALED),
    K.SWIZZLE: ("messages of half of the members are held back for up to {time}", ""),
    K.FILTER: ("each {message} to or from {who} is lost for {time}", LINKS_WORK),
    K.THROTTLE: ("the links of {who} carry only {amount} bytes a second for {time}", LINKS_WORK),
    K.SLOW_PAIR: ("messages between {who} and {peer} take {us} longer for {time}", LINKS_WORK),
    K.CONNECTION_RESET: ("the connections of {who} break, and lose the messages in flight", ""),
    K.DISK_STALL: ("the disk of {who} finishes no write for {time}", "the disk of {who} works again"),
    K.DISK_SLOW: ("the disk of {who} is {amount} times slower for {time}", "the disk of {who} is fast again"),
    K.DISK_LOW: ("the disk of {who} is nearly full for {time}", "the disk of {who} has space again"),
    K.FSYNC_ERROR: ("the next fsync of {who} will fail", ""),
    K.WALL_JUMP: ("the wall clock of {who} jumps {way} by {ms}", ""),
    K.CLOCK_RATE: ("the monotonic clock of {who} runs {rate} from now on", ""),
    K.WALL_STEP: ("the wall clock of {who} jumps {way} by {ms}", ""),
    K.CLOCK_WRONG_FOR_GOOD: ("the wall clock of {who} is set {way} by {ms} for {time}", "the clock is set right"),
    K.WALL_STROBE: ("the wall clock of {who} jumps back and forth by {ms} for {time}", ""),
    K.WALL_SLEW: ("the wall clock of {who} runs {rate} for {time}", ""),
    K.WALL_FREEZE: ("the wall clock of {who} stands still for {time}", ""),
    K.SLOW_NODE: ("{who} needs {us} for each event, for {time}", "{who} is fast again"),
    K.SLOW_APPLIER: ("{who} needs {ns} to apply each batch, for {time}", "{who} is fast again"),
    K.TRANSFER: ("an operator asks to make {who} the leader", ""),
    K.CAMPAIGN: ("the election timer of {who} runs out", ""),
    K.SNAPSHOT: ("{who} is told to save a snapshot", ""),
    K.CLIENT_CRASH: ("{who} is killed, and stays down for {time}", ""),
    K.CLIENT_PAUSE: ("{who} is frozen for {time}", "{who} runs again"),
    K.CLIENT_CLOCK_RATE: ("the monotonic clock of {who} runs {rate} from now on", ""),
    K.CLIENT_WALL_JUMP: ("the wall clock of {who} jumps {way} by {ms}", ""),
    K.LINE_RESET: ("the connections between {who} and its clients break", ""),
    K.LINE_STALL: ("nothing passes between {who} and its clients for {time}", "{who} reaches its clients again"),
    K.LOSE_SUFFIX: ("{who} crashes, and its disk loses the last {amount} entries", ""),
    K.SPOIL_SNAPSHOT: ("{who} crashes, and its disk loses the snapshot and the log", ""),
    K.WIPE: ("{who} crashes, and gets an empty disk", ""),
    K.ROLL_BACK: ("the disk of {who} is copied", "{who} crashes, and gets the old copy of its disk"),
    K.UPGRADE: ("{who} is upgraded to the next version", ""),
    K.DOWNGRADE: ("{who} is taken back to the previous version", ""),
    K.FILE_ROT: ("one bit flips in the files of {who}", ""),
    K.FILE_STALE: ("one sector in the files of {who} loses its last write", ""),
    K.FILE_MISDIRECTED: ("one sector in the files of {who} lands in the wrong place", ""),
    K.FILE_ERROR: ("the next write of {who} will fail", ""),
    K.FILE_FULL: ("the disk of {who} has only {amount} free bytes for {time}", "the disk of {who} has space again"),
}  # fmt: skip
"""Has the words for the start of each kind of fault, and for its end if that is worth telling."""
POINTS: Final = {
    Point.PERSIST_ISSUED: "before its write is durable",
    Point.DURABLE: "after a write, before it can tell anybody",
    Point.RELEASED: "right after it has confirmed a write",
    Point.BEFORE_SEND: "just before it sends a message",
    Point.AFTER_SEND: "right after it has sent a message",
    Point.BEFORE_APPLY: "just before it applies committed entries",
    Point.AFTER_APPLY: "right after it has applied committed entries",
    Point.VOTED: "right after it has voted",
    Point.ELECTED: "right after it has won the election",
    Point.SNAPSHOT_SAVED: "right after it has saved a snapshot",
    Point.SNAPSHOT_RECEIVED: "before it installs the snapshot that it has received",
}


def fault_words(fault: Fault, who: str, peer: int, nodes: Sequence[int]) -> tuple[str, dict[str, Any]]:
    """Return the text and the details of the event with which a fault begins. `who` is the lane
    that the fault strikes, and `peer` the other end of a link."""
    amount, size = fault.amount, abs(fault.amount)
    values = {
        "who": "each member" if fault.target is Target.ALL else who,
        "flapping": "the current leader" if fault.target is Target.LEADER else who,
        "peer": f"n{peer}",
        "side": members_words([node for node in nodes if amount >> node & 1]),
        "others": members_words([node for node in nodes if not amount >> node & 1]),
        "message": MESSAGES[amount % len(MESSAGES)],
        "time": time_words(fault.for_ns),
        "amount": amount,
        "ms": time_words(size * MS),
        "us": time_words(size * US),
        "ns": time_words(size),
        "way": "ahead" if amount > 0 else "back",
        "rate": f"{size / 10_000:g}% too {'fast' if amount > 0 else 'slow'}",
    }
    begins, ends = (words.format_map(values) for words in WORDS[fault.kind])
    return f"{fault.kind}: {begins}", {"fault": str(fault.kind), "for_ns": fault.for_ns, "ends": ends}
