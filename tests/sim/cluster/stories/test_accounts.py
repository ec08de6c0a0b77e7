"""Each job has an account, whose reasons are those that its scenario has planted.

`tests/sim/deployment/conclusion_checks.py` also checks the accounts of generated files.
"""

import ast
import re
from collections import Counter
from pathlib import Path
from typing import get_args

import pytest

import quorker_core
from quorker_core.errors import InvalidInput
from quorker_core.jobs.queries.rows import BlockerCode
from quorker_core.jobs.records.lifecycle import ENDED
from quorker_sim import run
from quorker_sim.cluster.stories import accounts
from quorker_sim.cluster.stories.job_summary import ENDS
from tests.sim.cluster.files.test_deployments import file
from tests.sim.deployment.conclusion_checks import of_accounts
from tests.sim.deployment.test_runs import at

APPS = "tests.sim.cluster.stories.account_apps"


def call(task, *args, seconds=0.1, **keys):
    return at(seconds, "enqueue", task=task, args=list(args), **keys)


def twice(task, *args, **keys):
    return call(task, *args, every="1ms", times=2, **keys)


def ran(*lines, app="app", **cluster):
    result = run(file(*lines, app=f"{APPS}:{app}", **{"members": 1, **cluster})).check()
    assert [*of_accounts(result)] == []
    return result


def seconds_by_kind(parts):
    """Return the kinds that take a noticeable time, with their whole seconds."""
    totals = Counter()
    for part in parts:
        totals[part["kind"]] += part["to_ms"] - part["from_ms"]
    return {kind: round(ms / 1000) for kind, ms in totals.items() if ms > 500}


def test_each_blocker_and_each_end_of_the_store_has_words():
    assert {*accounts.OF_STORE} == {*get_args(BlockerCode)}
    assert accounts.OF_STORE.keys().isdisjoint(accounts.OF_RUN)
    assert {*ENDS} == {*ENDED, "Lost"}


def test_store_records_a_cause_wherever_it_deletes_or_quarantines_a_job():
    """A story has no words of its own for these causes."""
    sources = [path.read_text() for path in Path(quorker_core.__file__).with_name("jobs").rglob("*.py")]
    nodes = (node for source in sources if "enter(" in source for node in ast.walk(ast.parse(source)))
    calls = [[*map(ast.unparse, [node.func, *node.args])] for node in nodes if isinstance(node, ast.Call)]
    ends = [
        each for each in calls if each[0].startswith("enter") and {*each[3:4]} & {"DELETED", "QUARANTINED"}
    ]
    assert len(ends) > 10
    assert [each for each in ends if each[4:5] in ([], ["''"])] == []


RESUMED = at(2.1, "set-rule", limit="alone", paused=False)
OBSTACLES = {
    "delay": ([call("plain", delay="2s")], {}),
    "retry": ([call("retried"), at(0, "failing-task", task="retried", for_="1s")], {}),
    "debounce": ([twice("debounced", 1)], {}),
    "rate": ([twice("rated")], {}),
    "concurrency": ([call("alone", work="2s"), call("alone", seconds=0.11)], {}),
    "ordered": ([call("in_order", "a", work="2s"), call("in_order", "a", seconds=0.11)], {}),
    "workers_busy": ([call("plain", work="2s"), call("plain", seconds=0.11)], {"slots": 1}),
    "no_worker": ([call("plain"), at(2.1, "add-worker")], {"workers": 0}),
    "leader": ([at(0.05, "freeze", member=1, for_="2s"), call("plain")], {}),
    "parent": ([call("plain", work="2s", name="first"), call("plain", using={"after": "first"})], {}),
    "batch": ([call("plain", work="2s", using={"batch": "b"}), call("plain", using={"after": "b"})], {}),
    "tenant": (
        [call("of_tenant", "a", work="2s"), call("of_tenant", "a", seconds=0.11)],
        {"tenants": {"a": {"concurrency": 1}}},
    ),
    "limit_paused": ([call("alone"), RESUMED], {"limits": {"alone": {"paused": True}}}),
    "unknown_task": ([call("added", app=f"{APPS}:newer")], {"until": "2100ms"}),
}


@pytest.mark.slow
@pytest.mark.parametrize("kind", OBSTACLES)
def test_only_obstacle_of_a_job_is_named(kind):
    lines, cluster = OBSTACLES[kind]
    result = ran(*lines, **cluster)
    assert seconds_by_kind(result.account(result.jobs()[-1]["job"])) == {kind: 2}
    assert re.search(rf"spen(ds|t) [\d.]+ s {accounts.PARTS[kind]}", result.tell())


