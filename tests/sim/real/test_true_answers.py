"""A story of a deployment says only what is true, and names what its run could not check."""

import pytest

from quorker_sim import run
from quorker_sim.real.forecast.run import ForecastCluster
from quorker_sim.runs import cluster as runs
from quorker_sim.world.text import fill, lane
from tests.sim.cases.test_deployments import file
from tests.sim.real.test_forecasts import at


def test_verdict_names_what_was_not_checked(monkeypatch):
    one_write = file(at(1, "write"), workers=0)
    assert run(one_write).tell().endswith("\nEvery guarantee held.")
    start = ForecastCluster.run

    def run_without_a_check(cluster):
        cluster.site.leave_unchecked("T3", fill("{} has a slow clock", lane("n2")))
        cluster.site.leave_unchecked("T3", "of a later reason")
        start(cluster)

    monkeypatch.setattr(ForecastCluster, "run", run_without_a_check)
    assert run(one_write).tell().splitlines()[-3:] == [
        "Every guarantee held that this run could check.",
        "Not checked:",
        "  T3, because member 2 has a slow clock.",
    ]


@pytest.mark.parametrize(
    ("cluster", "leases_ms"),
    [
        ({}, {"node-1": 10_000, "node-2": 10_000, "node-3": 10_000, "c1": 60_000, "c2": 10_000}),
        ({"embedded": True}, {"node-1": 60_000, "node-2": 10_000, "node-3": 10_000, "c2": 10_000}),
    ],
)
def test_only_workers_have_the_lease_of_the_file(cluster, leases_ms):
    sessions = run(file(at(1, "write"), lease="1m", **cluster)).story.ledger.sessions
    assert {each.name: each.ttl_ms for each in sessions.values()} == leases_ms


def test_story_and_all_tables_share_one_more_simulation(monkeypatch):
    simulations = []
    report = runs._report
    monkeypatch.setattr(runs, "_report", lambda *given: simulations.append(1) or report(*given))
    result = run(file(at(1, "enqueue"), members=1))
    story = result.tell()
    assert all([result.jobs(), result.calls(), result.leases(), result.table(), result.outline()])
    assert result.tell() == story
    assert len(simulations) == 2
