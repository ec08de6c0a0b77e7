"""Models rules that change at run time, quotas of tenants, and debounce."""

from collections import Counter
from collections.abc import Sequence
from functools import partial

from quorker_core.jobs.commands import catalogue as c
from quorker_core.jobs.commands.outcome import Reply
from quorker_sim.oracles.model.lifecycle import remove_from_queues, schedule_in
from quorker_sim.oracles.model.state import ENDED, RELEASES, ModelJob, ModelState


def set_rule(state: ModelState, command: c.SetRule) -> Reply:
    rates = {key: state.setting("limit", key, "rate") for key in state.used_until}
    waiting = {
        job.id: state.start_options_of(job.id) for job in state.jobs.values() if job.state == "Enqueued"
    }
    old = state.rules.get((command.kind, command.name), {})
    given = {name: getattr(command, name) for name in ("concurrency", "weight", "waiting_max", "paused")}
    given["rate"] = command.rate and (command.rate, command.rate_ms, command.burst or 1)
    merged = ({} if command.reset else old) | {name: each for name, each in given.items() if each is not None}
    new = state.rules[command.kind, command.name] = {name: each for name, each in merged.items() if each}
    for key in [key for key, rate in rates.items() if rate != state.setting("limit", key, "rate")]:
        del state.used_until[key]
        state.wakes.pop(key, None)
        state.shut.discard(key)
    # Restart the count of passed-over tenants, because the fairness check assumes constant weights
    # and limits.
    state.passed.clear()
    if any(state.start_options_of(job_id) != options for job_id, options in waiting.items()):
        state.note("rule changed for a waiting job")
    return (0, new != old)


def needs_level_5(command: object) -> bool:
    jobs = command.jobs if isinstance(command, c.EnqueueJobs | c.EnqueueBatch) else ()
    jobs += command.callbacks if isinstance(command, c.EnqueueBatch) else ()
    jobs += (command.job,) if isinstance(command, c.SetRecurring) else ()
    return any(job.start and (job.start.tenant or job.start.ordered or job.start.debounce) for job in jobs)


def note_new_job(state: ModelState, job: ModelJob) -> None:
    job.created_wt = state.wt
    options = state.start_options_of(job.id)
    state.has_tenants |= bool(options.tenant)
    if options.key:
        state.tenants_by_key[options.key].add(options.tenant)


def quota_refusal(state: ModelState, jobs: Sequence[c.NewJob]) -> str | None:
    """Return the refusal of jobs beyond a quota."""
    new = Counter(job.start.tenant for job in _to_create(state, jobs) if job.start and job.start.tenant)
    for tenant, count in new.items():
        unfinished = [job for job in state.jobs.values() if job.state not in ENDED]
        own = [job for job in unfinished if state.own_options_of(job.id).tenant == tenant]
        total = len(unfinished) + new.total()
        quota = state.setting("tenant", tenant, "waiting_max")
        is_crowding = total * 10 > state.jobs_max * 9 and (len(own) + count) * 2 > total
        if sum(not job.deliveries for job in own) + count > quota if quota else is_crowding:
            return "over_quota"
    return None


def _to_create(state: ModelState, jobs: Sequence[c.NewJob]) -> list[c.NewJob]:
    """Return the jobs of a command that will be created. The others are duplicates of an existing
    job, or of an earlier job in the command."""
    made: list[c.NewJob] = []
    if state.level < 6:
        for spec in jobs:
            held = [each for each in made if spec.unique_key and each.unique_key == spec.unique_key][-1:]
            if not (_stands_at_level_5(held[0], spec) if held else holder_for(state, spec)):
                made.append(spec)
        return made
    return [jobs[at] for at, creator in enumerate(_creators(state, jobs)) if creator == at]


