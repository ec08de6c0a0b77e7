"""State machines, hosts, Apps and programs follow the same timeline."""

from dataclasses import replace
from datetime import timedelta
from pathlib import Path

import pytest

from quorker_core.errors import InvalidInput
from quorker_sim import CustomFault, NotTested, Oracle, Simulation, Workload
from quorker_sim.cases.case import Case
from quorker_sim.cases.devices import NetworkKnobs
from quorker_sim.cases.fault_table import rule_of
from quorker_sim.cases.faults import Fault, FaultKind, Point, Trap
from quorker_sim.cases.subjects import CustomStep
from quorker_sim.cluster.cases.knobs import JobsKnobs
from quorker_sim.cluster.cases.subjects import JobsOnCore, SimulationOnCore
from quorker_sim.scenario_files.formats import check_case
from quorker_sim.scenario_files.scenario import parse
from quorker_sim.search.shrink import shrink
from quorker_sim.simulation.simulation import simulation_at
from quorker_sim.world.units import MS, SECOND
from quorker_sim.world.violation import Violation
from tests.sim.simulation.targets import TARGETS
from tests.support.changed_cases import changed

pytestmark = pytest.mark.slow

on_each_target = pytest.mark.parametrize("name", ["machine", "hosts", "programs", "app"])


def calling(name, setup_ms=0):
    class Calls(Workload):
        def setup(self, client):
            yield self.cluster.sleep(setup_ms)

        def request(self, client, draw):
            yield TARGETS[name][1](client)

    return Calls


def ms_of(run, kind):
    """Return the times of these events at node 3, from the end of the setup."""
    events = (event for event in run.story.events if event.kind == kind and event.lane in ("n3", "c"))
    return [round((event.at_ns - run.report.setup_ns) / MS) for event in events]


@on_each_target
def test_planned_times_count_from_the_end_of_the_setup(name):
    simulation = Simulation(TARGETS[name][0], calling(name, 2_000), faults=[], duration=1)
    pause = Fault(300 * MS, FaultKind.PAUSE, 200 * MS, node=3)
    run = simulation.run(changed(simulation.case(0), plan=(pause,), custom=(CustomStep(100 * MS, "Calls"),)))
    assert run.check().report.setup_ns >= 2 * SECOND
    assert [call.called_ns - run.report.setup_ns for call in run.history] == [100 * MS]
    assert (ms_of(run, "pause"), ms_of(run, "resume")) == ([300], [500])


@on_each_target
def test_injected_fault_outlasts_the_duration_and_a_shorter_fault_of_its_kind(name):
    def freeze(cluster):
        yield cluster.inject("pause", 3, duration="4s") & cluster.inject("pause", 3, ms=50)

    run = Simulation(TARGETS[name][0], freeze, faults=[], duration=0.5).run().check()
    assert ms_of(run, "resume") == [4_000]


@on_each_target
def test_fault_that_comes_too_late_or_is_too_long_is_not_tested(name):
    def restart(cluster):
        cluster.inject("pause", 3, duration="1h")
        for node in (1, 2):
            yield cluster.inject("crash" if name == "hosts" else "stop", node, ms=600)

    with pytest.raises(NotTested) as caught:
        Simulation(TARGETS[name][0], restart, faults=[], duration=0.5).run().check()
    too_long, too_late = caught.value.missing
    assert "('pause', 3) ends with the duration, and not after 3600s" in too_long
    assert ", 2) did not strike, because the duration was over" in too_late


class PausesTwice(CustomFault):
    strikes = 2

    def strike(self, draw):
        for node in (1, 2):
            yield self.cluster.inject("pause", node, ms=600)


def test_late_fault_of_a_step_is_not_tested_only_in_a_search_or_a_written_scenario(tmp_path):
    """A drawn step may begin at the last instant, so no duration is long enough for every run."""
    simulation = Simulation(TARGETS["hosts"][0], calling("hosts"), PausesTwice, faults=[], duration=0.5)
    simulation.run(simulation.case(0)).check()
    with pytest.raises(NotTested, match="did not strike"):
        simulation.check(2)
    path = tmp_path / "late.toml"
    path.write_text('simulation = "a.py"\nchaos = "500ms"\n[[custom]]\nat = "0s"\nname = "PausesTwice"\n')
    with pytest.raises(NotTested, match="did not strike"):
        simulation.run(path).check()


