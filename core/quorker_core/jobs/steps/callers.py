"""Remembers whether a durable job is the only caller that needs its unique or debounced child."""

from collections.abc import Generator, Iterable, Iterator
from contextlib import contextmanager
from typing import Final

from quorker_core.jobs.kernel.job_table import Jobs
from quorker_core.jobs.records.jobs import Job
from quorker_core.jobs.records.lifecycle import AWAITING
from quorker_core.jobs.records.table import FrozenRows, RowReaders, Table, require

CALLER_ROW: Final = 143
CALLER_BYTES: Final = 200
SEVERAL: Final = ""


class Callers(dict[str, str], Table):
    """Maps each child with a unique key to the durable job that created it, until another caller
    enqueues that child too. It is then *shared*, and has the value `SEVERAL`.
    `shared_continuations` has the shared jobs that have a parent."""

    def __init__(self, jobs: Jobs) -> None:
        self._jobs = jobs
        self.shared_continuations = set[str]()
        self._calling = ""  # the durable job whose command is being applied

    @contextmanager
    def calling(self, job_id: str) -> Generator[None]:
        """Count the enqueues of the `with` block as calls of this durable job."""
        self._calling = job_id
        try:
            yield
        finally:
            self._calling = ""

    def add_children(self, parent_id: str, children: Iterable[str]) -> None:
        for child in map(self._jobs.get, children):
            if child is not None and child.spec.unique_key:
                self[child.id] = parent_id

    def on_duplicate(self, job_id: str) -> None:
        """Note that an enqueue was answered with this existing job. A shared continuation also
        needs the jobs that it waits for."""
        if self.get(job_id, self._calling) == self._calling:
            return
        job = self._jobs.get(job_id)
        while job is not None and not self.is_shared(job.id):
            self._share(job)
            job = self._jobs.get(job.spec.parent_id) if job.state == AWAITING and not job.is_parked else None

    def _share(self, job: Job) -> None:
        self[job.id] = SEVERAL
        if job.spec.parent_id:
            self.shared_continuations.add(job.id)

    def remove(self, job_id: str) -> None:
        del self[job_id]
        self.shared_continuations.discard(job_id)

    def is_shared(self, job_id: str) -> bool:
        return self.get(job_id) == SEVERAL

    def size(self) -> int:
        return len(self) * CALLER_BYTES if self else 0

    def freeze(self) -> FrozenRows:
        callers = self.copy()
        return lambda: ((CALLER_ROW, *each) for each in callers.items())

    def readers(self) -> RowReaders:
        return {CALLER_ROW: self._read}

    def _read(self, job_id: str, caller: str) -> None:
        require(job_id in self._jobs, "a caller of no job")
        if caller == SEVERAL:
            self._share(self._jobs[job_id])
        else:
            self[job_id] = caller

    def problems(self) -> Iterator[str]:
        yield from (f"{job_id} is gone, but not its caller" for job_id in self if job_id not in self._jobs)
