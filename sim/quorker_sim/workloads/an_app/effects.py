"""Checks the drawn calls that change something, and searches.

A change must send the command that its arguments ask for and no other, and return what the store
has replied. The store's own oracles judge what the command does. An operation on many jobs must
take only jobs that match, and each job that matches and does not change meanwhile.
"""

from collections import Counter
from collections.abc import Callable, Iterator, Mapping
from dataclasses import replace
from fnmatch import fnmatchcase
from typing import Any, Final

from quorker import Rate
from quorker.errors import BatchNotFound, JobNotFound, RecurringNotFound, WorkerNotFound
from quorker.values.payload import decode_result
from quorker_core.errors import Rejected
from quorker_core.jobs.commands import catalogue as c
from quorker_core.jobs.queries.jobs import last_error, summary
from quorker_core.jobs.records.jobs import Job
from quorker_core.jobs.records.lifecycle import DELETED, ENDED
from quorker_core.jobs.schedules import commands as schedules
from quorker_core.jobs.tenants.commands import SetRule
from quorker_sim.cluster.stories.words import format_record
from quorker_sim.workloads.an_app.answers import Having, disagreement, stored_job, summary_of
from quorker_sim.workloads.an_app.calls import ms_of, states_of, with_handles, wt_of
from quorker_sim.workloads.an_app.timeline import AS_ASKED, KEPT, RIGHT, difference, require
from quorker_sim.workloads.an_app.uses import Sent, Use
from quorker_sim.world.phrases import listed

NOT_FOUND: Final[Mapping[str, type]] = {
    "JobHandle": JobNotFound,
    "BatchHandle": BatchNotFound,
    "Schedules": RecurringNotFound,
    "Workers": WorkerNotFound,
}
RATES: Final[Mapping[object, tuple[int, int, int]]] = {"20/s": (20, 1_000, 1), "3/100ms": (3, 100, 1)}


def _changes(use: Use) -> list[Sent]:
    return [each for each in use.sent if not isinstance(each.command, c.AppendAudit | c.LoadJobs)]


def _require_outcome(use: Use, expected: object, *, is_audited: object) -> None:
    why = disagreement(use.outcome, expected)
    require(not why, AS_ASKED, f"{use} returns {why}", who=use.caller)
    entries = sum(isinstance(each.command, c.AppendAudit) for each in use.sent)
    require(entries or not is_audited, AS_ASKED, f"{use} is not in the audit trail", who=use.caller)


def _require_reply(use: Use, reply: object, expected: object) -> None:
    """Check the outcome of a call whose first command got `reply`. If the store has accepted the
    command, the outcome must be `expected`."""
    if isinstance(reply, Rejected) and reply.reason == "not_found":
        expected = Having({}, NOT_FOUND[use.operation.owner])
    elif isinstance(reply, Exception):
        expected = False if isinstance(reply, Rejected) and reply.reason == "wrong_state" else reply
    is_audited = _is_accepted(reply) and expected and use.operation.method != "signal"
    _require_outcome(use, expected, is_audited=is_audited)


# ---------------------------------------------------------------------- one command


def _pause(use: Use, kind: Any, name: str) -> object:
    """Return the command of a pause. The default author depends on the machine."""
    return kind(use[name], True, use["reason"], use["author"] or use.sent[0].command.author or "somebody")


def _resume(use: Use, kind: Any, name: str) -> object:
    return kind(use[name], paused=False)


def _signal(use: Use) -> object:
    packed = use.sent[0].command.value
    value = packed if decode_result(packed) == use["value"] else b"another value"
    return c.SignalJob(use.target.id, use["name"], value, use["unique"] or "")


def _schedule(use: Use) -> object:
    job = use.sent[0].command.job
    why = difference(use.calls[0], job)
    require(not why, AS_ASKED, f"{use} stores a job with the {why}", key=use["recurring_id"])
    timing = use["cron"] or "", str(use["tz"] or "UTC"), ms_of(use["every"] or 0), use["misfire"] or "once"
    fields: Any = (use["recurring_id"], job, *timing, ms_of(use["grace"] or 60))
    start_wt = wt_of(use["start_date"]) or 0
    end_wt = wt_of(use["end_date"]) or 0
    if not start_wt and not end_wt:
        return schedules.SetRecurring(*fields)
    return replace(schedules.SetDatedRecurring(*fields), start_wt=start_wt, end_wt=end_wt)


