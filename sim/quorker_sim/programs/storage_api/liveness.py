"""Decides how long the recovery waits for the jobs of the storage API, and which of them are stuck.

The program decides when such a job runs, and what its states mean. So the recovery waits for the
jobs that may soon finish, but not for all of its time: a job may be due in an hour, and a recurring
job never leaves the queues alone.

Only a job that is Enqueued or Processing is judged, and only if it has stayed as it is for half of
that wait. It is stuck if it is in no queue and has no lease, or if no server of its queue has had a
job in that time. A job that is still running, is fetched again and again, or waits for a busy
server is neither stuck nor done, so a run that ends with it is "not tested". So is a run with a job
that has come out of reach of all servers too late to be judged.
"""

from collections.abc import Iterator
from enum import Enum, auto
from typing import Final, NamedTuple

from quorker_core.jobs.commands.catalogue import FetchNext
from quorker_core.jobs.records.jobs import Job
from quorker_core.jobs.records.lifecycle import ENDED, ENQUEUED, PROCESSING, SCHEDULED
from quorker_core.jobs.store import JobStore
from quorker_core.raft.messages import Entry
from quorker_sim.programs.storage_api.story import commands_in
from quorker_sim.stack_engine.violation_words import Phrase
from quorker_sim.stack_engine.world import StackWorld

PATIENCE: Final = 0.8  # the share of the recovery's time
MOMENT: Final = 0.1  # the share of that wait for which a job may be out of reach unnoticed
NAMED_MAX: Final = 3


class Place(Enum):
    LEASED = auto()
    QUEUED = auto()
    NOWHERE = auto()


class Waiting(NamedTuple):
    """Describes an unfinished job. `order` changes with each state that the job gets."""

    job_id: str
    task: str
    state: str
    order: int
    place: Place
    queues: tuple[str, ...]

    @property
    def is_judged(self) -> bool:
        return self.state in (ENQUEUED, PROCESSING)

    @property
    def words(self) -> str:
        where = {
            Place.NOWHERE: "but it is in no queue and has no lease, so no server will fetch it",
            Place.QUEUED: f"and no server fetches it from the queue {', '.join(self.queues)}",
        }
        return f"{self.task} job {self.job_id} is still {self.state}, {where[self.place]}"


def is_of_api(store: JobStore, job: Job) -> bool:
    return store.api_notes.is_own(job, store.limits.history_max)


class StorageJobs:
    """Follows the jobs that programs have created with the storage API."""

    def __init__(self, world: StackWorld) -> None:
        self._world = world
        self._asked: dict[int, set[str]] = {}  # by lease, all queues that its fetch has named
        self._busy_ns: dict[str, int] = {}  # by queue, when one of its servers last had a job
        self._patience_ns = world.case.calm_ns * PATIENCE
        self._began_ns = 0
        self._since_ns: dict[Waiting, int] = {}
        self._judged_since_ns: dict[str, int] = {}  # by job, wherever it has been
        self._overdue = set[str]()

    def on_entry(self, entry: Entry, store: JobStore) -> None:
        self._asked = {
            token: self._asked.get(token) or _queues_asked(entry, store.leases[token].queue)
            for token in store.leases.fetched
        }
        self._note_busy_servers()

    def _note_busy_servers(self) -> None:
        for queues in self._asked.values():
            self._busy_ns |= dict.fromkeys(queues, self._world.now_ns())

    def begin_recovery(self) -> None:
        self._began_ns = self._world.now_ns()

    def missing(self, store: JobStore) -> str:
        """Return what the recovery still waits for, or ""."""
        now_ns = self._world.now_ns()
        self._note_busy_servers()
        self._since_ns = {each: self._since_ns.get(each, now_ns) for each in self._waiting(store)}
        judged = [each for each in self._since_ns if each.is_judged]
        self._judged_since_ns = {
            each.job_id: self._judged_since_ns.get(each.job_id, now_ns) for each in judged
        }
        if now_ns - self._began_ns < self._patience_ns:
            return "a job of the storage API may still finish" if self._since_ns else ""
        long_ago_ns = now_ns - self._patience_ns / 2
        self._overdue = {
            job_id for job_id, since_ns in self._judged_since_ns.items() if since_ns <= long_ago_ns
        }
        moment_ago_ns = now_ns - self._patience_ns * MOMENT
        unchanged = (each for each in judged if self._since_ns[each] <= moment_ago_ns)
        self._overdue |= {each.job_id for each in unchanged if not self._is_served(each)}
        stuck = [each for each in judged if self._is_stuck(each, long_ago_ns)][:NAMED_MAX]
        return Phrase("; ".join(each.words for each in stuck), job=[each.job_id for each in stuck])

    def _is_stuck(self, job: Waiting, long_ago_ns: float) -> bool:
        busy_ns = [self._busy_ns.get(queue, 0) for queue in job.queues]
        return job.place is not Place.LEASED and max([self._since_ns[job], *busy_ns]) <= long_ago_ns

    def _is_served(self, job: Waiting) -> bool:
        return job.place is Place.LEASED or any(queue in self._busy_ns for queue in job.queues)

    def unjudged(self, store: JobStore) -> str:
        """At the end of the run, return why its verdict is "not tested", or ""."""
        for each in self._waiting(store) if self._overdue else ():
            if each.job_id in self._overdue and each.is_judged:
                return (
                    f"a job of {each.task} was still running or waiting at the end, so it may hang: "
                    "if it needs longer, raise `wait_seconds`"
                )
        return ""

    def _waiting(self, store: JobStore) -> Iterator[Waiting]:
        """Yield the jobs that the program may still be working on."""
        leased = {lease.job_id for lease in store.leases.values()}
        for job in store.jobs.values():
            if job.state in ENDED or not is_of_api(store, job):
                continue
            queues = tuple(entry.queue for entry in store.queues.entries_of(job))
            if job.id in leased:
                place = Place.LEASED
            elif queues:
                place = Place.QUEUED
            else:
                place = Place.NOWHERE
            waiting = Waiting(job.id, job.spec.task, job.state, job.order, place, queues)
            if self._is_served(waiting) or job.state in (ENQUEUED, SCHEDULED, PROCESSING):
                yield waiting


def _queues_asked(entry: Entry, queue: str) -> set[str]:
    """Return the queues of the servers that fetch from `queue` in this entry."""
    fetches = (command for _, command in commands_in(entry) if isinstance(command, FetchNext))
    return {queue}.union(*(each.queues for each in fetches if queue in each.queues))
