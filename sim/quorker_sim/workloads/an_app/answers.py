"""Says what each read of the public API must answer, given the store of the committed log.

An expected answer is plain data, in which `Having` stands for an object with these attributes.
"""

import json
from collections.abc import Callable, Iterable, Mapping, Sequence
from datetime import UTC, datetime, timedelta
from typing import Any, Final, NamedTuple

from quorker.client.step_records import NOTE_PREFIX
from quorker.errors import (
    BatchNotFound,
    BatchPending,
    JobCancelled,
    JobFailed,
    JobNotFound,
    JobPending,
    RecurringNotFound,
)
from quorker_core.errors import InvalidInput
from quorker_core.jobs.commands.new_job import RetryPolicy
from quorker_core.jobs.operators.audit import AUDIT_KEY, ROUTINE_AUDIT_KEY
from quorker_core.jobs.queries.form import PAGE_ROWS_MAX
from quorker_core.jobs.queries.jobs import summary
from quorker_core.jobs.records.jobs import Job
from quorker_core.jobs.records.lifecycle import AWAITING, DELETED, ENDED, QUARANTINED, SUCCEEDED, WAITING
from quorker_core.jobs.steps.commands import step_from_wire
from quorker_sim.workloads.an_app.calls import states_of
from quorker_sim.workloads.an_app.uses import UNKNOWN_ID, Use

ALL: Final = PAGE_ROWS_MAX


class Having(NamedTuple):
    """Stands for an instance of `kind` with these attributes."""

    attributes: Mapping[str, object]
    kind: type = object


class InAnyOrder(NamedTuple):
    items: Sequence[object]


class Decided(Exception):  # It is no error.
    """Ends the computation of an expected answer early, with `answer`."""

    def __init__(self, answer: object) -> None:
        self.answer = answer


UNSURE: Final = Having({}, Decided)
"""This is the expected answer if the store alone does not decide it."""


def _raises(kind: type, **attributes: object) -> Having:
    return Having(attributes, kind)


def is_error(expected: object, kind: type = Exception) -> bool:
    return isinstance(expected, Having) and issubclass(expected.kind, kind)


def expected_answer(use: Use) -> object:
    try:
        return ANSWERS[use.operation.name](use)
    except Decided as decided:
        return decided.answer


def disagreement(got: Any, expected: Any) -> str:
    """Describe the first place where an answer differs from the expected one, or return ""."""
    pairs: Iterable[tuple[object, object, object]]
    if isinstance(expected, Having) and isinstance(got, expected.kind):
        pairs = ((name, getattr(got, name, got), each) for name, each in expected.attributes.items())
    elif isinstance(expected, InAnyOrder) and _has_length(got, len(expected.items)):
        lacking = (each for each in expected.items if all(disagreement(item, each) for item in got))
        return next((f"nothing like {each!r:.300}" for each in lacking), "")
    elif type(expected) is list and _has_length(got, len(items := list[object](expected))):  # pyright: ignore[reportUnknownArgumentType]
        pairs = zip(range(len(items)), got, items, strict=True)
    else:
        return "" if got == expected else f"{got!r:.300} instead of {expected!r:.300}"
    return next((f"{name}: {why}" for name, *pair in pairs if (why := disagreement(*pair))), "")


def _has_length(got: Any, length: int) -> bool:
    return type(got) in (list, tuple) and len(got) == length


def _sure(holds: object) -> None:
    if not holds:
        raise Decided(UNSURE)


def _instant(wt: int | None) -> datetime | None:
    return datetime.fromtimestamp(wt / 1000, UTC) if wt else None


def _having(row: Mapping[str, Any], fields: str, **more: object) -> Having:
    """Return what has the `fields` of a row. "waiting=length" takes an attribute from a field of
    another name, and wall times become datetimes."""
    pairs = [(each.partition("=")[0], each.rpartition("=")[2]) for each in fields.split()]
    return Having(
        {name: _instant(row[key]) if key.endswith("_wt") else row[key] for name, key in pairs} | more
    )


# ---------------------------------------------------------------------- jobs


