"""Checks the guarantees after a run: compares what the clients were told with the store's jobs and
with the runs that the workers recorded."""

import math
from collections import Counter
from collections.abc import Container, Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from itertools import pairwise
from typing import Final

from quorker.demo.ledger import Execution
from quorker.demo.verdict import JobRecord, RunVerdict, completions, counted, is_lost, is_stuck
from quorker_core.jobs.records.lifecycle import ENDED, PROCESSING, QUARANTINED, SUCCEEDED
from quorker_core.jobs.schedules.commands import RECURRING_HEADER, SLOT_HEADER
from quorker_jepsen_like.enqueues import judge_calls
from quorker_jepsen_like.real.clients import CallLog
from quorker_sim.cluster.cases.operations import RecurOp
from quorker_sim.oracles.linearizability import search as linearizability
from quorker_sim.oracles.linearizability.histories import HistoryLine, Operation, operations
from quorker_sim.oracles.linearizability.search import FencedLock, HistoryVerdict, Judgement, TextMap

OF_LOCKS: Final = frozenset({"acquire", "release"})
OF_REGISTERS: Final = frozenset({"put", "get"})


@dataclass(frozen=True, slots=True)
class RealVerdict(RunVerdict):
    acknowledged: int = counted("acknowledged")
    unknown: int = counted("outcome unknown to the client")
    refused: int = counted("refused")
    lost: int = counted("acknowledged jobs are lost", wrong=True)
    stuck: int = counted("jobs are unfinished", wrong=True)
    completed_twice: int = counted("jobs were completed twice", wrong=True)
    doubled: int = counted("calls made more than one job", wrong=True)
    ghosts: int = counted("jobs exist that were refused, or that no call enqueued", wrong=True)
    taken_over: int = counted("jobs went to another worker")
    quarantined: int = counted("jobs were quarantined")
    stale: int = counted("jobs were completed with an outdated token", wrong=True)
    early: int = counted("jobs started before their time or their batch's end", wrong=True)
    slots: int = counted("slots of recurring jobs fired")
    wrong_slots: int = counted("slots fired twice, or were not made up for", wrong=True)
    malformed: int = counted("malformed commands were refused")
    accepted: int = counted("malformed commands were accepted", wrong=True)
    miscounted: int = counted("reads of counters were wrong", wrong=True)
    calls: int = counted("calls to locks and registers")
    locks: Judgement = counted("locks")
    registers: Judgement = counted("registers")

    @property
    def is_good(self) -> bool:
        return not self.broken

    @property
    def broken(self) -> list[str]:
        """Return the broken guarantees, in words."""
        judged = {"locks": self.locks, "registers": self.registers}
        return [f"{count} {what}" for what, count in self.wrong.items()] + [
            f"{what}: {judgement}"
            for what, judgement in judged.items()
            if judgement.verdict is not HistoryVerdict.LINEARIZABLE
        ]


def judge(
    record: CallLog,
    records: Mapping[str, JobRecord],
    executions: Sequence[Execution],
) -> RealVerdict:
    """Check the recorded calls against `records`, which has all jobs of the store, and against the
    runs of the jobs."""
    by_job: dict[str, list[Execution]] = {}
    for execution in executions:
        by_job.setdefault(execution.job_id, []).append(execution)
    fetchers = Counter(what for what, _ in {(each.job_id, each.node) for each in record.holds.values()})
    requested = record.asked
    doubled, ghosts = judge_calls(requested, records)
    kept = {*requested.acknowledged, *record.offered} - record.brief.keys()
    slots = {name: _slots_of(name, records.values()) for name in record.schedules}
    return RealVerdict(
        acknowledged=len(requested.acknowledged),
        unknown=len(requested.unknown),
        refused=len(requested.refused),
        lost=sum(is_lost(records.get(job), by_job.get(job, [])) for job in kept)
        + sum(job not in by_job and job not in record.deleted for job in record.brief)
        + sum(not completions(records.get(job)) for job in record.settled),
        stuck=sum(is_stuck(job) for job in records.values() if job.state),
        completed_twice=sum(
            completions(details) > 1 + record.requeued[job] for job, details in records.items()
        ),
        doubled=doubled,
        ghosts=ghosts,
        taken_over=sum(len(_workers_of(job)) > 1 or fetchers[name] > 1 for name, job in records.items()),
        quarantined=sum(job.state == QUARANTINED for job in records.values()),
        stale=sum(map(_has_stale_result, records.values())),
        early=sum(
            by_job[job][0].started * 1000 < at_wt for job, at_wt in record.brief.items() if job in by_job
        )
        + sum(_ran_before(job, record, records) for job in record.callbacks),
        slots=sum(map(len, slots.values())),
        wrong_slots=sum(_wrong_slots(slots[name], asked) for name, asked in record.schedules.items()),
        malformed=record.malformed[True],
        accepted=record.malformed[False],
        miscounted=record.miscounted,
        locks=_judge_locks(_of(record.lines, OF_LOCKS)),
        registers=linearizability.judge(_of(record.lines, OF_REGISTERS), TextMap()),
        calls=len(operations(record.lines)),
    )


def _workers_of(job: JobRecord) -> set[object]:
    return {each.data.get("worker") for each in job.history if each.name == PROCESSING}


def _has_stale_result(job: JobRecord) -> bool:
    """Return whether the store accepted a result with a token that was not the job's newest."""
    tokens = [
        (each.name, each.data.get("token")) for each in job.history if each.name in (PROCESSING, SUCCEEDED)
    ]
    return any(
        name == SUCCEEDED and older != (PROCESSING, token) for (name, token), older in pairwise(tokens)
    )


def _ran_before(callback: str, record: CallLog, records: Mapping[str, JobRecord]) -> bool:
    """Return whether a callback started before one of the first jobs of its batch had ended."""

    def first(job_id: str, states: Container[str]) -> float:
        history = records[job_id].history if job_id in records else ()
        return min((each.log_index for each in history if each.name in states), default=math.inf)

    ended = max(first(job_id, ENDED) for job_id in record.callbacks[callback])
    return not record.requeued[callback] and first(callback, (PROCESSING,)) < ended


def _slots_of(name: str, jobs: Iterable[JobRecord]) -> list[int]:
    own = [job.headers for job in jobs if job.headers.get(RECURRING_HEADER) == name]
    return sorted(int(headers[SLOT_HEADER]) for headers in own if SLOT_HEADER in headers)


def _wrong_slots(slots: Sequence[int], asked: set[RecurOp]) -> int:
    """Count the slots that fired twice. Count gaps too, if an unchanged schedule with an interval
    must make up for all missed slots."""
    gaps = [later - earlier for earlier, later in pairwise(slots)]
    changes = [(op.act, op.misfire) for op in asked if op.act != "trigger"]
    longest = min(filter(None, gaps), default=0) if changes == [("every", "all")] else math.inf
    return sum(not 0 < gap <= longest for gap in gaps)


def _of(lines: Iterable[HistoryLine], functions: frozenset[str]) -> list[Operation]:
    return operations(line for line in lines if line.function in functions)


def _judge_locks(history: Sequence[Operation]) -> Judgement:
    """Return the judgement on whether the lock history is linearizable. A lock that was never
    released may become free at any time, because a crashed client's session ends at an unknown
    time."""
    released = {each.argument for each in history if each.function == "release"}
    ends = [
        replace(each, function="release", argument=each.result, returned=None)
        for each in history
        if each.function == "acquire" and (each.returned is None or each.result not in (None, *released))
    ]
    return linearizability.judge([*history, *ends], FencedLock())
