"""The table of jobs accounts for every job, and the summary of a story comes from it."""

import re

import pytest

from quorker_sim import run
from tests.sim.cluster.files.test_deployments import file
from tests.sim.deployment.test_runs import at

pytestmark = pytest.mark.slow

DEPLOY = at(3, "sigterm", target="workers", for_="1s")


def jobs(count, work="8s"):
    return at(1, "enqueue", work=work, every="100ms", times=count)


def test_story_counts_the_jobs_that_a_deploy_repeats_and_marks_those_that_it_leaves_out():
    result = run(file(jobs(12), DEPLOY, workers=2, shutdown_timeout="1s")).check()
    story = result.tell()
    assert [(each["state"], each["runs"]) for each in result.jobs()] == 12 * [("Succeeded", 2)]
    assert "12 jobs ran twice, because a worker shut down before the job had ended." in story
    assert re.search(r"The story follows only job \w\.", story)
    assert "\n…" in story
    assert story.count("back, so it must run again") == 1


def test_story_of_many_jobs_without_a_fault_follows_the_one_that_waits_longest():
    story = run(file(jobs(12, work="1s"), slots=1)).tell()
    assert "33 of 39 events are left out. The story follows only job L." in story
    assert re.search(r"Job L spends 9\.9\d* s waiting for a worker with a free slot\.", story)
    assert re.search(r"….* Job L is leased", story)
    assert " ran " not in story


def test_numbers_of_the_summary_agree_with_the_tables():
    lines = jobs(5), at(2, "kill", worker=1), at(3, "sigterm", worker=2, for_="1s")
    result = run(file(*lines, workers=2, slots=2, shutdown_timeout="1s")).check()
    story = result.tell()
    for job in result.jobs():
        leases = [each for each in result.leases() if each["story_what"] == job["story_job"]]
        assert job["starts_ms"] == [each["from_ms"] for each in leases]
        assert len(job["reasons"]) + 1 == job["runs"] == len(leases)
    assert [each["runs"] for each in result.jobs()] == [2, 2, 2, 2, 1]
    assert (
        "4 jobs ran twice: 2 because a lease expired and 2 because a worker shut down before the job had ended."
        in story
    )
    last = result.jobs()[-1]
    assert last["wait_ms"] == pytest.approx(last["starts_ms"][0] - result.calls()[-1]["returned_ms"], abs=5)
    told = re.search(
        r"The longest wait for a first start was ([\d.]+) s \(job E\), counted from its commit\.", story
    )
    assert float(told[1]) == pytest.approx(last["wait_ms"] / 1000, rel=0.01)


def test_each_job_has_its_call_its_attempts_and_its_end():
    lines = (
        at(0.5, "write"),
        at(1, "enqueue", work="2s", priority=3),
        at(1.5, "offer"),
        at(2, "kill", worker=1),
    )
    result = run(file(*lines, members=1, workers=2, lease="5s"))
    job, offered = result.jobs()
    assert [result.calls()[each["call"]]["kind"] for each in (job, offered)] == ["enqueue", "offer"]
    assert (job["task"], job["priority"], job["called_ms"], job["outcome"]) == ("task", 3, 1000, "ok")
    assert job["workers"] == [each["client"] for each in result.leases()] == [1, 2]
    assert job["ended_ms"] == pytest.approx(job["starts_ms"][1] + 2000, abs=10)
    assert job["latency_ms"] == pytest.approx(job["ended_ms"] - 1000)
    assert (offered["ended_ms"], offered["latency_ms"]) == (None, None)
    assert re.search(
        r"From being due to its success, job A took [\d.]+ s\. 1 other job has not succeeded", result.tell()
    )


def test_latency_counts_from_the_call_although_an_outage_delays_the_commit():
    result = run(file(at(1, "kill", member=1, for_="5s"), at(2, "enqueue", every="1s", times=3), members=1))
    first, middle, _ = sorted(result.jobs(), key=lambda job: job["called_ms"])
    assert first["latency_ms"] > 4000
    told = re.search(r"3 jobs took a median of ([\d.]+) s, and at most ([\d.]+) s \(job A\)", result.tell())
    assert [float(each) * 1000 for each in told.groups()] == pytest.approx(
        [middle["latency_ms"], first["latency_ms"]], rel=0.01
    )


