"""Follows the jobs of some states in groups, so that a check need not look at each job of a backlog
after each entry."""

from __future__ import annotations

from collections.abc import Callable, Hashable, Iterable
from itertools import chain
from operator import attrgetter
from typing import Generic, TypeVar

from quorker_core.jobs.records.jobs import Job
from quorker_core.jobs.store import JobStore

K = TypeVar("K", bound=Hashable)


class JobGroups(Generic[K]):
    """Holds the jobs of these states as of the last `update`: all of them in `jobs`, and by their
    key in `groups`. Only new and changed jobs are decoded."""

    def __init__(self, store: JobStore, states: Iterable[str], key_of: Callable[[Job], K]) -> None:
        self.jobs: dict[str, Job] = {}
        self.groups: dict[K, dict[str, Job]] = {}
        self._store = store
        self._states = tuple(states)
        self._key_of = key_of

    def update(self) -> None:
        store = self._store
        recent = store.jobs.recent
        known = self.jobs
        ids = {*chain.from_iterable(store.index.states[state].values() for state in self._states)}
        changed = {each for each in recent.keys() & known.keys() if recent[each] is not known[each]}
        for job_id in (known.keys() - ids) | changed:
            key = self._key_of(known.pop(job_id))
            del self.groups[key][job_id]
            if not self.groups[key]:
                del self.groups[key]
        for job in sorted(
            map(store.jobs.__getitem__, ids.difference(known)), key=attrgetter("created", "id")
        ):
            known[job.id] = job
            self.groups.setdefault(self._key_of(job), {})[job.id] = job
