"""A finished run answers questions about its calls, leaders and leases, and its story is true."""

import math
import re
import tomllib
import warnings
from dataclasses import replace
from pathlib import Path

import pytest

from quorker_core.errors import InvalidInput
from quorker_sim import (
    Host,
    Hosts,
    NotTested,
    Run,
    Simulation,
    SimulationRun,
    Workload,
    run,
)
from quorker_sim.stories.calls import CallRecord, experience, longest_outage
from quorker_sim.world.process_ids import client_id

pytestmark = pytest.mark.slow

PAGE = Path(__file__).resolve().parents[3] / "docs/simulate/measure.md"
STALL, FROZEN, FETCHED, _, _, DRAWING = re.findall(r"(?s)```python\n(.*?)```", PAGE.read_text())
INCIDENTS = [
    STALL,
    '''\
partition = run("""
timing = "default"
jobs = { clients = 2, colocated = 2, reliable = true }
ops = [{ kind = "enqueue", node = 2, at = "2s", every = "250ms", times = 24, patience = "2s" }]
plan = [
    { kind = "campaign", node = 1, at = "100ms" },
    { kind = "link", node = 1, peer = 2, at = "2s", for = "6s" },
    { kind = "link", node = 2, peer = 1, at = "2s", for = "6s" },
]
""").check()

assert [each["member"] for each in partition.leaders()] == [1]
''',
    '''\
pause = run("""
timing = "default"
jobs = { clients = 2, colocated = 0 }
ops = [
    { kind = "lock", node = 1, at = "3s", hold = "18s" },
    { kind = "lock", node = 2, at = "4s", hold = "18s", wait = true },
]
plan = [{ kind = "client-pause", client = 1, at = "5s", for = "15s" }]
""").check()

assert [each["client"] for each in pause.leases()] == [1, 2]
''',
    """\
lies = [{"kind": "roll-back", "node": n, "at": "3s", "for": "2s", "amount": 1} for n in (1, 2, 3)]
writes = [{"kind": "propose", "node": 0, "at": "3s", "every": "100ms", "times": 10}]
loss = run({"timing": "default", "chaos": "6s", "ops": writes, "plan": lies})

assert loss.violation.oracle == "leader completeness"
""",
    FROZEN,
    FETCHED,
]
ONE_JOB = """
jobs = { clients = 2, colocated = 0, reliable = true }
ops = [{ kind = "enqueue", node = 1, at = "500ms" }]
"""


def with_plan(*plan, **keys):
    return run(tomllib.loads(ONE_JOB) | {"plan": plan, **keys}).check()


def outcomes(finished, *kinds):
    return [row["outcome"] for row in finished.calls(*kinds)]


@pytest.mark.parametrize(
    ("number", "wrong_expectation", "other_incident"),
    [
        (0, ("< 4000", "< 500"), ("members = 3", "members = 1")),
        (1, ("[1]", "[1, 3]"), ('"link", node = 1, peer = 2', '"isolate", node = 1')),
        (2, ("[1, 2]", "[1]"), ('client = 1, at = "5s"', 'client = 2, at = "5s"')),
        (3, ("leader completeness", "one vote"), None),
        (4, ("[1, 2]", "[1]"), ('for = "12s"', 'for = "2s"')),
        (5, ("[1, 6]", "[1]"), ('fetch_lease = "5s"', 'fetch_lease = "7s"')),
    ],
)
def test_incident_holds_and_fails_if_it_is_wrong(number, wrong_expectation, other_incident):
    incident, expectation = INCIDENTS[number].split("assert ")
    names = {"run": run}
    exec(incident, names)  # noqa: S102  # the code comes from our own docs
    assert eval(expectation, names)
    assert not eval(expectation.replace(*wrong_expectation), names)
    if other_incident:
        exec(incident.replace(*other_incident), names)  # noqa: S102
        assert not eval(expectation, names)


