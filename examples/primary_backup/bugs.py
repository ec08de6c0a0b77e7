"""Planted bugs for the store: each is a mistake that real databases have made."""

from __future__ import annotations

from store import CLIENT, Backup, Log, Primary, Put, Stores

from quorker_sim.protocol import check


class LazyLog(Log):
    """Leaves it to the operating system when the data reaches the disk."""

    def sync(self) -> None:
        pass


class LazyBackup(Backup):
    open_log = LazyLog


class MissingFsync(Stores):
    """The backup confirms records that are not on its disk."""

    hosts = (Primary, LazyBackup)


class TrustingLog(Log):
    """Assumes that whatever it can read is durable. After a failed fsync that is wrong, as
    PostgreSQL learned in 2018."""

    def make_durable(self, content: bytes) -> None:
        pass


class TrustingPrimary(Primary):
    open_log = TrustingLog


class TrustedRead(Stores):
    """The primary trusts its log after a restart."""

    hosts = (TrustingPrimary, Backup)


class HastyPrimary(Primary):
    def on_message(self, source: int, message: object) -> None:
        super().on_message(source, message)
        if isinstance(message, Put):
            self.send(CLIENT, message)


class EarlyAnswer(Stores):
    """The primary answers before the backup has the record."""

    hosts = (HastyPrimary, Backup)


if __name__ == "__main__":
    check(MissingFsync)
