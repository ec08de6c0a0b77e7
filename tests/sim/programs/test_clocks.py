"""The clocks of programs are right again when the faults have ended."""

import asyncio
import time
from dataclasses import replace

import pytest

from quorker import App
from quorker_sim import Simulation, Workload
from quorker_sim.cases.devices import ClockKnobs
from quorker_sim.cases.faults import Fault, FaultKind
from quorker_sim.programs.processes.process import here
from quorker_sim.world.clock import EPOCH_MS
from quorker_sim.world.units import MS, SECOND
from tests.support.function_hosts import with_functions

pytestmark = pytest.mark.slow

KINDS = "wall-jump wall-step wall-strobe wall-slew wall-freeze clock-rate client-wall-jump client-clock-rate"
RIGHT = dict.fromkeys(("web", "c1", "c2"), (0, 0))
errors = {}


async def measure():
    """Note by how many hundredths of a second the wall clock and a sleep of a second are wrong."""
    true = here().world.seconds
    began = true()
    await asyncio.sleep(1)
    wall = time.time() - EPOCH_MS / 1000 - true()
    errors[here().name] = round(wall * 100), round((true() - began - 1) * 100)


async def serve():
    while True:
        await measure()


class Measures(Workload):
    requests = 0

    def request(self, client, draw): ...

    def check(self, client):
        errors.clear()
        yield self.cluster.sleep(1000)
        for each in self.cluster.clients:
            yield each.call(measure)


simulation = Simulation(with_functions({"web": serve}), Measures, faults=[])


def with_fault(case, kind):
    target = {"client": 1} if kind.startswith("client") else {"host": "web"}
    return replace(case, plan=(Fault(MS, FaultKind(kind), SECOND, amount=80_000, **target),))


@pytest.mark.parametrize("kind", KINDS.split())
def test_clocks_are_right_in_check(kind):
    case = replace(simulation.case(0), clocks=(ClockKnobs(rate_ppm=-30_000, wall_offset_ms=-700),) * 3)
    simulation.run(with_fault(case, kind)).check()
    assert errors == RIGHT


@pytest.mark.parametrize("kind", ["wall-jump", "clock-rate"])
def test_clocks_agree_beside_an_app(kind):
    beside = Simulation(with_functions({"web": serve}, app=App("shop")), Measures, faults=[])
    beside.run(with_fault(beside.case(0), kind)).check()
    assert errors == dict.fromkeys(RIGHT, (errors["web"][0], 0))


def test_story_names_the_clocks_that_are_wrong_from_the_start():
    clocks = ClockKnobs(rate_ppm=-30_000, wall_offset_ms=-700), ClockKnobs(), ClockKnobs(0, 48_000)
    assert simulation.run(replace(simulation.case(0), clocks=clocks)).outline().splitlines()[:2] == [
        "      0.0 ms  web     has a clock that is 700 ms behind and runs 3% too slowly",
        "      0.0 ms  c2      has a clock that is 48 s ahead",
    ]


def test_saved_file_keeps_the_rule_with_which_it_was_saved(tmp_path):
    file = tmp_path / "run.toml"
    simulation.run(with_fault(simulation.case(0), "wall-jump")).save_scenario(file)
    assert "gets its clock corrected, by -80000 ms" in simulation.run(file).outline()
    assert errors == RIGHT
    file.write_text(file.read_text().replace("resets_clocks = true", ""))
    simulation.run(file)
    assert errors == {**RIGHT, "web": (8_000, 0)}


def test_time_that_a_workload_skips_stays_skipped():
    def skip(cluster):
        yield cluster.inject("wall-jump", 1, amount="60s")
        yield cluster.inject("client-wall-jump", 2, amount="30s")

    skipping = Simulation(with_functions({"web": serve}), Measures, skip, faults=[])
    skipping.run(with_fault(skipping.case(0), "wall-jump")).check()
    assert errors == {**RIGHT, "web": (6_000, 0), "c2": (3_000, 0)}
