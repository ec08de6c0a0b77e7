"""A deployment does only what its file says, and runs until its work has ended or cannot go on."""

import re
from dataclasses import replace

import pytest
from hypothesis import Phase, given, settings

from quorker_sim import NotTested, SimulationWarning, deployments, run
from quorker_sim.deployment.faults import PlannedFault
from quorker_sim.deployment.run import DeploymentRun
from quorker_sim.stack_engine.stack import RECORD_EVERY
from quorker_sim.world.process_ids import member_id
from tests.sim.cluster.files.test_deployments import file

pytestmark = pytest.mark.slow

JOB = {"kind": "enqueue", "work": "8s"}
WRITES = {"kind": "write", "every": "250ms", "times": 24}


def at(seconds, kind, **keys):
    return {"at": f"{seconds}s", "kind": kind, **keys}


def leases(result):
    return [
        (each["client"], round(each["from_ms"] / 1000), round(each["to_ms"] / 1000))
        for each in result.leases()
    ]


def starts(result):
    return [(each["lane"], round(each["at_ms"] / 1000)) for each in result.table("start") if each["at_ms"]]


def test_job_of_a_restarted_worker_waits_for_the_old_lease():
    result = run(file(JOB, at(2, "kill", target="holder", for_="1s"), workers=2)).check()
    assert (leases(result), starts(result)) == ([(1, 1, 2), (2, 10, 18)], [("c1", 3)])


def test_second_sigterm_ends_a_worker_at_once():
    signals = at(2, "sigterm", worker=1), at(3, "sigterm", worker=1)
    result = run(file(JOB, *signals, members=1, lease="5s")).check()
    assert leases(result) == [(1, 1, 3)]
    assert "3000 ms  Worker 1 ends at once at its second SIGTERM." in result.tell()


@pytest.mark.parametrize("seed", range(RECORD_EVERY))
def test_table_has_nothing_that_differs_between_runs_of_one_seed(seed):
    scenario = file(at(1, "write"), members=1)
    assert run(scenario, seed).table() == run(scenario, seed).table()


@pytest.mark.parametrize("embedded", [False, True])
@pytest.mark.parametrize(
    ("fault", "synced_ms"),
    [(at(1, "stalled-disk", member=1, for_="3s"), 4000), (at(1, "slow-disk", member=1, delay="400ms"), 1900)],
)
def test_lone_member_commits_at_the_end_of_its_sync(fault, synced_ms, embedded):
    lines = at(0.5, "write", worker=1), fault, at(1.5, "enqueue", worker=1)
    result = run(file(*lines, members=1, embedded=embedded)).check()
    told_ms = int(re.search(r"(\d+) ms  Job A is committed", result.tell())[1])
    assert told_ms >= synced_ms
    assert told_ms == pytest.approx(result.calls("enqueue")[0]["returned_ms"], abs=2)


def test_story_has_no_commit_whose_sync_never_ends():
    lines = at(0.5, "write"), at(1, "stalled-disk", member=1), at(1.5, "write")
    result = run(file(*lines, members=1, until="3s")).check()
    assert result.tell().count("adds 1 to the counter") == 1
    assert [each for each in result.table("commit") if each["at_ms"] > 1000] == []


def test_seeds_cover_the_lag_of_the_operator():
    """A member looks at its free space each second after a change of the members. Here, the write
    arrives within a few milliseconds of that."""
    faults = at(1, "remove-member", member=3), at(1.5, "full-disk", target="members")
    scenario = file(*faults, at(0.125, "write", every="1s", times=3), leader=2, round_trip="80ms", until="4s")
    assert {run(scenario, seed).calls("write")[-1]["outcome"] for seed in range(3)} == {"ok", "unknown"}


def test_seeds_cover_the_moments_of_the_last_renewal():
    scenario = file({"kind": "enqueue", "work": "2s"}, at(2, "kill", worker=1), members=1, workers=2)
    waits = [run(scenario, seed).leases()[1]["from_ms"] / 1000 - 2 for seed in range(8)]
    assert 10 * 2 / 3 < min(waits) < 7.5
    assert 9.3 < max(waits) < 10.1


