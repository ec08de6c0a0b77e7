"""A scenario can be a dict, and can name the timing profile of real members."""

from copy import deepcopy

import pytest

from quorker_core.errors import InvalidInput
from quorker_sim import run
from quorker_sim.scenario_files.scenario import dump, parse
from quorker_sim.stack_engine import stack
from quorker_transport.member.config import TIMINGS, NodeConfig


def test_dict_is_read_like_text_and_is_not_changed():
    table = {"jobs": {}, "plan": ({"kind": "split", "at": "1ms", "for": "5ms", "amount": (1, 2)},)}
    before = deepcopy(table)
    text = 'jobs = {}\nplan = [{kind = "split", at = "1ms", for = "5ms", amount = [1, 2]}]'
    assert (parse(table), table) == (parse(text), before)


@pytest.mark.parametrize("profile", TIMINGS)
@pytest.mark.parametrize("election", [None, 0.7])
def test_timing_profile_gives_the_timeouts_of_a_real_member(profile, election, tmp_path):
    real = NodeConfig(data_dir=tmp_path, profile=profile, election_timeout=election).timing
    scenario = parse({"timing": profile, "jobs": {}, "raft": {"election": "0.7s"} if election else {}})
    raft, jobs = scenario.case.subject.raft, scenario.case.subject.jobs
    assert (raft.election_ms, raft.heartbeat_ms) == (real.election_ms, real.heartbeat_ms)
    assert (jobs.ttl_ms, jobs.retransmit_ms) == (real.session_ttl_ms, real.retransmit_ms)
    assert parse(dump(scenario)) == scenario


@pytest.mark.parametrize(
    ("source", "problem"),
    [
        ({"timing": "slow"}, "'slow' is not allowed; one of: default, fast"),
        ({"jobs": {"timing": "default"}}, "jobs.timing: only real processes have this setting"),
        ({"timing": "default", "real": True, "jobs": {}, "raft": {"election": "3s"}}, "400ms to 2000ms"),
        ([1], "is neither TOML text nor a dict"),
    ],
)
def test_unusable_scenario_is_refused(source, problem):
    with pytest.raises(InvalidInput, match=problem):
        parse(source)


def test_real_members_get_the_timing_profile():
    jobs = parse({"timing": "default", "real": True, "jobs": {}}).case.subject.jobs
    assert (jobs.timing, jobs.ttl_ms) == ("default", TIMINGS["default"].session_ttl_ms)


def test_bare_operation_has_its_documented_patience_under_a_timing_profile():
    scenario = parse({"timing": "fast", "jobs": {}, "ops": [{"at": "1s", "kind": "enqueue", "node": 1}]})
    assert parse(dump(scenario)).case.subject.ops[0].patience_ms == 10_000


@pytest.mark.parametrize(
    "keys",
    [
        {"raft": {"election": "60ms"}, "jobs": {"ttl": "1s", "retransmit": "150ms", "stuck": "400ms"}},
        {"raft": {"heartbeat": "12ms"}, "calm": "10s"},
        {"real": True, "jobs": {"ttl": "1s", "timing": "fast"}},
    ],
)
def test_saved_scenario_keeps_timeouts_that_equal_the_defaults_without_timing(keys):
    scenario = parse({"timing": "default", **keys})
    assert parse(dump(scenario)) == scenario


def test_members_of_the_stack_engine_get_the_election_timeout_and_the_lease(monkeypatch):
    timings, open_node = [], stack.open_node
    monkeypatch.setattr(stack, "open_node", lambda each: timings.append(each.timing) or open_node(each))
    jobs = {"clients": 1, "ttl": "7s"}
    run({"timing": "default", "real": True, "voters": 1, "jobs": jobs, "raft": {"election": "1.5s"}}).check()
    assert {(each.election_ms, each.session_ttl_ms) for each in timings} == {(1_500, 7_000)}


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(2))
def test_clients_follow_the_leader_and_outwait_an_outage_as_an_app_does(seed):
    plan = [
        {"kind": "isolate", "target": "follower", "at": "2.5s", "for": "2s"},
        {"kind": "power-cut", "at": "5s", "for": "5s"},
    ]
    ops = [{"kind": "enqueue", "node": node, "at": "3s"} for node in (1, 2, 3)]
    ops.append({"kind": "read-linear", "node": 1, "at": "5.5s"})
    table = {"real": True, "timing": "fast", "chaos": "10s", "jobs": {"colocated": 0}}
    found = run(table | {"plan": plan, "ops": ops}, seed).check()
    assert found.longest_wait_ms("enqueue") < 100
    assert {call["outcome"] for call in found.calls()} == {"ok"}
