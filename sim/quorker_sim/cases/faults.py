"""Defines what goes wrong in a run: the faults of its plan, and its traps."""

from dataclasses import dataclass
from enum import StrEnum
from typing import Final

from quorker_sim.cases.fields import HOUR_NS, MANY, within
from quorker_sim.world.process_ids import ProcessId
from quorker_sim.world.units import SECOND

DURATION_MAX_NS: Final = 600 * SECOND  # the longest that a fault makes the chaos phase last
FOREVER_NS: Final = 365 * 24 * HOUR_NS  # In a deployment, such a fault lasts to the end of the run.


class FaultKind(StrEnum):
    """The kinds of faults. The target of a fault is a node, which is chosen when the fault
    begins."""

    CRASH = "crash"
    STOP = "stop"
    POWER_CUT = "power-cut"
    PAUSE = "pause"
    ISOLATE = "isolate"
    DEAF = "deaf"
    MUTE = "mute"
    SPLIT = "split"
    BRIDGE = "bridge"
    LINK = "link"
    CLOG = "clog"
    RING = "ring"
    FLAPPING = "flapping"
    SWIZZLE = "swizzle"
    FILTER = "filter"
    THROTTLE = "throttle"
    SLOW_PAIR = "slow-pair"
    CONNECTION_RESET = "connection-reset"
    DISK_STALL = "disk-stall"
    DISK_SLOW = "disk-slow"
    FSYNC_ERROR = "fsync-error"
    WALL_JUMP = "wall-jump"
    CLOCK_RATE = "clock-rate"
    WALL_STEP = "wall-step"
    CLOCK_WRONG_FOR_GOOD = "clock-wrong-for-good"
    WALL_STROBE = "wall-strobe"
    WALL_SLEW = "wall-slew"
    WALL_FREEZE = "wall-freeze"
    SLOW_NODE = "slow-node"
    SLOW_APPLIER = "slow-applier"
    TRANSFER = "transfer"
    CAMPAIGN = "campaign"
    SNAPSHOT = "snapshot"
    CLIENT_CRASH = "client-crash"
    CLIENT_PAUSE = "client-pause"
    CLIENT_CLOCK_RATE = "client-clock-rate"
    CLIENT_WALL_JUMP = "client-wall-jump"
    LINE_RESET = "line-reset"
    LINE_STALL = "line-stall"
    LOSE_SUFFIX = "lose-suffix"
    SPOIL_SNAPSHOT = "spoil-snapshot"
    WIPE = "wipe"
    ROLL_BACK = "roll-back"
    UPGRADE = "upgrade"
    DOWNGRADE = "downgrade"
    FILE_ROT = "file-rot"
    FILE_STALE = "file-stale"
    FILE_MISDIRECTED = "file-misdirected"
    FILE_ERROR = "file-error"
    FILE_FULL = "file-full"
    DISK_LOW = "disk-low"
    SILENT_CRASH = "silent-crash"
    CLIENT_ISOLATE = "client-isolate"
    CLIENT_CANCEL = "client-cancel"
    CLIENT_THROTTLE = "client-throttle"
    HOLD = "hold"
    THREAD_PAUSE = "thread-pause"
    DIVERGE = "diverge"
    LINE_DROP = "line-drop"
    CONNECTION_DROP = "connection-drop"
    FAILING_TASK = "failing-task"
    CRASHING_TASK = "crashing-task"
    LOSSY_LINK = "lossy-link"
    ADD_WORKER = "add-worker"


class Target(StrEnum):
    """Says which node or client a fault affects. It is chosen when the fault begins."""

    LEADER = "leader"  # the leader; if there is none, `node`
    FOLLOWER = "follower"  # `node`, or the next node if `node` is the leader
    ANY = "any"  # the node that `node` names
    ALL = "all"  # all nodes for `clock-wrong-for-good`; for a fault at a step, whoever makes that step
    BUSIEST = "busiest"  # of `Hosts`: the host that has lately sent most, but not the same twice in a row
    HOLDER = "holder"  # for a `client-` fault: the holder of the newest job or fetch, or else of a lock


