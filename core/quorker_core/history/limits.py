"""Decides which records leave a member's history, when they expire or space is short.

Succeeded and deleted jobs are *routine*: every limit removes them, the oldest first, and they leave
no gap. Failed jobs and tombstones are *protected*. Neither the rule of a queue or task nor a lack
of disk space removes them. Only the limit of the whole history does, when no routine job is left,
and it counts the failed jobs for a finding. Tombstones that are older than all jobs go first.

That limit removes protected records in the order of their numbers. So a member that has removed a
tombstone has no older record either, which tells a member that copies from it that its own older
records may be outdated (decision 179).
"""

from collections.abc import Iterable, Mapping, Sequence
from typing import Final, NamedTuple

from quorker_core.history.archive import REMOVED_MAX, Archive, Copy, ranges_of, up_to_bytes
from quorker_core.history.database import Group, Hit, RecordScan, Removals
from quorker_core.history.ranges import Ranges, union, without
from quorker_core.jobs.commands.bounds import INT64_MAX
from quorker_core.jobs.history.table import RetentionRule
from quorker_core.jobs.records.lifecycle import FAILED

# One transaction removes about this many bytes at most. SQLite overwrites them through its
# write-ahead log, which needs as much space, also on a nearly full disk.
REMOVED_BYTES: Final = 4 << 20
TOMBSTONE: Final = ""  # the state of a tombstone's group


class Usage(NamedTuple):
    """Holds the bytes that a history's routine and protected records take."""

    routine: int = 0
    protected: int = 0


def is_routine(group: Group) -> bool:
    return group.state not in (FAILED, TOMBSTONE)


def usage_of(archive: Archive) -> Usage:
    groups = archive.database.groups()
    routine = _size_of(filter(is_routine, groups))
    return Usage(routine, _size_of(groups) - routine)


def _size_of(groups: Iterable[Group]) -> int:
    return sum(group.size for group in groups)


def _groups_in(archive: Archive, state: str) -> list[int]:
    return [group.id for group in archive.database.groups() if group.state == state]


def is_ahead(archive: Archive, last: int) -> bool:
    """Return whether the history has records after number `last`, as it has while the store replays
    its log. The store's limits may then be ones that an operator has raised since."""
    return bool(archive.covered) and archive.covered[-1][1] > last + 1


def trim(
    archive: Archive,
    lt: int,
    max_bytes: int,
    rules: Mapping[tuple[str, str], RetentionRule],
    *,
    routine_bytes: int = INT64_MAX,
    wt: int = 0,
) -> bool:
    """Remove some records that have expired or exceed a limit, and return whether more may be left.
    `routine_bytes` is the space that the disk has for routine jobs, and `wt` the wall time."""
    database = archive.database
    expired = database.scan(RecordScan("expires_lt", REMOVED_MAX, below=lt + 1))
    has_more = _remove(archive, expired, INT64_MAX)
    groups = database.groups()
    for (scope, name), rule in rules.items():
        own = [group for group in groups if rule.max_bytes and getattr(group, scope) == name]
        if _size_of(own) > rule.max_bytes:
            has_more |= trim_routine(archive, own, rule.max_bytes)
            groups = database.groups()
    protected = _size_of(group for group in groups if not is_routine(group))
    if not has_more:
        has_more = _trim_tombstones(archive, groups, _size_of(groups) - max_bytes)
    if not has_more:
        has_more = trim_routine(archive, groups, min(routine_bytes, max_bytes - protected))
    if not has_more and protected > max_bytes:
        has_more = trim_protected(archive, protected - max_bytes, max_bytes, wt)
    first = database.scan(RecordScan("expires_lt", 1))
    archive.next_expiry_lt = first[0].position if first else INT64_MAX
    return has_more


def _trim_tombstones(archive: Archive, groups: Sequence[Group], surplus: int) -> bool:
    """Remove some of the tombstones that no job and no gap precedes, up to `surplus` bytes. Return
    whether any were removed."""
    jobs = [group.id for group in groups if group.state != TOMBSTONE]
    if surplus <= 0 or len(jobs) == len(groups) or archive.covered[0][0] > 1:
        return False
    scan = RecordScan("number", REMOVED_MAX, below=archive.covered[0][1])
    hits = up_to_bytes(archive.database.scan(scan), surplus)
    if hits and (
        job := archive.database.scan(scan._replace(limit=1, below=hits[-1].number + 1, groups=jobs))
    ):
        hits = [hit for hit in hits if hit.number < job[0].number]
    if hits:
        archive.remove([hit.number for hit in hits], archive.covered)
    return bool(hits)