def _rule(use: Use) -> object:
    settings = {name: use[name] for name in use.operation.options}
    if rate := settings.pop("rate", None):
        parts = (rate.n, ms_of(rate.per), rate.burst) if isinstance(rate, Rate) else RATES[rate]
        settings |= zip(("rate", "rate_ms", "burst"), parts, strict=True)
    return SetRule("tenant" if use.operation.owner == "Tenants" else "limit", use["name"], **settings)


COMMANDS: Final[Mapping[str, Callable[[Use], object]]] = {
    "JobHandle.cancel": lambda use: c.CancelJob(use.target.id),
    "JobHandle.delete": lambda use: c.DeleteJob(use.target.id, states_of(use["expected"])),
    "JobHandle.requeue": lambda use: c.RequeueJob(
        use.target.id, states_of(use["expected"]), use["from_step"] or ""
    ),
    "JobHandle.reschedule": lambda use: c.RescheduleJob(
        use.target.id, wt_of(use["at"]), ms_of(use["delay"] or 0), states_of(use["expected"])
    ),
    "JobHandle.signal": _signal,
    "Schedules.set": _schedule,
    "Schedules.remove": lambda use: schedules.RemoveRecurring(use["recurring_id"]),
    "Schedules.trigger": lambda use: schedules.TriggerRecurring(use["recurring_id"]),
    "Schedules.pause": lambda use: _pause(use, schedules.PauseRecurring, "recurring_id"),
    "Schedules.resume": lambda use: _resume(use, schedules.PauseRecurring, "recurring_id"),
    "Queues.pause": lambda use: _pause(use, c.SetQueuePaused, "name"),
    "Queues.resume": lambda use: _resume(use, c.SetQueuePaused, "name"),
    "Workers.pause": lambda use: _pause(use, c.SetServerPaused, "name"),
    "Workers.resume": lambda use: _resume(use, c.SetServerPaused, "name"),
    "Tenants.set": _rule,
    "Tenants.reset": lambda use: SetRule("tenant", use["name"], reset=True),
    "Limits.set": _rule,
    "Limits.reset": lambda use: SetRule("limit", use["name"], reset=True),
}
"""Maps each change that needs one command to the function that returns this command."""


def _check_command(use: Use) -> None:
    sent = _changes(use)
    commands = [each.command for each in sent]
    is_right = bool(sent) and commands == [COMMANDS[use.operation.name](use)]
    require(
        is_right, AS_ASKED, f"{use} sends the wrong commands: {format_record(commands):.400}", who=use.caller
    )
    command, reply = sent[0]
    if isinstance(command, schedules.TriggerRecurring):
        _require_reply(use, reply, Having({"id": reply}))
    else:
        _require_reply(
            use, reply, None if use.operation.options and isinstance(command, SetRule) else bool(reply)
        )


def _check_cancel(use: Use) -> None:
    """Also tell the oracle of a durable job that the job must stop."""
    _check_command(use)
    job_id = use.target.id
    timeline = use.program.timeline
    if use.outcome is True and job_id in timeline.workflows and job_id not in timeline.revived:
        use.program.record(
            lambda timeline: timeline.workflows[job_id].on_cancelled(timeline.jobs[job_id].state)
        )


def _check_requeue(use: Use) -> None:
    """Also check that a finished job can be requeued, whether it is in memory or on disk."""
    _check_command(use)
    job = use.before.get(use.target.id)
    states = states_of(use["expected"]) or ENDED
    if use.outcome is False and job and job.state in ENDED and job.state in states and not use["from_step"]:
        has_changed = use.program.timeline.jobs[job.id] is not job
        require(has_changed, KEPT, f"{job.id} is {job.state}, but cannot be requeued", job=job.id)


# ---------------------------------------------------------------------- several commands


def _check_enqueue(use: Use) -> None:
    """Check `existed`. The timeline checks the jobs themselves and their ids."""
    if isinstance(use.outcome, Exception):
        parent_id = use.calls[0].options.get("after")
        may_be_gone = parent_id and not (use.program.ledger.is_history_whole and stored_job(use, parent_id))
        require(
            may_be_gone and isinstance(use.outcome, JobNotFound),
            AS_ASKED,
            f"{use} raises {use.outcome!r}",
            who=use.caller,
        )
        return
    handles: list[Any] = use.outcome if use.operation.method == "enqueue_many" else [use.outcome]
    for call, handle in zip(with_handles(use.calls), handles, strict=True):
        is_known = use.operation.method != "then" and (
            handle.id in use.before or "unique" not in call.options
        )
        is_right = not is_known or handle.existed is (handle.id in use.before)
        problem = f"{use} wrongly says that {handle.id} {'already existed' if handle.existed else 'is new'}"
        require(is_right, AS_ASKED, problem, job=handle.id)