@pytest.mark.parametrize("name", ["machine", "hosts"])
def test_bad_network_and_traps_wait_for_the_end_of_the_setup(name):
    class Loads(calling(name)):
        def setup(self, client):
            assert name == "hosts" or self.cluster.leader is not None
            for _ in range(20):
                assert (yield TARGETS[name][1](client)).ok

    simulation = Simulation(TARGETS[name][0], Loads, faults=[], duration=2)
    network, trap = NetworkKnobs(median_ns=600 * MS, latency="constant"), Trap(Point.BEFORE_SEND, 1, MS)
    case = changed(simulation.case(0), network=network, traps=(trap,), custom=(CustomStep(0, "Loads"),))
    run = simulation.run(case).check()
    (trapped,) = (event.at_ns for event in run.story.events if event.details.get("fault") == "trap")
    assert run.report.setup_ns <= min(SECOND, trapped)
    assert not run.history[-1].ok


def test_request_at_the_end_of_a_shrunk_case_still_injects_its_fault():
    class Crashes(Workload):
        def request(self, client, draw):
            yield self.cluster.sleep(20)
            yield self.cluster.inject("crash", 3, ms=100)

    case = Case(SimulationOnCore(custom=(CustomStep(3 * MS, "Crashes"),)), chaos_ns=3 * MS)
    assert ms_of(Simulation(TARGETS["hosts"][0], Crashes).run(case), "start") == [0, 123]


def test_no_client_waits_at_a_spare_node_in_the_setup():
    class Everybody(Oracle):
        def setup(self, client):
            for each in self.cluster.clients:
                yield TARGETS["machine"][1](each)

    run = Simulation(TARGETS["machine"][0], Everybody).run(
        Case(JobsOnCore(spares=2, jobs=JobsKnobs(5, colocated=0)))
    )
    assert [call.ok for call in run.check().history] == 5 * [True]


def test_setup_has_two_minutes_unless_wait_seconds_gives_it_more():
    def verdict(setup_ms, **options):
        return str(Simulation(TARGETS["hosts"][0], calling("hosts", setup_ms), **options).run().violation)

    assert verdict(119_000) == verdict(121_000, wait_seconds=130) == "None"
    assert "does not end within 120s; if it needs longer, raise `wait_seconds`" in verdict(121_000)


@pytest.mark.parametrize("name", ["hosts", "programs"])
def test_event_budget_stops_a_livelock_but_not_a_long_run(name):
    class Loads(Oracle):
        def setup(self, client):
            for _ in range(100):
                yield TARGETS[name][1](client) & self.cluster.sleep(200)

    def spin(cluster):
        while True:
            yield cluster.sleep(0)

    for part, oracle in ((Loads, None), (spin, "event budget")):
        simulation = Simulation(TARGETS[name][0], part, faults=[])
        violation = simulation.run(replace(simulation.case(0), events_max=80)).violation
        assert (violation and violation.oracle) == oracle


@on_each_target
@pytest.mark.parametrize("duration", [0.1, "1m", timedelta(minutes=10)])
def test_drawn_faults_and_requests_scale_with_the_duration(name, duration):
    cases = [*map(Simulation(TARGETS[name][0], calling(name), duration=duration).case, range(20))]
    (chaos_ns,) = {case.chaos_ns for case in cases}
    faults = [fault for case in cases for fault in case.plan]
    for case in cases:
        check_case(case, "case")
    assert chaos_ns == {0.1: 100 * MS, "1m": 60 * SECOND}.get(duration, 600 * SECOND)
    assert max(fault.for_ns for fault in faults) > chaos_ns / 4
    assert 0.9 * chaos_ns < max(fault.at_ns + fault.for_ns for fault in faults) <= chaos_ns
    assert max(step.at_ns for case in cases for step in case.subject.custom) > 0.9 * chaos_ns


@pytest.mark.parametrize(
    ("name", "kind", "keys", "words"),
    [
        ("programs", "link", {"node": "b", "peer": "a"}, "messages from b to a"),
        ("programs", "link", {"node": "b", "peer": 1}, "messages from b to a"),
        ("programs", "split", {"node": 1, "amount": ["a", "c"]}, "separates a and c from b"),
        ("programs", "clock-rate", {"node": "c", "amount": 0.05}, "c runs 5% too fast"),
        ("machine", "wall-jump", {"node": "follower", "amount": "-2s"}, "jumps back by 2 s"),
    ],
)
def test_inject_and_a_scenario_read_a_fault_alike(name, kind, keys, words):
    def inject(cluster):
        named = {key.replace("node", "member"): value for key, value in keys.items()}
        yield cluster.inject(kind, duration="50ms", **named)

    fault = {"kind": kind, "at": "0s", **keys} | ({"for": "50ms"} if rule_of(kind).lasts else {})
    case = parse({"simulation": "a.py", "real": name == "programs", "plan": [fault]}).case
    run = Simulation(TARGETS[name][0], inject).run(case).check()
    injected, planned = (event.text for event in run.story.events if event.kind == "fault")
    assert injected == planned
    assert words in planned


