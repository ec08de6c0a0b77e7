"""Spoils commands, entries and snapshots, which the store must refuse without harm."""

from __future__ import annotations

from typing import Final

from quorker_core.jobs.commands.batch import encode_entry, encode_group
from quorker_core.jobs.kernel.snapshot import FOOTER_BYTES, BadSnapshot
from quorker_core.jobs.store import JobStore
from quorker_core.packing import Decoded, packb
from quorker_sim.cases.units import is_list
from quorker_sim.oracles.checks import Violation
from quorker_sim.world.randomness import Stream

STRANGE: Final[tuple[object, ...]] = (
    None, True, -1, 0, 2**40, 2**63 - 1, 2**64 - 1, 0.5, float("nan"), "", "*", "ä b", "x" * 3_000, b"",
    bytes(40_000), list[object](), [list[object]()],
)  # fmt: skip


def spoiled(value: Decoded, draw: Stream) -> Decoded:
    """Return a wire form with one strange, missing or extra part at any depth. It may be valid."""
    if not is_list(value) or not value or draw.chance(50_000):
        return draw.choice(STRANGE)
    # Later parts are more often nested, and so have more to spoil.
    at, way = max(draw.below(len(value)), draw.below(len(value))), draw.below(12)
    if way == 0:
        return [*value[:-1]]
    if way == 1:
        return [*value, *[value[at]] * draw.choice((1, 40, 1_100))]
    return [*value[:at], spoiled(value[at], draw), *value[at + 1 :]]


def check_spoiled_entries(store: JobStore, draw: Stream) -> None:
    """Apply entries whose frame is spoiled to a store that is not needed any more. No rule may
    raise an exception."""
    group = [draw.choice([0, *store.sessions]), 0, [[1, [66]]]]
    for entry in (
        packb(spoiled([store.lt, store.wt, [encode_group(0, 0, [])]], draw))[: draw.choice((1, 100_000))],
        encode_entry(store.lt, store.wt, [packb(spoiled(group, draw))]),
    ):
        faults = store.apply(store.applied_index + 1, entry).faults
        if any(fault.startswith("bug") for fault in faults):
            raise Violation("entries make sense", f"{entry!r:.200} leads to {faults}")


def check_spoiled_snapshot(content: bytes, draw: Stream) -> None:
    """Check that a snapshot is refused if it is cut off, or if a byte is changed or added."""
    at = draw.choice((draw.below(20), draw.below(len(content)), len(content) - 1 - draw.below(FOOTER_BYTES)))
    flipped = content[:at] + bytes([content[at] ^ 1 << draw.below(8)]) + content[at + 1 :]
    try:
        JobStore.restore([draw.choice((content[:at], flipped, flipped, content + b"\0"))])
    except BadSnapshot:
        return
    raise Violation("a loaded store continues identically", f"a snapshot is loaded with damage at byte {at}")