class Step(StrEnum):
    """Names the steps of `Programs` and `Hosts` for which a fault can wait."""

    NONE = "none"  # the fault strikes at its time; a `hold` waits for before-send
    ANY = "any"  # each of the following steps at which the fault can strike
    BEFORE_SEND = "before-send"  # a message is about to leave
    MID_SEND = "mid-send"  # of `Programs`: a part of a message of more than one packet has left
    AFTER_SEND = "after-send"  # a message has left, and outlives a crash at this step
    BEFORE_WRITE = "before-write"  # of `Programs`, and only for `file-error`: a file is about to be written
    AFTER_WRITE = "after-write"  # of `Hosts`: a file has changed, and is not synced
    BEFORE_SYNC = "before-sync"  # a file or a directory is about to be synced
    AFTER_SYNC = "after-sync"  # a file or a directory has been synced
    BEFORE_COMMIT = "before-commit"  # of `Programs`: a database is about to commit
    AFTER_COMMIT = "after-commit"  # of `Programs`: a database has committed, and not yet said so
    BEFORE_STATEMENT = "before-statement"  # of `Programs`: PostgreSQL is about to run any other statement
    BEFORE_CALL = "before-call"  # of `Programs`: a call of the storage API is about to be sent
    AFTER_CALL = "after-call"  # of `Programs`: such a call has found or changed something
    SWITCH_POINT = "switch-point"  # of `Programs`, for `thread-pause`: Python can switch threads here


class Point(StrEnum):
    """Names the steps of a member's work at which the simulator can crash it."""

    PERSIST_ISSUED = "persist-issued"  # a write was handed to the disk and is not durable
    DURABLE = "durable"  # a write is durable, and no message that waited for it has left
    RELEASED = "released"  # the messages that waited for a write have left; the core is not yet told
    BEFORE_SEND = "before-send"  # a message is about to leave
    AFTER_SEND = "after-send"  # a message has left
    BEFORE_APPLY = "before-apply"  # a batch is about to be applied
    AFTER_APPLY = "after-apply"  # a batch was applied, and the core does not know it
    VOTED = "voted"  # a vote for another member was sent
    ELECTED = "elected"  # the member has become the leader, and has done nothing yet
    SNAPSHOT_SAVED = "snapshot-saved"  # a snapshot is durable, and the core does not know it
    SNAPSHOT_RECEIVED = "snapshot-received"  # a leader's snapshot has arrived and is not installed
    RAISE_ISSUED = "raise-issued"  # like persist-issued, for an entry that raises the level of a used log


# Cached, because they are used all the time, and enum members are slower to look up.
PERSIST_ISSUED: Final = Point.PERSIST_ISSUED
DURABLE: Final = Point.DURABLE
RELEASED: Final = Point.RELEASED
BEFORE_APPLY: Final = Point.BEFORE_APPLY
AFTER_APPLY: Final = Point.AFTER_APPLY


@dataclass(frozen=True, slots=True)
class Fault:
    """Describes one fault. A fault that could have no effect in its case is refused.

    A fault that changes nothing when it begins, such as the crash of a member that is already down,
    does not count as a reached situation in `sometimes`.
    """

    at_ns: int
    kind: FaultKind
    for_ns: int  # a kind that has no duration does not need it
    target: Target = Target.ANY
    node: int = 1
    amount: int = 0  # its meaning depends on `kind`
    peer: int = 0  # the other node of `link` and `slow-pair`; if omitted, it is drawn from `amount`
    host: str = ""  # in a simulation of `Programs`: the host that the fault strikes instead of a node
    client: int = 0  # the client that a `client-` fault strikes, from 1
    others: tuple[ProcessId, ...] = ()  # in a simulation of `Programs`: the `peer`, or one side, by name
    step: Step = Step.NONE  # from `at` on, wait for this step of the target; `for` counts from the step
    nth: int = within(1, 1, MANY)  # strike when the step is reached for this time
    function: str = ""  # of `thread-pause`: count only the switch points of this function, as "Shop.sell"
    alone: bool = False  # of `hold`: while another hold lasts, wait for the first step after it
    group: tuple[ProcessId, ...] = ()  # with [deployment]: the struck processes; `others` has the other side
    call: str = ""  # with [deployment]: the task that fails or crashes, and its arguments, as JSON
    error: str = ""  # with [deployment]: the class of the error with which the task fails
    app: str = ""  # with [deployment]: the App with which the struck workers start from now on

    @property
    def waits(self) -> bool:
        """Return whether the fault waits for a step."""
        return self.step is not Step.NONE or self.kind in (FaultKind.HOLD, FaultKind.THREAD_PAUSE)


@dataclass(frozen=True, slots=True)
class Trap:
    """Crashes a node when `point` is reached for the `nth` time, counted over all nodes of the
    run."""

    point: Point
    nth: int
    for_ns: int