def stored_job(use: Use, job_id: str) -> Job | None:
    """Return a job that every reader must find, or None. With faults, a member may lack records of
    the history for a while."""
    ledger = use.program.ledger
    if not ledger.timeline.must_exist(job_id):
        return None
    return ledger.store.jobs.get(job_id) or (
        ledger.timeline.jobs[job_id] if ledger.is_history_whole else None
    )


def _job(use: Use, job_id: str = "") -> Job:
    if (job_id or use.target.id) == UNKNOWN_ID:
        raise Decided(_raises(JobNotFound))
    if (job := stored_job(use, job_id or use.target.id)) is None:
        raise Decided(UNSURE)
    return job


def _in_memory(use: Use, query: str) -> Any:
    _sure(_job(use).id in use.program.ledger.store.jobs)
    return use.query(query, job_id=use.target.id)


def summary_of(row: Mapping[str, Any]) -> Having:
    fields = "id task queue priority state reason failures deliveries tenant"
    times = "created=created_wt changed=state_wt due=due_wt"
    return _having(row, f"{fields} {times}", tags=[*row["tags"]], error=row["error"] and [*row["error"]])


def _details(use: Use) -> Having:
    job = _job(use, use["job_id"])
    spec = job.spec
    retry = job.spec.retry or RetryPolicy()
    states = [
        _having(each._asdict(), "state=name reason at=at_wt log_index", data=dict(each.data))
        for each in job.states
    ]
    delays = [ms / 1000 for ms in retry.delays_ms]
    return Having(
        {
            "summary": summary_of(summary(job)),
            "history": states[::-1],
            "headers": dict(spec.headers),
            "token": job.token,
            "batch": spec.batch_id,
            "unique_key": spec.unique_key,
            "limit_key": spec.start.key if spec.start else "",
            "timeout": spec.timeout_ms / 1000 or None,
            "retry": _having(
                retry._asdict(), "max=attempts on_exceed", delays=delays, base=retry.base_ms / 1000 or None
            ),
        }
    )


def _result(use: Use, job_id: str) -> object:
    if job_id == UNKNOWN_ID:
        return _raises(JobNotFound)
    job = _job(use, job_id)
    # A wait reads a job several times, so it may mix the answers of two of its ends.
    _sure(all(each.name not in ENDED for each in job.states[:-1]))
    if job.state not in ENDED:
        return _raises(JobPending)
    if job.state == SUCCEEDED:
        return use.program.ledger.timeline.result_of(job)
    if job.state == DELETED:
        return _raises(JobCancelled)
    data = dict(job.current.data if job.current else ())
    return _raises(
        JobFailed, job_id=job_id, **{key: data[key] for key in ("error_type", "message") if data.get(key)}
    )


def _results(use: Use, job_ids: Iterable[str]) -> object:
    results = [_result(use, job_id) for job_id in job_ids]
    raised = JobPending if use["return_exceptions"] else Exception
    return next((each for each in results if is_error(each, raised)), results)


def _blockers(use: Use) -> object:
    if _job(use).state not in (*WAITING, QUARANTINED):
        return []
    rows = _in_memory(use, "job_blockers")
    _sure(all(row["code"] not in ("concurrency", "tenant") for row in rows))  # A worker may add one.
    return [_having(row, "code") for row in rows]


def _progress(use: Use) -> object:
    row = _in_memory(use, "job_journal")["progress"]
    return row and _having(row, "done total message attempt at=at_wt")


def _log(use: Use) -> object:
    rows = [row for row in _in_memory(use, "job_journal")["lines"] if row["number"] > use["after"]]
    return Having({"lines": [_having(row, "number text attempt at=at_wt") for row in rows]})


def _steps(use: Use) -> list[Having]:
    page = _in_memory(use, "job_steps")
    _sure(len(page["rows"]) == page["total"])
    records = [each for each in map(step_from_wire, page["rows"]) if not each.place.startswith(NOTE_PREFIX)]
    fields = "place kind state tries started=started_wt ended=ended_wt due=due_wt"
    return [_having(each._asdict(), fields, jobs=[*each.jobs]) for each in records]


def _published(use: Use) -> None:
    """Expect no value where none is published. `audit.read_published` judges the other reads."""
    _sure(_job(use).id not in use.program.ledger.timeline.workflows or use["name"] == "unpublished")


