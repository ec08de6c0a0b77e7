"""Implements the audit trail, which records who changed what. It is replicated with the jobs.

An entry is written after its change, so a change that was refused leaves none. The entry is less
important than the change: if the cluster cannot store it, the change still succeeds, and the entry
goes to the log of the process that made the change.

An app may cancel a job, or enqueue one over HTTP, on every request. Such *routine* changes have a
bounded list of their own, so that they never displace what operators did. Reading merges the lists.
"""

from __future__ import annotations

import json
import logging
import re
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from datetime import datetime
from heapq import merge
from typing import Final, TypeVar

from quorker.admin.records import Page, instant, unknown_page
from quorker.admin.text import shortened
from quorker.client.gateway import QueryRequest, Submit
from quorker.client.operations import Operation
from quorker_core.errors import QuorkerError, Rejected, Unknown
from quorker_core.jobs.commands.catalogue import AppendAudit, ExpireList, InsertToList, Transaction, TrimList
from quorker_core.jobs.operators.audit import AUDIT_ENTRIES_MAX, AUDIT_KEPT_MS, AUDIT_KEY, ROUTINE_AUDIT_KEY
from quorker_transport.clock import wall_ms

logger = logging.getLogger("quorker.audit")
T = TypeVar("T")

CHARS_MAX: Final = 300
WRITE_SECONDS: Final = 5.0
_CURSOR: Final = re.compile("([0-9]{1,18})(?::([0-9]{1,18}))?")  # the offsets in the two lists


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


def write(actor: str, what: str, path: str = "", *, routine: bool = False) -> Operation[None]:
    """Add an entry to the trail, or log a warning if the cluster does not store it."""
    user, what = shortened(actor, CHARS_MAX), shortened(what, CHARS_MAX)
    text = json.dumps((wall_ms(), user, what, path if len(path) <= 2 * CHARS_MAX else ""))
    try:
        yield from _append(text, routine)
    except QuorkerError as error:
        logger.warning("the audit trail may lack the change %r by %r: %s", what, user, error)


def _append(text: str, routine: bool) -> Operation[None]:
    try:
        yield Submit(AppendAudit(text, routine), WRITE_SECONDS)  # a full disk or store accepts it
    except Rejected:  # the cluster is below level 5
        key = ROUTINE_AUDIT_KEY if routine else AUDIT_KEY
        calls = (
            InsertToList(key, text),
            TrimList(key, 0, AUDIT_ENTRIES_MAX - 1),
            ExpireList(key, AUDIT_KEPT_MS),
        )
        yield Submit(Transaction((), calls), WRITE_SECONDS)


def audited(
    change: Operation[T],
    actor: str,
    what: str,
    path: str = "",
    is_change: Callable[[T], bool] = lambda _: True,
    *,
    routine: bool = False,
) -> Operation[T]:
    """Run a change and record it, unless `is_change` says that its result means "nothing
    changed"."""
    try:
        result = yield from change
    except Unknown:
        yield from write(actor, f"{what} (outcome unknown)", path, routine=routine)
        raise
    if is_change(result):
        yield from write(actor, what, path, routine=routine)
    return result


def entries(
    limit: int | None = None, after: str = "", *, routine: bool = True
) -> Operation[Page[AuditEntry]]:
    """Return a page of the trail, the newest entry first, with or without the routine changes."""
    cursor = _CURSOR.fullmatch(after or "0")
    if cursor is None:
        raise unknown_page(after)
    offsets = {AUDIT_KEY: int(cursor[1])} | ({ROUTINE_AUDIT_KEY: int(cursor[2] or 0)} if routine else {})
    limit, lists = limit or 2 * AUDIT_ENTRIES_MAX, list[list[tuple[str, AuditEntry]]]()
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
