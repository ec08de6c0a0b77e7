"""Accounts for every job of a run: how it ended, how often it ran and why, and how long it waited.

A run of a job counts when a process begins it. A grant that no process has used is no run.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterator, Sequence
from typing import Final, NamedTuple

from quorker_sim.stories.events import EventKind
from quorker_sim.stories.ledger import KEEPING, Ending, Lease, Ledger
from quorker_sim.stories.story import Story
from quorker_sim.world.phrases import counted, format_duration, listed

AFTER_ENDINGS: Final = {
    Ending.EXPIRED: "a lease expired",
    Ending.SESSION_ENDED: "a session ended",
    Ending.NOT_RENEWED: "a fetch expired",
    Ending.TAKEN_BACK: "the store took the job back",
}
AFTER_REPORTS: Final = {"release": "a worker gave the job back", "failure": "an attempt failed"}
REQUEUED: Final = "the job was requeued"


class JobRecord(NamedTuple):
    """Describes one job. `reasons` says why each run after the first was needed."""

    id: str
    name: str
    state: str
    ready_ns: int | None
    starts_ns: list[int]
    reasons: list[str]

    @property
    def wait_ns(self) -> int | None:
        """Return the time until the first start. A wrong clock can start a job before it is due."""
        if not self.starts_ns or self.ready_ns is None:
            return None
        return max(0, self.starts_ns[0] - self.ready_ns)


def job_records(story: Story, ledger: Ledger) -> list[JobRecord]:
    """Return the committed jobs in their order, except those that only test the recovery."""
    holds = (event for event in story.events if event.kind is EventKind.HOLD)
    begun_ns = {event.number_in("token"): event.at_ns for event in holds}
    runs = defaultdict[str, list[Lease]](list)
    for lease in ledger.leases.values():
        if lease.kind == "fetch" or (lease.kind == "job" and lease.token in begun_ns):
            runs[lease.subject].append(lease)
    probes = story.facts.probe_jobs
    return [
        JobRecord(
            job_id,
            story.names.job(job_id),
            state,
            ledger.ready_ns.get(job_id),
            [begun_ns.get(lease.token, lease.from_ns) for lease in runs[job_id]],
            [_why_repeated(lease) for lease in runs[job_id][:-1]],
        )
        for job_id, state in ledger.states.items()
        if job_id not in probes
    ]


def _why_repeated(lease: Lease) -> str:
    if lease.ending:
        return AFTER_ENDINGS[lease.ending]
    for report in lease.reports:
        if not report.refusal and report.what not in KEEPING:
            return AFTER_REPORTS.get(report.what, REQUEUED)
    return REQUEUED


def job_summary(jobs: Sequence[JobRecord]) -> Iterator[str]:
    """Yield the lines that sum up the jobs of a run."""
    if not jobs:
        return
    states = Counter(job.state or "without a state" for job in jobs)
    ends = listed([f"{count} {state}" for state, count in states.most_common()])
    yield f"Of {counted(len(jobs), 'job')}, none is lost: {ends}."
    yield from _repeats([job for job in jobs if job.reasons])
    yield f"  {' '.join(_waits(jobs))}"


def _waits(jobs: Sequence[JobRecord]) -> Iterator[str]:
    if started := [job for job in jobs if job.starts_ns]:
        longest = max(started, key=lambda job: job.wait_ns or 0)
        yield f"The longest wait for a first start was {format_duration(longest.wait_ns or 0)} (job {longest.name})."
    if unstarted := len(jobs) - len(started):
        yield f"{counted(unstarted, 'job')} never started."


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