def trim_routine(archive: Archive, groups: Iterable[Group], max_bytes: int) -> bool:
    """Remove some of the oldest routine jobs of these groups, if together they exceed `max_bytes`.
    Return whether more may be left."""
    routine = [*filter(is_routine, groups)]
    surplus = _size_of(routine) - max_bytes
    if not routine or surplus <= 0:
        return False
    oldest = archive.database.scan(RecordScan("changed", REMOVED_MAX, groups=[each.id for each in routine]))
    return _remove(archive, oldest, surplus)


def _remove(archive: Archive, hits: Sequence[Hit], surplus: int) -> bool:
    """Remove the first hits of a scan, up to `surplus` bytes. Return whether more may be left."""
    removed = up_to_bytes(hits, min(surplus, REMOVED_BYTES))
    if removed:
        archive.remove([hit.number for hit in removed], archive.covered)
    is_cut_short = len(removed) < len(hits) or len(hits) == REMOVED_MAX
    return is_cut_short and sum(hit.size for hit in removed) < surplus


def trim_protected(archive: Archive, surplus: int, max_bytes: int, wt: int) -> bool:
    """Remove some of the oldest records of a history without routine jobs, and count the failed
    jobs among them. Return whether more may be left."""
    hits = up_to_bytes(archive.database.scan(RecordScan("number", REMOVED_MAX)), min(surplus, REMOVED_BYTES))
    if not hits:
        return False
    # Older records stop counting as missing. A copy of one could be outdated, because its tombstone
    # may be among the removed records.
    _remove_and_count(archive, hits, union([(1, hits[-1].number + 1), *archive.covered]), max_bytes, wt)
    return sum(hit.size for hit in hits) < surplus


def _remove_and_count(
    archive: Archive, hits: Sequence[Hit], covered: Ranges, max_bytes: int, wt: int
) -> None:
    numbers = [hit.number for hit in hits]
    failed = sum(record.state == FAILED for record in archive.database.read(numbers))
    removals = Removals(archive.removals.jobs + failed, wt, max_bytes) if failed else None
    archive.remove(numbers, covered, removals)


def follow_trim(archive: Archive, kept_from: int, removals: Removals) -> bool:
    """Remove some of the records before `kept_from`, as another member has done, and take over its
    `removals`. Return whether more may be left."""
    if removals.jobs > archive.removals.jobs:
        archive.remove((), archive.covered, removals)
    older = archive.database.scan(RecordScan("number", REMOVED_MAX, below=kept_from))
    return _remove(archive, older, INT64_MAX)


def follow_silent_trim(archive: Archive, kept_from: int, max_bytes: int, wt: int) -> bool:
    """Like `follow_trim`, but count the failed jobs, because the other member has not."""
    older = archive.database.scan(RecordScan("number", REMOVED_MAX, below=kept_from))
    if hits := up_to_bytes(older, REMOVED_BYTES):
        _remove_and_count(archive, hits, archive.covered, max_bytes, wt)
    return bool(hits)


def failed_after(archive: Archive, number: int) -> Ranges:
    """Return the numbers from the first failed job after `number` on, if there is such a job."""
    scan = RecordScan("number", 1, above=number, groups=_groups_in(archive, FAILED))
    return tuple((hit.number, INT64_MAX) for hit in archive.database.scan(scan))


def give_up(archive: Archive, elsewhere: Copy) -> None:
    """Turn the failed jobs that another member has shown in `elsewhere` into a gap.

    The gap includes the unused numbers between them, so that a million jobs do not need a million
    ranges. It leaves out each number that a tombstone has replaced: that tombstone stays, so it
    would not remove an outdated copy of the record again.
    """
    database = archive.database
    start = elsewhere.covered[0][0]
    stop = elsewhere.covered[-1][1]
    between = RecordScan("number", INT64_MAX, above=start - 1, below=stop)
    stored = {hit.number for hit in database.scan(between)}
    spare = stored.intersection(each.number for each in elsewhere.records if each.state == FAILED)
    if not spare:
        return
    tombstones = database.scan(between._replace(by="replaces", groups=_groups_in(archive, TOMBSTONE)))
    staying = ranges_of([*(stored - spare), *(hit.position for hit in tombstones)])
    archive.remove(sorted(spare), without(archive.covered, without(elsewhere.covered, staying)))
