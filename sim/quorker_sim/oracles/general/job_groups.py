"""Follows the jobs of some states in groups, so that a check need not look at each job of a backlog
after each entry."""

from collections.abc import Callable, Hashable, Iterable
from itertools import chain
from operator import attrgetter

from quorker_core.jobs.records.jobs import Job
from quorker_core.jobs.store import JobStore


class JobGroups[K: Hashable]:
    """Holds the jobs of these states as of the last `update`: all of them in `jobs`, and by their
    key in `groups`. Only new and changed jobs are decoded."""

    def __init__(self, store: JobStore, states: Iterable[str], key_of: Callable[[Job], K]) -> None:
        self.jobs: dict[str, Job] = {}
        self.groups: dict[K, dict[str, Job]] = {}
        self._store = store
        self._newest = dict.fromkeys(states, 0)  # the position of the last known job in each index
        self._key_of = key_of

    def update(self) -> None:
        """The indexes show which jobs have come, and the recent jobs show most of those that have
        gone. All ids are compared only if the number of jobs shows that one was missed."""
        store = self._store
        indexes = {state: store.index.states[state] for state in self._newest}
        recent = store.jobs.recent
        changed = {each for each in recent.keys() & self.jobs.keys() if recent[each] is not self.jobs[each]}
        for state, index in indexes.items():
            for position, job_id in index.after(self._newest[state]):
                self._newest[state] = position
                changed.add(job_id)
        self._read(changed)
        if len(self.jobs) != sum(map(len, indexes.values())):
            self._read(self.jobs.keys() ^ chain.from_iterable(each.values() for each in indexes.values()))

    def _read(self, job_ids: set[str]) -> None:
        for job_id in job_ids & self.jobs.keys():
            key = self._key_of(self.jobs.pop(job_id))
            del self.groups[key][job_id]
            if not self.groups[key]:
                del self.groups[key]
        for job in sorted(filter(None, map(self._store.jobs.get, job_ids)), key=attrgetter("created", "id")):
            if job.state in self._newest:
                self.jobs[job.id] = job
                self.groups.setdefault(self._key_of(job), {})[job.id] = job
