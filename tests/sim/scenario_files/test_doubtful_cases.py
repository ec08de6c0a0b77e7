"""A scenario does what it seems to say, or its verdict names the key that does not."""

import pytest

from quorker.cli import main
from quorker_core.errors import InvalidInput
from quorker_sim import NotTested, run
from quorker_sim.cases.case import Case
from quorker_sim.cases.faults import Fault, FaultKind
from quorker_sim.cluster.cases.subjects import BareRaft
from quorker_sim.scenario_files.scenario import Scenario, dump, parse
from quorker_sim.world.units import SECOND
from quorker_sim.world.warning import SimulationWarning

pytestmark = pytest.mark.slow

PAUSE = {"kind": "pause", "at": "500ms", "for": "2s"}
CLIENT_PAUSE = {"kind": "client-pause", "at": "500ms", "for": "100ms"}


def times_of(finished, kind):
    return {event.lane: event.at_ns for event in finished.story.events if event.kind == kind}


def test_fault_lasts_as_planned_if_the_scenario_does_not_limit_the_chaos():
    assert times_of(run(parse({"plan": [PAUSE]})).check(), "resume") == {"n1": 2.5 * SECOND}


def test_last_call_meets_the_network_that_the_scenario_describes():
    slow = {"timing": "default", "network": {"median": "100ms"}, "jobs": {"clients": 1, "colocated": 0}}
    slow["ops"] = [{"kind": "enqueue", "node": 1, "at": "8s"}]
    assert run(slow).longest_wait_ms() == run({**slow, "chaos": "20s"}).longest_wait_ms() > 100


def test_saved_case_keeps_its_chaos_of_one_second():
    assert parse({"plan": [PAUSE], "found": {"digest": "00"}}).case.chaos_ns == SECOND
    case = Case(BareRaft(), plan=(Fault(0, FaultKind.PAUSE, 2 * SECOND),))
    assert parse(dump(Scenario("saved", case))).case == case


@pytest.mark.parametrize(("client", "frozen"), [(1, {"n1", "c1"}), (2, {"c2"}), (5, {"c5"})])
def test_fault_strikes_the_process_of_the_client_that_it_names(client, frozen):
    scenario = parse({"jobs": {"clients": 6, "colocated": 1}, "plan": [{**CLIENT_PAUSE, "client": client}]})
    assert {*times_of(run(scenario).check(), "pause")} == frozen


def test_node_of_a_client_keeps_its_meaning_and_the_verdict_tells_it():
    finished = run({"jobs": {"colocated": 0}, "plan": [{**CLIENT_PAUSE, "node": 1}]})
    with pytest.raises(NotTested, match="node = 1 strikes client 2 in the simulator; write `client"):
        finished.check()
    with pytest.warns(SimulationWarning, match="node = 1 strikes client 2"):
        assert {*times_of(finished, "pause")} == {"c2"}


@pytest.mark.parametrize(
    ("table", "warning"),
    [
        ({"chaos": "1s", "plan": [PAUSE]}, 'lasts 500ms instead of 2s.*write chaos = "2.5s"'),
        ({"plan": [{**PAUSE, "for": "1h"}]}, "lasts 500ms instead of 3600s"),
        ({"plan": [PAUSE, {**PAUSE, "at": "1s"}]}, r"plan\[1\].at: this pause overlaps another"),
        ({"jobs": {}, "plan": [{"kind": "wall-jump", "at": "1s"}]}, "the amount is 0; give a duration"),
        ({"plan": [PAUSE], "guarantees": ["linearizable read", "fenced"]}, "'fenced' is never checked"),
    ],
)
def test_doubtful_scenario_is_not_tested(table, warning):
    finished = run(table)
    assert repr(finished).endswith("not tested>")
    with pytest.raises(NotTested, match=warning):
        finished.check()


@pytest.mark.parametrize(
    ("fault", "problem"),
    [
        ({**CLIENT_PAUSE, "client": 4}, "4 must be one of the clients 1 to 3"),
        ({**PAUSE, "client": 1}, "pause strikes no client"),
        ({**PAUSE, "kind": "link", "peer": "b"}, "only the Programs of a simulation have hosts"),
    ],
)
def test_fault_without_its_target_is_refused(fault, problem):
    with pytest.raises(InvalidInput, match=problem):
        parse({"jobs": {}, "plan": [fault]})


