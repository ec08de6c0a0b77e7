"""Spoils commands, entries and snapshots, which the store must refuse without harm."""

from collections.abc import Sequence
from typing import Final

from quorker_core.jobs.commands import catalogue as c
from quorker_core.jobs.commands.batch import encode_entry, encode_group
from quorker_core.jobs.kernel.snapshot import FOOTER_BYTES, BadSnapshot
from quorker_core.jobs.store import JobStore
from quorker_core.packing import Decoded, packb
from quorker_sim.cases.units import is_list
from quorker_sim.cluster.cases.store_moves import COMMANDS
from quorker_sim.cluster.stories.words import format_record
from quorker_sim.stories.events import LOG
from quorker_sim.workloads.store_alone.commands import DrawnCommands
from quorker_sim.world.randomness import Stream
from quorker_sim.world.violation import Violation

STRANGE: Final[tuple[object, ...]] = (
    None, True, -1, 0, 2**40, 2**63 - 1, 2**64 - 1, 0.5, float("nan"), float("inf"), "", "*", "ä b", "ä", "#²", "#9",
    "x" * 200, "x" * 3_000, b"", bytes(40_000), list[object](), [list[object]()],
)  # fmt: skip
COMMANDS_AT_ONCE: Final = 40
SPOILED_COPIES: Final = 4


def spoiled(value: Decoded, draw: Stream) -> Decoded:
    """Return a wire form with one strange, missing or extra part at any depth. It may be valid."""
    if type(value) is tuple:
        return spoiled([*value], draw)
    if not is_list(value) or not value or draw.chance(50_000):
        # A value of the right type gets past the first check of the decoder.
        alike = [each for each in STRANGE if type(each) is type(value)]
        return draw.choice(draw.choice((STRANGE, alike or STRANGE, _near(value) or STRANGE)))
    # Later parts are more often nested, and so have more to spoil.
    at = max(draw.below(len(value)), draw.below(len(value)))
    way = draw.below(12)
    if way == 0:
        return [*value[:-1]]
    if way == 1:
        return [*value, *[value[at]] * draw.choice((1, 40, 1_100))]
    return [*value[:at], spoiled(value[at], draw), *value[at + 1 :]]


def _near(value: Decoded) -> Sequence[object]:
    """Return values that differ only a little from a text or number."""
    if type(value) is str:
        return value[:-1] + "-", value[:-1] + "ä", value * 100, ""
    return (value - 1, value // 2, -(value // 2), 0) if type(value) is int and value > 0 else ()


def check_spoiled_entries(drawn: DrawnCommands) -> None:
    """Apply any commands from any sender, most of them spoiled, and then entries whose frame is
    spoiled. No rule may raise an exception. That is the only check, so it can afford many commands,
    but the store of `drawn` must not be needed any more."""
    store = drawn.store
    draw = drawn.draw
    drawn.is_unusual = True
    for kind in draw.sample([*COMMANDS.values()], COMMANDS_AT_ONCE):
        if command := drawn.command(kind):
            session = store.sessions.get(draw.choice([0, *store.sessions]))
            wire = c.encode(command)
            seq = max([session.acked_below, *session.replies]) + 1 if session else 0
            wires = [wire, *(spoiled(wire, draw) for _ in range(SPOILED_COPIES))]
            numbered = [*enumerate(draw.sample(wires, SPOILED_COPIES), seq)]
            _apply(
                store,
                encode_entry(store.lt, store.wt, [encode_group(session.id if session else 0, 0, numbered)]),
            )
    group = [draw.choice([0, *store.sessions]), 0, [[1, [66]]]]
    _apply(store, b"")  # A new leader appends an empty entry.
    _apply(store, encode_entry(store.lt, store.wt, [packb(spoiled(group, draw))]))
    _apply(
        store,
        packb(spoiled([store.lt, store.wt, [encode_group(0, 0, [])]], draw))[: draw.choice((1, 100_000))],
    )


def _apply(store: JobStore, entry: bytes) -> None:
    faults = store.apply(store.applied_index + 1, entry).faults
    if any(fault.startswith("bug") for fault in faults):
        raise Violation(
            "entries make sense",
            f"the store should refuse the malformed entry {format_record(entry)}, but fails with {format_record(faults)}",
            entry=store.applied_index,
        )


def check_spoiled_snapshot(content: bytes, index: int, draw: Stream) -> None:
    """Check that the snapshot at `index` is refused if it is cut off, changed or extended."""
    at = draw.choice((draw.below(20), draw.below(len(content)), len(content) - 1 - draw.below(FOOTER_BYTES)))
    flipped = content[:at] + bytes([content[at] ^ 1 << draw.below(8)]) + content[at + 1 :]
    try:
        JobStore.restore([draw.choice((content[:at], flipped, flipped, content + b"\0"))])
    except BadSnapshot:
        return
    raise Violation(
        "a loaded store continues identically",
        f"the store loads a snapshot with damage at byte {at}, but should refuse it",
        blames=LOG,
        entry=index,
    )
