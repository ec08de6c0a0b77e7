"""Reads and changes the limits of the history, which keeps finished jobs on disk."""

from typing import Final

from quorker.admin import kinds, reads
from quorker.admin.changes import check_limits, submit_audited
from quorker.admin.rules import settings_text
from quorker.admin.text import count_text
from quorker.client.gateway import QueryRequest
from quorker.client.operations import Operation
from quorker.records import Page
from quorker.values.checks import checked_option, shortened
from quorker_core.errors import InvalidInput, Rejected
from quorker_core.history.queries import FORGET_QUERY, STATUS_QUERY
from quorker_core.jobs.commands import bounds
from quorker_core.jobs.commands.catalogue import ConfigureHistory, SetRetention
from quorker_core.jobs.queries.rows import HistoryStatusRow, RetentionRow

PATH: Final = "/store/history"
HIGHEST: Final = {"memory_jobs": 10**9, "max_bytes": 2**60, "keep_ms": bounds.DURATION_MAX}


def status() -> Operation[HistoryStatusRow]:
    """Return the status of the connected member's history. Raises `Rejected` for a store in
    memory."""
    try:
        return HistoryStatusRow.of((yield QueryRequest(STATUS_QUERY, {})))
    except InvalidInput:  # Only a member knows this query.
        raise Rejected("no_history", "this store is in memory, and has no history on disk") from None


def retention_rules(limit: int | None = None, after: str = "") -> Operation[Page[RetentionRow]]:
    """Return a page of the retention rules by name, with the rules of queues first."""
    start = reads.position(after)
    rules = sorted((yield from status()).rules, key=lambda rule: (rule.scope, rule.name))
    return reads.page_from(start, rules[start:], limit)


def limit_loss(max_bytes: int | None, subject: str = "") -> Operation[str]:
    """Return a warning if a limit of disk space deletes jobs at once, and otherwise "". `subject`
    names the queue or task of a rule, as in `queue mail`. A rule of 0 bytes sets no limit."""
    if max_bytes is None or (subject and not max_bytes):
        return ""
    found = yield from status()
    if not found.jobs or found.bytes <= max_bytes:
        return ""
    held = f"the history has {count_text(found.jobs, 'finished job')} in {found.bytes / 2**20:.1f} MiB"
    if not max_bytes:
        return f"{held}. All of them are deleted at once, and cannot be restored"
    oldest = f"oldest succeeded and deleted jobs of {subject}" if subject else "oldest jobs"
    loss = f"The {oldest} that exceed {max_bytes / 2**20:g} MiB are deleted at once, and cannot be restored"
    return f"{held}. {loss}" if subject else f"{held}. {loss}. Failed jobs go last"


def set_limits(actor: str, memory_jobs: int | None = None, max_bytes: int | None = None) -> Operation[None]:
    """Change the limits that are not None. A `max_bytes` of 0 deletes and disables the history."""
    what = f"Set history limits: {_checked_text(memory_jobs=memory_jobs, max_bytes=max_bytes)}"
    yield from submit_audited(actor, ConfigureHistory(memory_jobs, max_bytes), what, PATH)


def set_retention(
    actor: str, scope: str, name: str, keep_ms: int | None = None, max_bytes: int | None = None
) -> Operation[None]:
    """Change the rule of a queue or task. 0 removes a limit, and None keeps it."""
    if scope not in ("queue", "task"):
        raise InvalidInput(f"the scope is {shortened(scope, 40)!r}: give queue or task")
    checked_option(scope, name, kinds.QUEUE.check if scope == "queue" else bounds.TASK)
    what = f"Set retention of {scope} {name}: {_checked_text(keep_ms=keep_ms, max_bytes=max_bytes)}"
    yield from submit_audited(actor, SetRetention(scope, name, keep_ms, max_bytes), what, PATH)


def forget_gaps(actor: str, *, force: bool = False) -> Operation[None]:
    """Make all members stop looking for the finished jobs that are missing from their history. That
    cannot be undone, so without `force` it raises `Rejected` if a member may have the jobs."""
    if not force and (obstacle := (yield QueryRequest(FORGET_QUERY, {}))):
        advice = (
            "wait for the copy, and start all members. `quorker history forget-gaps --force` loses the jobs"
        )
        raise Rejected("history_not_copied", f"{obstacle}: {advice}")
    what = "Forget the gaps of the history"
    yield from submit_audited(actor, ConfigureHistory(forget_gaps=True), what, PATH)


def _checked_text(**limits: int | None) -> str:
    """Return the given limits as text. Raises `InvalidInput` if there is none, or one is wrong."""
    given = {name: value for name, value in limits.items() if value is not None}
    check_limits(given, lambda name: (0, HIGHEST[name]))
    return settings_text(given)
