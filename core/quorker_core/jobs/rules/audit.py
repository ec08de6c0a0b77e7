"""Keeps the audit trail, a bounded list of the changes that operators made."""

from __future__ import annotations

from typing import Final

from quorker_core.jobs.commands.catalogue import AppendAudit
from quorker_core.jobs.commands.outcome import OK, Reply
from quorker_core.jobs.rules.handlers import handles
from quorker_core.jobs.tables.tables import Tables

AUDIT_KEY: Final = "quorker:audit"
AUDIT_ENTRIES_MAX: Final = 5000
AUDIT_KEPT_MS: Final = 90 * 24 * 3600 * 1000


@handles(AppendAudit)
def append_audit(tables: Tables, command: AppendAudit) -> Reply:
    """Add an entry and drop the oldest. The list is bounded, so the capacity is not checked."""
    lists = tables.collections.lists
    lists.prepend(AUDIT_KEY, command.text)
    lists.trim(AUDIT_KEY, 0, AUDIT_ENTRIES_MAX - 1)
    lists.expire(AUDIT_KEY, tables.lt + AUDIT_KEPT_MS)
    return OK
