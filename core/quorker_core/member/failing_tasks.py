"""Detects the tasks whose attempts keep failing, hours before their jobs run out of retries.

The store has no counters by task, and the check runs every second, so it reads a bounded sample.
Some of the retries, whether scheduled, enqueued or running, name the tasks to check. For each task,
the latest failed attempts are compared with the successes in the same time. The failed attempts of
a job that has since succeeded do not count, so a task whose retries work is not reported.

In a busy cluster, successes soon move to the history on disk, while retries stay in memory. Ten bad
jobs of a thousand then look exactly like ten of ten. So the memory only yields a `Suspect`, which
the history confirms or clears.
"""

from collections import Counter, defaultdict
from collections.abc import Callable, Iterable, Iterator, Sequence
from itertools import chain, islice
from typing import Final, NamedTuple

from quorker_core.history.archive import Archive
from quorker_core.history.database import RecordScan
from quorker_core.jobs.commands.bounds import INT64_MAX
from quorker_core.jobs.history.moving import decode_record
from quorker_core.jobs.kernel.transitions import expiry_of
from quorker_core.jobs.queries.jobs import last_error, waits_for_retry
from quorker_core.jobs.records.jobs import Job
from quorker_core.jobs.records.lifecycle import (
    ENQUEUED,
    FAILED,
    FINAL,
    PROCESSING,
    RETRY,
    SCHEDULED,
    SUCCEEDED,
)
from quorker_core.jobs.store import JobStore
from quorker_core.member.findings import TASK_KEEPS_FAILING, Finding

SAMPLE_JOBS: Final = 32
NEIGHBOURS: Final = 16
ATTEMPTS_COMPARED: Final = 20
ATTEMPTS_MIN: Final = 10
ATTEMPTS_OF_ONE_JOB_MIN: Final = 5  # A task that runs once a day would need hours for `ATTEMPTS_MIN`.
FAILURES_PER_SUCCESS: Final = 4
# If succeeded jobs are kept for less time than this, most retries must have failed several times.
SUCCESS_VISIBLE_MS: Final = 60_000
REPEATED_FAILURES: Final = 3


class Suspect(NamedTuple):
    """Names a task that keeps failing, unless the history has `successes` since `since_wt`."""

    task: str
    since_wt: int
    successes: int


def confirm_in_history(archive: Archive, suspects: Iterable[Suspect]) -> set[str]:
    """Return the tasks that the history does not clear. This reads at most one record for each."""
    succeeded = [group for group in archive.database.groups() if group.state == SUCCEEDED]
    confirmed: set[str] = set()
    for task, since_wt, successes in suspects:
        groups = [group.id for group in succeeded if group.task == task]
        latest = archive.database.scan(RecordScan("changed", successes, descending=True, groups=groups))
        records = archive.read(latest[successes - 1 :])
        if not records or decode_record(records[0].data)[0].states[-1].at_wt < since_wt:
            confirmed.add(task)
    return confirmed


def failing_task_findings(
    store: JobStore, tasks_max: int, confirms: Callable[[Suspect], bool] | None = None
) -> Iterator[Finding]:
    """Check the `tasks_max` tasks whose retries have failed most often. `confirms` gives the
    verdict of the history."""
    if not len(store.index.retries) and not len(store.index.due_retries):
        return
    by_task = defaultdict[str, list[Job]](list)
    for job in (*_sampled_retries(store), *_sampled_due_retries(store)):
        by_task[job.spec.task].append(job)
    succeeded = _load(store, _latest(store, SUCCEEDED))
    for task in sorted(by_task, key=lambda task: -sum(job.failures for job in by_task[task]))[:tasks_max]:
        suspect = _suspect(store, by_task[task], [job for job in succeeded if job.spec.task == task])
        if suspect and (confirms is None or not store.history.may_have_jobs or confirms(suspect)):
            yield _finding(task, by_task[task])


def _load(store: JobStore, ids: Iterable[str]) -> list[Job]:
    return [store.jobs[job_id] for job_id in dict.fromkeys(ids)]


def _latest(store: JobStore, state: str) -> list[str]:
    return store.index.states[state].page(0, SAMPLE_JOBS, newest_first=True)


