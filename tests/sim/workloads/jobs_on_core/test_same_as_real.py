"""The simulated client gives the answers of the production code that it stands in for."""

import pytest

from quorker_sim import NotTested, run
from quorker_sim.cases.fault_table import OF_CLIENTS, On, Strikes, kinds_on, rule_of

pytestmark = pytest.mark.slow

SHARED = [kind for kind in kinds_on(On.CORE) if kind in kinds_on(On.APP)]
OTHER_FAULT = {
    ("flapping", 3): "a cut link of the stand-ins loses messages, which TCP delivers later",
    ("swizzle", 0): "each engine draws its own moments",
    ("swizzle", 3): "each engine draws its own moments",
    ("disk-stall", 3): "a real member syncs in its event loop, which also freezes its client",
    ("downgrade", 3): "only a real member restarts if it already has that version",
}
"""Lists where the fault itself differs between the engines, by kind and embedded clients."""
AMOUNTS = {
    "split": [1], "bridge": [2], "flapping": "300ms", "throttle": 65_536, "slow-pair": "50ms", "disk-slow": 50,
    "clock-rate": 0.05, "client-clock-rate": 0.05, "wall-slew": 0.2, "wall-jump": "1m", "wall-step": "2s",
    "client-wall-jump": "1m", "wall-strobe": "1m", "clock-wrong-for-good": "1m",
}  # fmt: skip


def fault_of(kind):
    """Return a fault of member or client 1 that outlasts a lease."""
    rule, fault = rule_of(kind), {"kind": str(kind), "at": "2500ms"}
    fault |= {"client": 1} if kind in OF_CLIENTS else {"peer": 2} if rule.strikes is Strikes.PAIR else {}
    return (
        fault | ({"for": "7s"} if rule.lasts else {}) | ({"amount": AMOUNTS[kind]} if kind in AMOUNTS else {})
    )


def answers(scenario):
    """Return the acknowledged calls and the repeated jobs of the stand-ins and the stack engine."""
    for real in (False, True):
        result = run({"real": real, **scenario})
        assert result.violation is None
        jobs = [lease["what"] for lease in result.leases()]
        yield (
            sum(call["outcome"] == "ok" for call in result.calls()),
            len({job for job in jobs if jobs.count(job) > 1}),
        )


@pytest.mark.filterwarnings("ignore:.*default shutdown timeout")
@pytest.mark.parametrize("colocated", [0, 3], ids=["remote", "embedded"])
@pytest.mark.parametrize("kind", SHARED)
def test_both_engines_acknowledge_the_same_calls_and_repeat_the_same_jobs(kind, colocated, request):
    """Member 1 leads, and each client has a job when the fault begins, and then makes a call."""
    if reason := OTHER_FAULT.get((kind, colocated)):
        request.applymarker(pytest.mark.xfail(reason=reason, strict=False))
    twins, real = answers({
        "timing": "fast",
        "chaos": "10s",
        "disk": {"files": kind.startswith("file-")},
        "jobs": {"clients": 3, "colocated": colocated, "reliable": True, "slots": 1, "work": "6s"},
        "plan": [{"kind": "transfer", "node": 1, "at": "1200ms"}, fault_of(kind)],
        "ops": [
            {"kind": call, "node": client, "at": at, "patience": "5s"}
            for call, at in (("enqueue", "2s"), ("increment", "3s"))
            for client in (1, 2, 3)
        ],
    })  # fmt: skip
    assert twins == real


@pytest.mark.parametrize(("pause", "repeats"), [("2s", 0), ("4s", 1)])
def test_job_runs_again_after_a_pause_past_the_local_deadline_but_within_the_lease(pause, repeats):
    scenario = {
        "timing": "fast",
        "jobs": {"clients": 1, "colocated": 0, "reliable": True, "work": "6s"},
        "ops": [{"kind": "enqueue", "node": 1, "at": "2s"}],
        "plan": [{"kind": "client-pause", "target": "holder", "at": "2500ms", "for": pause}],
    }
    assert [*answers(scenario)] == 2 * [(1, repeats)]


def test_idle_client_stays_with_a_healthy_member():
    result = run({"timing": "default", "chaos": "20s", "jobs": {"colocated": 0}}).check()
    assert "client gives up on a member" not in result.sometimes


@pytest.mark.parametrize("real", [False, True])
def test_jobs_that_the_end_of_the_chaos_cuts_short_cause_a_warning(real):
    jobs = {"clients": 1, "slots": 1, "reliable": True, "work": "1s"}
    ops = [{"kind": "send", "node": 1, "at": "1500ms", "count": 3}]
    scenario = {"real": real, "timing": "fast", "jobs": jobs, "ops": ops}
    run(scenario | {"chaos": "4s"}).check()
    with pytest.raises(NotTested, match="chaos: 2 jobs started after its end at 2s"):
        run(scenario | {"chaos": "2s"}).check()


@pytest.mark.parametrize("real", [False, True])
@pytest.mark.parametrize(("voters", "stalled"), [(1, [1]), (3, [1, 2]), (3, [1, 3]), (3, [2, 3])])
def test_no_call_is_acknowledged_while_the_disks_of_a_majority_stall(real, voters, stalled):
    result = run({
        "real": real,
        "timing": "default",
        "voters": voters,
        "jobs": {"clients": 1, "colocated": 0},
        "plan": [{"kind": "disk-stall", "node": node, "at": "5s", "for": "500ms"} for node in stalled],
        "ops": [{"kind": "enqueue", "node": 1, "at": "5010ms", "patience": "2s"}],
    }).check()  # fmt: skip
    (call,) = result.calls()
    assert call["outcome"] == "ok"
    assert call["wait_ms"] >= 490