@pytest.mark.slow
def test_picture_of_the_manual_is_saved(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    exec(FROZEN + DRAWING, {"run": run})  # noqa: S102
    assert (tmp_path / "lease.png").read_bytes().startswith(b"\x89PNG")


def test_story_follows_the_lock_of_a_paused_holder():
    names = {"run": run}
    exec(INCIDENTS[2], names)  # noqa: S102
    told = "Worker 1 gets the lock.*worker 1 has expired.*Worker 2 takes over.*Worker 1 stops using the lock"
    assert re.search(told, names["pause"].tell(), re.DOTALL)
    old, new = names["pause"].leases()
    assert old["token"] < new["token"]
    assert old["from_ms"] < new["from_ms"] < old["to_ms"] == 20_000


def test_probes_of_the_recovery_are_neither_jobs_nor_calls():
    finished = run(ONE_JOB)
    story = finished.tell()
    assert "Of 1 job, 1 succeeded." in story
    assert "1 `enqueue` call: 1 acknowledged." in story
    assert "stops job" not in story
    (call,), (lease,) = finished.calls(), finished.leases()
    assert (call["client"], call["called_ms"]) == (1, 500)
    assert lease["what"] in call["result"]
    assert call["wait_ms"] == finished.longest_wait_ms() == finished.longest_outage_ms()
    assert finished.outline().count(" no longer holds ") == 1


def test_wait_is_the_round_trips_and_an_fsync():
    network, disk = ({"latency": "constant", "median": each} for each in ("5ms", "1ms"))
    ops = [{"kind": "propose", "node": node, "at": f"{node}00ms"} for node in (1, 2)]
    plan = [{"kind": "campaign", "node": 1, "at": "1ms"}]
    finished = run({"network": network, "disk": disk, "ops": ops, "plan": plan})
    assert [round(row["wait_ms"]) for row in finished.calls()] == [11, 21]  # at the leader, and at a follower


def test_calls_of_an_isolated_leader_do_not_succeed():
    each = {"node": 1, "at": "100ms", "every": "210ms", "times": 3}
    plan = [{"kind": "campaign", "at": "1ms"}, {"kind": "isolate", "at": "300ms", "for": "500ms"}]
    finished = run({"ops": [{"kind": kind, **each} for kind in ("propose", "read")], "plan": plan})
    assert outcomes(finished, "propose") == ["ok", "unknown", "failed"]
    assert outcomes(finished, "read") == ["ok", "failed", "failed"]
    assert finished.longest_outage_ms() == math.inf
    assert "A first `read` call through member 1 fails after" in finished.tell()
    assert "The last 2 calls, from 310 ms on, did not succeed." in finished.tell()


def test_operation_of_a_frozen_client_is_skipped_and_measures_nothing():
    finished = with_plan({"kind": "client-pause", "client": 1, "at": "400ms", "for": "200ms"})
    assert outcomes(finished) == ["skipped"]
    assert "1 operation was skipped: the client was frozen." in finished.tell()
    with pytest.raises(InvalidInput, match="no call was made"):
        finished.longest_outage_ms()
    with pytest.raises(InvalidInput, match="no call of the kind 'write'; its kinds: enqueue"):
        finished.longest_wait_ms("write")


def test_call_of_a_client_that_crashes_stays_unknown():
    finished = with_plan({"kind": "client-crash", "client": 1, "at": "500100us", "for": "200ms"})
    assert [(row["outcome"], row["wait_ms"]) for row in finished.calls()] == [("unknown", None)]
    assert finished.longest_wait_ms() == math.inf


def test_stack_engine_records_the_same_calls():
    kinds = ["enqueue", "lock", "read-linear"]
    ops = [{"kind": kind, "node": 1, "at": "1.5s"} for kind in kinds]
    for real in (False, True):
        finished = run({"real": real, "timing": "fast", "chaos": "2s", "jobs": {}, "ops": ops}).check()
        assert [(row["kind"], row["outcome"]) for row in finished.calls()] == [(kind, "ok") for kind in kinds]
        assert len(finished.leaders()) == 1


def test_story_has_the_true_duration_of_a_fault():
    pause = {"kind": "pause", "node": 2, "at": "200ms", "for": "600ms"}
    crash = {"kind": "crash", "node": 2, "at": "300ms", "for": "5s"}
    with warnings.catch_warnings(action="ignore"):  # Loading warns of the cut.
        plan = [pause, crash, crash | {"at": "400ms"}]
        story = run(tomllib.loads(ONE_JOB) | {"plan": plan, "chaos": "1s"}).tell()
    assert "Member 2 is frozen for 100 ms." in story
    assert "stays down for 700 ms." in story
    assert "The planned fault `crash` has no effect." in story
    assert "runs again" not in story


def test_story_does_not_praise_a_guarantee_that_cannot_apply():
    scenario = replace(run("voters = 1").scenario, guarantees=("fenced",))
    story = run(scenario).tell()
    assert "This run cannot test: fenced." in story
    assert "Every guarantee held" not in story


def test_outage_runs_from_the_first_unserved_call_to_the_next_success():
    times = [(0, 1, "ok"), (10, 10, "failed"), (20, None, "unknown"), (30, 32, "ok")]
    calls = [CallRecord(client_id(1), "put", "", at * 10**6, to and to * 10**6, how) for at, to, how in times]
    assert longest_outage(calls) == (10 * 10**6, 22 * 10**6)
    assert [*experience(calls)] == [
        "Clients made 4 `put` calls: 2 acknowledged, 1 failed and 1 with an unknown outcome.",
        "  The longest wait for an answer was 2 ms. From 10 ms on, no call succeeded for 22 ms.",
    ]


def test_text_dict_and_file_give_the_same_run(tmp_path):
    finished, file = run(ONE_JOB, seed=4), tmp_path / "seed=4"
    finished.save_scenario(file)
    assert run(str(file)).report == run(tomllib.loads(ONE_JOB), seed=4).report == finished.report


@pytest.mark.parametrize(
    ("what", "message"),
    [
        ("a=1.toml", "no such file"),
        ("voters =", "not TOML"),
        ({"vote": 1}, "unknown key"),
        (3, "give a name"),
    ],
)
def test_bad_scenario_is_refused(what, message):
    with pytest.raises(InvalidInput, match=message):
        run(what)


def test_failure_of_a_scenario_shrinks_and_explains_itself():
    names = {"run": run}
    exec(INCIDENTS[3], names)  # noqa: S102
    small = names["loss"].shrink(runs=80)
    assert len(small.case.subject.ops) < len(names["loss"].case.subject.ops)
    assert "Expected: a new leader has every committed entry." in small.explain()
    assert small.tell().startswith("D1 is broken: ")


def test_both_kinds_of_runs_have_the_same_methods():
    different = {name for name in {*dir(Run)} ^ {*dir(SimulationRun)} if name[0] != "_"}
    assert different == {"at", "shrink_steps", "repeated", "needs_two_runs"}


class Echo(Host):
    def on_request(self, request, reply):
        reply(request)

    def on_message(self, source, message):
        pass


class Asking(Workload):
    def request(self, client, draw):
        yield client.ask(1, "hello")


def test_calls_of_a_simulation_are_its_history():
    finished = Simulation(Hosts(Echo), Asking, faults=["crash"]).run(1)
    assert [
        (row["request"], row["returned_ms"], row["outcome"] == "ok") for row in finished.calls("ask")
    ] == [("'hello' of n1", call.returned_ns / 1e6, call.ok) for call in finished.history]
    assert f"Clients made {len(finished.history)} `ask` calls" in finished.tell()


def test_calls_that_a_dead_client_cannot_make_count_as_an_outage():
    cut = run("""
        jobs = { reliable = true }
        ops = [{ kind = "enqueue", node = 1, at = "500ms", every = "100ms", times = 30, patience = "2s" }]
        plan = [{ kind = "power-cut", at = "750ms", for = "2s" }]
    """)
    assert cut.longest_outage_ms() > 1900


@pytest.mark.parametrize(
    ("scenario", "warning"),
    [
        ('plan = [{ kind = "crash", target = "leader", at = "1ms", for = "9ms" }]', "no member led"),
        ('voters = 1\nsometimes = ["fsync failed"]', "no run reaches 'fsync failed'"),
    ],
)
def test_check_fails_if_the_run_has_missed_its_subject(scenario, warning):
    with pytest.raises(NotTested, match=warning):
        run(scenario).check()


def test_repeated_request_for_a_held_lock_is_no_outage():
    ops = [{"kind": "lock", "node": 1, "at": "500ms", "every": "100ms", "times": 2, "hold": "300ms"}]
    held = run({"jobs": {}, "ops": ops})
    assert [call["outcome"] for call in held.calls()] == ["ok", "skipped"]
    assert held.longest_outage_ms() == held.longest_wait_ms()