@pytest.mark.slow
def test_delay_that_ends_during_an_outage_is_not_blamed_for_it():
    result = ran(call("plain", delay="1s"), at(0.5, "kill", member=1, for_="3600ms"))
    assert seconds_by_kind(result.account()) == {"delay": 1, "leader": 3}
    assert [each["text"] for each in result.account() if each["kind"] == "delay"] == [accounts.PARTS["delay"]]


@pytest.mark.slow
def test_outage_does_not_begin_at_a_fault_that_the_leader_has_outlasted():
    faults = at(0.2, "slow-disk", member=3, delay="5ms"), at(1.5, "kill", member=1)
    parts = ran(call("plain"), *faults, members=3, workers=0, lease="1min", until="2s").account()
    assert [part["from_ms"] for part in parts if accounts.NO_LEADER in part["text"]] == [1500]


@pytest.mark.slow
@pytest.mark.parametrize(("priority", "is_overtaken"), [(0, False), (1, True)])
def test_wait_for_a_slot_names_the_priority_of_jobs_that_start_first(priority, is_overtaken):
    others = call("plain", work="200ms", priority=priority, every="1ms", times=2)
    story = ran(others, call("plain", seconds=0.11), slots=1).tell()
    assert ("with a free slot (jobs with a higher priority start first)" in story) == is_overtaken


@pytest.mark.slow
@pytest.mark.parametrize("fault", ["power-cut", "freeze"])
def test_lost_lease_lasts_from_the_fault_to_the_next_grant(fault):
    lines = at(0.1, "enqueue", work="1s"), at(0.5, fault, target="holder")
    parts = run(file(*lines, members=1, workers=2, lease="5s")).account("A")
    kinds = ["commit", "delivery", "attempt", "lost_lease", "delivery", "attempt", "report"]
    assert [part["kind"] for part in parts] == kinds
    assert parts[3]["from_ms"] == 500
    assert parts[3]["text"].startswith("waiting for its lost lease to end (worker 1)")


@pytest.mark.slow
def test_sync_task_goes_on_in_a_frozen_worker_and_only_its_report_waits():
    result = ran(call("plain", work="2s"), at(1.1, "freeze", worker=1, for_="3s"))
    parts = result.account()
    assert seconds_by_kind(parts) == {"attempt": 2, "report": 2}
    frozen = [part for part in parts if part["text"].endswith("with that worker frozen")]
    assert (frozen[0]["from_ms"], frozen[-1]["to_ms"]) == (1100, 4100)


@pytest.mark.slow
def test_each_end_has_its_cause():
    lines = (
        call("fragile", name="first"),
        call("plain", using={"after": "first", "on": "failure"}, name="second"),
        call("plain", using={"after": "second", "on": "failure"}),
        call("plain", seconds=0.2, work="2s"),
        twice("brief", seconds=0.3),
        at(0, "failing-task", task="fragile", error="TimeoutError"),
    )
    result = ran(*lines, slots=1)
    assert [(job["state"], job["cause"]) for job in result.jobs()] == [
        ("Failed", "TimeoutError"),
        ("Succeeded", ""),
        ("Deleted", "waited for failure of job B, which is Succeeded"),
        ("Succeeded", ""),
        *[("Deleted", "expired: not started in time")] * 2,
    ]
    story = result.tell()
    assert "2 were deleted (expired: not started in time)" in story
    assert "1 was deleted (waited for failure of the parent, which is Succeeded)" in story
    assert re.search(r"which never started\), .* It spent 1[\d.]* s waiting for a worker with a free", story)


@pytest.mark.slow
def test_latency_counts_only_successes_and_no_delay():
    failures = at(0, "failing-task", task="fragile", for_="1s")
    story = ran(twice("fragile"), call("fragile", delay="2s", work="1s"), failures).tell()
    assert "From being due to its success, job B of fragile took 1 s. 2 other jobs have not" in story


@pytest.mark.slow
def test_job_that_no_worker_knows_is_due_from_its_call():
    """The store puts such a job off by scheduling it, which is no delay of the job."""
    result = ran(call("added", app=f"{APPS}:newer"), at(0.5, "add-worker", app=f"{APPS}:newer"))
    (job,) = result.jobs()
    assert job["due_ms"] == 100
    assert job["wait_ms"] == pytest.approx(job["starts_ms"][0] - 100, abs=2)


