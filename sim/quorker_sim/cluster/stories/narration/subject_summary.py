"""Sums up what the sentences of a story need to know of its subject."""

from typing import NamedTuple

from quorker_sim.cases.case import Case
from quorker_sim.cluster.cases.knobs import RaftKnobs, SizeKnobs
from quorker_sim.cluster.cases.operations import CounterOp, IncrementOp
from quorker_sim.cluster.cases.subjects import (
    Deployment,
    JobsOnStack,
    Members,
    OnCore,
    OnStack,
    StoreAlone,
    WithClients,
)
from quorker_sim.world.process_ids import ProcessId


class SubjectSummary(NamedTuple):
    """The defaults are those of a store that runs alone."""

    sizes: SizeKnobs = SizeKnobs()
    has_members: bool = False
    voters: int = 1
    election_ms: int = RaftKnobs().election_ms
    has_timing: bool = False  # whether the timeouts are those of a real profile
    homes: tuple[ProcessId, ...] = ()  # the process of each client
    counters: frozenset[str] = frozenset()
    workers: int = 0
    lease_ms: int = 0
    has_production_code: bool = False
    keep_going: bool = False
    is_deployment: bool = False
    without: tuple[str, ...] = ()


def summary_of(case: Case) -> SubjectSummary:
    if isinstance(case.subject, StoreAlone):
        return SubjectSummary(case.subject.sizes)
    subject = case.of(Members).subject
    summary = SubjectSummary(
        subject.sizes if isinstance(subject, OnCore) else SizeKnobs(),
        has_members=True,
        voters=subject.voters,
        election_ms=subject.election_timeout_ms,
        has_timing=bool(subject.timing),
        homes=tuple(subject.processes_of_clients),
        counters=frozenset(
            op.counter for op in subject.ops if isinstance(op, CounterOp | IncrementOp) and op.counter
        ),
        workers=subject.clients,
        lease_ms=subject.jobs.ttl_ms if isinstance(subject, WithClients) else 0,
        has_production_code=isinstance(subject, OnStack),
        keep_going=isinstance(subject, JobsOnStack | Deployment) and subject.keep_going,
    )
    if isinstance(subject, Deployment):  # Its last client only makes calls.
        return summary._replace(workers=subject.clients - 1, is_deployment=True, without=subject.without)
    return summary
