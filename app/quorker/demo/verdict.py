"""Compares acknowledged jobs with what the store says and with what ran."""

from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field, fields
from itertools import pairwise
from typing import Any, Final, NamedTuple, TypeAlias, cast

from quorker.demo.ledger import Execution
from quorker_core.jobs.queries.rows import JobDetailRow
from quorker_core.jobs.records.lifecycle import ENDED, SUCCEEDED

NO_REASON: Final = "for no visible reason"

JobRecord: TypeAlias = JobDetailRow
"""A job as the query `job_details` returns it."""


class Kill(NamedTuple):
    """Records which member was killed, and the wall time of the kill in seconds."""

    node: int
    at: float


def counted(meaning: str, *, wrong: bool = False) -> Any:
    """Declare a dataclass field of a `RunVerdict` that holds a count, which `meaning` describes.
    With `wrong`, any count above 0 is a failure."""
    return field(metadata={"meaning": meaning, "wrong": wrong})


@dataclass(frozen=True, slots=True)
class RunVerdict:
    """This base class holds the outcome of a demo or test run as counts. Subclasses declare each
    count with `counted`."""

    @property
    def wrong(self) -> dict[str, int]:
        """Return the counts that must be 0 and are not, by their descriptions."""
        return {
            each.metadata["meaning"]: getattr(self, each.name)
            for each in fields(self)
            if each.metadata["wrong"] and getattr(self, each.name)
        }

    @property
    def is_good(self) -> bool:
        return not self.wrong

    def lines(self) -> list[str]:
        """Return the lines of a table with all counts. A count that is split by reason has one line
        for each reason."""
        rows: dict[str, object] = {}
        for each in fields(self):
            value = getattr(self, each.name)
            if isinstance(value, Mapping):
                rows |= {f"  {reason}": count for reason, count in cast("Mapping[str, int]", value).items()}
            else:
                rows[each.metadata["meaning"]] = value
        return [f"  {name:<60}{value!s:>7}" for name, value in rows.items()]


@dataclass(frozen=True, slots=True)
class DemoResult(RunVerdict):
    """Counts what happened to the jobs of the demo. A job that ran more than once may be counted
    under several reasons."""

    acknowledged: int = counted("acknowledged")
    succeeded: int = counted("succeeded")
    retried: int = counted("failed and retried")
    repeated: int = counted("ran more than once")
    repeats: dict[str, int] = counted("by reason")
    lost: int = counted("lost", wrong=True)
    stuck: int = counted("stuck", wrong=True)
    completed_twice: int = counted("completed twice", wrong=True)

    @property
    def is_good(self) -> bool:
        return self.succeeded == self.acknowledged and not self.wrong


def judge(
    acknowledged: Iterable[str],
    records: Mapping[str, JobRecord | None],
    executions: Sequence[Execution],
    kills: Sequence[Kill],
) -> DemoResult:
    """Compare the acknowledged jobs with their runs, and with their `records` in the store, where
    None means unknown."""
    ids = list(acknowledged)
    by_job: dict[str, list[Execution]] = {job_id: [] for job_id in ids}
    for execution in executions:
        by_job.setdefault(execution.job_id, []).append(execution)
    reasons = {job_id: repeat_reasons(by_job[job_id], kills) for job_id in ids}
    repeated = [set(found) for found in reasons.values() if found]
    return DemoResult(
        acknowledged=len(ids),
        succeeded=sum(_state(records.get(job_id)) == SUCCEEDED for job_id in ids),
        retried=sum(any(run.attempt > 1 for run in by_job[job_id]) for job_id in ids),
        repeated=len(repeated),
        repeats=dict(Counter(reason for found in repeated for reason in sorted(found)).most_common()),
        lost=sum(is_lost(records.get(job_id), by_job[job_id]) for job_id in ids),
        stuck=sum(is_stuck(records.get(job_id)) for job_id in ids),
        completed_twice=sum(completions(records.get(job_id)) > 1 for job_id in ids),
    )


def is_lost(record: JobRecord | None, runs: Sequence[Execution]) -> bool:
    """Return whether a job is lost: the store does not have it, or the store says that it succeeded
    although no run with that fencing token finished."""
    if record is None:
        return True
    if record.state != SUCCEEDED:
        return False
    finished = {run.fence for run in runs if run.ending == "finished"}
    return not any(entry.data.get("token") in finished for entry in record.history if entry.name == SUCCEEDED)


def is_stuck(record: JobRecord | None) -> bool:
    return record is not None and record.state not in ENDED


def completions(record: JobRecord | None) -> int:
    """Return how many completions of this job the store accepted."""
    return 0 if record is None else sum(entry.name == SUCCEEDED for entry in record.history)


def repeat_reasons(runs: Sequence[Execution], kills: Sequence[Kill]) -> list[str]:
    """Return why each run after the first happened. Retries after a failure are expected and left
    out."""
    ordered = sorted(runs, key=lambda run: run.fence)
    return [
        _repeat_reason(before, after, kills)
        for before, after in pairwise(ordered)
        if before.attempt == after.attempt
    ]


def _repeat_reason(before: Execution, after: Execution, kills: Sequence[Kill]) -> str:
    killed = [
        kill for kill in kills if kill.node == before.node and before.started <= kill.at <= after.started
    ]
    if before.ending == "stopped":
        return f"released by node {before.node}, which lost its connection"
    if not killed:
        return f"taken from node {before.node} {NO_REASON}"
    if before.ending == "":
        return f"node {before.node} was killed during the run"
    return f"node {before.node} was killed before a majority knew the result"


def _state(record: JobRecord | None) -> str:
    return "" if record is None else str(record.state)
