"""Describes the last complete backup of a cluster, so that members notice when backups stop.

The program that takes a backup writes these fields into a hash of the store once the backup is
complete. A hash needs no format level, so the record also works during an upgrade.
"""

# Clients import this module, and start sooner without the job store.
__lazy_modules__ = ["quorker_core.jobs.tables"]

from collections.abc import Mapping
from typing import Final, NamedTuple

from quorker_core.jobs.tables import Tables

BACKUP_KEY: Final = "quorker:backup"
WARN_AFTER_MS: Final = 26 * 3600 * 1000  # a daily backup may be two hours late
_DIGITS_MAX: Final = 18


class LastBackup(NamedTuple):
    """`made_wt` is when the backup began, by the member's clock, or 0 if there was none. It counts
    as old after `warn_after_ms`, unless that is 0."""

    made_wt: int = 0
    log_index: int = 0
    bytes: int = 0
    warn_after_ms: int = WARN_AFTER_MS

    @classmethod
    def of(cls, fields: Mapping[str, str | None] | None) -> LastBackup:
        """Read the hash. Any client can write to it, so a field that is no number is ignored."""
        texts = {name: (fields or {}).get(name) or "" for name in cls._fields}
        return cls(
            **{
                name: int(text)
                for name, text in texts.items()
                if text.isdecimal() and len(text) <= _DIGITS_MAX
            }
        )

    def is_old(self, now_wt: int) -> bool:
        return bool(self.made_wt) and 0 < self.warn_after_ms < now_wt - self.made_wt


def last_backup_in(tables: Tables) -> LastBackup:
    hashes = tables.collections.hashes
    return LastBackup.of({name: hashes.field(BACKUP_KEY, name) for name in LastBackup._fields})