@pytest.mark.parametrize(
    ("keys", "idle"),
    [
        ({"kind": "split", "amount": [1], "target": "leader"}, "target"),
        ({"kind": "clock-rate", "amount": 0.05}, "for"),
        ({"kind": "wall-jump", "amount": "5s"}, "for"),
        ({"kind": "power-cut", "node": 2}, "node"),
        ({"kind": "crash", "amount": 3}, "amount"),
        ({"kind": "client-pause", "client": 1, "target": "leader"}, "target"),
        ({"kind": "client-pause", "client": 1, "node": 2}, "node"),
    ],
)
def test_key_without_effect_is_not_tested_unless_a_run_has_saved_it(keys, idle):
    table = {"jobs": {}, "plan": [PAUSE | keys]}
    with pytest.raises(NotTested, match=rf"plan\[0\].{idle}: this key has no effect"):
        run(table).check()
    run({**table, "found": {"version": "0.7.0"}}).check()


@pytest.mark.parametrize("engine", [{}, {"real": True, "jobs": {}}])
def test_each_fault_that_misses_is_not_tested(engine):
    crash = {"kind": "crash", "node": 2, "at": "500ms", "for": "300ms"}
    finished = run({"plan": [crash, {**crash, "at": "600ms"}], **engine})
    with pytest.raises(NotTested, match=r"plan\[1\]: the crash at 600ms had no effect"):
        finished.check()
    assert finished.report.missed == (1,)
    run(finished.case).check()  # A case may be drawn, and then many of its faults miss.


def test_drawn_or_saved_case_gets_no_advice_for_an_author(tmp_path):
    """No crash strikes, and no member leads when the fault for the leader begins."""
    plan = [
        {"kind": "isolate", "target": "leader", "at": "0s", "for": "10ms"},
        {"kind": "power-cut", "at": "200ms", "for": "300ms"},
        {"kind": "crash", "at": "300ms", "for": "9ms"},
    ]
    written = run({"plan": plan})
    with pytest.raises(NotTested) as caught:
        written.check()
    assert [each[:15] for each in caught.value.missing] == ["these planned f", "no member led w"]
    run(written.case).check().save_scenario(tmp_path / "saved.toml")
    run(tmp_path / "saved.toml").check()


def test_number_in_quotes_is_told_apart_from_one_out_of_range():
    with pytest.raises(InvalidInput, match="times: '10' must be a whole number without quotes"):
        parse({"plan": [{**PAUSE, "every": "3s", "times": "10"}]})


def test_graceful_stop_is_not_told_as_a_crash():
    finished = run({"jobs": {}, "plan": [{"kind": "stop", "at": "300ms", "for": "100ms"}]})
    ends = [event for event in finished.story.events if event.kind == "crash" and event.at_ns < SECOND]
    assert {event.lane: event.text.partition(";")[0] for event in ends} == {"n1": "stops", "c1": "stops"}


def test_command_fails_for_a_fault_that_struck_nobody_and_a_replay_only_reports_it(tmp_path, capsys):
    (file := tmp_path / "mine.toml").write_text("""
        plan = [
            { kind = "crash", node = 2, at = "500ms", for = "300ms" },
            { kind = "pause", node = 2, at = "600ms", for = "10ms" },
        ]
    """)
    assert main(["sim", "run", str(file)]) == 1
    printed = capsys.readouterr().out
    assert "not tested: these planned faults had no effect: pause" in printed
    assert "as expected" not in printed
    assert main(["sim", "replay", str(file)]) == 0
    assert "had no effect: pause" in capsys.readouterr().err


def test_situation_that_no_seed_reaches_is_not_tested():
    with pytest.raises(NotTested, match="no run reaches 'fault crash'"):
        run({"plan": [PAUSE], "seeds": {"count": 2}, "sometimes": ["fault crash"]}).check()
