"""A file with `[cluster]` can ask about chains, batches, rules, versions and sync tasks."""

import re
from itertools import pairwise
from pathlib import Path

import pytest

from quorker_core.errors import InvalidInput
from quorker_sim import run
from quorker_sim.commands.replay import read_token
from quorker_sim.scenario_files.replay_tokens import token_of
from quorker_sim.scenario_files.scenario import dump, load, parse
from tests.sim.cluster.files.test_deployments import file
from tests.sim.deployment.test_apps_in_scenarios import crashing, ends, enqueue, failing, jobs_of

pytestmark = pytest.mark.slow

OLD = "tests.sim.deployment.deployed_shop:app"
NEW = "tests.sim.deployment.deployed_shop:next_app"
QUESTIONS = Path(__file__).with_name("questions")


def shop(*lines, **cluster):
    return run(file(*lines, **{"app": OLD, "members": 1, "lease": "5s", **cluster})).check()


def freeze(length, at="1500ms"):
    return {"kind": "freeze", "worker": 1, "at": at, "for": length}


def rule(**keys):
    return {"kind": "set-rule", **keys}


def held(result):
    """Return the worker of each attempt, and when the attempt began and ended, in whole seconds."""
    return [
        (each["client"], round(each["from_ms"] / 1000), round(each["to_ms"] / 1000))
        for each in result.leases()
    ]


def overlaps(result):
    return any(one["to_ms"] > other["from_ms"] for one, other in pairwise(result.leases()))


def starts(result, task):
    return [round(job["starts_ms"][0] / 1000) for job in jobs_of(result, task) if job["starts_ms"]]


# ---------------------------------------------------------------------- sync tasks


def test_sync_task_finishes_while_its_worker_is_frozen_and_only_its_report_waits():
    result = shop(enqueue("step", 1, work="1s"), freeze("1500ms"))
    assert held(result) == [(1, 1, 2)]
    assert round(jobs_of(result, "step")[0]["ended_ms"], -2) == 3000
    assert "job A finishes it, but its report must wait for the frozen worker" in result.tell()


@pytest.mark.parametrize(("task", "may_overlap"), [("book_sync", False), ("book", True)])
def test_only_an_async_task_of_a_frozen_worker_overlaps_with_the_next_attempt(task, may_overlap):
    result = shop(enqueue(task, "ada", 1, work="6s"), freeze("7s"), workers=2)
    assert overlaps(result) == may_overlap
    assert ("watchdog of the frozen worker kills the worker process of job A" in result.tell()) != may_overlap


def test_watchdog_kills_a_sync_task_of_a_frozen_worker_at_its_timeout():
    result = shop(enqueue("step", 1, work="9s", using={"timeout": 1}), freeze("2s"))
    assert round(result.leases()[0]["to_ms"], -1) == 2100
    assert ends(result, "step") == [("Failed", 1)]
    assert "kills the worker process of job A at its timeout" in result.tell()


@pytest.mark.parametrize(("work", "state"), [("900ms", "Succeeded"), ("9s", "Failed")])
def test_timeout_of_a_sync_task_counts_its_work_and_not_the_wait_of_its_report(work, state):
    result = shop(enqueue("step", 1, work=work, using={"timeout": 1}), freeze("2s", at="1800ms"))
    assert ends(result, "step") == [(state, 1)]


def test_worker_stops_a_sync_task_at_its_timeout():
    result = shop(enqueue("step", 1, work="9s", using={"timeout": 1}))
    assert round(result.leases()[0]["to_ms"], -1) == 2000
    assert "JobTimeout" in result.tell()


@pytest.mark.parametrize("fault", [failing("step", delay="1s"), crashing("step", delay="1s")])
def test_failure_of_a_sync_task_waits_for_its_frozen_worker(fault):
    result = shop(enqueue("step", 1), fault, freeze("1500ms"))
    assert (held(result), ends(result, "step")) == ([(1, 1, 2)], [("Failed", 1)])


@pytest.mark.parametrize(("kind", "ended"), [("kill", 2), ("sigterm", 3)])
def test_sync_task_ends_with_its_worker(kind, ended):
    fault = {"kind": kind, "at": "2s", "worker": 1}
    assert held(shop(enqueue("step", 1, work="4s"), fault, shutdown_timeout="1s", until="4s")) == [
        (1, 1, ended)
    ]


def test_watchdog_is_a_part_of_the_local_deadline():
    cut = {"kind": "partition", "at": "1500ms", "worker": 1}
    result = shop(enqueue("step", 1, work="6s"), cut, workers=2, without=["local-deadline"])
    assert overlaps(result)


