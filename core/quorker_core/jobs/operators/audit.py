"""Keeps the audit trail in two bounded lists: changes by operators, and routine changes by apps."""

from typing import Final

from quorker_core.jobs.commands.catalogue import AppendAudit
from quorker_core.jobs.commands.outcome import OK, Reply
from quorker_core.jobs.kernel.handlers import handles
from quorker_core.jobs.tables import Tables

AUDIT_KEY: Final = "quorker:audit"
ROUTINE_AUDIT_KEY: Final = "quorker:audit:routine"
AUDIT_ENTRIES_MAX: Final = 5000
AUDIT_KEPT_MS: Final = 90 * 24 * 3600 * 1000


@handles(AppendAudit)
def append_audit(tables: Tables, command: AppendAudit) -> Reply:
    """Add an entry to the audit trail, and drop the oldest entry if the trail is full. The trail is
    bounded, so the store's capacity is not checked."""
    lists = tables.collections.lists
    key = ROUTINE_AUDIT_KEY if command.routine else AUDIT_KEY
    lists.prepend(key, command.text)
    lists.trim(key, 0, AUDIT_ENTRIES_MAX - 1)
    lists.expire(key, tables.lt + AUDIT_KEPT_MS)
    return OK
