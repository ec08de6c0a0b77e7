"""The clocks of `Hosts` fail as real ones do, and a story names those that its failure needs."""

import re
from dataclasses import replace

import pytest

from quorker_core.errors import InvalidInput
from quorker_sim import Host, Hosts, Oracle, Simulation, Workload
from quorker_sim.cases.case import Case
from quorker_sim.cases.devices import ClockKnobs
from quorker_sim.cases.faults import Fault, FaultKind
from quorker_sim.cases.subjects import SimulationOfHosts
from quorker_sim.cluster.cases.subjects import SimulationOnCore
from quorker_sim.hosts import hosts as on_hosts
from quorker_sim.scenario_files.scenario import parse
from quorker_sim.world.clock import EPOCH_MS
from quorker_sim.world.units import MS
from tests.sim.simulation.targets import KeyValue
from tests.support.changed_cases import changed
from tests.support.function_hosts import with_functions

K = FaultKind
CASE = Case(SimulationOfHosts(hosts=2), chaos_ns=500 * MS)


class Clocked(Host):
    def boot(self):
        self.booted_ms = self.now_ms

    def on_message(self, source, message):
        pass

    def on_request(self, request, reply):
        reply(self.booted_ms)


class Issuer(Clocked):
    last_ms = 0

    def on_request(self, request, reply):
        assert self.wall_ms >= self.last_ms, "an id goes back"
        self.last_ms = self.wall_ms
        reply(self.last_ms)


class Lessor(Clocked):
    """Measures a lease of a minute by the wall clock. No run lasts that long."""

    def boot(self):
        self.until_ms = self.wall_ms + 60_000

    def on_request(self, request, reply):
        assert self.wall_ms < self.until_ms, "the lease ends early"
        reply(True)


class Asks(Workload):
    def request(self, client, draw):
        yield client.ask(draw.between(1, 2), "time")


class Incarnations(Workload):
    def request(self, client, draw):
        seen = max((call.value for call in self.cluster.history if call.ok), default=0)
        call = yield client.ask(1, "incarnation")
        assert not call.ok or call.value >= seen


def in_check(case, *parts):
    """Return the error of each wall clock in `check`, and the monotonic time of each boot."""
    errors, boots = {}, {}

    class Looking(Oracle):
        def check(self, client):
            for number, host in self.cluster.hosts.items():
                errors[number] = host.wall_ms - EPOCH_MS - self.cluster.env.now // MS
                boots[number] = host.booted_ms

    Simulation(Hosts(Clocked, Clocked), Looking, *parts).run(case).check()
    return errors, boots


def jumps_of(simulation):
    plans = (simulation.case(seed).plan for seed in range(60))
    return [fault for plan in plans for fault in plan if fault.kind in (K.WALL_JUMP, K.WALL_STEP)]


def story_of(simulation):
    return simulation.search(200).failure.shrink().outline()


@pytest.mark.parametrize("faults", [None, ["wall-jump"], ["wall-step", "crash"]])
def test_seeds_draw_jumps_in_both_directions_but_not_for_a_spared_host(faults):
    jumps = jumps_of(Simulation(Hosts(Clocked, Clocked, Clocked, spared=[2]), Asks, faults=faults))
    assert {(jump.node, jump.amount > 0) for jump in jumps} == {(1, True), (1, False), (3, True), (3, False)}


@pytest.mark.parametrize("faults", [[], ["crash", "clock-rate"]])
def test_seeds_draw_no_jump_that_faults_leaves_out(faults):
    assert not jumps_of(Simulation(Hosts(Clocked, Clocked), Asks, faults=faults))


def test_jumps_do_not_change_a_run_that_ignores_the_wall_clock(monkeypatch):
    simulation = Simulation(Hosts(Clocked, Clocked), Asks)

    def calls():
        runs = map(simulation.run, range(10))
        return [(call.returned_ns, call.value) for run in runs for call in run.history]

    with_jumps = calls()
    monkeypatch.setattr(on_hosts, "with_jumps", lambda case: case)
    assert calls() == with_jumps


def test_drawn_jumps_end_before_the_check():
    simulation = Simulation(Hosts(Clocked, Clocked), Asks, faults=["wall-jump", "wall-step"])
    for seed in range(5):
        assert in_check(simulation.case(seed), Asks)[0] == {1: 0, 2: 0}


@pytest.mark.parametrize(("resets", "error_ms"), [(True, 7), (False, -4_993)])
def test_planned_jump_ends_only_if_the_case_says_so(resets, error_ms):
    jump = Fault(MS, K.WALL_JUMP, 0, node=2, amount=-5_000)
    case = changed(CASE, plan=(jump,), clocks=(ClockKnobs(), ClockKnobs(0, 7)), resets_clocks=resets)
    assert in_check(case)[0] == {1: 0, 2: error_ms}


