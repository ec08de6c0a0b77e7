"""The event budget of a scenario ends only a run that makes no progress."""

import pytest

from quorker_sim import run
from quorker_sim.scenario_files.scenario import dump, parse

IDLE = {"timing": "default", "jobs": {}}
BUSY = {
    "jobs": {},
    "ops": [{"kind": "send", "node": 1, "at": "500ms", "count": 1_000, "every": "1ms", "times": 9}],
}


@pytest.mark.slow
@pytest.mark.parametrize(
    "scenario",
    [
        IDLE | {"chaos": "5m"},
        {"voters": 5, "chaos": "80s"},
        IDLE | {"chaos": "1h"},
        IDLE | {"chaos": "1h", "real": True},
    ],
)
def test_long_healthy_scenario_passes(scenario):
    assert run(scenario).violation is None


def test_budget_grows_with_the_operations_unless_it_is_written():
    assert parse(BUSY).case.events_max > 100 * 9_000
    assert parse(dump(parse(BUSY | {"events_max": 60_000}))).case.events_max == 60_000


@pytest.mark.parametrize("real", [False, True])
def test_spent_budget_names_its_key(real):
    assert "raise `events_max`" in str(run({"jobs": {}, "real": real, "events_max": 10}).violation)
