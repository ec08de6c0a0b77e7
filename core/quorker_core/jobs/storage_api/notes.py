"""Remembers what the storage API has decided about a job: its queue and its expiry.

The caller of the storage API names a job's queue each time it adds the job to one, so the job's
own options need not name that queue. Notes exist from level 9 on.
"""

import re
from collections.abc import Iterator
from itertools import chain
from typing import Final, NamedTuple

from quorker_core.jobs.commands.new_job import DEFAULT_QUEUE, NewJob
from quorker_core.jobs.kernel.job_table import Jobs
from quorker_core.jobs.records.jobs import Job, number_of
from quorker_core.jobs.records.table import FrozenRows, Row, RowReaders, Table, require

API_NOTE_ROW: Final = 150
API_GUESS_ROW: Final = 152
API_NOTE_BYTES: Final = 200
EVERY_JOB: Final = 1 << 63
RANDOM_ID: Final = re.compile("[0-9a-f]{32}")
"""A transaction of the storage API gives its new jobs such ids, and never uses one twice."""


class ApiNote(NamedTuple):
    """`is_own` says that the storage API created the job, and `queue` is then the last queue that
    the job was in. For any other job, `expires_lt` is the expiry that the storage API has set."""

    is_own: bool = False
    queue: str = ""
    expires_lt: int = 0


NO_NOTE: Final = ApiNote()


class ApiNotes(dict[str, ApiNote], Table):
    """Holds the notes by job id. A job without a note may still be of the storage API if its
    `created` is at most `guessed_until`, the store's `order` when the level became 10."""

    def __init__(self, jobs: Jobs) -> None:
        self._jobs = jobs
        self.guessed_until = EVERY_JOB

    def stop_guessing(self) -> None:
        """Guess about no job, unless a snapshot has said which jobs are older than level 10."""
        if self.guessed_until == EVERY_JOB:
            self.guessed_until = 0

    def is_own(self, job: Job, states_max: int) -> bool:
        """Return whether the storage API created a job.

        A job from before level 9 has no note. It is recognized because it has no options, no worker
        has run it, and either the caller chose its id or it had no state at first. A timeline of
        `states_max` states may have lost its beginning.
        """
        if self.get(job.id, NO_NOTE).is_own:
            return True
        if job.created > self.guessed_until:
            return False
        spec = job.spec
        if job.deliveries or spec != NewJob(spec.task, spec.args, spec.queue):
            return False
        if not number_of(job.id) or not job.states:
            return True
        return len(job.states) < states_max and job.states[0].at_wt != job.created_wt

    def has_set_expiry(self, job: Job, states_max: int) -> bool:
        """Return whether the storage API decides when a job with an expiry is removed."""
        return self.get(job.id, NO_NOTE).expires_lt == job.expires_lt or self.is_own(job, states_max)

    def queue_of(self, job: Job) -> str:
        return self.get(job.id, NO_NOTE).queue or job.spec.queue

    def lacks_queue(self, job: Job, states_max: int) -> bool:
        """Return whether a job of the storage API has only the default queue that nobody chose."""
        is_named = job.spec.queue != DEFAULT_QUEUE or self.get(job.id, NO_NOTE).queue
        return not is_named and self.is_own(job, states_max)

    def note_queue(self, job: Job, queue: str, states_max: int) -> None:
        if self.is_own(job, states_max):
            self[job.id] = ApiNote(is_own=True, queue=queue)

    def note_expiry(self, job: Job, states_max: int) -> None:
        if not self.is_own(job, states_max):
            self[job.id] = ApiNote(expires_lt=job.expires_lt)

    def size(self) -> int:
        return len(self) * API_NOTE_BYTES if self else 0

    def freeze(self) -> FrozenRows:
        notes = self.copy()
        guess = [(API_GUESS_ROW, self.guessed_until)] if 0 < self.guessed_until < EVERY_JOB else []
        return lambda: chain(guess, ((API_NOTE_ROW, job_id, *note) for job_id, note in notes.items()))

    def rows_of(self, job_id: str) -> tuple[Row, ...]:
        return ((API_NOTE_ROW, job_id, *self[job_id]),) if job_id in self else ()

    def readers(self) -> RowReaders:
        return {API_NOTE_ROW: self._read, API_GUESS_ROW: self._read_guess}

    def _read_guess(self, order: int) -> None:
        require(0 < order < EVERY_JOB, "an impossible position")
        self.guessed_until = order

    def _read(self, job_id: str, is_own: bool, queue: str, expires_lt: int) -> None:
        require(job_id in self._jobs, "a note about no job")
        self[job_id] = ApiNote(is_own, queue, expires_lt)

    def problems(self) -> Iterator[str]:
        return (f"{job_id} is gone, but not its note" for job_id in self if job_id not in self._jobs)
