"""Defines planted bugs of durable jobs, in the store and in the simulated worker."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final

from quorker_core.jobs.commands import catalogue as c
from quorker_core.jobs.rules import leases, step_waits, steps
from quorker_core.jobs.tables.steps import Steps
from quorker_core.jobs.tables.tables import Tables
from quorker_sim.cases.case import Case
from quorker_sim.cases.expansion import STEPS, expand_plain
from quorker_sim.clients.bodies import BodyRun, Running
from quorker_sim.mutants.mutant import always, around, bug, instead
from quorker_sim.oracles.steps import CANCELLED, MATCHED, ONCE, RECEIVED, RECORDED, UNDONE, WOKEN


def durable(seed: int) -> Case:
    return expand_plain(seed, STEPS)


def _any_token_writes(held_by: Any, tables: Tables, command: Any) -> Any:
    is_write = isinstance(command, c.WriteStep) and command.job_id in tables.jobs
    return (None, tables.jobs[command.job_id]) if is_write else held_by(tables, command)


def _enqueue_then_record(
    write: Callable[..., Running[Any]], run: BodyRun, record: c.StepRecord, command: Any
) -> Running[Any]:
    if not isinstance(command, c.EnqueueJobs):
        return (yield from write(run, record, command))
    ids = yield command
    return (yield from write(run, record._replace(kind="any", jobs=tuple(ids), delay_ms=0), None))


def _time_out_locally(outcome: Any, run: BodyRun, record: c.StepRecord) -> Any:
    is_late = record.kind == "receive" and record.state == "waiting" and record.place in run.records
    return outcome(run, record._replace(state="timed_out") if is_late else record)


def _only_if_recorded(note: Any, run: BodyRun, place: str) -> None:
    if place in run.records:
        note(run, place)


def _divert_only(*, failures: bool) -> Any:
    def divert(original: Any, tables: Tables, job: Any, failure: Any = ()) -> Any:
        return original(tables, job, failure) if bool(failure) == failures else None

    return divert


DURABLE_JOBS: Final = (
    bug("stale-tokens-write-steps", "A worker that has lost its job can still write step records.",
        around(leases, "held_by", _any_token_writes), oracles=(RECORDED,), case=durable),
    bug("enqueue-and-record-are-separate", "A body enqueues a job, and records that with a second command.",
        around(BodyRun, "write", _enqueue_then_record), oracles=(ONCE,), case=durable),
    bug("parking-ignores-ended-waits", "A job parks although its wait has just ended.",
        instead(steps, "is_still_open", always(answer=True)), oracles=(WOKEN,), case=durable),
    bug("waits-end-when-examined", "A sleep ends as soon as the store looks at it.",
        instead(step_waits, "is_due", lambda _, record: record.due_wt > 0), oracles=(WOKEN,), case=durable),
    bug("timeouts-are-not-recorded", "A woken worker decides by itself that a receive has timed out.",
        around(BodyRun, "outcome", _time_out_locally), oracles=(RECEIVED,), case=durable),
    bug("newest-signal-comes-first", "A new signal goes to the front of the mailbox.",
        around(Steps, "add_signal", lambda add, table, job_id, signal: add(table, job_id, signal, as_oldest=True)),
        oracles=(RECEIVED,), case=durable),
    bug("completion-ignores-the-cancel", "A job that was cancelled during its last run succeeds.",
        around(leases, "divert_end", _divert_only(failures=True)), oracles=(CANCELLED,), budget=30, case=durable),
    bug("failure-skips-the-undos", "A job that fails for good ends without a closing run.",
        around(leases, "divert_end", _divert_only(failures=False)), oracles=(UNDONE,), case=durable),
    bug("lost-steps-are-not-undone", "A step that lost its worker before its record is not undone.",
        around(BodyRun, "may_have_begun", _only_if_recorded), oracles=(UNDONE,), budget=30, case=durable),
    bug("step-arguments-are-not-compared", "A replay accepts the record of a call with other arguments.",
        instead(BodyRun, "matches", always(answer=True)), oracles=(MATCHED,), budget=30, case=durable),
)  # fmt: skip