def test_inject_takes_plain_numbers_in_the_units_of_a_case():
    def inject(cluster):
        yield cluster.inject("clock-rate", "a", ms=1, amount=50_000)
        yield cluster.inject("slow-pair", "a", ms=1, amount=3_000, peer=2)
        yield cluster.inject("split", ms=1, amount=[1])

    told = Simulation(TARGETS["programs"][0], inject, faults=[]).run().outline()
    assert [words for words in ("5% too fast", "3 ms longer", "separates a from") if words not in told] == []


def test_inject_refuses_a_client_number_that_only_a_member_has():
    def inject(cluster):
        with pytest.raises(InvalidInput, match="4 must be one of the clients 1 to 3"):
            cluster.inject("client-pause", 4, ms=1)
        yield cluster.sleep(1)

    case = parse({"simulation": "a.py", "voters": 5, "jobs": {"clients": 3}}).case
    Simulation(TARGETS["machine"][0], inject, members=5).run(case).check()


def test_requests_are_spread_over_the_whole_duration():
    simulation = Simulation(TARGETS["hosts"][0], calling("hosts"), duration=60)
    tenths = {
        step.at_ns // (6 * SECOND) for seed in range(10) for step in simulation.case(seed).subject.custom
    }
    assert tenths == {*range(10)}


@pytest.mark.filterwarnings("ignore:the fault crash never had an effect")
@pytest.mark.parametrize(
    ("long", "short"), [("stop", "crash"), ("power-cut", "crash"), ("power-cut", "power-cut")]
)
def test_short_fault_does_not_restart_a_program_that_is_down_for_longer(long, short):
    def overlap(cluster):
        cluster.inject(long, 3, duration=8)
        yield cluster.sleep(200)
        cluster.inject(short, 3, ms=100)

    run = Simulation(TARGETS["programs"][0], calling("programs"), overlap, faults=[]).run(0)
    assert [ms // 1000 for ms in ms_of(run, "start") if ms > 0] == [8]


SAVED_BY_0_5_0 = """
seed = 15
chaos = "1.556s"
calm = "15s"
events_max = 1053600
simulation = "tickets.py"
traps = [
    { point = "persist-issued", nth = 6, for = "389ms" },
    { point = "before-send", nth = 5, for = "1ms" },
]
custom = [
    { at = "666ms", name = "Buy", draw = 1309785856 },
]

[found]
version = "0.5.0"
sources = "8728cecffacc"
digest = "a2f0479a9b94dbd9cf7c336b839a6100"
oracle = "ExactlyOnce"

[raft]
election = "224ms"
heartbeat = "56ms"

[network]
latency = "exponential"
median = "8ms"
duplicate = 0.1
in_order = true

[jobs]
colocated = 0
retransmit = "158ms"
supports = 7
upgrades_to = 7
"""


def test_failure_that_an_earlier_release_has_saved_still_reaches_its_bug(tmp_path):
    """The file keeps the meaning of its times, but not its exact execution."""
    simulation = simulation_at(str(Path(__file__).parents[3] / "examples/tickets/tickets.py"))
    case = parse(SAVED_BY_0_5_0).case
    (saved := tmp_path / "saved.toml").write_text(SAVED_BY_0_5_0)
    with pytest.raises(Violation, match="ExactlyOnce"):
        simulation.check_regression(saved)
    warm = simulation.run(changed(case, cold_start=False))
    assert warm.violation is None
    assert warm.report.digest != simulation.run(case).report.digest


def test_shrinker_keeps_the_hosts_of_a_simulation():
    class Fails(Oracle):
        def check(self, client):
            raise AssertionError

    simulation = Simulation(TARGETS["hosts"][0], Fails, faults=[])
    assert shrink(simulation.case(0), lambda case: simulation.run(case).report).case.subject.hosts == 3
