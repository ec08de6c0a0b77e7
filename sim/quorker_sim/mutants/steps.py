"""Defines planted bugs of durable jobs, in the store and in `quorker.durable`. Ordinary seeds of
the profiles `features` and `steps` must find them."""

from __future__ import annotations

from importlib import import_module
from itertools import count
from typing import Any, Final

from quorker_core.jobs.commands import catalogue as c
from quorker_core.jobs.kernel import leases
from quorker_core.jobs.steps import handlers as steps
from quorker_core.jobs.steps import lifecycle
from quorker_core.jobs.steps import waits as step_waits
from quorker_core.jobs.steps.table import Steps
from quorker_core.jobs.tables import Tables
from quorker_sim.cases.case import Case
from quorker_sim.cases.expansion import FEATURES, STEPS, expand
from quorker_sim.mutants.mutant import always, around, bug, instead
from quorker_sim.oracles.general.steps import CANCELLED, RECEIVED, RECORDED, UNDONE, WOKEN


def durable(seed: int) -> Case:
    """Return a case of `features` that has durable jobs."""
    cases = (expand(each, FEATURES) for each in count(100 * seed))
    return next(case for case in cases if case.jobs and case.jobs.durable_jobs)


def with_bodies(seed: int) -> Case:
    return expand(seed, STEPS)


def _any_token_writes(held_by: Any, tables: Tables, command: Any) -> Any:
    is_write = isinstance(command, c.WriteStep) and command.job_id in tables.jobs
    return (None, tables.jobs[command.job_id]) if is_write else held_by(tables, command)


async def _send_then_record(write: Any, run: Any, record: c.StepRecord, command: Any = None) -> Any:
    if isinstance(command, c.EnqueueUnique) and run.code.is_async:
        await run.gateway.request(import_module("quorker.client.gateway").SubmitOne(command))
    return await write(run, record, command)


def _time_out_locally(ended: Any, branch: Any, record: c.StepRecord) -> Any:
    is_late = record.kind == "receive" and record.state == "waiting" and record.delay_ms is not None
    return ended(branch, record._replace(state="timed_out") if is_late else record)


def _only_if_recorded(calls_to_undo: Any, run: Any) -> list[Any]:
    return [call for call in calls_to_undo(run) if call.place in run.records]


def _take_the_newest(take: Any, table: Steps, job_id: str, name: str) -> Any:
    table[job_id] = table[job_id]._replace(mailbox=table[job_id].mailbox[::-1])
    signal = take(table, job_id, name)
    table[job_id] = table[job_id]._replace(mailbox=table[job_id].mailbox[::-1])
    return signal


def _divert_only(*, failures: bool) -> Any:
    def divert(original: Any, tables: Tables, job: Any, failure: Any = ()) -> Any:
        return original(tables, job, failure) if bool(failure) == failures else ""

    return divert


DURABLE_JOBS: Final = (
    bug("stale-tokens-write-steps", "A worker that has lost its job can still write step records.",
        around(leases, "held_by", _any_token_writes), oracles=(RECORDED,), case=durable),
    bug("enqueue-and-record-are-separate", "A body sends an enqueue by itself, and again with its record.",
        around("quorker.durable.run.BodyRun", "write", _send_then_record),
        oracles=("commands of a body apply once [W2]",), case=with_bodies),
    bug("parking-ignores-ended-waits", "A job parks although its wait has just ended.",
        instead(steps, "is_still_open", always(answer=True)), oracles=(WOKEN,), case=durable),
    bug("waits-end-when-examined", "A sleep ends as soon as the store looks at it.",
        instead(step_waits, "is_due", lambda _, record: record.due_wt > 0), oracles=(WOKEN,), case=durable),
    bug("timeouts-are-not-recorded", "A worker decides by itself that a receive has timed out.",
        around("quorker.durable.branch.Branch", "ended", _time_out_locally), oracles=(WOKEN, RECEIVED, RECORDED),
        case=with_bodies),
    bug("newest-signal-comes-first", "A receive takes the newest signal of its name.",
        around(Steps, "take_signal", _take_the_newest),
        oracles=(RECEIVED, "store invariant"), case=durable),
    bug("completion-ignores-the-cancel", "A job that was cancelled during its last run succeeds.",
        around(lifecycle, "divert_end", _divert_only(failures=True)), oracles=(CANCELLED,), budget=30, case=durable),
    bug("failure-skips-the-undos", "A job that fails for good ends without a closing run.",
        around(lifecycle, "divert_end", _divert_only(failures=False)), oracles=(UNDONE,), case=durable),
    bug("delete-leaves-the-children", "The children of a deleted durable job continue.",
        instead("quorker_core.jobs.operators.control", "has_cancelled_children", always(answer=False)),
        oracles=(UNDONE,), budget=30, case=durable),
    bug("lost-steps-are-not-undone", "A step that lost its worker before its record is not undone.",
        around("quorker.durable.closing", "calls_to_undo", _only_if_recorded), oracles=(UNDONE,), budget=30,
        case=with_bodies),
    bug("step-arguments-are-not-compared", "A replay accepts the record of a step that had other arguments.",
        instead("quorker.durable.step_calls", "call_digest", always(b"the same")),
        oracles=("no step after a mismatch [W7]",), budget=40, case=with_bodies),
)  # fmt: skip