def test_job_of_a_restarted_embedded_worker_returns_at_once():
    result = run(file(JOB, at(2, "kill", member=1, for_="1s"), members=1, embedded=True)).check()
    assert leases(result) == [(1, 1, 2), (1, 3, 11)]


def test_replacing_a_dead_member_disturbs_no_other():
    result = run(file(WRITES, at(2, "kill", member=3), at(4, "replace-member", member=3))).check()
    assert (starts(result), [each["lane"] for each in result.table("crash")]) == ([("n4", 4)], ["n3"])
    assert result.longest_outage_ms("write") < 100


@pytest.mark.parametrize(("timeout", "held"), [("15s", [(1, 1, 9)]), ("2s", [(1, 1, 4), (1, 4, 12)])])
def test_deploy_waits_for_the_shutdown_timeout(timeout, held):
    scenario = file(JOB, at(2, "sigterm", worker=1, for_="0s"), shutdown_timeout=timeout)
    assert leases(run(scenario).check()) == held


def test_long_and_delayed_job_is_no_hang_and_starts_on_time():
    result = run(file({"kind": "enqueue", "delay": "40s", "work": "10m"}, members=1)).check()
    assert leases(result) == [(1, 41, 641)]


def test_overlapping_faults_end_with_the_last():
    kills = at(1, "kill", worker=1, for_="4s"), at(2, "kill", worker=1, for_="1s")
    freezes = at(1, "freeze", member=1, for_="3s"), at(2, "freeze", member=1, for_="1s")
    result = run(file(*kills, *freezes, at(1.5, "write"), members=1)).check()
    assert (starts(result), round(result.longest_outage_ms() / 500)) == ([("c1", 5)], 5)


@pytest.mark.parametrize("seed", range(4))
def test_reserved_space_lets_a_member_restart_once_on_a_full_disk(seed):
    lines = at(1, "full-disk", member=1), at(2, "kill", member=1, for_="1s")
    result = run(file(*lines, at(6, "read"), members=1), seed).check()
    assert [each["outcome"] for each in result.calls()] == ["ok"]


@pytest.mark.parametrize(("second_kill", "is_sealed"), [(3.5, False), (4.5, True)])
def test_disk_stays_full_when_its_member_restarts(second_kill, is_sealed):
    """A start on an unsealed log needs a new segment, and the first restart used the reserve."""
    lines = [at(1, "full-disk", member=1, for_="9s")]
    lines += [at(seconds, "kill", member=1, for_="1s") for seconds in (2, second_kill)]
    result = run(file(*lines, at(6, "write", wait_for="2s"), at(12, "write"), members=1)).check()
    assert [each["outcome"] for each in result.calls()] == ["failed", "ok"]
    assert ("Member 1 cannot start, because its disk is full." not in result.tell()) == is_sealed


@pytest.mark.parametrize(
    ("lines", "cluster", "ending"),
    [
        ([JOB], {}, "All work has ended."),
        ([JOB, at(2, "kill", member=[1, 2])], {}, "cannot go on, because no majority"),
        ([at(2, "power-cut")], {}, "No work is left, but no majority"),
        ([JOB, at(2, "freeze", worker=1)], {}, "job A is still Enqueued, and no worker is up"),
        ([JOB], {"workers": 0}, "no worker is up"),
        ([JOB, at(2, "remove-member", member=1)], {"embedded": True}, "no worker is up"),
        ([at(1, "fetch")], {}, "no offered job is left"),
    ],
)
def test_story_says_how_the_run_ends_and_hides_the_final_checks(lines, cluster, ending):
    result = run(file(*lines, **cluster)).check()
    *_, last = (line for line in result.tell().splitlines() if " ms  " in line)
    assert ending in last
    assert (starts(result), len(result.calls())) == (
        [],
        len(result.case.subject.ops) - len(cluster.keys() & {"embedded"}),
    )


