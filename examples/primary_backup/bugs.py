"""Mutants of the store: each has a deliberate bug that real databases have had.

quorker sim test bugs.py:missing_fsync
"""

from collections.abc import Callable

from store import Backup, FailingMachine, Log, Primary, Put, Writes

from quorker_sim import Hosts, Simulation


class LazyLog(Log):
    """Leaves it to the operating system when the data reaches the disk."""

    def sync(self) -> None:
        pass


class LazyBackup(Backup):
    """Confirms records that are not on its disk."""

    open_log = LazyLog


class TrustingLog(Log):
    """Assumes that whatever it can read is durable. After a failed fsync that is wrong, as
    PostgreSQL learned in 2018."""

    def make_durable(self, content: bytes) -> None:
        pass


class TrustingPrimary(Primary):
    """Trusts its log after a restart."""

    open_log = TrustingLog


class HastyPrimary(Primary):
    """Replies before the backup has the record."""

    def on_request(self, request: Put, reply: Callable[[object], None]) -> None:
        super().on_request(request, reply)
        self.waiting.pop(request)("stored")


missing_fsync = Simulation(Hosts(Primary, LazyBackup), Writes, FailingMachine)
trusted_read = Simulation(Hosts(TrustingPrimary, Backup), Writes, FailingMachine)
early_answer = Simulation(Hosts(HastyPrimary, Backup), Writes, FailingMachine)
