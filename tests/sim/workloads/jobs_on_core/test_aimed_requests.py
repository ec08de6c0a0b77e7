"""The profile `aimed` enqueues in bulk, asks every query, and hits jobs in delicate situations."""

import pytest

from quorker_core.jobs.commands.catalogue import EnqueueJobs, NewJob
from quorker_core.jobs.queries.catalogue import QUERIES
from quorker_core.jobs.store import JobStore
from quorker_sim.cluster.cases.coverage import AIMED_AT
from quorker_sim.runner.any_case import run_case
from quorker_sim.workloads.jobs_on_core.client import SimClient
from quorker_sim.workloads.profiles import AIMED, expand


@pytest.mark.slow
def test_thirty_runs_are_enough_to_send_every_targeted_request_and_query(monkeypatch):
    missing, query, submit = {"bulk", *QUERIES, *AIMED_AT}, JobStore.query, SimClient.submit

    def note_query(store, name, arguments):
        missing.discard(name)
        return query(store, name, arguments)

    def note_command(client, command, *more):
        jobs = [job._replace(args=b"") for job in command.jobs] if type(command) is EnqueueJobs else []
        if jobs.count(NewJob("task")) > 1:
            missing.discard("bulk")
        submit(client, command, *more)

    monkeypatch.setattr(JobStore, "query", note_query)
    monkeypatch.setattr(SimClient, "submit", note_command)
    for seed in range(30):
        report = run_case(expand(seed, AIMED))
        assert report.violation is None
        missing.difference_update(report.sometimes)
        if not missing:
            break
    assert not missing