def _checked_continuations(use: Use) -> set[str]:
    """Return the continuations that the store has named, which a restore must also have tried."""
    tried = {each.command.job_id for each in _changes(use)}
    named = {job_id for _, reply in _changes(use) if _is_accepted(reply) for job_id in reply[1]}
    problem = f"{use} does not restore the continuations {listed(sorted(named - tried))}"
    require(named <= tried, AS_ASKED, problem, job=named - tried)
    return named


def _is_accepted(reply: object) -> bool:
    return bool(reply) and not isinstance(reply, Exception)


def _check_restore(use: Use) -> None:
    sent = _changes(use)
    problem = f"{use} does not begin with a `RestoreJob` command for its job"
    require(sent and sent[0].command == c.RestoreJob(use.target.id), AS_ASKED, problem, who=use.caller)
    _checked_continuations(use)
    _require_reply(use, sent[0].reply, expected=True)


def _check_batch_cancel(use: Use) -> None:
    sent = _changes(use)
    problem = f"{use} sends no command for its batch, or one for another batch"
    require({each.command.batch_id for each in sent} == {use.target.id}, AS_ASKED, problem, who=use.caller)
    deleted = sum(reply[0] for _, reply in sent if _is_accepted(reply))
    _require_reply(use, sent[-1].reply, deleted)
    members = (job for job in _unchanged(use) if job.spec.batch_id == use.target.id)
    # A durable job first finishes its running steps.
    left = [
        job.id for job in members if job.state not in ENDED and job.id not in use.program.timeline.workflows
    ]
    require(not left, AS_ASKED, f"{use} does not cancel {listed(left[:4])}", job=left[:4])


def _unchanged(use: Use) -> Iterator[Job]:
    """Yield the jobs that every reader must find, and that have not changed during the call."""
    jobs = use.program.timeline.jobs
    return (job for job in use.before.values() if jobs[job.id] is job and stored_job(use, job.id))


def _is_in_queue(use: Use, job: Job) -> bool:
    return job.spec.queue == use["name"] and fnmatchcase(job.spec.task, use["task"] or "*")


def _may_be_in_queue(use: Use, job_id: str) -> bool:
    """Return whether a job matches. A debounced call can move its job at any time."""
    timeline = use.program.timeline
    job = timeline.jobs.get(job_id)
    return job is not None and (_is_in_queue(use, job) or "debounce" in timeline.call_of(job).options)


def _check_purge(use: Use) -> None:
    states = states_of(use["state"])
    sent = _changes(use)
    if not all(isinstance(each.command, c.DeleteJobs) for each in sent):
        refusals = [each for each in sent if isinstance(each.reply, Rejected)]
        require(
            refusals,
            AS_ASKED,
            f"{use} deletes jobs one by one, although no command was refused",
            who=use.caller,
        )
        return
    for command, _ in sent:
        wrong = [job_id for job_id in command.job_ids if not _may_be_in_queue(use, job_id)]
        is_right = not wrong and command.expected_states and {*command.expected_states} <= {*states}
        problem = f"{use} also deletes {listed(wrong) if wrong else 'jobs in other states'}"
        require(is_right, AS_ASKED, problem, job=wrong)
    deleted = sum(reply for _, reply in sent if _is_accepted(reply))
    _require_outcome(use, deleted, is_audited=deleted)
    left = [job.id for job in _unchanged(use) if job.state in states and _is_in_queue(use, job)]
    require(not left, AS_ASKED, f"{use} does not delete {listed(left[:4])}", job=left[:4])


