"""Draws a torn write: the records in a file of the log before the write, as they were written, as a
power cut left them, and as the recovery read them."""

from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from typing import Final

from quorker_core.disk import wal
from quorker_core.disk.filesystem import SECTOR_BYTES
from quorker_core.errors import InvalidInput
from quorker_sim.cluster.stories.facts import TornWrite, facts_of
from quorker_sim.stories.events import EventKind
from quorker_sim.stories.pictures import canvas as c
from quorker_sim.stories.story import Story

STAGES: Final = ("before the write", "written, but not synced", "after the power cut", "after the restart")
CUT: Final = 2  # the stage after the power cut
BAR: Final = 0.5
TOP: Final = 0.35  # the room for the names of the sectors, in rows


@dataclass(frozen=True, slots=True)
class _Record:
    start: int
    end: int
    index: int  # 0 unless the record is an entry
    is_new: bool


def draw_torn_write(figure: c.Drawing, story: Story, title: str, number: int) -> None:
    """Draw the torn write with this number, counted from 1."""
    torn = _chosen(story, number)
    changed = torn.kept + torn.lost
    sectors = range(max(0, min(changed) - 1), max(changed) + 1)
    left = sectors.start * SECTOR_BYTES
    right = sectors.stop * SECTOR_BYTES
    records = [record for record in _records(torn) if record.end > left and record.start < right]
    heading = f"{title}: the log file of member {torn.member} at {c.ms_text(torn.at_ns)}"
    last_index, caption = _recovery(story, torn)
    stages = [[each for each in records if not each.is_new], records, records]
    if last_index is not None:
        stages.append(
            [each for each in records if 0 < each.index <= last_index or not (each.index or each.is_new)]
        )
    axes = c.axes_of(figure, heading, TOP + len(stages) + 0.4, 0.62)
    axes.set_xlim(left, right)
    for row, shown in enumerate(stages):
        y = TOP + row + 0.5
        lost = torn.lost if row == CUT else ()
        c.write_left(axes, y, STAGES[row], weight="bold")
        _draw_records(axes, shown, y, range(left, right), lost)
    _draw_sectors(axes, torn, sectors, len(stages))
    c.write(axes, left, TOP + len(stages) + 0.2, caption)
    c.legend(axes, below_points=6)


def _chosen(story: Story, number: int) -> TornWrite:
    found = facts_of(story).torn_writes
    if not found:
        raise InvalidInput(
            "this run has no torn write to draw. With [cluster], give a power-cut `torn = true`. A test case "
            'needs `files = true` under [disk], and the right seed: try the scenario "torn-writes"'
        )
    if type(number) is not int or not 1 <= number <= len(found):
        raise InvalidInput(f"number is {number!r}: this run has the torn writes 1 to {len(found)}")
    return found[number - 1]


def _records(torn: TornWrite) -> Iterator[_Record]:
    segment, _ = wal.parse_segment_name(torn.path.rpartition("/")[2]) or (0, 0)
    seed = wal.segment_seed(segment, torn.directory_id)
    start = wal.SEGMENT_HEADER_BYTES
    yield _Record(0, start, 0, is_new=False)
    while header := wal.header_at(torn.written, start, seed):
        end = wal.record_end(header, start)
        index = header.position if header.type == wal.ENTRY else 0
        yield _Record(start, end, index, torn.synced[start:end] != torn.written[start:end])
        start = end


def _recovery(story: Story, torn: TornWrite) -> tuple[int | None, str]:
    """Return the last index of the member's log at its next start, or None, and a caption."""
    lane = f"n{torn.member}"
    later = (event for event in story.events if event.lane == lane and event.at_ns >= torn.at_ns)
    start = next((event for event in later if event.kind is EventKind.START), None)
    if start is None:
        return None, f"The run ends before member {torn.member} starts again."
    # A real member has read its disk only when it takes its first role.
    opened = (
        start
        if start.details.get("term")
        else next((each for each in later if each.kind is EventKind.ROLE), start)
    )
    last_index = len(facts_of(story).log_at(torn.member, opened.at_ns)[0])
    return (
        last_index,
        f"Member {torn.member} starts at {c.ms_text(start.at_ns)}, with a log that ends at entry {last_index}.",
    )


def _draw_records(
    axes: c.Drawing, records: Iterable[_Record], y: float, shown: range, lost: Iterable[int]
) -> None:
    """Draw the records. What the write put into the `lost` sectors is drawn as a hole."""
    c.box(axes, shown.start, shown.stop, y, BAR, color="#f3f4f6", label="zeros", zorder=0)
    holes = [range(sector * SECTOR_BYTES, (sector + 1) * SECTOR_BYTES) for sector in lost]
    for record in records:
        start = max(record.start, shown.start)
        end = min(record.end, shown.stop)
        color, kind = (c.AMBER, "entry of this write") if record.is_new else (c.BLUE, "synced entry")
        face, label = (
            (color, kind) if record.index else (c.tint(c.GREY, 0.45), "end of a write, or other mark")
        )
        c.box(axes, start, end, y, BAR, facecolor=face, edgecolor="white", linewidth=1, label=label)
        parts = [(max(start, hole.start), min(end, hole.stop)) for hole in holes if record.is_new]
        missing = [(low, high) for low, high in parts if low < high]
        for low, high in missing:
            c.box(axes, low, high, y, BAR, facecolor="white", edgecolor=c.RED, hatch="////", label="lost")
        # The label goes into the largest part that is left.
        edges = [start, *(edge for hole in missing for edge in hole), end]
        start, end = max(zip(edges[::2], edges[1::2], strict=True), key=lambda part: part[1] - part[0])
        if record.index:
            text = c.fitting([str(record.index)], (end - start) / len(shown) * c.WIDTH / c.CHAR_INCHES + 0.5)
            c.write(axes, (start + end) / 2, y, text, ha="center", color="white")


def _draw_sectors(axes: c.Drawing, torn: TornWrite, sectors: range, rows: int) -> None:
    borders = [sector * SECTOR_BYTES for sector in (*sectors, sectors.stop)]
    axes.vlines(
        borders, 0.1, TOP + rows - 0.2, color=c.INK, linewidth=0.7, linestyle=":", zorder=0.5, clip_on=False
    )
    chars = c.WIDTH / len(sectors) / c.CHAR_INCHES
    for sector in sectors:
        middle = (sector + 0.5) * SECTOR_BYTES
        c.write(
            axes, middle, TOP, c.fitting([f"sector {sector}", str(sector)], chars), ha="center", color=c.GREY
        )
        if sector in torn.kept + torn.lost:
            texts, color = (
                (["never reached the disk", "lost"], c.RED)
                if sector in torn.lost
                else (["reached the disk", "kept"], c.GREEN)
            )
            c.write(axes, middle, TOP + CUT + 0.92, c.fitting(texts, chars), ha="center", color=color)
