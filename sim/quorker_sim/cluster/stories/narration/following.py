"""Chooses the jobs and locks that a story follows, and tells the waits of those jobs.

If the steps of all of them do not fit, the story follows the job that fared worst, the job for
which that one waited longest, and the lock that was lost most often. It also follows the first job
or lock that shows a broken guarantee.
"""

from bisect import bisect_right
from collections import Counter
from collections.abc import Iterator, Sequence
from itertools import groupby
from operator import attrgetter
from typing import Final

from quorker_sim.cluster.stories.accounts import OF_STORE, WITH_JOB, Accounts
from quorker_sim.cluster.stories.job_summary import time_spent
from quorker_sim.cluster.stories.job_table import JobRecord, longest_waiting, worst_first
from quorker_sim.cluster.stories.narration.sentences import Sentence
from quorker_sim.world.text import fill, job_id
from quorker_sim.world.units import MS

SHORTEST_TOLD_NS: Final = 100 * MS
WAITS_TOLD: Final = {*OF_STORE, "leader", "dispatch"} - {"retry"}  # The failure says when its retry is due.


def followed(sentences: Sequence[Sentence], accounts: Accounts, count_max: int) -> list[Sentence]:
    """Return the sentences of the followed jobs and locks with their waits, and those that are
    about neither. All are followed if at most `count_max` sentences are not minor."""
    jobs = accounts.jobs
    subjects = {each.subject for each in sentences}
    if sum(not each.is_minor for each in sentences) > count_max:
        jobs = _followed_jobs(accounts)
        harmed = [each.subject for each in sentences if each.subject and each.tone == "bad"]
        subjects = {"", *map(_subject, jobs), *_followed_lock(accounts), *harmed[:1]}
    accounts.prepare(jobs)
    waits = [each for job in jobs for each in _waits(job, accounts)]
    kept: list[Sentence] = []
    omitted = 0
    for each in sorted([*sentences, *waits], key=attrgetter("at_ns")):
        if each.concerns and each.concerns.isdisjoint(subjects):
            continue
        if each.subject in subjects:
            kept.append(each._replace(omitted_before=omitted))
        else:
            omitted += 1
    return kept


def _subject(job: JobRecord) -> str:
    return f"job {job.name}"


def _followed_jobs(accounts: Accounts) -> list[JobRecord]:
    if not accounts.jobs:
        return []
    worst = worst_first(accounts.jobs)[0]
    accounts.prepare([worst, longest_waiting(accounts.jobs) or worst])  # The summary needs the other.
    awaited = Counter[str]()
    for part in accounts.parts_of(worst):
        if part.kind in WITH_JOB:
            awaited[part.subject] += part.length_ns
    longest = dict(awaited.most_common(1))
    return [worst, *(job for job in accounts.jobs if job.id in longest)]


def _followed_lock(accounts: Accounts) -> list[str]:
    """A lock that was never lost is followed only if there are no jobs."""
    losses = Counter[str]()
    for lease in accounts.ledger.leases.values():
        if lease.kind == "lock":
            losses[lease.what] += lease.ending is not None
    return [lock for lock, count in losses.most_common(1) if count or not accounts.jobs]


def _waits(job: JobRecord, accounts: Accounts) -> Iterator[Sentence]:
    """Tell each wait at its beginning."""
    events = accounts.story.events
    stored = (part for part in accounts.parts_of(job) if part.from_ns >= job.stored_ns)
    for kind, same in groupby(stored, attrgetter("kind")):
        parts = [*same]
        from_ns = parts[0].from_ns
        if kind in WAITS_TOLD and parts[-1].to_ns - from_ns >= SHORTEST_TOLD_NS:
            text = fill("{} spends {}.", job_id(job.id), time_spent(parts))
            event = bisect_right(events, from_ns, key=attrgetter("at_ns"))
            yield Sentence(from_ns, text, "warn", event=event, subject=_subject(job))
