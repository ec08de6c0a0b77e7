"""Faults at steps strike hosts exactly, count only if they strike, and are validated."""

from dataclasses import replace

import pytest
import tomli_w
from hypothesis import Phase, find, settings

from quorker_core.errors import InvalidInput
from quorker_sim import Host, Hosts, NotTested, Simulation, Workload
from quorker_sim.cluster.cases.subjects import SimulationOnStack
from quorker_sim.cluster.cases.variants import turned_into
from quorker_sim.scenario_files.scenario import parse
from quorker_sim.world.units import SECOND
from tests.sim.programs.running import idle
from tests.sim.simulation.targets import KeyValue, app
from tests.support.function_hosts import with_functions


class Counter(Host):
    """Has a bug: it replies before it writes."""

    def boot(self):
        self.count = len(self.files.listdir(""))
        self.files.fsync_dir("")

    def on_request(self, request, reply):
        self.count += 1
        reply(self.count)
        self.files.close(self.files.create(str(self.count)))
        self.files.fsync_dir("")

    def on_message(self, source, message):
        pass


class Asks(Workload):
    def request(self, client, draw):
        yield client.ask(1, "next", timeout_ms=50)


class Unique(Asks):
    def check(self, client):
        values = [call.value for call in self.cluster.history if call.ok]
        assert len(values) == len({*values})


counting = Simulation(Hosts(Counter, Counter), Asks)
CRASH = {"kind": "crash", "at": "0s", "for": "5ms"}
HOLD = {**CRASH, "kind": "hold"}


def table(*plan, **more):
    return {
        "simulation": f"{__file__}:counting",
        "voters": 2,
        "network": {"latency": "constant"},
        "custom": [{"name": "Asks", "at": "100ms", "every": "100ms", "times": 3}],
        "plan": plan,
        **more,
    }


def run_of(*plan, **more):
    return counting.run(parse(table(*plan, **more)).case).check()


def values(run):
    return [call.value for call in run.history]


@pytest.mark.parametrize(
    ("keys", "answers", "words"),
    [
        ({"step": "before-send", "nth": 2}, [1, None, 2], "just before a send"),
        ({"step": "after-send", "nth": 2}, [1, 2, 2], "right after a send"),
        ({"step": "after-send", "at": "150ms", "target": "all"}, [1, 2, 2], "right after a send"),
        ({"step": "after-sync"}, [1, 2, 3], "right after a sync"),
        ({"step": "any", "nth": 13}, [1, 2, 3], "right after a write"),
        ({"step": "any", "nth": 14}, [1, 2, 3], "just before a sync"),
    ],
)
def test_crash_strikes_at_its_step(keys, answers, words):
    run = run_of(CRASH | keys)
    assert (values(run), run.report.sometimes["fault crash"], run.report.missed) == (answers, 1, ())
    assert f"n1 is killed {words}" in run.outline()


def test_two_faults_for_one_step_both_strike():
    assert values(run_of(*[CRASH | {"step": "after-send"}] * 2)) == [1, 1, 1]


@pytest.mark.parametrize("keys", [{"nth": 4}, {"node": 2}])
def test_fault_that_misses_its_step_changes_nothing_and_is_not_tested(keys, tmp_path):
    (tmp_path / "s.toml").write_text(tomli_w.dumps(table(CRASH | {"step": "after-send"} | keys)))
    run = counting.run(tmp_path / "s.toml")
    with pytest.raises(NotTested, match=r"plan\[0\]: the crash at 0s had no effect: its step"):
        run.check()
    report = run.report
    assert (report.digest, report.sometimes, report.missed) == (run_of().report.digest, {}, (0,))


def test_no_fault_waits_for_the_check():
    class Checks(Asks):
        def check(self, client):
            assert (yield client.ask(1, "next")).ok

    case = parse(table(CRASH | {"step": "any"}, custom=[])).case
    Simulation(Hosts(Counter, Counter), Checks).run(case).check()


def test_workload_that_calls_a_host_directly_does_not_die_with_it():
    def direct(cluster):
        yield cluster.sleep(10)
        cluster.hosts[1].send(2, "hello")

    case = parse(table(CRASH | {"step": "any"}, custom=[])).case
    assert Simulation(Hosts(Counter, Counter), direct).run(case).check().report.missed == (0,)