def chain_refusal(state: ModelState, jobs: Sequence[c.NewJob]) -> str | None:
    """Return the refusal of a chain in which a new or unfinished job is followed by a duplicate of
    a job that does not wait for it."""
    if state.level < 9:
        return None
    creators = _creators(state, jobs)

    def new_parent(at: int | None) -> int | None:
        parent = "" if at is None else jobs[at].parent_id
        return creators[int(parent[1:])] if parent[:1] == "#" else None

    def keeps_old_parent(spec: c.NewJob, creator: int | None) -> bool:
        found = state.state_of(spec.parent_id) if spec.parent_id[:1] not in ("", "#") else None
        if found in (None, "Succeeded", "Deleted") or found in RELEASES[spec.on]:
            return True
        if creator is not None:
            return jobs[creator].parent_id == spec.parent_id
        holder = state.jobs.get(holder_for(state, spec) or "")
        return holder is None or holder.parent == spec.parent_id

    def parent_of(at: int) -> str | int | None:
        parent = jobs[at].parent_id
        if parent[:1] != "#":
            return parent
        creator = creators[int(parent[1:])]
        return holder_for(state, jobs[int(parent[1:])]) if creator is None else creator

    def waits_as_asked(at: int) -> bool:
        parent, creator = parent_of(at), creators[at]
        if isinstance(parent, str) and state.state_of(parent) in {
            None,
            "Succeeded",
            "Deleted",
            *RELEASES[jobs[at].on],
        }:
            return True
        if creator is not None:
            return parent_of(creator) == parent
        holder = state.jobs.get(holder_for(state, jobs[at]) or "")
        return (
            holder.parent == parent and holder.state in {*ENDED, "Awaiting"}
            if holder
            else isinstance(parent, str)
        )

    if state.level >= 10:
        is_whole = all(waits_as_asked(at) for at, spec in enumerate(jobs) if spec.parent_id)
    else:
        is_whole = all(map(keeps_old_parent, jobs, creators, strict=False))
    if not is_whole:
        state.note("continuation with a duplicate refused")
        return "key_held"
    if all(new_parent(at) in (None, new_parent(creator)) for at, creator in enumerate(creators)):
        return None
    state.note("chain with a duplicate refused")
    return "key_held"


def _creators(state: ModelState, jobs: Sequence[c.NewJob]) -> list[int | None]:
    """Return for each call of a command the position of the call that creates its job, or None if
    that job exists."""
    made: dict[int, c.NewJob] = {}
    creators: list[int | None] = []
    outcomes: list[str | None] = []  # the state of the job with which each call is answered
    for position, spec in enumerate(jobs):
        in_line = [at for at in made if is_debounced(spec) and _line(spec) and _line(made[at]) == _line(spec)]
        twins = {
            state.key_name(made[at]): at for at in in_line[-1:] or made if _stands_for(state, made[at], spec)
        }
        held = (
            []
            if is_debounced(spec)
            else [name for name in state.keys_met(spec) if is_firm(state, state.key_holder(name))]
        )
        closest = min([*twins, *held], key=partial(state.remoteness, spec), default=None)
        twin = twins.get(closest) if closest else None
        creators.append(twin)
        if twin is not None:
            outcomes.append(outcomes[twin])
        elif not in_line and (holder := holder_for(state, spec)):
            may_go = len(state.jobs) + len(jobs) > state.jobs_max and state.state_of(holder) in ENDED
            outcomes.append(None if may_go else state.outcome_of(holder))
        else:
            is_deleted = state.level >= 8 and _waits_in_vain(state, spec, outcomes)
            made[position] = spec._replace(unique_key="") if is_deleted and spec.unique_ms <= 0 else spec
            creators[-1] = position
            outcomes.append("Deleted" if is_deleted else "Awaiting")
    return creators


def _waits_in_vain(state: ModelState, spec: c.NewJob, outcomes: Sequence[str | None]) -> bool:
    """Return whether a new job is a continuation whose condition can no longer be met."""
    parent = spec.parent_id
    found = outcomes[int(parent[1:])] if parent[:1] == "#" else state.outcome_of(parent)
    return bool(parent) and found in (None, "Succeeded", "Deleted") and found not in RELEASES[spec.on]


def _stands_at_level_5(held: c.NewJob, spec: c.NewJob) -> bool:
    is_alike = _kind(held) == _kind(spec) and not held.parent_id and not spec.parent_id
    return is_alike or not is_debounced(spec)


