"""Reads the audit trail, which records who changed what. It is replicated with the jobs.

An app may cancel a job, or enqueue one over HTTP, on every request. Such *routine* changes have a
bounded list of their own, so that they never displace what operators did. Reading merges the lists.
"""

import json
import re
from contextlib import suppress
from dataclasses import dataclass
from datetime import datetime
from heapq import merge
from typing import Final

from quorker.client.audit import CHARS_MAX
from quorker.client.gateway import QueryRequest
from quorker.client.operations import Operation
from quorker.records import Page, instant, unknown_page
from quorker.values.checks import shortened
from quorker_core.jobs.operators.audit import AUDIT_ENTRIES_MAX, AUDIT_KEY, ROUTINE_AUDIT_KEY

# The audit trail has two lists: the changes by operators, and the routine changes by apps. A page
# cursor has one offset for each list.
_CURSOR: Final = re.compile("([0-9]{1,18})(?::([0-9]{1,18}))?")


@dataclass(frozen=True, slots=True)
class AuditEntry:
    """A change in the audit trail. `path` is the dashboard page of what was changed, or ""."""

    at_wt: int
    user: str
    what: str
    path: str

    @property
    def at(self) -> datetime | None:
        """The time of the change, by the clock of the machine that made it."""
        return instant(self.at_wt)


def entries(
    limit: int | None = None, after: str = "", *, routine: bool = True
) -> Operation[Page[AuditEntry]]:
    """Return a page of the audit trail, the newest entry first. If `routine` is false, leave out
    the routine changes that apps make, such as `job.cancel()`."""
    cursor = _CURSOR.fullmatch(after or "0")
    if cursor is None:
        raise unknown_page(after)
    offsets = {AUDIT_KEY: int(cursor[1])} | ({ROUTINE_AUDIT_KEY: int(cursor[2] or 0)} if routine else {})
    limit = limit or 2 * AUDIT_ENTRIES_MAX
    lists = list[list[tuple[str, AuditEntry]]]()
    for key, first in offsets.items():
        last = first + min(limit, AUDIT_ENTRIES_MAX)
        texts = yield QueryRequest("list_range", {"key": key, "first": first, "last": last})
        lists.append([(key, _parse(text)) for text in texts])
    merged = [*merge(*lists, key=lambda row: -row[1].at_wt)]
    for key, _ in merged[:limit]:
        offsets[key] += 1
    following = ":".join(map(str, offsets.values())).removesuffix(":0") if len(merged) > limit else ""
    return Page(tuple([entry for _, entry in merged[:limit]]), following)


def _parse(text: str) -> AuditEntry:
    """Parse an entry. Any client can write to the list, so unreadable text is shown as it is."""
    with suppress(ValueError, RecursionError):
        match json.loads(text):
            case [int(at_wt), str(user), str(what), str(path)]:
                return AuditEntry(at_wt, user, what, path if re.match("/[a-z]", path) else "")
            case _:
                pass
    return AuditEntry(0, "unknown", shortened(text, CHARS_MAX), "")
