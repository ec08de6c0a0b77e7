"""Turns a number into an operation with options. Seeds draw such numbers, and files and tokens of
0.1.0 store them as `amount`."""

from collections.abc import Mapping, Sequence
from typing import Final, TypeAlias

from quorker_sim.cluster.cases.operations import QUEUES, RECORDS, EnqueueOp, Op, OpKind, op_with

Parts: TypeAlias = Mapping[str, tuple[int, Sequence[object]]]
"""Maps each field of an operation to the position of its lowest bit in the encoding number, and to
the list of values from which its bits select one."""

WHOLE: Final = (0, range(1 << 62))
FLAG: Final = (False, True)
# The last expression is invalid on purpose.
CRONS: Final = 7 * ("* * * * * *", "*/2 * * * * *") + ("* * * * * *", "61 * * * *")
ACTS: Final = ("every", "cron", "pause", "resume", "trigger", "remove", "every", "every")

K = OpKind
PARTS: Final[Mapping[OpKind, Parts]] = {
    K.PROPOSE: {"count": WHOLE},
    K.SWAP: {"replaces": WHOLE},
    **{kind: {"job": WHOLE} for kind in (K.DELETE, K.REQUEUE, K.EDIT, K.CALL_OFF)},
    K.ENQUEUE: {
        "unique": (0, (True, *7 * (False,))),
        "queue": (3, QUEUES),
        "priority": (4, range(-1, 3)),
        "timeout": (6, range(4)),
        "delay_ms": (8, range(0, 160, 40)),
        "key": (10, range(2)),
        "jitter": (11, FLAG),
        "patience_ms": (12, (80, 400, 2_000, 10_000)),
        "poison": (20, FLAG),  # Seeds never draw numbers with this bit.
    },
    K.SEND: {"count": (0, range(1, 5)), "queue": (2, QUEUES)},
    K.BULK: {"count": (0, range(2, 10)), "queue": (3, QUEUES)},
    K.LOCK: {
        "resource": (0, range(2)),
        "wait": (1, FLAG),
        "hold_ms": (2, range(1, 257)),
    },
    K.LEASED_LOCK: {
        "resource": (0, range(2)),
        "wait": (1, FLAG),
        "release": (2, FLAG),
        "ttl_ms": (3, range(20, 276)),
    },
    K.CANCEL_LOCK: {"resource": (0, range(2)), "after_ms": (1, range(1, 257))},
    K.CANCEL_FETCH: {"for_ms": (0, range(1, 257))},
    K.PAUSE_QUEUE: {"queue": (0, QUEUES), "paused": (1, FLAG)},
    K.PULL: {"both_queues": (0, FLAG), "count": (1, range(1, 5))},
    K.RECUR: {
        "name": (0, ("tick", "tock")),
        "act": (1, ACTS),
        "misfire": (4, ("once", "all", "skip", "once")),
        "interval_ms": (6, range(20, 340, 20)),
        "cron": (6, CRONS),
        "grace_ms": (10, (0, 50, 200, 1_000)),
        "queue": (12, QUEUES),
        "unique": (13, (*7 * (False,), True)),
        "limited": (16, FLAG),
    },
}
"""Lists the encoded fields by kind of operation. Other kinds have no options, or draw their
details from the number itself."""
DRAWN: Final[Parts] = {"draw": WHOLE}
FORMER_KEYS: Final = {"every": "interval", "jobs": "count"}
"""Maps keys of the `amount` table in files of version 0.1.0 to their current names."""


def op_from_number(at_ns: int, kind: OpKind, node: int, number: int = 1) -> Op:
    """Return an operation whose options are decoded from the bits of `number`."""
    options = {name: _decoded(part, number) for name, part in PARTS.get(kind, DRAWN).items()}
    return op_with(RECORDS[kind], {"at_ns": at_ns, "kind": kind, "node": node, **options})


def enqueue_from_number(at_ns: int, node: int, number: int = 1) -> EnqueueOp:
    return op_from_number(at_ns, K.ENQUEUE, node, number).of(EnqueueOp)


def _decoded(part: tuple[int, Sequence[object]], number: int) -> object:
    shift, values = part
    if part is WHOLE:  # `len` would overflow in a browser, where Python has 32 bits.
        return number
    return values[number >> shift & len(values) - 1]
