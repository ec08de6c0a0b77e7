"""Sums up the jobs of a run from their accounts: how they ended, why they ran again, what the
longest wait was for, and how long they took."""

from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator, Sequence
from itertools import pairwise
from statistics import median
from typing import Final

from quorker_core.jobs.records.lifecycle import DELETED, FAILED, QUARANTINED, SUCCEEDED
from quorker_sim.cluster.cases.deployments.task_calls import BUILT_IN_TASK
from quorker_sim.cluster.stories.accounts import FROZEN, NO_LEADER, PARTS, Accounts, Part
from quorker_sim.cluster.stories.facts import facts_of
from quorker_sim.cluster.stories.holders import ROUNDING_NS
from quorker_sim.cluster.stories.job_table import LOST, JobRecord, by_task, longest_waiting, worst_first
from quorker_sim.cluster.stories.slots import Slots, overdue_slots
from quorker_sim.stories.calls import UNKNOWN, CallRecord
from quorker_sim.stories.words import shortened
from quorker_sim.world.phrases import counted, format_duration, format_instant, listed
from quorker_sim.world.text import Tag, fill, job_id, joined, rewritten, tagged
from quorker_sim.world.units import SECOND

ENDS: Final = {
    SUCCEEDED: ("succeeded", "succeeded"),
    FAILED: ("failed", "failed"),
    DELETED: ("was deleted", "were deleted"),
    QUARANTINED: ("was quarantined", "were quarantined"),
    LOST: ("is lost", "are lost"),
}
"""Tells each state in which a job ends, for one job and for several."""
PARTS_TOLD: Final = 5
SHARE_TOLD: Final = 0.01  # Shorter parts are added up, and a sum that is shorter too is left out.
SUBJECTS_TOLD: Final = 3
TENANTS_TOLD: Final = 5
FIRES_WITHIN_NS: Final = SECOND  # A later slot may only have been too close to the end of the story.


def job_summary(accounts: Accounts) -> Iterator[str]:
    """Yield the lines that sum up the jobs of a run, with the ids of the trace."""
    jobs = accounts.jobs
    if jobs:
        ends = Counter((job.state, _without_names(job.cause)) for job in jobs)
        counts = listed([f"{count} {_end_words(*end, count)}" for end, count in ends.most_common()])
        no_loss = "" if any(job.state == LOST for job in jobs) else " The cluster lost none."
        yield f"Of {counted(len(jobs), 'job')}, {counts}.{no_loss}"
        yield from _repeats([job for job in jobs if job.reasons])
        if waits := [*_starts(jobs), *_longest_wait(accounts)]:
            yield fill("  {}", joined(" ", waits))
        yield from _waits_of_tenants(jobs)


def _without_names(cause: str) -> str:
    """Return a cause that is the same for the children of different parents."""
    return str(rewritten(cause, lambda part: "the parent" if part.tag is Tag.JOB else None))


def _end_words(state: str, cause: str, count: int = 1) -> str:
    left = f"still {state}" if state else "without a state"
    words = ENDS.get(state, (f"is {left}", f"are {left}"))[count > 1]
    return fill("{} ({})", words, cause) if cause else words


def _repeats(repeated: Sequence[JobRecord]) -> Iterator[str]:
    if not repeated:
        return
    most = max(len(job.starts_ns) for job in repeated)
    how_often = "twice" if most == 2 else f"more than once, up to {most} times"
    reasons = Counter(reason for job in repeated for reason in set(job.reasons))
    if len(reasons) == 1:
        why = f", because {min(reasons)}"
    else:
        why = ": " + listed([f"{count} because {reason}" for reason, count in sorted(reasons.items())])
    yield f"  {counted(len(repeated), 'job')} ran {how_often}{why}."


def _starts(jobs: Sequence[JobRecord]) -> Iterator[str]:
    if early := [job for job in jobs if any(job.early_ns)]:
        earliest = max(early, key=lambda job: max(job.early_ns))
        most = format_duration(max(earliest.early_ns))
        yield f"{counted(len(early), 'job')} started early, by up to {most} (job {earliest.name})."
    if unstarted := sum(not job.starts_ns for job in jobs):
        yield f"{counted(unstarted, 'job')} never started."


def _longest_wait(accounts: Accounts) -> Iterator[str]:
    job = longest_waiting(accounts.jobs)
    if job is None or job.first_wait is None:
        return
    from_ns, to_ns = job.first_wait
    start = "its slot" if job.has_slot else "when it was due" if from_ns > job.stored_ns else "its commit"
    never = "" if job.starts_ns else ", which never started"
    wait = format_duration(to_ns - from_ns)
    line = f"The longest wait for a first start was {wait} (job {job.name}{never}), counted from {start}."
    parts = [
        part._replace(from_ns=max(part.from_ns, from_ns), to_ns=min(part.to_ns, to_ns))
        for part in accounts.parts_of(job)
        if part.to_ns > from_ns and part.from_ns < to_ns
    ]
    yield fill("{} It spent {}.", line, time_spent(parts)) if job.waited_ns > ROUNDING_NS else line


def _waits_of_tenants(jobs: Sequence[JobRecord]) -> Iterator[str]:
    longest = Counter[str]()
    for job in jobs:
        if job.tenant and job.first_wait:
            longest[job.tenant] = max(longest[job.tenant], job.waited_ns)
    if len(longest) > 1:
        waits = [
            fill("{} for {}", format_duration(ns), tagged(Tag.NAME, name))
            for name, ns in longest.most_common()
        ]
        yield fill("  By tenant, the longest waits were {}.", shortened(waits, TENANTS_TOLD))


