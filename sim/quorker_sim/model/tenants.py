"""Models rules that change at run time, quotas of tenants, and debounce."""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence

from quorker_core.jobs.commands import catalogue as c
from quorker_core.jobs.commands.outcome import Reply
from quorker_sim.model.lifecycle import remove_from_queues, schedule_in
from quorker_sim.model.state import ENDED, ModelJob, ModelState


def set_rule(state: ModelState, command: c.SetRule) -> Reply:
    rates = {key: state.setting("limit", key, "rate") for key in state.used_until}
    old = state.rules.get((command.kind, command.name), {})
    given = {name: getattr(command, name) for name in ("concurrency", "weight", "waiting_max", "paused")}
    given["rate"] = command.rate and (command.rate, command.rate_ms, command.burst or 1)
    merged = ({} if command.reset else old) | {name: each for name, each in given.items() if each is not None}
    new = state.rules[command.kind, command.name] = {name: each for name, each in merged.items() if each}
    for key in [key for key, rate in rates.items() if rate != state.setting("limit", key, "rate")]:
        del state.used_until[key]
        state.wakes.pop(key, None)
        state.shut.discard(key)
    state.passed.clear()  # The bound on turns assumes constant weights and limits.
    return (0, new != old)


def needs_level_5(command: object) -> bool:
    jobs = command.jobs if isinstance(command, c.EnqueueJobs) else ()
    return any(job.start and (job.start.tenant or job.start.ordered or job.start.debounce) for job in jobs)


def note_new_job(state: ModelState, job: ModelJob) -> None:
    job.created_wt, rules = state.wt, state.rules_of(job.id)
    state.has_tenants |= bool(rules.tenant)
    if rules.key:
        state.tenants_by_key[rules.key].add(rules.tenant)


def quota_refusal(state: ModelState, jobs: Sequence[c.NewJob]) -> str | None:
    """Return the refusal of jobs beyond a quota. Jobs with one unique key must be alike."""
    jobs = [*{job.unique_key or position: job for position, job in enumerate(jobs)}.values()]
    new = Counter(
        job.start.tenant for job in jobs if job.start and job.start.tenant and not holder_for(state, job)
    )
    for tenant, count in new.items():
        unfinished = [job for job in state.jobs.values() if job.state not in ENDED]
        own = [job for job in unfinished if state.rules_of(job.id).tenant == tenant]
        total, quota = len(unfinished) + new.total(), state.setting("tenant", tenant, "waiting_max")
        is_crowding = total * 10 > state.jobs_max * 9 and (len(own) + count) * 2 > total
        if sum(not job.deliveries for job in own) + count > quota if quota else is_crowding:
            return "over_quota"
    return None


def is_debounced(spec: c.NewJob) -> bool:
    return bool(spec.start and spec.start.debounce)


def holder_for(state: ModelState, spec: c.NewJob) -> str:
    """Return the id of the job that stands for this new job, or an empty string."""
    holder = state.key_holder(spec.unique_key)
    if not is_debounced(spec):
        return holder
    job = state.jobs.get(holder)
    if job is None or job.deliveries or job.parent or spec.parent_id or _kind(job.spec) != _kind(spec):
        return ""
    is_fetched = any(lent.job_id == holder for lent in state.fetched.values())
    return holder if job.state in ("Enqueued", "Scheduled") and not is_fetched else ""


def _kind(spec: c.NewJob) -> tuple[object, ...]:
    rules = spec.start or c.StartRules()
    return spec.task, spec.queue, spec.batch_id, rules.tenant, rules.key, rules.debounce


def debounce(state: ModelState, job: ModelJob, spec: c.NewJob) -> None:
    """Give a waiting job newer arguments, and delay it again within its longest wait."""
    rules, delay = spec.start or c.StartRules(), spec.delay_ms
    job.spec = job.spec._replace(args=spec.args)
    if rules.debounce_max_ms:
        delay = min(delay, job.created_wt + rules.debounce_max_ms - state.wt)
    if delay <= 0:
        return
    if job.history[-1] is job.debounce_record:
        job.history = job.history[:-1]
    remove_from_queues(state, job.id)
    schedule_in(state, job, delay)
    job.debounce_record = job.history[-1]
    deadlines = rules.by_wt, rules.within_ms and job.due_wt + rules.within_ms
    job.start_by = min(filter(None, deadlines), default=0)
