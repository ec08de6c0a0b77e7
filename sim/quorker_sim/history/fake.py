"""Implements the history's `Database` in memory, with faults that can be switched on."""

from __future__ import annotations

from collections.abc import Sequence

from quorker_core.history.database import Group, HistoryDamaged, HistoryUnavailable, Hit, Scan, size_of
from quorker_core.history.ranges import Ranges
from quorker_core.jobs.history_record import Record


class FakeDatabase:
    """Stores records in a dict. `is_full` fails writes, `is_damaged` fails every call, and the
    records in `unreadable` have a wrong checksum."""

    def __init__(self) -> None:
        self.is_full = False
        self._group_ids: dict[tuple[str, str, str], int] = {}
        self.reset()

    def reset(self) -> None:
        self.records: dict[int, Record] = {}
        self.unreadable: set[int] = set()
        self.is_damaged = False
        self._covered: Ranges = ()
        self._durable: tuple[dict[int, Record], Ranges] = self.records, self._covered

    def crash(self) -> None:
        """Undo the writes since the last sync."""
        self.records, self._covered = self._durable

    def _intact(self) -> dict[int, Record]:
        if self.is_damaged:
            raise HistoryDamaged("the file is damaged")
        return self.records

    def covered(self) -> Ranges:
        self._intact()
        return self._covered

    def write(self, records: Sequence[Record], removed: Sequence[int], covered: Ranges) -> None:
        if self.is_full:
            raise HistoryUnavailable("the disk is full")
        self.records, self._covered = self._intact() | {each.number: each for each in records}, covered
        for number in removed:
            self.records.pop(number, None)
        self.unreadable.difference_update(removed, (each.number for each in records))

    def scan(self, scan: Scan) -> list[Hit]:
        hits = (
            Hit(getattr(each, scan.by), each.number, size_of(each))
            for each in self._intact().values()
            if (scan.job_ids is None or each.job_id in scan.job_ids)
            and scan.above < getattr(each, scan.by) < scan.below
            and (scan.groups is None or self._group_id(each) in scan.groups)
            and (not scan.label or scan.label in each.labels)
            and (scan.created_before_wt is None or each.created_wt < scan.created_before_wt)
        )
        return sorted(hits, reverse=scan.descending)[: scan.limit]

    def read(self, numbers: Sequence[int]) -> list[Record]:
        records = self._intact()
        return [records[number] for number in sorted({*numbers} - self.unreadable) if number in records]

    def _group_id(self, record: Record) -> int:
        return self._group_ids.setdefault((record.state, record.task, record.queue), len(self._group_ids))

    def groups(self) -> list[Group]:
        sizes: dict[int, list[int]] = {}
        for record in self._intact().values():
            sizes.setdefault(self._group_id(record), []).append(size_of(record))
        return [
            Group(at, *key, len(sizes[at]), sum(sizes[at]))
            for key, at in self._group_ids.items()
            if at in sizes
        ]

    def count(self, label: str) -> int:
        return sum(label in record.labels for record in self._intact().values())

    def sync(self) -> None:
        self._durable = self._intact(), self._covered

    def clear(self) -> None:
        self.reset()

    def close(self) -> None:
        self.sync()