def test_recovery_waits_for_a_held_message():
    run = run_of(HOLD | {"for": "6s", "nth": 3}, chaos="1s")
    (held,) = (event for event in run.story.events if "held" in event.details)
    (calm,) = (event for event in run.story.events if event.text == "all faults end")
    assert (values(run), held.kind) == ([1, 2, None], "send")
    assert calm.at_ns > held.at_ns + 6 * SECOND


@pytest.mark.parametrize(("network", "answer"), [({}, None), ({"outlive": 1.0}, 1)])
def test_message_outlives_a_timed_crash_only_if_the_case_says_so(network, answer):
    run = run_of(CRASH | {"at": "101500us", "for": "100us"}, network={"latency": "constant", **network})
    assert values(run)[0] == answer


@pytest.mark.parametrize("faults", [None, ["crash"]])
def test_search_finds_a_reply_before_the_write(faults):
    assert Simulation(Hosts(Counter), Unique, faults=faults).search().failure.violation.oracle == "Unique"


def test_simpler_plan_counts_from_the_last_request_and_takes_the_same_course():
    run = run_of(CRASH | {"step": "any", "nth": 12}, HOLD | {"nth": 99})
    (crash,) = plan = run.report.simpler_plan
    assert (crash.at_ns, crash.nth) == (run.case.subject.custom[2].at_ns, 2)
    assert counting.run(replace(run.case, plan=plan)).report.digest == run.report.digest


@pytest.mark.slow
def test_shrinking_lowers_the_number_of_the_step():
    simulation = Simulation(Hosts(Counter, Counter), Unique)
    requests = [{"name": "Unique", "at": "100ms", "every": "20ms", "times": 12}]
    case = parse(table(CRASH | {"step": "after-send", "nth": 9}, HOLD, custom=requests)).case
    smallest = simulation.run(case).shrink().case
    assert ([fault.nth for fault in smallest.plan], len(smallest.subject.custom)) == ([1], 2)


@pytest.mark.slow
def test_hypothesis_draws_crashes_at_steps():
    cases = Simulation(Hosts(Counter, Counter), Asks, faults=["crash"]).cases()
    options = settings(database=None, derandomize=True, phases=[Phase.generate])
    counting.run(find(cases, lambda case: any(fault.waits for fault in case.plan), settings=options)).check()


@pytest.mark.parametrize(
    ("keys", "problem"),
    [
        ({"step": 3}, "step: 3 is not allowed; one of: none, any, before-send"),
        ({"step": "any", "nth": 0}, "nth: 0 must be from 1"),
        ({"nth": 2}, "waits for none; add a step"),
        ({"step": "any", "kind": "isolate"}, "isolate cannot wait for a step"),
        ({"step": "any", "kind": "pause"}, "Hosts have no step before-call"),
        ({"step": "after-sync", "kind": "hold"}, "one of: before-send, mid-send"),
        ({"step": "any", "target": "leader"}, "cannot aim at the leader"),
        ({"step": "any", "host": "busiest"}, "cannot aim at the busiest"),
        ({"step": "any", "target": "all", "host": "web"}, "contradicts web"),
        ({"step": "any", "kind": "client-crash"}, "needs the number of its client"),
        ({"step": "any", "for": "1h"}, "at most 600s"),
        ({"step": "after-commit"}, "Hosts have no step after-commit"),
    ],
)
def test_bad_fault_is_refused(keys, problem):
    with pytest.raises(InvalidInput, match=problem):
        run_of(CRASH | keys)


@pytest.mark.parametrize(
    "keys",
    [
        {"plan": [HOLD]},
        {"plan": [CRASH | {"step": "any"}]},
        {"plan": [CRASH | {"target": "busiest"}]},
        {"network": {"outlive": 0.5}},
    ],
)
def test_members_refuse_what_only_hosts_have(keys):
    with pytest.raises(InvalidInput, match="Hosts"):
        parse(keys)
    with pytest.raises(InvalidInput, match="Hosts"):
        Simulation(KeyValue, Asks).run(parse(table() | keys).case)


def test_fault_beside_an_app_must_name_its_host():
    case = turned_into(parse(table(HOLD)).case, SimulationOnStack)
    with pytest.raises(InvalidInput, match="members have no steps"):
        Simulation(with_functions({"web": idle}, app=app), Asks).run(case)