def test_story_says_that_a_real_thread_cannot_be_stopped():
    assert "It stops scan at a timeout or a lost lease, although" in shop(enqueue("step", 1), app=NEW).tell()


# ---------------------------------------------------------------------- chains and batches


def test_repeated_line_extends_a_chain_whose_calls_wait_for_each_other():
    result = shop(
        enqueue("step", 0, name="link"),
        enqueue("step", "$n", name="link", using={"after": "link"}, every="0s", times=2),
        work={"step": "1s"},
    )
    assert starts(result, "step") == [1, 2, 3]


def test_continuations_follow_the_end_of_their_parent():
    conditions = enumerate(("success", "failure", "any"), 2)
    later = (enqueue("remind", on, at=f"{at}s", using={"after": "a", "on": on}) for at, on in conditions)
    result = shop(enqueue("step", 1, name="a"), failing("step"), *later)
    assert ends(result, "remind") == [("Awaiting", 0), ("Succeeded", 1), ("Succeeded", 1)]
    assert "The work cannot go on: job B waits for job A, which is its parent and is Failed" in result.tell()


@pytest.mark.parametrize(
    "fault",
    [{"kind": "kill", "at": "500ms"}, {"kind": "kill", "at": "1000100us"}, freeze("1m", at="1000100us")],
)
def test_call_is_skipped_if_that_of_its_parent_gets_no_answer(fault):
    first = enqueue("step", 1, name="a", worker=1)
    result = shop(
        first, enqueue("remind", 2, using={"after": "a"}), {**fault, "worker": 1, "for": "1s"}, until="1900ms"
    )
    assert jobs_of(result, "remind") == []
    assert "its parent or its batch was not acknowledged" in result.tell()


def test_block_of_a_batch_is_one_call_and_may_have_a_chain():
    result = shop(
        enqueue("step", 1, name="a", using={"batch": "b"}),
        enqueue("step", 2, using={"batch": "b", "after": "a"}),
        enqueue("remind", 0, using={"after": "b"}),
        enqueue("step", 3, at="2500ms", work="1500ms", using={"batch": "b"}),
        enqueue("step", 4, at="5s", using={"batch": "b"}),
        work={"step": "1s"},
    )
    assert [call["outcome"] for call in result.calls()] == ["ok", "ok", "ok", "failed"]
    assert (starts(result, "step"), starts(result, "remind")) == ([1, 2, 3], [4])


def test_story_ends_if_a_batch_waits_for_its_own_callback():
    result = shop(
        enqueue("step", 1, work="1s", using={"batch": "b"}),
        enqueue("remind", 2, name="callback", using={"after": "b"}),
        enqueue("step", 3, using={"batch": "b", "after": "callback"}),
    )
    assert "The work cannot go on: job B waits for a batch that is Pending" in result.tell()


# ---------------------------------------------------------------------- rules


def test_rules_of_the_cluster_hold_from_time_zero():
    result = shop(
        enqueue("export", "acme", "$n", at="0s", work="1s", every="0s", times=3),
        tenants={"acme": {"concurrency": 1, "waiting_max": 1}},
    )
    assert starts(result, "export") == [0, 1]
    assert "It begins with the rule concurrency=1, waiting_max=1 for the tenant acme." in result.tell()
    assert "has no effect" not in result.tell()


@pytest.mark.parametrize(("end", "started"), [([], []), ([{"paused": False}], [3]), ([{"reset": True}], [3])])
def test_paused_limit_holds_its_jobs_until_it_is_resumed(end, started):
    lines = (rule(at="3s", limit="crawl", **each) for each in end)
    result = shop(rule(at="0s", limit="crawl", paused=True), enqueue("crawl", 1), *lines)
    assert starts(result, "crawl") == started
    assert ("job A waits, because the limit crawl is paused" in result.tell()) == (not end)


def test_story_waits_for_a_rate_that_only_a_rule_has():
    result = shop(
        enqueue("rebuild", "$n", every="0s", times=2), limits={"rebuild": {"rate": "1/45s"}}, lease="5s"
    )
    assert starts(result, "rebuild") == [1, 46]


def test_story_names_a_rule_that_no_job_has():
    story = shop(enqueue("export", "acme", 1), tenants={"acmee": {"weight": 2}}).tell()
    assert "No job has the tenant acmee, so its rule has no effect." in story


# ---------------------------------------------------------------------- versions


