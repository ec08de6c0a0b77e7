"""Defines what a run of the stack engine needs from its clients and their oracles."""

import math
from dataclasses import dataclass
from typing import NamedTuple

from quorker_core.jobs.commands.outcome import ApplyResult
from quorker_core.jobs.records.finished import Record
from quorker_core.jobs.store import JobStore
from quorker_core.raft.messages import Entry
from quorker_sim.cluster.cases.operations import Op
from quorker_sim.stack_engine.process import Process
from quorker_transport.client.client import Client
from quorker_transport.member.node import Node


@dataclass(frozen=True, slots=True, eq=False)
class TakenBackup:
    """Holds a backup as of log `index`, and the jobs that were acknowledged before it began."""

    content: bytes
    index: int
    acknowledged: list[str]


class BackupContents(NamedTuple):
    """Holds the contents of a backup. `missing` is the number of records that its history reports
    as lacking. No record with a number above `own_after` may be missing, because the member made
    those from its own log."""

    store: JobStore
    records: list[Record]
    missing: int
    own_after: float = math.inf


class StackWorkload:
    """Performs the operations of a case in client processes, and judges what happens. Each
    method does nothing until a subclass overrides it."""

    async def serve(self, number: int, process: Process, cluster: Client | Node) -> None:
        """Act as the client with this number until its process is asked to stop."""

    def perform(self, op: Op) -> None: ...

    def on_entry(self, node: int, entry: Entry, outcome: ApplyResult | None) -> None: ...

    def acknowledged(self) -> list[str]:
        """Return the jobs that a backup which begins now must have."""
        return []

    def on_backup(self, backup: TakenBackup, contents: BackupContents) -> None: ...

    def on_restored(self, backup: TakenBackup) -> None: ...

    def begin_recovery(self) -> None: ...

    def latest_wt(self) -> int:
        """Return the latest wall time that a job waits for."""
        return 0

    def missing(self, store: JobStore) -> str:
        """Remove obstacles that keep jobs from ending, such as pauses. Return what clients still
        wait for, or ""."""
        return ""

    async def judge(self, store: JobStore) -> None:
        """Check a cluster that has recovered, and in which all members have this store."""
