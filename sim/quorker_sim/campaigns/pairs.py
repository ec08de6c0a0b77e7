"""Counts the jobs that combine two features, and the faults that those jobs have lived through.

The features of a job are its options, as they are declared, and being durable. A job lives through
an event if it was acknowledged before the event, and ended after it.
"""

from collections import Counter
from collections.abc import Iterator
from itertools import combinations, pairwise
from typing import Final, NamedTuple

from quorker_core.jobs.commands.new_job import NewJob
from quorker_core.jobs.levels import NEWEST
from quorker_sim.cases.case import Case
from quorker_sim.cases.report import RunReport
from quorker_sim.core_engine.phases import AnyPhases
from quorker_sim.oracles.applied_entries import JobOracles
from quorker_sim.runner.any_case import build, run_case
from quorker_sim.stories.trace import Trace
from quorker_sim.workloads.jobs_on_core.run import JobsCluster
from quorker_sim.workloads.store_alone.declarations import job_options, options_in
from quorker_sim.workloads.store_alone.values import DURABLE

IN_ONE_JOB: Final = "in one job"
SNAPSHOT: Final = "across a snapshot"  # A member has loaded a snapshot that holds the job.
RESTART: Final = "across a restart"
NEW_LEADER: Final = "across a change of leader"
OCCASIONS: Final = (IN_ONE_JOB, SNAPSHOT, RESTART, NEW_LEADER)
JOB_FEATURES: Final = (DURABLE, *job_options(NEWEST))


class Meeting(NamedTuple):
    first: str
    second: str
    occasion: str


def features_of(job: NewJob) -> list[str]:
    """Return the features of a job, in the order of `JOB_FEATURES`."""
    found = {job.task, *options_in(job)}
    return [name for name in JOB_FEATURES if name in found]


def possible_pairs() -> list[tuple[str, str]]:
    """Return all pairs of job features, except those in which one field would need two values."""
    return [(one, other) for one, other in combinations(JOB_FEATURES, 2) if not other.startswith(f"{one}.")]


class Pairs:
    """Counts, over many runs, the jobs that combine each pair of features."""

    def __init__(self) -> None:
        self.jobs: Counter[Meeting] = Counter()

    def run(self, case: Case) -> RunReport:
        """Run a case with a job store, and count the pairs of features that its jobs combine."""
        clusters: list[AnyPhases] = []

        def keep(case: Case, trace: Trace) -> AnyPhases:
            clusters.append(build(case, trace))
            return clusters[-1]

        report = run_case(case, build=keep)
        for cluster in clusters:
            if isinstance(cluster, JobsCluster):
                self.jobs.update(_meetings(cluster.jobs, _elections(cluster)))
        return report

    def missing(self, occasion: str) -> list[tuple[str, str]]:
        """Return the pairs of features that no job has combined on this `occasion`, such as across
        a snapshot."""
        return [pair for pair in possible_pairs() if Meeting(*pair, occasion) not in self.jobs]


def _elections(cluster: JobsCluster) -> list[int]:
    """Return the index of the last committed entry before each change of the leading member."""
    raft = cluster.world.oracles
    return [
        last.index
        for last, first in pairwise(raft.committed)
        if raft.leaders.get(last.term) != raft.leaders.get(first.term)
    ]


def _meetings(oracles: JobOracles, elections: list[int]) -> Iterator[Meeting]:
    events = {SNAPSHOT: oracles.loaded_at, RESTART: oracles.restarted_at, NEW_LEADER: elections}
    if not oracles.general:
        return
    for job in oracles.general.calls.jobs.values():
        life = range(job.created_index, job.ended_index)
        occasions = [name for name, indexes in events.items() if any(index in life for index in indexes)]
        for pair in combinations(features_of(job.spec), 2):
            yield from (Meeting(*pair, occasion) for occasion in (IN_ONE_JOB, *occasions))
