"""Defines what a replica asks its driver to do, in order, besides the effects of Raft."""

from dataclasses import dataclass
from typing import TypeAlias

from quorker_core.frozen import record
from quorker_core.jobs.commands.outcome import ApplyResult
from quorker_core.jobs.kernel.snapshot import SnapshotView
from quorker_core.member.divergence import Contradicted, Diverged
from quorker_core.raft.effects import (
    ConfigChanged,
    DiskWentBack,
    DropReason,
    Fatal,
    LeaderChanged,
    Persist,
    ReadFailed,
    ReadReady,
    RejoinChanged,
    RoleChanged,
    Send,
)
from quorker_core.raft.messages import NodeId, SnapshotMeta


@record
class Forward:
    """Forward this group of commands to the leader."""

    to: NodeId
    group: bytes


@dataclass(frozen=True, slots=True)
class Refused:
    """A group of commands was not and will not be appended. Its session resends it after
    `retry_after_ms`."""

    group: bytes
    origin: NodeId
    reason: DropReason
    retry_after_ms: int


@record
class EntryApplied:
    """One batch of commands was applied. `outcome` holds the replies and notices for clients of
    this node."""

    index: int
    outcome: ApplyResult


@dataclass(frozen=True, slots=True)
class SaveSnapshot:
    """Write `view`, a copy of the store, to disk under `meta`, in chunks, then call
    `snapshot_saved(meta)`."""

    meta: SnapshotMeta
    view: SnapshotView


@dataclass(frozen=True, slots=True)
class LoadSnapshot:
    """Rebuild a job store from the durable snapshot `meta`, then call `snapshot_loaded`.

    No entry is applied meanwhile. A newer `LoadSnapshot` may arrive first and replace this request,
    whose snapshot may already be deleted.
    """

    meta: SnapshotMeta


@dataclass(frozen=True, slots=True)
class LevelNeeded:
    """Tells the driver that the log is about to need the format level `level`. The driver must
    first store and announce the level, and disconnect the members that do not support it."""

    level: int


ReplicaEffect: TypeAlias = (
    Send
    | Persist
    | Forward
    | Refused
    | EntryApplied
    | SaveSnapshot
    | LoadSnapshot
    | LevelNeeded
    | ReadReady
    | ReadFailed
    | RoleChanged
    | LeaderChanged
    | ConfigChanged
    | DiskWentBack
    | RejoinChanged
    | Contradicted
    | Diverged
    | Fatal
)