def test_injected_jump_stays():
    def skip(cluster):
        yield cluster.inject("wall-jump", 1, amount="60s")

    assert in_check(changed(CASE, resets_clocks=True), skip)[0] == {1: 60_000, 2: 0}


@pytest.mark.parametrize(("restarts", "booted_ms"), [(True, 30), (False, 230)])
def test_monotonic_clock_begins_anew_after_a_power_cut_if_the_case_says_so(restarts, booted_ms):
    case = changed(CASE, plan=(Fault(200 * MS, K.POWER_CUT, 30 * MS),), monotonic_restarts=restarts)
    assert in_check(case)[1] == {1: booted_ms, 2: booted_ms}


def test_monotonic_clock_continues_through_a_crash_that_keeps_the_power():
    case = changed(CASE, plan=(Fault(200 * MS, K.CRASH, 30 * MS),), monotonic_restarts=True)
    outcomes = set()
    for seed in range(10):
        seeded = replace(case, seed=seed)
        story = Simulation(Hosts(Clocked, Clocked), Asks).run_with_story(seeded).story
        has_lost_power = any(event.text == "loses power" for event in story.events)
        outcomes.add((has_lost_power, in_check(seeded)[1][1]))
    assert outcomes == {(True, 30), (False, 230)}


def test_timer_keeps_its_length_on_a_clock_that_has_begun_anew():
    class Waiting(Clocked):
        def boot(self):
            self.after(100, super().boot)

    times = []

    def watch(cluster):
        for ms in (329, 2):
            yield cluster.sleep(ms)
            times.append(getattr(cluster.hosts[1], "booted_ms", None))

    case = changed(CASE, plan=(Fault(200 * MS, K.POWER_CUT, 30 * MS),), monotonic_restarts=True)
    Simulation(Hosts(Waiting, Waiting), watch).run(case).check()
    assert times == [None, 130]


def test_saved_file_restarts_clocks_only_with_its_key(tmp_path):
    simulation, file = Simulation(Hosts(Clocked), Incarnations, faults=["power-cut"]), tmp_path / "saved.toml"
    simulation.search(200).failure.save_scenario(file)
    assert simulation.run(file).violation
    file.write_text(file.read_text().replace("monotonic_restarts = true", ""))
    assert not simulation.run(file).violation


def test_only_hosts_take_the_key():
    with pytest.raises(InvalidInput, match="monotonic_restarts: only a simulation of Hosts"):
        parse({"monotonic_restarts": True})
    for target in (KeyValue, with_functions({"web": print})):
        with pytest.raises(InvalidInput, match="monotonic_restarts: only a simulation of Hosts"):
            Simulation(target, Asks).run(Case(SimulationOnCore(monotonic_restarts=True)))
        with pytest.raises(InvalidInput, match="hosts: only a simulation of Hosts"):
            Simulation(target, Asks).run(CASE)


@pytest.mark.slow
@pytest.mark.parametrize(("host", "way"), [(Issuer, "back"), (Lessor, "ahead")])
def test_default_search_finds_a_bug_that_needs_a_jump_and_names_no_other_clock(host, way):
    (line,) = re.findall(r".* clock .*", story_of(Simulation(Hosts(host, host), Asks)))
    assert re.search(rf"the wall clock of n\d jumps {way}", line)


@pytest.mark.slow
def test_story_names_a_monotonic_clock_that_has_begun_anew_only_if_the_failure_needs_it():
    class Forgetful(Clocked):
        def on_request(self, request, reply):
            self.count = getattr(self, "count", 0) + 1
            reply(self.count)

    assert "has begun anew" in story_of(Simulation(Hosts(Clocked), Incarnations, faults=["power-cut"]))
    assert " clock " not in story_of(Simulation(Hosts(Forgetful), Incarnations, faults=["power-cut"]))


def test_long_story_keeps_the_wrong_clocks_and_their_correction():
    class Chatting(Clocked):
        def boot(self):
            self.send(3 - self.id, self.now_ms)
            self.after(5, self.boot)

    class Failing(Oracle):
        def check(self, client):
            raise AssertionError

    clocks = (ClockKnobs(85_000, 0), ClockKnobs(0, -86))
    jump = Fault(MS, K.WALL_JUMP, 0, amount=2_000)
    case = changed(CASE, clocks=clocks, plan=(jump,), resets_clocks=True)
    story = Simulation(Hosts(Chatting, Chatting), Failing).run(case).outline()
    assert "n1 has a clock that runs 8.5% too fast" in story
    assert "n2 has a clock that is 86 ms behind" in story
    assert "the wall clock of n1 is corrected, and jumps back by 2 s" in story
