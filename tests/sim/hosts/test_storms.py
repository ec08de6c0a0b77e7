"""Storms and faults at steps respect the user's choice of faults and of the duration."""

from collections import Counter
from itertools import pairwise

import pytest

from quorker_sim import Host, Hosts, Simulation, Workload
from quorker_sim.scenario_files.formats import check_case
from quorker_sim.world.units import MS, SECOND
from tests.sim.programs.running import idle
from tests.sim.simulation.targets import app
from tests.support.function_hosts import with_functions

pytestmark = pytest.mark.slow

SEEDS = range(40)


class Beating(Host):
    def boot(self):
        self.send(self.id % 3 + 1, "beat")
        self.after({1: 30, 2: 5, 3: 10}[self.id], self.boot)

    def on_message(self, source, message):
        pass


class Requests(Workload):
    def request(self, client, draw):
        pass


THREE = Hosts(Beating, Beating, Beating)
PROGRAMS = with_functions({"web": idle})


def cases_of(target, **options):
    return [*map(Simulation(target, Requests, **options).case, SEEDS)]


@pytest.mark.parametrize("target", [Hosts(Beating), THREE, PROGRAMS, with_functions({"web": idle}, app=app)])
@pytest.mark.parametrize("duration", [0.1, 600])
def test_drawn_cases_are_valid_and_keep_their_duration(target, duration):
    for case in cases_of(target, duration=duration):
        check_case(case, "case")
        assert case.chaos_ns == duration * SECOND


@pytest.mark.parametrize("target", [THREE, PROGRAMS])
@pytest.mark.parametrize("faults", [[], ["hold"], ["crash", "clock-rate"], ["isolate", "throttle", "hold"]])
def test_most_seeds_have_each_named_kind_and_none_has_another(target, faults):
    cases = cases_of(target, faults=faults)
    seeds = Counter(kind for case in cases for kind in {fault.kind for fault in case.plan})
    assert {kind: count > len(SEEDS) / 2 for kind, count in seeds.items()} == dict.fromkeys(faults, True)
    assert any(case.traps for case in cases) == (target is THREE and "crash" in faults)


@pytest.mark.parametrize("target", [THREE, PROGRAMS])
def test_some_seeds_have_bursts_even_without_faults(target):
    cases = cases_of(target, faults=[], duration=60)
    close = [sum(b.at_ns - a.at_ns < 20 * MS for a, b in pairwise(case.subject.custom)) for case in cases]
    assert min(close) == 0
    assert max(close) > 5


def test_busiest_host_is_not_struck_twice_in_a_row():
    def strikes(cluster):
        for _ in range(3):
            yield cluster.sleep(200)
            yield cluster.inject("isolate", "busiest", ms=10)

    run = Simulation(THREE, strikes, faults=[], duration=1).run().check()
    assert [event.details["node"] for event in run.story.events if event.kind == "fault"] == [2, 3, 2]
