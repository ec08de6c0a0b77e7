"""Plants bugs in the history, to show that the oracle finds them."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final
from unittest.mock import patch

from quorker_core.history.archive import Archive, Copy
from quorker_core.history.database import Hit
from quorker_core.history.ranges import Ranges
from quorker_core.jobs.history_record import Record
from quorker_core.jobs.rules import recall

_store, _copy = Archive.store, Archive.copy


def _skip_sync(archive: Archive) -> None: ...


def _cover_before_writing(
    archive: Archive, records: Sequence[Record], removed: Sequence[int], covered: Ranges
) -> None:
    archive.covered = covered
    archive.database.write(records, removed, covered)


def _ignore_tombstones(archive: Archive, copy: Copy) -> None:
    _store(archive, copy._replace(records=[each for each in copy.records if not each.replaces]))


def _claim_everything(archive: Archive, wanted: Ranges) -> Copy:
    return _copy(archive, wanted)._replace(covered=wanted)


def _skip_damage(archive: Archive, hits: Sequence[Hit]) -> list[Record]:
    return archive.database.read([hit.number for hit in hits])


def _forget_recalls(*_: object) -> bool:
    return False


PLANTED: Final[dict[str, Any]] = {
    "snapshot without sync": patch.object(Archive, "sync", _skip_sync),
    "failed write counts as stored": patch.object(Archive, "_write", _cover_before_writing),
    "tombstone is ignored": patch.object(Archive, "store", _ignore_tombstones),
    "copy claims what its source lacks": patch.object(Archive, "copy", _claim_everything),
    "damaged record is no gap": patch.object(Archive, "read", _skip_damage),
    "outdated record is recalled": patch.object(recall, "_may_be_replaced", _forget_recalls),
    "requeue ignores the history": patch("quorker_core.jobs.store.CHECKED_FIRST", ()),
}
"""Maps the name of each bug to a context manager that plants it."""