@pytest.mark.parametrize("kind", ["sigterm", "kill"])
@pytest.mark.parametrize("embedded", [False, True])
def test_deploy_brings_a_task_and_its_queue(kind, embedded):
    deploy = {"kind": kind, "at": "2s", "worker": 1, "for": "1s", "app": NEW}
    result = shop(enqueue("scan", app=NEW), deploy, embedded=embedded)
    assert jobs_of(result, "scan")[0]["starts_ms"][0] >= 3000
    assert f"it starts with the App {NEW}" in result.tell()


def test_story_ends_if_no_worker_has_the_task_of_a_job_or_of_its_parent():
    result = shop(enqueue("invoice", 1, app=NEW, name="a"), enqueue("step", 1, using={"after": "a"}))
    assert result.leases() == []
    assert "no worker that has its task and its queue is up and connected" in result.tell()


def test_old_worker_takes_no_job_from_the_new_queue_of_its_task():
    assert shop(enqueue("crawl", 1, app=NEW)).leases() == []


def test_job_has_the_options_of_its_caller_and_runs_as_its_worker_says():
    result = shop(enqueue("step", 1, work="2s"), enqueue("step", 2, work="2s", app=NEW))
    assert sorted(ends(result, "step")) == [("Failed", 1), ("Succeeded", 1)]


def test_old_worker_leaves_a_job_whose_arguments_it_cannot_take():
    result = shop(enqueue("remind", 1, "sms", app=NEW), {"kind": "add-worker", "at": "2s", "app": NEW},
                  {"kind": "sigterm", "at": "3s", "worker": 1})  # fmt: skip
    assert [worker for worker, _, _ in held(result)] == [2]
    assert jobs_of(result, "remind")[0]["state"] == "Succeeded"


def test_story_says_that_no_worker_can_take_the_arguments_and_does_not_wait_an_hour():
    story = shop(enqueue("remind", 1, "sms", app=NEW)).tell()
    assert "gives job A back, because the job does not fit its code: remind() cannot take the job's" in story
    assert "offered to the workers again (worker 1 cannot take its arguments)" in story
    assert "job A is still Scheduled, and no worker that is up and connected can take its arguments" in story


def test_story_waits_while_another_version_may_take_the_arguments():
    newer = {"kind": "add-worker", "at": "1100ms", "app": NEW}
    assert jobs_of(shop(enqueue("remind", 1, "sms", app=NEW), newer), "remind")[0]["state"] == "Succeeded"


def test_story_names_the_queue_that_no_worker_takes():
    assert "waiting for a worker that takes its queue (crawls)" in shop(enqueue("crawl", 1, app=NEW)).tell()


def test_new_worker_stores_its_schedules():
    result = shop({"kind": "add-worker", "app": NEW}, clock="2030-01-01T08:59:57Z", until="4s")
    assert starts(result, "digest") == [3]


def test_token_names_each_app_that_it_imports():
    token = token_of(parse(file({"kind": "add-worker", "app": NEW}, app=OLD)).case)
    with pytest.raises(InvalidInput, match=f"{OLD},{NEW}"):
        read_token(token, OLD)


# ---------------------------------------------------------------------- files


@pytest.mark.parametrize("path", sorted(QUESTIONS.glob("*.toml")), ids=lambda path: path.stem)
def test_question_is_saved_with_its_meaning(path):
    scenario = load(path)
    assert parse(dump(scenario)).case == scenario.case


@pytest.mark.parametrize(
    ("name", "task", "expected"),
    [
        ("small-tenant", "export", [("Succeeded", 2)] + 5 * [("Succeeded", 1)]),
        ("chain", "step", [("Succeeded", 1), ("Succeeded", 2), ("Succeeded", 1)]),
        ("batch", "remind", [("Awaiting", 0), ("Succeeded", 1)]),
        ("frozen-ordered-key", "book_sync", [("Succeeded", 2), ("Succeeded", 1)]),
        ("rate-after-outage", "crawl", 3 * [("Succeeded", 1)]),
        ("new-task", "invoice", [("Succeeded", 1)]),
        ("debounce", "index", [("Succeeded", 1)]),
        ("expiry-in-deploy", "remind", [("Deleted", 0)]),
        ("zone-with-mutex", "rebuild", [("Succeeded", 2), ("Succeeded", 1)]),
    ],
)
def test_question_has_its_answer(name, task, expected):
    assert ends(run(QUESTIONS / f"{name}.toml").check(), task) == expected


