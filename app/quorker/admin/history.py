"""Reads and changes the limits of the history, which keeps finished jobs on disk."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass

from quorker.admin.changes import submit_audited
from quorker.admin.rows import Row
from quorker.client.gateway import QueryRequest
from quorker.client.operations import Operation
from quorker_core.history.queries import STATUS_QUERY
from quorker_core.jobs.commands.catalogue import ConfigureHistory, SetRetention


@dataclass(frozen=True, kw_only=True)
class RetentionRow(Row):
    """Holds the retention of a queue or task. 0 means that the cluster's limit applies."""

    scope: str
    name: str
    keep_ms: int
    max_bytes: int


@dataclass(frozen=True, kw_only=True)
class HistoryRow(Row):
    """Describes the history of one member, and the limits of the cluster."""

    member: int
    jobs: int
    bytes: int
    max_bytes: int
    memory_jobs: int
    gaps: Sequence[Sequence[int]]
    rules: tuple[RetentionRow, ...]


def status() -> Operation[HistoryRow]:
    return HistoryRow.of((yield QueryRequest(STATUS_QUERY, {})))


def set_limits(actor: str, memory_jobs: int | None, max_bytes: int | None) -> Operation[None]:
    what = f"Set history limits: {_given(memory_jobs=memory_jobs, max_bytes=max_bytes)}"
    yield from submit_audited(actor, ConfigureHistory(memory_jobs, max_bytes), what)


def set_retention(
    actor: str, scope: str, name: str, keep_ms: int | None, max_bytes: int | None
) -> Operation[None]:
    what = f"Set retention of {scope} {name}: {_given(keep_ms=keep_ms, max_bytes=max_bytes)}"
    yield from submit_audited(actor, SetRetention(scope, name, keep_ms, max_bytes), what)


def forget_gaps(actor: str) -> Operation[None]:
    yield from submit_audited(actor, ConfigureHistory(forget_gaps=True), "Forget the gaps of the history")


def _given(**values: int | None) -> str:
    return ", ".join(f"{name}={value}" for name, value in values.items() if value is not None)
