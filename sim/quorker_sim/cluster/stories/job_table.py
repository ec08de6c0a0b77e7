"""Describes every job of a run: which call or slot made it, how often it ran and why, how long it
waited, and when and why it ended. That needs no reasons for waiting, which `accounts` adds on
demand.

A run of a job counts when a process begins it. A grant that no process has used is no run.
"""

from collections import defaultdict
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Final, NamedTuple

from quorker_core.jobs.commands.new_job import BATCH_REFERENCE, NewJob
from quorker_core.jobs.records.jobs import Job
from quorker_core.jobs.records.lifecycle import DELETED, ENDED, FAILURES, QUARANTINED, SUCCEEDED
from quorker_sim.cluster.stories.facts import Facts, facts_of, name_of
from quorker_sim.cluster.stories.holders import Ending, Lease, Ledger
from quorker_sim.stories.events import EventKind
from quorker_sim.stories.story import Story
from quorker_sim.world.text import Text, job_id

AFTER_ENDINGS: Final = {
    Ending.EXPIRED: "a lease expired",
    Ending.SESSION_ENDED: "a session ended",
    Ending.NOT_RENEWED: "a fetch expired",
    Ending.TAKEN_BACK: "the store took the job back",
}
AFTER_REPORTS: Final = {"release": "a worker gave the job back", "failure": "an attempt failed"}
AFTER_LATE_RENEWAL: Final = "a worker could not renew its lease in time"
AFTER_SHUTDOWN: Final = "a worker shut down before the job had ended"
REQUEUED: Final = "the job was requeued"
LOST: Final = "Lost"  # the state of a job that is on no member's disk, unless it has succeeded or was deleted
ON_NO_DISK: Final = "on no member's disk"


@dataclass(slots=True)
class Work:
    """Says when a process began to work under a lease, and when it stopped."""

    from_ns: int
    to_ns: int | None = None


class JobRecord(NamedTuple):
    """Describes one job. `reasons` says why each run after the first was needed. `call` is the
    position of its call in the story's calls. For a job without one, `called_ns` is its slot, or
    else its commit. `until_ns` is its end, or that of the story."""

    id: str
    name: str
    state: str
    cause: str  # of its end
    ready_ns: int | None  # when nothing of its own kept it from starting any more
    starts_ns: list[int]
    reasons: list[str]
    workers: list[int]
    leases: list[Lease]  # also those that no process has used
    spec: NewJob
    call: int | None
    has_slot: bool
    called_ns: int
    stored_ns: int
    ended_ns: int | None
    until_ns: int
    early_ns: list[int]  # for each run, how much of a delay was left

    @property
    def tenant(self) -> str:
        return self.spec.start.tenant if self.spec.start else ""

    @property
    def due_ns(self) -> int | None:
        """Return the call or the slot, or else the end of a delay or of the wait for other jobs. A
        job that has started early was due at its start, and one that has not got so far never
        was."""
        if self.ready_ns is None:
            return None
        due_ns = self.called_ns if self.ready_ns <= self.stored_ns else self.ready_ns
        due_ns = min([due_ns, *self.starts_ns[:1]])
        return due_ns if due_ns <= self.until_ns else None

    @property
    def since_due_ns(self) -> int:
        return 0 if self.due_ns is None else self.until_ns - self.due_ns

    @property
    def first_wait(self) -> tuple[int, int] | None:
        """Return the period in which the job was ready, but had neither started nor ended."""
        to_ns = self.starts_ns[0] if self.starts_ns else self.until_ns
        if self.ready_ns is None or self.due_ns is None or any(self.early_ns[:1]):
            return None
        return min(self.ready_ns, to_ns), to_ns

    @property
    def waited_ns(self) -> int:
        from_ns, to_ns = self.first_wait or (0, 0)
        return to_ns - from_ns

    @property
    def wait_ns(self) -> int | None:
        """Return the time until the first start. It is negative if the job was not due yet."""
        if not self.starts_ns or self.ready_ns is None:
            return None
        return -self.early_ns[0] or self.waited_ns


def work_of(story: Story) -> dict[int, Work]:
    """Return the work under each lease that a process has used, by its token."""
    work: dict[int, Work] = {}
    for event in story.events:
        if event.kind is EventKind.HOLD:
            work[event.number_in("token")] = Work(event.at_ns)
        elif event.kind is EventKind.LET_GO and (begun := work.get(event.number_in("token"))):
            begun.to_ns = event.at_ns
    return work