def _holder(use: Use) -> object:
    try:
        job_id = use.query("unique_key_holder", key=use["unique"], task=use["task"], tenant=use["tenant"])
    except InvalidInput:  # Several tenants hold the key.
        return _raises(InvalidInput)
    return job_id and Having({"id": job_id})


# ---------------------------------------------------------------------- batches

COUNTS: Final = "state total pending succeeded failed deleted quarantined"


def _batch(use: Use) -> Any:
    if (row := use.query("batch", batch_id=use.target.id)) is None:
        raise Decided(_raises(BatchNotFound))
    return row


def _ended_batch(use: Use) -> Having:
    if _batch(use)["pending"]:
        raise Decided(_raises(BatchPending))
    return _having(_batch(use), COUNTS)


def _members(use: Use) -> list[Job]:
    jobs = use.program.ledger.timeline.jobs.values()
    members = [_job(use, job.id) for job in jobs if job.spec.batch_id == use.target.id]
    _sure(len(members) == _batch(use)["total"])
    return sorted(members, key=lambda job: job.created)


def _members_in_states(use: Use) -> object:
    states = states_of(use["state"])
    return [Having({"id": job.id}) for job in _members(use) if not states or job.state in states]


def _batch_results(use: Use) -> object:
    _ended_batch(use)
    return _results(use, [job.id for job in _members(use)])


def _batches(use: Use) -> object:
    fields = "id name created=created_wt ended=completed_wt"
    return [_having(row, fields, counts=_having(row, COUNTS)) for row in _rows(use, "batches")]


# ---------------------------------------------------------------------- schedules


def _schedule(use: Use) -> Any:
    if (row := use.query("recurring:get", id=use["recurring_id"])) is None:
        raise Decided(_raises(RecurringNotFound))
    return row


def _recurring_job(row: Mapping[str, Any]) -> Having:
    fields = "id cron tz=zone misfire task queue priority fired is_paused=paused reason author error has_ended=ended"
    times = "created=created_wt next_slot=next_wt last_slot=last_slot_wt last_fired=last_fired_wt paused_at=paused_wt"
    return _having(
        row,
        f"{fields} {times} start_date=start_wt end_date=end_wt",
        every=timedelta(milliseconds=row["every_ms"]) or None,
        grace=timedelta(milliseconds=row["grace_ms"]),
        last_job=row["last_job_id"] or None,
    )


def _next_slots(use: Use) -> object:
    row = _schedule(use)
    if row["paused"] or row["ended"]:
        return []
    _sure(row["next_wt"])
    slots = [row["next_wt"] + number * (row["every_ms"] or 1_000) for number in range(use["count"])]
    return [_instant(slot) for slot in slots if slot <= (row["end_wt"] or slot)]


# ---------------------------------------------------------------------- lists


def _rows(use: Use, query: str, **args: object) -> list[Any]:
    reply = use.query(query, count=args.pop("count", ALL), **args)
    return [*(reply["rows"] if hasattr(reply, "keys") else reply)]


def _listed(query: str, fields: str, *unset_if_zero: str, **args: object) -> Callable[[Use], object]:
    return lambda use: [
        _having(row, fields, **{name: row[name] or None for name in unset_if_zero})
        for row in _rows(use, query, **args)
    ]


def _queues(use: Use) -> object:
    fields = "name waiting=length running=fetched paused paused_since=paused_wt reason author"
    rows = _rows(use, "queues", first=use["first"] if use.operation.owner == "Monitoring" else 0, count=50)
    return [_having(row, fields, first=[summary_of(job) for _, job in row["first"]]) for row in rows]


def _workers(use: Use) -> object:
    rows = [row for row in _rows(use, "sessions") if row["slots"] or use.operation.owner == "Monitoring"]
    return [
        _having(
            row,
            "name slots running=leases locks since=opened_wt",
            queues=[*row["queues"]],
            tasks=[*row["tasks"]],
            paused=bool(row["pause"]),
            **{name: row["pause"][name] if row["pause"] else "" for name in ("reason", "author")},
        )
        for row in rows
    ]


