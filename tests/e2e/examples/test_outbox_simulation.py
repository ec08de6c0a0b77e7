"""Guarantee D7 holds in simulation. The campaign `outbox-sim` runs more seeds, and demands that
each situation happens."""

from pathlib import Path

import pytest

from quorker.worker.outbox_relay import Relay
from quorker_sim.simulation.simulation import simulation_at
from tests.support.postgres import needs_postgres

pytestmark = [
    pytest.mark.slow,
    needs_postgres,
    pytest.mark.filterwarnings("ignore::quorker_sim.SimulationWarning"),  # A step may not come in one run.
]

EXAMPLE = Path(__file__).parents[3] / "examples/outbox/warehouse_sim.py"
SEEDS = range(3)


@pytest.fixture(scope="module")
def simulation():
    with pytest.MonkeyPatch.context() as patch:
        patch.chdir(EXAMPLE.parent)
        yield simulation_at(str(EXAMPLE))


def test_each_committed_row_becomes_exactly_one_job(simulation):
    for seed in SEEDS:
        shipments, _ = simulation.run(seed).check().history[-1].value
        assert shipments


def test_a_relay_that_sends_no_unique_keys_is_found(simulation, monkeypatch):
    def without_keys(relay, jobs, submit=Relay._submit):
        return submit(relay, tuple(job._replace(unique_key="", unique_ms=0) for job in jobs))

    monkeypatch.setattr(Relay, "_submit", without_keys)
    assert any("is committed, and has" in str(simulation.run(seed).violation) for seed in SEEDS)
