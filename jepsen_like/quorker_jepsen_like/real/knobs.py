"""Reads the settings that only some kinds of cases have."""

from quorker_sim.cases.case import Case
from quorker_sim.cluster.cases.knobs import JobsKnobs, RaftKnobs
from quorker_sim.cluster.cases.subjects import Members, OnStack, WithClients


def with_members(case: Case) -> Case[Members]:
    """Return a case that `require_possible` has accepted, and that therefore has members."""
    assert isinstance(case.subject, Members), case.subject
    return case.with_subject(case.subject)


def jobs_of(case: Case[Members]) -> JobsKnobs | None:
    """Return the table `[jobs]`, or None for Raft without a job store."""
    return case.subject.jobs if isinstance(case.subject, WithClients) else None


def written_election_ms(case: Case[Members]) -> int:
    """Return `raft.election` of the scenario, even if the stack engine would not use it."""
    if isinstance(case.subject, OnStack):
        return case.subject.election_ms or RaftKnobs().election_ms
    return case.subject.election_timeout_ms