def _fetched_jobs(use: Use) -> object:
    rows = [row for _, row in _rows(use, "fetched_jobs", queue=use["queue"])]
    return [_having(row["lease"], "worker token since=since_wt", job=summary_of(row)) for row in rows]


def _awaiting_jobs(use: Use) -> object:
    rows = _rows(use, "jobs_by_state", state=AWAITING, newest_first=False)
    return [Having({"job": summary_of(row)}) for row in rows]


def _without_history(use: Use, query: str, **args: object) -> Any:
    """Return the answer to a query that also counts the jobs on disk, if there are none."""
    _sure(not use.program.ledger.store.history.last)
    return use.query(query, **args)


def _statistics(use: Use) -> object:
    counts = _without_history(use, "statistics")
    return {**counts, "workers": counts["servers"], "uncertain": 0}


def _outcomes(use: Use) -> object:
    rows = use.query("history", what=use["what"], unit=use["unit"], count=use["count"])
    return [[datetime(*map(int, label.split("-")), tzinfo=UTC), jobs] for label, jobs in rows]  # type: ignore[arg-type, misc]


def _audit(use: Use) -> object:
    keys = (AUDIT_KEY,) if use["operators_only"] else (AUDIT_KEY, ROUTINE_AUDIT_KEY)
    texts = [text for key in keys for text in use.query("list_range", key=key, first=0, last=ALL - 1)]
    names = ("at_wt", "user", "what", "path")
    return InAnyOrder([Having(dict(zip(names, json.loads(text), strict=True))) for text in texts])


def _staleness(use: Use) -> str:
    _sure(use.program.ledger.intents.is_quiet)
    return ""


ANSWERS: Final[Mapping[str, Callable[[Use], object]]] = {
    "App.find_job": _holder,
    "App.results": lambda use: _results(use, [getattr(job, "id", job) for job in use["jobs"]]),
    "JobHandle.state": lambda use: _job(use).state,
    "JobHandle.result": lambda use: _result(use, use.target.id),
    "JobHandle.blockers": _blockers,
    "JobHandle.progress": _progress,
    "JobHandle.log": _log,
    "JobHandle.steps": _steps,
    "JobHandle.published": _published,
    "BatchHandle.counts": lambda use: _having(_batch(use), COUNTS),
    "BatchHandle.members": _members_in_states,
    "BatchHandle.wait_ended": _ended_batch,
    "BatchHandle.results": _batch_results,
    "Schedules.get": lambda use: _recurring_job(_schedule(use)),
    "Schedules.list": lambda use: [*map(_recurring_job, use.query("recurring:list", limit=500))],
    "Schedules.next": _next_slots,
    "Queues.list": _queues,
    "Workers.list": _workers,
    "Tenants.list": _listed("tenants", "name waiting running weight", "concurrency", "waiting_max"),
    "Limits.list": _listed("rules", "name paused", "concurrency", "burst", kind="limit"),
    "Limits.held": _listed("held_keys", "key job_id waiting"),
    "Monitoring.job": _details,
    "Monitoring.statistics": _statistics,
    "Monitoring.history": _outcomes,
    "Monitoring.queues": _queues,
    "Monitoring.enqueued_jobs": lambda use: [
        summary_of(row) for _, row in _rows(use, "enqueued_jobs", queue=use["queue"])
    ],
    "Monitoring.fetched_jobs": _fetched_jobs,
    "Monitoring.scheduled_jobs": lambda use: [summary_of(row) for _, row in _rows(use, "scheduled_jobs")],
    "Monitoring.awaiting_jobs": _awaiting_jobs,
    "Monitoring.batches": _batches,
    "Monitoring.locks": _listed("locks", "name=resource token waiting since=granted_wt"),
    "Monitoring.limits": _listed("limits", "key running=holders waiting"),
    "Monitoring.workers": _workers,
    "Monitoring.tasks": lambda use: {
        row["task"]: row["jobs"] for row in _without_history(use, "tasks", count=ALL)
    },
    "Monitoring.task": lambda use: _having(
        _without_history(use, "task_figures", task=use["name"], sample=use["sample"]),
        "task total sampled states",
    ),
    "Monitoring.audit": _audit,
    "Monitoring.staleness": _staleness,
}
"""Maps each read to the function that returns its expected answer."""