def _check_restore_of_queue(use: Use) -> None:
    within_ms = ms_of(use["within"])
    jobs = use.program.timeline.jobs
    sent = _changes(use)

    def was_deleted(job: Job, now_wt: int) -> bool:
        return any(each.name == DELETED and each.at_wt >= now_wt - within_ms for each in job.states)

    tried = {each.command.job_id for each in sent}
    for job in (jobs[job_id] for job_id in sorted(tried - _checked_continuations(use)) if job_id in jobs):
        is_right = _may_be_in_queue(use, job.id) and was_deleted(job, use.began_wt)
        problem = f"{use} restores {job.id}, which does not match"
        require(is_right or not use.program.ledger.intents.is_quiet, AS_ASKED, problem, job=job.id)
    restored = sum(_is_accepted(reply) for _, reply in sent)
    _require_outcome(use, restored, is_audited=restored)
    if not use.program.ledger.is_history_whole:
        return
    for job in _unchanged(use):
        matches = job.state == DELETED and _is_in_queue(use, job) and was_deleted(job, use.ended_wt)
        require(job.id in tried or not matches, AS_ASKED, f"{use} does not restore {job.id}", job=job.id)


# ---------------------------------------------------------------------- searches


def _is_within(span: Any, wt: int) -> bool:
    start, end = map(wt_of, span)
    return (start is None or start <= wt) and (end is None or wt < end)


def _changed_wt(job: Job) -> int:
    return job.current.at_wt if job.current else 0


TERMS: Final[Mapping[str, Callable[[Job], object]]] = {
    "tenant:a": lambda job: job.spec.start and job.spec.start.tenant == "a",
    "-queue:other": lambda job: job.spec.queue != "other",
    "task:plain,fancy": lambda job: job.spec.task in ("plain", "fancy"),
    "-task:plain": lambda job: job.spec.task != "plain",
}
CRITERIA: Final[Mapping[str, Callable[[Use, Job, Any], object]]] = {
    "state": lambda _, job, states: job.state in states_of(states),
    "task": lambda _, job, pattern: fnmatchcase(job.spec.task, pattern),
    "queue": lambda _, job, queue: job.spec.queue == queue,
    "tag": lambda _, job, tag: tag in job.spec.tags,
    "error": lambda _, job, text: text.lower() in ": ".join(last_error(job) or ()).lower(),
    "where": lambda use, job, where: use.program.timeline.call_of(job).key in where.values(),
    "search": lambda _, job, term: TERMS[term](job),
    "created": lambda _, job, span: _is_within(span, job.created_wt),
    "changed": lambda _, job, span: _is_within(span, _changed_wt(job)),
    "longer": lambda use, job, duration: _changed_wt(job) <= use.began_wt - ms_of(duration),
}


def _gets_old_enough(use: Use, job: Job) -> bool:
    """Return whether a job begins to match `longer` during a search. Each page reads the clock
    anew, so the search may list that job or leave it out."""
    return bool(use["longer"]) and use.began_wt < _changed_wt(job) + ms_of(use["longer"]) <= use.ended_wt


def _check_search(use: Use) -> None:
    require(not isinstance(use.outcome, Exception), RIGHT, f"{use} raises {use.outcome!r}", who=use.caller)
    found = {each.id: each for each in use.outcome}
    counts = Counter(each.id for each in use.outcome)
    criteria = [(CRITERIA[name], use[name]) for name in use.operation.options if name in use.given]
    if not use.program.ledger.is_history_whole:
        return
    for job in _unchanged(use):
        if _gets_old_enough(use, job):
            continue
        matches = all(holds(use, job, value) for holds, value in criteria)
        if job.id in found:
            why = disagreement(found[job.id], summary_of(summary(job)))
            problem = f"{use} lists {job.id} {'more than once' if matches else 'although it does not match'}"
            require(matches and counts[job.id] == 1, RIGHT, problem, job=job.id)
            require(not why, RIGHT, f"{use} lists {job.id} with the {why}", job=job.id)
        else:
            is_opaque = use["where"] and use.program.timeline.call_of(job).is_large
            require(not matches or is_opaque, KEPT, f"{use} misses {job.id}", job=job.id)


CHECKS: Final[Mapping[str, Callable[[Use], None]]] = {
    **dict.fromkeys(COMMANDS, _check_command),
    **dict.fromkeys(("Task.enqueue", "Call.enqueue", "App.enqueue_many", "JobHandle.then"), _check_enqueue),
    "JobHandle.cancel": _check_cancel,
    "JobHandle.requeue": _check_requeue,
    "JobHandle.restore": _check_restore,
    "BatchHandle.cancel": _check_batch_cancel,
    "Queues.purge": _check_purge,
    "Queues.restore": _check_restore_of_queue,
    "Monitoring.jobs": _check_search,
}
"""Maps each operation without an expected answer to the function that checks it afterwards."""