def job_records(story: Story, ledger: Ledger, work: Mapping[int, Work]) -> list[JobRecord]:
    """Return the committed jobs in their order, except those that only test the recovery."""
    leases = defaultdict[str, list[Lease]](list)
    for lease in ledger.leases.values():
        if lease.kind != "lock":
            leases[lease.subject].append(lease)
    probes = story.facts.probe_jobs
    surviving = facts_of(story).surviving_index
    calls = {key: position for position, call in enumerate(story.calls) for key in call.jobs}

    def record(job: Job) -> JobRecord:
        stored_ns, first_spec = ledger.created[job.id]
        call = calls.get(job.id, calls.get(name_of(first_spec)))
        runs = [each for each in leases[job.id] if each.kind == "fetch" or each.token in work]
        is_gone = surviving is not None and ledger.created_in[job.id] > surviving
        is_lost = is_gone and job.state not in (SUCCEEDED, DELETED)
        slot_ns = ledger.slot_ns.get(job.id)
        ready_ns = ledger.ready_ns.get(job.id)
        return JobRecord(
            id=job.id,
            name=story.names.job(job.id),
            state=LOST if is_lost else job.state,
            cause=ON_NO_DISK if is_lost else cause_of(job),
            ready_ns=slot_ns if slot_ns is not None and ready_ns == stored_ns else ready_ns,
            starts_ns=[work.get(each.token, each).from_ns for each in runs],
            reasons=[_why_repeated(each, facts_of(story)) for each in runs[:-1]],
            workers=[ledger.worker(each.session) for each in runs],
            leases=leases[job.id],
            spec=job.spec,
            call=call,
            has_slot=slot_ns is not None,
            called_ns=ledger.slot_ns.get(job.id, stored_ns) if call is None else story.calls[call].called_ns,
            stored_ns=stored_ns,
            ended_ns=ledger.ended_ns.get(job.id),
            until_ns=ledger.ended_ns.get(job.id, story.events[-1].at_ns),
            early_ns=[each.early_ns for each in runs],
        )

    return [record(job) for job in ledger.jobs.values() if job.id not in probes]


def cause_of(job: Job) -> str:
    """Return why a job has ended without success, as the store has recorded it, or ""."""
    if job.current is None or job.state not in ENDED - {SUCCEEDED}:
        return ""
    if not job.current.reason:
        return str(dict(job.current.data).get("error_type") or "")
    if job.state == QUARANTINED:  # The rest names a session, and would keep equal ends apart.
        return job.current.reason.partition(", the last one because")[0]
    parent = job.spec.parent_id
    if not parent or parent not in job.current.reason:
        return job.current.reason
    before, _, after = job.current.reason.partition(parent)
    return Text(before, "its batch" if parent.startswith(BATCH_REFERENCE) else job_id(parent), after)


def worst_first(jobs: Sequence[JobRecord]) -> list[JobRecord]:
    """Order jobs by how badly they fared: by their end, then by their setbacks, and then by the
    time that they needed beside their last run. Of equal jobs, the older comes first."""

    def harm(job: JobRecord) -> tuple[int, int, int]:
        ending = {LOST: 2, DELETED: 1, **dict.fromkeys(FAILURES, 1)}.get(job.state, 0)
        setbacks = len(job.leases[1:]) + sum(map(_setbacks, job.leases))
        is_waiting = job.ended_ns is None and not (job.leases and job.leases[-1].to_ns is None)
        last_ns = job.until_ns if is_waiting or not job.starts_ns else job.starts_ns[-1]
        return ending, setbacks, 0 if job.due_ns is None else last_ns - job.due_ns

    return sorted(jobs, key=harm, reverse=True)


def _setbacks(lease: Lease) -> int:
    """Count a loss of the lease, a report after its end, and a start before the delay had
    passed."""
    is_late = lease.to_ns is not None and any(each.at_ns > lease.to_ns for each in lease.reports)
    return (lease.ending is not None) + is_late + (lease.early_ns > 0)


def longest_waiting(jobs: Sequence[JobRecord]) -> JobRecord | None:
    """Return the job with the longest wait for a first start, which may never have come."""
    return max((job for job in jobs if job.first_wait), key=lambda job: job.waited_ns, default=None)


def by_task(jobs: Sequence[JobRecord]) -> dict[str, list[JobRecord]]:
    tasks = defaultdict[str, list[JobRecord]](list)
    for job in jobs:
        tasks[job.spec.task].append(job)
    return dict(sorted(tasks.items()))


def _why_repeated(lease: Lease, facts: Facts) -> str:
    if lease.ending:
        return AFTER_ENDINGS[lease.ending]
    report = lease.last_report
    if report == "release" and lease.token in facts.given_up:
        return AFTER_LATE_RENEWAL
    if report == "release" and lease.token in facts.shut_down:
        return AFTER_SHUTDOWN
    return AFTER_REPORTS.get(report, REQUEUED)
