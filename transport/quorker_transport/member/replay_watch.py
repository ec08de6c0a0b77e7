"""Keeps the digest of the applied entries on disk, and reports a replay that differs from it."""

from typing import Protocol

from quorker_core.errors import EXIT_CORRUPT, QuorkerError
from quorker_core.member.machine_store import MachineStore
from quorker_core.member.replay_check import ReplayCheck
from quorker_core.member.replica import Replica
from quorker_transport.loggers import get_logger

log = get_logger("quorker.transport.node")


class ReplayDiffers(QuorkerError):
    """A state machine has answered its log differently than before a restart. The member stops."""

    exit_code = EXIT_CORRUPT


class DigestDisk(Protocol):
    """Describes the part of `LogStorage` that keeps the digest of the applied entries."""

    applied: tuple[int, bytes]

    @property
    def last_index(self) -> int: ...


class ReplayWatch:
    """Saves the digests of a replica's `ReplayCheck` to disk, and logs any difference that the
    check finds. Create it before the replica applies an entry. Once set, `alarm` stays until the
    member restarts."""

    def __init__(self, replica: Replica, disk: DigestDisk) -> None:
        self.alarm = ""
        self._replica = replica
        self._disk = disk
        index, digest = disk.applied
        self._check = replica.replay_check = ReplayCheck(index, digest, max(index, disk.last_index))
        # A snapshot by changed code would replace the log that the earlier code needs.
        self._check.delays_snapshots = isinstance(replica.store, MachineStore)

    def stop_machine(self) -> None:
        """Raise `ReplayDiffers` if the replay of a user's state machine differs."""
        if self._check.alarm and isinstance(store := self._replica.store, MachineStore):
            raise ReplayDiffers(
                f"{self._check.alarm}. Either {store.hosted.name}.apply was changed without a new "
                "code_version, or it is not deterministic. Keep this directory, and start the member with "
                'the code that it had before. See "Change the code" in docs/simulate/state-machines.md'
            )

    def tick(self) -> None:
        """Log what the check has found, and hand the newest digest to the disk."""
        check = self._check
        store = self._replica.store
        node = self._replica.node_id
        if check.alarm and isinstance(store, MachineStore):
            return  # The stored digest stays, so that the next start is compared with it too.
        if check.alarm and not self.alarm:
            self.alarm = f"member {node}: {check.alarm}"
            log.error("%s. Acknowledged jobs may be missing: copy its data directory now", self.alarm)
        if check.doubtful_refusals and self._replica.store_index >= check.last_index:
            log.warning(
                "node %s: quotas of tenants have refused %s enqueues in the replay of the log. If these "
                "tenants have durable jobs, 0.3.0 may have acknowledged them: see the changelog of 0.4.0",
                *(node, check.doubtful_refusals),
            )
            check.doubtful_refusals = 0
        # Keep the stored digest until the replay has reached its index and been compared with it.
        # A half applied entry has no digest.
        if store.applied_index >= check.index and not self._replica.is_inside_entry:
            self._disk.applied = store.applied_index, store.chain