def test_work_that_is_stuck_without_a_reason_breaks_liveness(monkeypatch):
    monkeypatch.setattr("quorker_sim.deployment.jobs.ScenarioRunner.queues", ("other",))
    monkeypatch.setattr(
        "quorker_sim.stack_engine.oracles.promptness.Promptness.check", lambda *_: None
    )  # It is faster.
    violation = run(file(JOB, members=1)).violation
    assert (violation.oracle, "a majority is up and connected" in violation.detail) == ("liveness", True)


UNPLANNED = {
    "n2 stops": lambda stack: stack.kill("n2"),
    "c1 is frozen": lambda stack: stack.processes["c1"].freeze(),
    "n1 is cut off from n2": lambda stack: stack.world.cuts.update([(member_id(1), member_id(2))]),
    "n2 has a wrong clock": lambda stack: stack.computers["n2"].clock.jump_wall(5),
}


@pytest.mark.parametrize("unplanned", UNPLANNED)
def test_oracle_rejects_what_no_line_of_the_file_says(unplanned, monkeypatch):
    async def crash(self):
        UNPLANNED[unplanned](self._stack)

    monkeypatch.setattr(PlannedFault, "crash", crash)
    violation = run(file(at(1, "kill", member=3))).violation
    assert (violation.oracle, violation.detail.partition(",")[0]) == ("only what the file says", unplanned)


def test_oracle_rejects_the_operator_of_the_search(monkeypatch):
    usual = DeploymentRun.settings_of
    monkeypatch.setattr(
        DeploymentRun, "settings_of", lambda *given: replace(usual(*given), tests_changes=True)
    )
    scenario = file(WRITES, at(2, "kill", member=3), at(4, "replace-member", member=3))
    violations = [run(scenario, seed).violation for seed in range(4)]
    assert {each.oracle for each in violations if each} == {"only what the file says"}


def test_story_counts_writes_that_commit_together():
    scenario = file(at(1, "freeze", member=1, for_="2s"), at(1.5, "write", every="100ms", times=5), members=1)
    assert "The client adds 1 to the counter `counter`. (5 times)" in run(scenario).tell()


def test_fault_at_zero_is_told_and_one_without_a_target_is_not_tested():
    result = run(file(at(0, "kill", member=2), at(1, "freeze", target="holder")))
    with pytest.raises(NotTested, match="the freeze at 1s had no effect: no worker held a job"):
        result.check()
    assert "0 ms  Member 2 is killed, and stays down for the rest of the run." in result.tell()


def test_moment_and_saved_file_have_the_times_of_the_story(tmp_path):
    result = run(file(JOB, at(2, "kill", target="leader"), leader=2))
    assert (result.at("1900ms").leader.id, result.at("6s").leader.id != 2) == (2, True)
    result.save_scenario(tmp_path / "saved.toml")
    assert run(tmp_path / "saved.toml").report.digest == result.report.digest


@settings(max_examples=12, deadline=None, derandomize=True, phases=[Phase.generate])
@given(deployments())
def test_drawn_deployment_keeps_every_guarantee(scenario):
    run(scenario).check()


@pytest.mark.parametrize("real", [False, True])
def test_file_with_timing_gets_the_same_answers(real):
    jobs = {"clients": 2, "colocated": 0, "work": "3s", "reliable": True}
    scenario = {
        "real": real,
        "timing": "default",
        "chaos": "30s",
        "jobs": jobs,
        "ops": [at(3, "enqueue", node=1)],
    }
    plan = [at(4, "client-crash", target="holder", **{"for": "1s"})]
    assert leases(run(scenario | {"plan": plan}).check())[1][1] > 4 + 10 * 2 / 3 - 1
    delayed = scenario | {"ops": [at(3, "enqueue", node=1, delay="20s")]}
    del delayed["chaos"]
    assert leases(run(delayed).check())[0][1] == 23


def test_timing_without_real_warns_that_it_is_no_forecast():
    with pytest.warns(SimulationWarning, match="no forecast"):
        run({"timing": "default", "jobs": {"clients": 1}, "ops": [at(3, "enqueue", node=1)]})