def _line(spec: c.NewJob) -> str:
    return spec.start.key if spec.start and spec.start.ordered else ""


def _stands_for(state: ModelState, held: c.NewJob, spec: c.NewJob) -> bool:
    """Return whether the new job `spec` is a duplicate of `held`, which has not started. This rule
    applies from format level 6 on."""
    if not spec.unique_key or held.unique_key != spec.unique_key:
        return False
    if not is_debounced(held) or not is_debounced(spec) or not held.start or not spec.start:
        return is_debounced(held) == is_debounced(spec) and state.share_key(held, spec)
    is_alike = _kind(held) == _kind(spec) and held.start.ordered == spec.start.ordered
    return is_alike and not held.parent_id and not spec.parent_id


def is_debounced(spec: c.NewJob) -> bool:
    return bool(spec.start and spec.start.debounce)


def holder_for(state: ModelState, spec: c.NewJob) -> str:
    """Return the id of the existing job of which this new job is a duplicate, or an empty
    string."""
    if not spec.unique_key:
        return ""
    holders = [each for each in state.key_holders(spec) if state.level < 6 or is_firm(state, each)]
    holder = holders[0] if holders else ""
    if not is_debounced(spec):
        return holder
    if state.level >= 6:
        holder = _last_of_its_kind(state, spec)
    job = state.jobs.get(holder)
    if job is None or job.deliveries or job.parent or spec.parent_id or _kind(job.spec) != _kind(spec):
        return ""
    is_fetched = any(lent.job_id == holder for lent in state.fetched.values())
    return holder if job.state in ("Enqueued", "Scheduled") and not is_fetched else ""


def is_firm(state: ModelState, holder: str) -> bool:
    """Return whether a key has a holder from which no new job can take it."""
    is_soft = state.level < 6 or (holder in state.jobs and is_debounced(state.jobs[holder].spec))
    return bool(holder) and not is_soft


def _last_of_its_kind(state: ModelState, spec: c.NewJob) -> str:
    """Return the id of the newest waiting job into which a debounced call can be merged, or "". A
    call is not merged if it would then overtake a job of its ordered key [F3]."""
    waiting = [job for job in state.jobs.values() if job.state in ("Enqueued", "Scheduled")]
    alike = [job for job in waiting if not job.deliveries and _stands_for(state, job.spec, spec)]
    newest = max(alike, key=lambda job: job.created, default=None)
    if newest is None:
        return ""
    in_line = [job for job in state.jobs.values() if _line(spec) and _line(job.spec) == _line(spec)]
    return "" if any(job.in_line_since > newest.in_line_since for job in in_line) else newest.id


def _kind(spec: c.NewJob) -> tuple[object, ...]:
    options = spec.start or c.StartOptions()
    return spec.task, spec.queue, spec.batch_id, options.tenant, options.key, options.debounce


def debounce(state: ModelState, job: ModelJob, spec: c.NewJob) -> None:
    """Give a waiting job newer arguments, and delay it again within its longest wait."""
    options = spec.start or c.StartOptions()
    delay = spec.delay_ms if spec.at_wt is None else spec.at_wt - state.wt
    job.spec = job.spec._replace(args=spec.args, headers=spec.headers)
    state.note("debounced call merged")
    if options.debounce_max_ms:
        delay = min(delay, job.created_wt + options.debounce_max_ms - state.wt)
    if delay > 0:
        if job.transitions[-1] is job.debounce_record:
            job.transitions = job.transitions[:-1]
        remove_from_queues(state, job.id)
        schedule_in(state, job, delay)
        job.debounce_record = job.transitions[-1]
    if delay > 0 or state.level >= 6:
        # Up to format level 5, a debounced job keeps the time limit for starting that its first
        # call set.
        within_ms = (options if state.level >= 6 else state.start_options_of(job.id)).within_ms
        deadlines = options.by_wt, within_ms and max(job.due_wt, state.wt) + within_ms
        job.start_by = min(filter(None, deadlines), default=0)