def test_saved_run_with_all_new_words_keeps_its_meaning():
    """The saved file is stored data: never make it again."""
    written, saved = (
        (QUESTIONS / "stored" / name).read_text() for name in ("deploy.toml", "deploy-saved.toml")
    )
    assert parse(saved).case == parse(written).case


@pytest.mark.parametrize(
    ("lines", "cluster", "error"),
    [
        ([enqueue("step", 1, using={"after": "A"})], {}, 'add name = "A" to the `enqueue`'),
        ([enqueue("step", 1, using={"after": ["a", "b"]})], {}, "must have one name in `after`"),
        ([enqueue("step", 1, using={"on": "any"})], {}, "add `after`"),
        ([enqueue("step", 1, name="a"), enqueue("step", 1, using={"after": "a", "on": "ok"})], {}, "success"),
        ([enqueue("step", 1, name="b", using={"batch": "b"})], {}, "'b' is the name of a batch"),
        ([enqueue("step", 1, name="b"), enqueue("step", 1, using={"batch": "b"})], {}, "the name of a job"),
        ([enqueue("step", 1, using={"batch": "b"}), enqueue("step", 1, using={"batch": "b", "after": "b"})], {}, "its own batch"),
        ([enqueue("step", 1, using={"batch": "b"}, every="0s", times=1001)], {}, "more than 1000 jobs"),
        ([enqueue("step", 1, name="a"), enqueue("step", 1, name="a", using={"after": "a"}, every="0s", times=100)], {}, "a chain may have 100"),
        ([enqueue("invoice", 1), {"kind": "add-worker", "app": NEW}], {}, f'add app = "{NEW}" to this line'),
        ([{"kind": "kill", "worker": 1, "app": NEW}], {}, 'add for = "1s"'),
        ([{"kind": "kill", "member": 1, "for": "1s", "app": NEW}], {}, "such as worker = 1"),
        ([{"kind": "add-worker", "app": "tasks"}], {}, "must be MODULE:NAME"),
        ([rule(weight=1)], {}, "needs either a tenant or a limit"),
        ([rule(tenant="acme")], {}, "needs either reset = true, or some of: weight"),
        ([rule(tenant="acme", rate="1/s")], {}, "a tenant has no 'rate'; allowed: weight"),
        ([rule(limit="crawl", concurrency=0)], {}, "ops[0]: concurrency"),
        ([], {"tenants": {"acme": 3}}, "as { acme = { concurrency = 1 } }"),
        ([], {"tenants": {"acme": {"wieght": 3}}}, "did you mean 'weight'"),
        ([], {"limits": {"crawl": {"burst": 3}}}, "limits.crawl: a burst goes with a rate"),
        ([{"kind": "kill", "target": "worker 1"}], {}, "write worker = 1 instead of `target`"),
        ([{"kind": "kill", "target": 2}], {}, "write member = 2 instead of `target`"),
        ([{"kind": "kill", "worker": "worker 1"}], {}, "as worker = 1"),
        ([{"kind": "partition", "worker": 1, "from": "member 1"}], {}, "write from = 1"),
        ([], {"ops": []}, "cluster: unknown key 'ops'; move it to the top of the file"),
        ([{"kind": "write", "plan": []}], {}, "ops[0]: unknown key 'plan'; move it to the top of the file"),
    ],
)  # fmt: skip
def test_error_has_its_remedy(lines, cluster, error):
    with pytest.raises(InvalidInput, match=re.escape(error)):
        shop(*lines, **cluster)


@pytest.mark.parametrize(
    ("text", "error"),
    [
        ('[cluster]\n[plan]\nat = "1s"', "begin each line of it with [[plan]]"),
        ('[cluster]\n[ops]\nat = "1s"', "begin each line of it with [[ops]]"),
        ("[[cluster]]", "one pair of brackets"),
        ('ops = [{ at = "1s", kind = "set-rule", tenant = "a", weight = 1 }]\n[cluster]', "needs an App"),
        ('plan = [{ at = "1s", kind = "add-worker", app = "a:b" }]\n[cluster]', "needs an App"),
        ("[cluster]\ntenants = {}", "needs an App"),
    ],
)
def test_error_about_a_text_has_its_remedy(text, error):
    with pytest.raises(InvalidInput, match=re.escape(error)):
        parse(text)


def test_huge_file_is_not_read_whole(tmp_path):
    with (tmp_path / "huge.toml").open("wb") as huge:
        huge.truncate(1 << 36)
    with pytest.raises(InvalidInput, match="more than 64 MiB"):
        load(tmp_path / "huge.toml")