def test_summary_counts_the_unknown_calls_that_made_a_job():
    """The frozen member reads the first call when it wakes, but loses power before the second."""
    calls = at(2, "enqueue", wait_for="500ms", every="4s", times=2)
    stalls = [at(start, "freeze", member=1, for_="900ms") for start in (1.9, 5.9)]
    result = run(file(at(1, "write"), calls, *stalls, at(6.7, "power-cut", member=1, for_="1s"), members=1))
    assert [each["outcome"] for each in result.calls("enqueue")] == ["unknown", "unknown"]
    assert [(each["call"], each["outcome"]) for each in result.jobs()] == [(1, "unknown")]
    assert "Of the 2 enqueues with an unknown outcome, 1 made a job." in result.tell()


def test_delay_is_no_wait():
    (job,) = run(file(at(1, "enqueue", delay="3s"))).jobs()
    assert job["starts_ms"][0] > 4_000
    assert job["wait_ms"] < 100


def test_grant_to_a_dead_worker_is_no_run():
    result = run(file(at(1, "power-cut", worker=1), at(2, "enqueue"))).check()
    assert "Job A is leased to worker 1" in result.tell()
    assert [(each["state"], each["runs"], each["wait_ms"]) for each in result.jobs()] == [
        ("Enqueued", 0, None)
    ]
    assert "1 job never started." in result.tell()


def test_job_that_was_not_begun_is_not_said_to_run_again():
    lines = at(1, "power-cut", worker=1), at(2, "enqueue", every="100ms", times=2)
    story = run(file(*lines, members=1, workers=2, lease="5s")).tell()
    assert re.search(r"The lease of worker 1 has expired before it began job \w, so", story)
    assert "run again" not in story
    assert " ran " not in story


def test_grant_that_is_given_back_unused_is_not_said_to_run_again():
    lines = at(1, "slow-link", worker=1, delay="3s", for_="12s"), at(8, "enqueue")
    result = run(file(*lines, members=1, lease="5s"))
    assert [each["runs"] for each in result.jobs()] == [1]
    assert "Worker 1 gives job A back without having begun it." in result.tell()


def test_quarantined_job_is_not_said_to_run_again():
    story = run(file(jobs(1), at(2, "kill", worker=1), members=1, lease="5s", max_lost=1)).tell()
    assert "The lease of worker 1 has expired, so it loses job A." in story
    assert "Job A ends in the state Quarantined (lost 1 deliveries)." in story


@pytest.mark.parametrize("seed", range(3))
@pytest.mark.parametrize(("work", "verb"), [("5s", "finishes the work of"), ("15s", "stops")])
def test_story_says_that_a_job_is_stopped_only_if_work_was_left(work, verb, seed):
    story = run(file(jobs(1, work), at(2, "freeze", worker=1, for_="11s"), members=1), seed).tell()
    assert re.findall(r"Worker 1 (.*) job A, \w+ its lease may be over", story) == [verb]


@pytest.mark.parametrize("order", ["enqueue", "fetch"])
@pytest.mark.parametrize(("work", "verb"), [("3s", "finishes the work of"), ("15s", "stops")])
def test_story_of_stand_ins_says_that_work_is_stopped_only_if_some_was_left(order, work, verb):
    ops = [at(1, "enqueue", node=1)]
    if order == "fetch":
        ops = [at(0.5, "offer", node=1), at(1, "fetch", node=1, renew=True)]
    scenario = {
        "chaos": "10s",
        "jobs": {"clients": 1, "colocated": 0, "work": work, "reliable": True, "invisibility": "2s"},
        "ops": ops,
        "plan": [at(1.2, "client-pause", client=1, **{"for": "5s"})],
    }
    assert re.search(rf"Worker 1 {verb} .*job A, \w+ its lease may be over", run(scenario).tell())
