"""Stores the marks and zones of a long value briefly, in one compressed table.

A mark takes about 50 bytes, which is more than many objects do. If a value does not fit its size
limit for that reason, the first object keeps its mark, and that mark gets a table. The table has
one entry for each map and each string that follows in the data: a mark, the name of a zone, or
nothing. Earlier releases ignore the table, and read the same plain data as without it.

The order in which `_mapped` visits the data is part of the stored format.

A list of bare datetimes is not compressed. If the details still do not fit, the value is stored
without them, unless that would change it.
"""

import zlib
from collections import deque
from collections.abc import Callable
from typing import Final, TypeAlias

from quorker.values.marks import Mark, Marked, Zoned, has_room_for_mark, with_mark, with_zone
from quorker_core.packing import Decoded, packb, unpackb

Entry: TypeAlias = tuple[tuple[str, ...], ...] | str | None
_TABLE_BYTES_MAX: Final = 64 << 20  # A damaged table must not expand to gigabytes.


def with_table(data: Decoded, *, moves_all: bool = False) -> Decoded:
    """Return the data with a table in place of most marks and zones. Data without an object has no
    place for a table, and stays as it is. The marks that earlier releases need to choose a class
    stay in place, except with `moves_all`."""
    holders: list[Marked] = []
    entries: list[Entry] = []

    def move(part: Decoded) -> Decoded:
        if holders:
            entries.append(entry := _entry_for(part, moves_all))
            if entry is None:
                return part
            return str(part) if part.__class__ is Zoned else part.data
        if part.__class__ is Marked and has_room_for_mark(part.data):
            holders.append(part := with_mark(part.data, part.mark))
        return part

    brief = _mapped(data, move)
    if not any(entries):
        return data
    numbers = {entry: number for number, entry in enumerate(dict.fromkeys(entries))}
    table = zlib.compress(packb([[*numbers], [*map(numbers.get, entries)]]))
    holders[0].mark = holders[0].mark._replace(table=table, is_shared=False)
    return brief


def _entry_for(part: Decoded, moves_all: bool) -> Entry:
    if part.__class__ is Zoned:
        return str(part.zone)
    if part.__class__ is not Marked or not has_room_for_mark(part.data):
        return None
    mark = part.mark
    if mark.fields or mark.private or mark.is_assembled or not (mark.is_shared or moves_all):
        return None
    return tuple(mark.classes), tuple(mark.others), tuple(mark.unset)


def without_tables(data: Decoded) -> Decoded:
    """Undo `with_table` for each value in decoded data. Raises `ValueError` or `TypeError` for a
    damaged table."""
    waiting: deque[Mark | str | None] = deque()

    def restore(part: Decoded) -> Decoded:
        entry = waiting.popleft() if waiting else None
        if part.__class__ is Marked and part.mark.table:
            waiting.extend(_entries_in(part.mark.table))
            return with_mark(part.data, part.mark._replace(table=b""))
        if isinstance(entry, Mark):
            return with_mark(part, entry) if has_room_for_mark(part) else part
        return with_zone(part, entry)

    return _mapped(data, restore)


def _entries_in(table: bytes) -> list[Mark | str | None]:
    try:
        stored, numbers = unpackb(zlib.decompressobj().decompress(table, _TABLE_BYTES_MAX))
        entries = [_mark_of(*each) if each.__class__ is list else each for each in stored]
        return [entries[number] for number in numbers]
    except (zlib.error, IndexError) as error:
        raise ValueError("its table of classes and zones is damaged") from error


def _mark_of(classes: Decoded, others: Decoded, unset: Decoded) -> Mark:
    return Mark([*map(str, classes)] or [""], others=[*others], unset=[*map(str, unset)], is_shared=True)


def _mapped(data: Decoded, change: Callable[[Decoded], Decoded]) -> Decoded:
    """Return a copy of the data in which `change` has replaced each map and each string, a map
    before its values. `change` may keep a `Marked` only if it has made it, because its values are
    replaced in place."""
    kind = data.__class__
    if kind is list or kind is tuple:
        return [_mapped(each, change) for each in data]
    if not issubclass(kind, (dict, str)):
        return data
    changed = change(data)
    if changed.__class__ is dict:
        return {key: _mapped(each, change) for key, each in changed.items()}
    if changed.__class__ is not Marked:
        return changed
    marked = with_mark(changed.data, changed.mark) if changed is data else changed
    if has_room_for_mark(marked.data):
        marked.data = {key: _mapped(each, change) for key, each in marked.data.items()}
        marked.update(marked.data)
        return marked
    inner = marked.data  # A wrapped map is no further entry, because an empty one has no wrapper.
    return marked if inner.__class__ is dict else with_mark(_mapped(inner, change), marked.mark)