@pytest.mark.slow
def test_table_has_the_tenant_and_the_last_arguments():
    lines = call("of_tenant", "a", 7), call("of_tenant", "b"), call("debounced", "$n", every="10ms", times=3)
    result = ran(*lines)
    rows = [(job["tenant"], job["args"], job["kwargs"]) for job in result.jobs()]
    assert sorted(rows) == [("", [3], {}), ("a", ["a", 7], {}), ("b", ["b"], {})]
    assert "2 calls made no new job, because a debounced job took over the arguments." in result.tell()
    assert re.search(r"By tenant, the longest waits were .* for [ab], .* for [ab]\.", result.tell())


@pytest.mark.slow
def test_story_follows_the_worst_job_and_the_one_for_which_it_waits():
    lines = call("in_order", "a", work="2s"), call("in_order", "a", seconds=0.2, delay="1ms")
    story = ran(*lines, call("plain", seconds=0.3, every="10ms", times=9)).tell()
    assert "The story follows only job A and job B." in story
    assert "Job B fared worst." in story


@pytest.mark.slow
def test_slot_whose_unique_key_is_held_says_so():
    story = ran(app="unique", work={"report": "5s"}, until="9s").tell()
    assert story.count("because job A holds the unique key.") == 2
    assert "Of 4 slots of the schedule report, 2 got a job and 2 got no job because an earlier job" in story


@pytest.mark.slow
@pytest.mark.parametrize(
    ("app", "outage", "told"),
    [
        ("once", "11s", '1 got a job and 1 got no job because the schedule fired late, and `misfire="once"`'),
        ("skip", "11s", '2 got no job because the schedule fired late, and `misfire="skip"`'),
        ("once", "1min", "2 got no job because no leader fired the schedule before the story ended"),
    ],
    ids=["once", "skip", "no leader"],
)
def test_slots_of_an_outage_are_counted(app, outage, told):
    result = ran(at(1, "kill", member=1, for_=outage), app=app, until="13s")
    assert f"Of 2 slots of the schedule report, {told}" in result.tell()


@pytest.mark.slow
def test_job_of_a_schedule_is_late_from_its_slot():
    result = ran(at(1, "kill", member=1, for_="7s"), app="once", until="9s")
    (job,) = result.jobs()
    assert (job["due_ms"], job["wait_ms"]) == pytest.approx((5000, job["starts_ms"][0] - 5000), abs=2)
    assert "counted from its slot. It spent 3 s waiting for a leader that can commit" in result.tell()


@pytest.mark.slow
def test_clock_that_jumps_past_a_slot_makes_no_job_late():
    result = ran(at(1, "wrong-clock", member=1, by="62s"), app="once", until="3500ms")
    assert 0 <= result.jobs()[0]["wait_ms"] < 10


@pytest.mark.slow
def test_reasons_are_computed_only_for_the_jobs_that_are_shown_or_asked_for(monkeypatch):
    asked = set()
    blockers = accounts.job_blockers
    monkeypatch.setattr(accounts, "job_blockers", lambda store, job: asked.add(job) or blockers(store, job))
    result = run(file(at(0.1, "enqueue", work="50ms", every="1ms", times=30), members=1, slots=1))
    result.tell()
    result.account("job C")
    assert {job["story_job"] for job in result.jobs() if job["job"] in asked} == {"job C", "job D1"}
    with pytest.raises(InvalidInput, match="no job 'Z9'; its jobs: A, B"):
        result.account("Z9")


@pytest.mark.slow
def test_story_leaves_out_what_concerns_no_job_or_call():
    lines = call("fragile"), at(0, "failing-task", task="fragile", for_="1s"), at(2, "kill", target="leader")
    story = ran(*lines, at(5, "write"), members=3).tell()
    assert re.findall("Meanwhile|at index|moves from", story) == []


@pytest.mark.slow
def test_picture_has_a_bar_for_each_long_part():
    result = ran(twice("rated", work="1s"))
    bars = result.plot_jobs().figure.axes[-1]
    drawn = [(each.get_label(), *each.get_paths()[0].get_extents().intervalx) for each in bars.collections]
    parts = [part for job in "AB" for part in result.account(job) if part["to_ms"] - part["from_ms"] > 10]
    assert drawn == [
        (accounts.PARTS[part["kind"]], part["from_ms"], pytest.approx(part["to_ms"])) for part in parts
    ]