def _sampled_retries(store: JobStore) -> list[Job]:
    """Return evenly spaced retries, and the latest ones, which show a new failure among many old
    ones."""
    rows = store.index.retries
    spaced = [rows.page(rank, rank + 1)[0][2] for rank in range(0, len(rows), len(rows) // SAMPLE_JOBS + 1)]
    jobs = _load(store, (*spaced, *_latest(store, SCHEDULED)))
    return [job for job in jobs if waits_for_retry(reversed(job.states))]


def _sampled_due_retries(store: JobStore) -> list[Job]:
    """Return such a sample of the retries that wait in their queues or run."""
    ids = store.index.due_retries
    spaced = [ids.page(rank, rank + 1)[0] for rank in range(0, len(ids), len(ids) // SAMPLE_JOBS + 1)]
    return [*filter(_is_due_retry, _load(store, (*spaced, *ids.page(0, SAMPLE_JOBS, newest_first=True))))]


def _is_due_retry(job: Job) -> bool:
    """Return False for a job that was postponed, woken or requeued by hand since it failed."""
    match [record for record in reversed(job.states) if record.name != PROCESSING]:
        case [last, before, *older] if last.name == ENQUEUED and last.reason.startswith(RETRY):
            return before.name == FAILED or waits_for_retry((before, *older))
        case _:
            return False


def _neighbours(store: JobStore, retries: Sequence[Job]) -> list[Job]:
    """Return the jobs of a task that have most likely run lately: its newest jobs and, if these
    still wait, the jobs that were enqueued around its first and last retry."""
    listing = store.index.tasks[retries[0].spec.task]
    created = [job.created for job in retries]
    walks = [*map(listing.before, (INT64_MAX, max(created), min(created))), listing.after(max(created))]
    return _load(store, (job_id for walk in walks for _, job_id in islice(walk, NEIGHBOURS)))


def _suspect(store: JobStore, retries: Sequence[Job], succeeded: Sequence[Job]) -> Suspect | None:
    failures = sorted(job.failures for job in retries)
    median = failures[(len(failures) - 1) // 2]
    if _hides_successes(store, retries[0]) and median < REPEATED_FAILURES:
        return None
    jobs = {job.id: job for job in (*retries, *succeeded, *_neighbours(store, retries))}.values()
    by_job = [
        [record.at_wt for record in job.states if record.name == FAILED]
        for job in jobs
        if job.state not in FINAL
    ]
    failed_wts = sorted(chain(*by_job))[-ATTEMPTS_COMPARED:]
    if len(failed_wts) < (
        ATTEMPTS_OF_ONE_JOB_MIN if max(failures) >= ATTEMPTS_OF_ONE_JOB_MIN else ATTEMPTS_MIN
    ):
        return None
    # A few bad jobs of a batch go on failing after all others have succeeded. So the successes also
    # count from when the latest jobs began to fail.
    began_wts = sorted(wts[0] for wts in by_job if wts)[-ATTEMPTS_MIN:]
    since_wt = min(failed_wts[0], began_wts[0])
    successes = sum(job.state == SUCCEEDED and job.states[-1].at_wt >= since_wt for job in jobs)
    missing = len(failed_wts) // FAILURES_PER_SUCCESS + 1 - successes
    return Suspect(retries[0].spec.task, since_wt, missing) if missing > 0 else None


def _hides_successes(store: JobStore, job: Job) -> bool:
    """Return whether jobs like this one expire, or move to the disk, soon after they succeed."""
    if store.history.last and store.index.count(SUCCEEDED) < SAMPLE_JOBS:
        return True
    return 0 < expiry_of(store, job.spec, SUCCEEDED) < store.lt + SUCCESS_VISIBLE_MS


def _finding(task: str, retries: Sequence[Job]) -> Finding:
    """Name only the type of the error. Its message may hold users' data, and would be logged."""
    ((error, _),) = Counter((last_error(job) or ("", ""))[0] for job in retries).most_common(1)
    return TASK_KEEPS_FAILING.found(f"task {task!r} keeps failing, most often with {error!r}", task)