def time_spent(parts: Iterable[Part]) -> str:
    """Return the time of each kind of part, in the order in which the kinds first occur."""
    kinds = defaultdict[str, list[Part]](list)
    for part in parts:
        kinds[part.kind].append(part)
    lengths = Counter({kind: sum(part.length_ns for part in some) for kind, some in kinds.items()})
    least_ns = SHARE_TOLD * lengths.total()
    told = {kind for kind, ns in lengths.most_common(PARTS_TOLD) if ns >= least_ns}
    times = [
        fill("{} {}", format_duration(lengths[kind]), _together(kinds[kind]))
        for kind in kinds
        if kind in told
    ]
    rest_ns = sum(ns for kind, ns in lengths.items() if kind not in told)
    if rest_ns > least_ns:
        times.append(fill("{} on shorter parts", format_duration(rest_ns)))
    return listed(times)


def _together(parts: Sequence[Part]) -> str:
    """Return the words for parts of one kind, with their subjects and circumstances in brackets."""
    words = PARTS[parts[0].kind]
    if parts[0].kind == "attempt":  # A freeze cuts an attempt into parts.
        count = 1 + sum(one.to_ns < later.from_ns for one, later in pairwise(parts))
        words = f"in {count} attempts" if count > 1 else words
    subjects = [*dict.fromkeys(part.subject for part in parts if part.subject)]
    details = [shortened(subjects, SUBJECTS_TOLD)] if subjects else []
    for circumstance in (FROZEN, NO_LEADER):
        ns = sum(part.length_ns for part in parts if part.circumstance == circumstance)
        if all(part.circumstance == circumstance for part in parts):
            details.append(circumstance)
        elif ns:
            details.append(fill("{} {}", format_duration(ns), circumstance))
    return fill("{} ({})", words, joined("; ", details)) if details else words


def worst_job(accounts: Accounts) -> Iterator[str]:
    """Yield the account of the job that fared worst, unless all of it took only a moment."""
    for job in worst_first(accounts.jobs)[:1]:
        if job.until_ns - job.called_ns <= ROUNDING_NS:
            return
        start = "slot" if job.has_slot else "commit" if job.call is None else "call"
        since = fill("From its {} at {}", start, format_instant(job.called_ns))
        spent = time_spent(accounts.parts_of(job))
        if accounts.jobs[1:]:
            end = _end_words(job.state, job.cause)
            yield fill("{} fared worst. {}, it spent {}. It {}.", job_id(job.id), since, spent, end)
        else:
            yield fill("{}, {} spent {}.", since, job_id(job.id), spent)


def latencies(jobs: Sequence[JobRecord]) -> Iterator[str]:
    """Yield a line for each task, with the time that its jobs took to succeed. The line counts the
    other jobs, because it may look better without them."""
    tasks = by_task(jobs)
    for task, of_task in tasks.items():
        name = f" of {task}" if [*tasks] != [BUILT_IN_TASK] else ""
        succeeded = [job for job in of_task if job.state == SUCCEEDED]
        if not succeeded:
            yield f"  No job{name} has succeeded."
            continue
        slowest = max(succeeded, key=lambda job: job.since_due_ns)
        longest = format_duration(slowest.since_due_ns)
        if len(succeeded) == 1:
            line = f"  From being due to its success, job {slowest.name}{name} took {longest}."
        else:
            middle = format_duration(round(median(job.since_due_ns for job in succeeded)))
            line = f"  From being due to their success, {len(succeeded)} jobs{name} took a median of {middle}"
            line += f", and at most {longest} (job {slowest.name})."
        if others := len(of_task) - len(succeeded):
            line += f" {counted(others, 'other job has', 'other jobs have')} not succeeded."
        yield line


def slots_without_jobs(accounts: Accounts) -> Iterator[str]:
    """Yield a line for each schedule of which a slot has no job."""
    ledger = accounts.ledger
    if not facts_of(accounts.story).has_app:
        return
    last_wt = ledger.wall_ms(accounts.story.events[-1].at_ns - FIRES_WITHIN_NS)
    schedules = defaultdict[str, list[Slots]](list)
    for each in (*ledger.slots, *overdue_slots(ledger.store, last_wt)):
        schedules[each.schedule].append(each)
    for name, settled in sorted(schedules.items()):
        reasons = Counter[str | None]()
        for each in settled:
            reasons[each.reason] += len(each.times_wt)
        total = counted(reasons.total(), "slot")
        if without := [f"{count} got no job because {why}" for why, count in reasons.items() if why]:
            made = [f"{reasons[None]} got a job"] if reasons[None] else []
            yield fill(
                "Of {} of the schedule {}, {}.", total, tagged(Tag.NAME, name), listed([*made, *without])
            )


def unknown_calls(calls: Sequence[CallRecord], jobs: Sequence[JobRecord]) -> Iterator[str]:
    """Yield how many of the enqueues with an unknown outcome have made a job."""
    unknown = {position for position, call in enumerate(calls) if call.outcome == UNKNOWN and call.jobs}
    made = len(unknown & {job.call for job in jobs})
    if len(unknown) == 1:
        yield f"The enqueue with an unknown outcome made {'a' if made else 'no'} job."
    elif unknown:
        share = {0: "none", len(unknown): "each"}.get(made, made)
        yield f"Of the {len(unknown)} enqueues with an unknown outcome, {share} made a job."
