"""A file with `[cluster]` takes the declarations of an App, and runs none of its work."""

import re
import shutil
import socket
import sys
from datetime import date
from itertools import pairwise
from pathlib import Path

import pytest
import tomli_w

from quorker.cli import main
from quorker_core.errors import InvalidInput
from quorker_sim import NotTested, run
from quorker_sim.oracles import schedules
from quorker_sim.scenario_files.replay_tokens import replay_line, token_of
from quorker_sim.scenario_files.scenario import load, parse, save
from tests.sim.cluster.files.test_deployments import file

pytestmark = pytest.mark.slow

SHOP = "tests.sim.deployment.scenario_shop:app"


@pytest.fixture(autouse=True)
def nothing_runs(tmp_path, monkeypatch):
    monkeypatch.setenv("SHOP_TRACES", str(tmp_path / "traces"))
    yield
    assert not (tmp_path / "traces").exists()


def enqueue(task, *args, **keys):
    return {"kind": "enqueue", "task": task, "args": list(args), **keys}


def failing(task, **keys):
    return {"at": "0s", "kind": "failing-task", "task": task, **keys}


def crashing(task, *args, **keys):
    return {"at": "0s", "kind": "crashing-task", "task": task, "args": list(args), **keys}


def shop(*lines, **cluster):
    return run(file(*lines, app=SHOP, **cluster)).check()


def jobs_of(result, task):
    return [job for job in result.jobs() if job["task"] == task]


def ends(result, task):
    return [(job["state"], job["runs"]) for job in jobs_of(result, task)]


def gaps_ms(starts):
    return [round(later - earlier, -2) for earlier, later in pairwise(sorted(starts))]


# ---------------------------------------------------------------------- an engineer's questions


def test_schedule_fires_once_for_the_slots_that_an_outage_has_missed():
    result = shop(
        {"kind": "power-cut", "at": "5s", "for": "130s"}, clock="2030-01-01T08:59:58Z", until="140s"
    )
    assert ends(result, "report") == [("Succeeded", 1)] * 2
    assert "The schedule report makes no job for 09:01:00, because the schedule fired late" in result.tell()
    assert "is made by the schedule report for 09:02:00." in result.tell()


def test_slot_fires_once_if_the_leader_dies_at_the_tick_and_the_next_one_is_behind():
    result = shop(
        {"kind": "wrong-clock", "member": [2, 3], "by": "-5s"},
        {"kind": "kill", "at": "2003ms", "target": "leader"},
        clock="2030-01-01T08:59:58Z",
        until="10s",
    )
    assert ends(result, "report") == [("Succeeded", 1)]


def test_oracle_of_schedules_notices_a_slot_that_the_cron_expression_lacks(monkeypatch):
    real = schedules.ScheduleChecks._judge
    monkeypatch.setattr(schedules.ScheduleChecks, "_judge", lambda *a: real(*a[:3], a[3] - 1000, a[4]))
    result = run(file(app=SHOP, clock="2030-01-01T08:59:58Z", until="3s"))
    assert result.violation.oracle == schedules.REAL


def test_outage_of_a_service_uses_up_the_retries_of_the_early_jobs():
    result = shop(enqueue("pay", "$n", every="10s", times=3), failing("pay", for_="70s"))
    assert ends(result, "pay") == [("Failed", 6), ("Succeeded", 6), ("Succeeded", 6)]
    assert gaps_ms(jobs_of(result, "pay")[0]["starts_ms"]) == [2000, 4000, 8000, 16000, 32000]


def test_kill_spends_no_retry():
    result = shop(
        enqueue("remind", "anna", work="2s"),
        failing("remind", for_="1200ms"),
        {"kind": "kill", "at": "2s", "target": "holder", "for": "1s"},
        failing("remind", at="4s"),
        lease="5s",
    )
    assert ends(result, "remind") == [("Failed", 4)]
    story = result.tell()
    assert "with ConnectionError, and retry 1 is due in 500 ms" in story
    assert "with ConnectionError, and retry 2 is due in 1 s" in story
    assert "with ConnectionError, and has no retry left" in story


def test_concurrency_limit_holds_while_a_worker_is_cut_off():
    result = shop(
        enqueue("call_partner", "$n", every="10ms", times=3),
        {"kind": "partition", "at": "2s", "target": "holder", "for": "8s"},
        workers=2,
        lease="5s",
        work={"call_partner": "7s"},
    )
    leases = result.leases()
    assert (
        max(sum(each["from_ms"] <= one["from_ms"] < each["to_ms"] for each in leases) for one in leases) == 2
    )
    assert "waiting for its concurrency limit (2 at a time)" in result.tell()


def test_rate_limit_has_no_burst_after_a_failover():
    result = shop(
        enqueue("mail", "$n", every="10ms", times=12), {"kind": "kill", "at": "2s", "target": "leader"}
    )
    assert min(gaps_ms(job["starts_ms"][0] for job in jobs_of(result, "mail"))) == 200
    assert ends(result, "mail") == [("Succeeded", 1)] * 12


def test_story_waits_for_a_slow_rate_limit():
    result = shop(enqueue("notify", "$n", using={"rate": "1/70s"}, every="10ms", times=2))
    assert ends(result, "notify") == [("Succeeded", 1)] * 2


def test_urgent_queue_passes_the_backlog_of_a_lost_zone():
    result = shop(
        enqueue("notify", "$n", every="10ms", times=8),
        {"kind": "kill", "at": "500ms", "zone": "b"},
        enqueue("alert", at="1500ms"),
        workers=2,
        slots=1,
        zones=["a", "b", "c"],
        work={"notify": "1s"},
    )
    assert jobs_of(result, "alert")[0]["starts_ms"][0] < 2100 < jobs_of(result, "notify")[-1]["starts_ms"][0]


def test_async_poison_job_is_quarantined_and_its_neighbour_runs_again():
    result = shop(
        enqueue("resize", "small.png", work="2s"),
        enqueue("resize", "huge.png", at="1100ms"),
        crashing("resize", "huge.png", delay="500ms"),
        lease="5s",
        max_lost=3,
    )
    (small, small_runs), huge = ends(result, "resize")
    assert huge == ("Quarantined", 3)
    assert (small, small_runs > 1) == ("Succeeded", True)
    assert "Worker 1 is crashed by job B" in result.tell()


def test_sync_poison_job_spends_its_retries_and_hurts_no_neighbour():
    result = shop(
        enqueue("convert", "small.png", work="2s"),
        enqueue("convert", "huge.png"),
        crashing("convert", "huge.png"),
    )
    assert ends(result, "convert") == [("Succeeded", 1), ("Failed", 2)]
    assert "with WorkerProcessDied" in result.tell()


def test_repeated_enqueue_makes_a_second_job_only_without_a_unique_key():
    key = {"unique": "order {order}", "unique_for": "1h"}
    result = shop(
        {"kind": "write", "at": "0s"},  # opens the session of the client
        {"kind": "stalled-disk", "at": "900ms", "member": 1, "for": "3s"},
        enqueue("pay", 1),
        enqueue("pay", 2, using=key),
        enqueue("pay", 1, at="6s"),
        enqueue("pay", 2, at="6s", using=key),
        members=1,
    )
    story = result.tell()
    assert len(jobs_of(result, "pay")) == 3
    assert "2 with an unknown outcome" in story  # after the App's `enqueue_timeout`
    assert "Job B has the unique key of pay(2), so that call makes no job" in story


def test_ordered_key_keeps_its_order_over_a_deploy_and_a_power_cut():
    result = shop(
        enqueue("book", "anna", "$n", every="100ms", times=3),
        {"kind": "sigterm", "at": "1500ms", "target": "holder", "for": "1s"},
        {"kind": "power-cut", "at": "3s", "for": "1s"},
        workers=2,
        shutdown_timeout="100ms",
        work={"book": "1s"},
    )
    assert all(one["ended_ms"] <= other["starts_ms"][0] for one, other in pairwise(jobs_of(result, "book")))
    assert "waiting for its ordered key (job A)" in result.tell()


# ---------------------------------------------------------------------- declarations


def test_story_names_what_it_skips():
    story = shop(enqueue("ship", {"weight": 3})).tell()
    assert "It skips the filters of the App: Audit and OfOneTask." in story
    assert "It skips the durable steps, waits and deadlines of ship." in story
    assert "quorker:" not in story


def test_retry_knows_the_bases_of_an_error():
    result = shop(enqueue("pay", 1), failing("pay", error="tests.sim.deployment.scenario_shop.CardDeclined"))
    assert ends(result, "pay") == [("Failed", 1)]
    assert "CardDeclined, which its `Retry` excludes" in result.tell()


def test_fault_of_a_task_that_strikes_no_attempt_is_not_tested():
    with pytest.raises(NotTested, match="failing-task at 0s had no effect: no attempt of its task"):
        shop(enqueue("notify", 1), failing("notify", args=[2]))


def test_timeout_stops_the_work():
    result = shop(enqueue("notify", 1, work="5s", using={"timeout": "1s", "retry": {"max": 0}}))
    assert "fails on worker 1 with JobTimeout" in result.tell()


def test_debounced_calls_make_one_job():
    result = shop(enqueue("index", "home", "$n", every="300ms", times=3))
    assert [job["starts_ms"][0] // 100 for job in jobs_of(result, "index")] == [26]
    assert jobs_of(result, "index")[0]["wait_ms"] < 10, "the last call says when the job is due"


def test_story_says_why_a_job_is_deleted():
    down = {"at": "0s", "kind": "kill", "target": "workers", "for": "3s"}
    story = shop(enqueue("notify", 1, using={"expires": "1s"}), down).tell()
    assert "Job A ends in the state Deleted (expired: not started in time)." in story


@pytest.mark.parametrize(
    ("lines", "cluster", "ending"),
    [
        (
            [enqueue("notify", 1, using={"retry": {"delays": ["1h"]}}), failing("notify")],
            {},
            "The story ends before the next retry of job A",
        ),
        (
            [enqueue("book", "anna", "$n", every="1ms", times=2), failing("book")],
            {},
            "job B waits for job A, which has its ordered key and is Failed",
        ),
        (
            [enqueue("notify", "$n", using={"rate": "1/h"}, every="1ms", times=3, work="30m")],
            {"until": "2s"},
            "2000 ms  The story ends, as `until` says.",
        ),
        (
            [
                enqueue("book", "anna", "$n", using={"retry": {"delays": ["1h"]}}, every="1ms", times=2),
                failing("book"),
            ],
            {},
            "The story ends before the next retry of job A",
        ),
        ([enqueue("notify", 1)], {"workers": 1, "embedded": True}, "set `until` to follow the schedules"),
    ],
)
def test_story_says_what_it_does_not_wait_for(lines, cluster, ending):
    assert ending in shop(*lines, **cluster).tell()


def test_task_also_fails_on_a_worker_that_joins_later():
    lines = enqueue("book", "anna", 1, at="3s"), {"kind": "kill", "worker": 1}, {"kind": "add-worker"}
    assert ends(shop(*lines, failing("book")), "book") == [("Failed", 1)]


def test_built_in_task_can_fail_too():
    result = run(file({"kind": "enqueue"}, {"kind": "failing-task", "at": "0s"}, until="2s")).check()
    assert "Job A fails on worker 1 with ConnectionError, and retry 1 is due" in result.tell()


# ---------------------------------------------------------------------- the user's code and files


def project(folder, code, *lines, **cluster):
    folder.mkdir(exist_ok=True)
    (folder / "own_tasks.py").write_text(f"from quorker import App, Retry\napp = App('own')\n{code}\n")
    path = folder / "own.toml"
    path.write_text(tomli_w.dumps(file(*lines, app="own_tasks:app", **cluster)))
    return path


def with_options(options):
    return f"@app.task({options})\ndef work(): ..."


@pytest.mark.parametrize(
    "code",
    [
        "import socket; socket.create_connection({address})",
        "open({path}, 'w')",
        "import subprocess, sys; subprocess.run([sys.executable, '-c', ''])",
        with_options("unique=lambda: open({path}, 'w').name"),
        with_options("tenant=lambda: __import__('socket').create_connection({address})"),
        with_options("retry=Retry(delays=lambda n: open({path}, 'w').fileno())"),
    ],
)
def test_guard_stops_the_import_and_the_functions_for_keys_tenants_and_delays(code, tmp_path):
    with socket.create_server(("127.0.0.1", 0)) as server:
        code = code.format(address=server.getsockname(), path=repr(str(tmp_path / "traces")))
        with pytest.raises(
            InvalidInput, match=r"would (reach the|change the|start a) real .*own_tasks.py, line 3"
        ):
            run(project(tmp_path, code, enqueue("work"), failing("work")))
        server.setblocking(False)
        with pytest.raises(BlockingIOError):
            server.accept()


def test_arguments_get_the_annotated_types_before_keys_and_faults_use_them(tmp_path):
    code = """
import dataclasses, datetime
@dataclasses.dataclass
class Order:
    id: int
    shop: str = "main"
@app.task(unique="order {order.id}", retry=Retry(max=0))
def work(order: Order, day: datetime.date): ...
"""
    day = date(2030, 1, 1)
    lines = [enqueue("work", {"id": each}, day, at=f"{each}s") for each in (1, 2)]
    result = run(project(tmp_path, code, *lines, failing("work", args=[{"id": 2}, day]))).check()
    assert ends(result, "work") == [("Succeeded", 1), ("Failed", 1)]


def test_functions_get_the_simulated_clock_and_random_numbers(tmp_path):
    code = "import datetime, random\n" + with_options(
        "unique=lambda: f'{datetime.datetime.now(datetime.UTC):%Y %S}', unique_for='1h', "
        "retry=Retry(max=1, delays=lambda n: random.random())"
    )
    path = project(tmp_path, code, enqueue("work", every="600ms", times=3), failing("work"))
    first, second = (run(path).check() for _ in range(2))
    assert len(first.jobs()) == 2
    assert first.jobs() == second.jobs()


def test_folder_for_large_values_and_the_outbox_are_not_used(tmp_path):
    pytest.importorskip("fsspec")
    code = f"app = App('own', large_values={str(tmp_path / 'traces')!r}, payload_bytes_max=100)\n"
    code += "app.outboxes.append(object())\n@app.task\ndef work(text): ..."
    run(project(tmp_path, code, enqueue("work", "short"))).check()
    with pytest.raises(InvalidInput, match="does not use the folder for large values"):
        run(project(tmp_path, code, enqueue("work", 200 * "x")))


def test_failures_do_not_reach_sentry(tmp_path):
    sentry_sdk = pytest.importorskip("sentry_sdk")
    code = """
import sentry_sdk
events = []
sentry_sdk.init("http://key@localhost/1", before_send=lambda event, _: events.append(event), default_integrations=False)
"""
    client = sentry_sdk.get_global_scope().client
    try:
        run(
            project(tmp_path, code + with_options("retry=Retry(max=0)"), enqueue("work"), failing("work"))
        ).check()
        assert sys.modules["own_tasks"].events == []
        assert sentry_sdk.is_initialized()
    finally:
        sentry_sdk.get_client().close()
        sentry_sdk.get_global_scope().set_client(client)


def test_app_is_found_beside_its_file_and_is_imported_again_after_a_change(tmp_path):
    before = [*sys.path]
    for folder, retries in (("one", 0), ("other", 1), ("other", 10)):
        code = with_options(f"retry=Retry(max={retries}, base=0)")
        assert ends(run(project(tmp_path / folder, code, enqueue("work"), failing("work"))), "work") == [
            ("Failed", 1 + retries)
        ]
    assert sys.path == before


def test_saved_run_finds_its_app_until_it_is_moved(tmp_path):
    path = project(tmp_path / "project", with_options(""), enqueue("work"))
    (deeper := tmp_path / "a" / "b").mkdir(parents=True)
    save(load(path), tmp_path / "saved.toml")
    assert run(tmp_path / "saved.toml").report.digest == run(path).report.digest
    with pytest.raises(InvalidInput, match=r"no module 'own_tasks'.*keep the file beside the App"):
        run(Path(shutil.move(tmp_path / "saved.toml", deeper)))


def test_token_imports_no_app_unless_the_command_names_it(capsys):
    case = parse(file(enqueue("notify", 1), app=SHOP)).case
    assert main(["sim", "replay", token_of(case)]) == 2
    assert f"add --simulation {SHOP}" in capsys.readouterr().err
    assert replay_line(case).endswith(f" --simulation {SHOP}")
    assert main(["sim", "replay", token_of(case), "--simulation", SHOP]) == 0


def test_token_imports_from_no_folder_that_the_command_does_not_name(tmp_path, monkeypatch, capsys):
    monkeypatch.chdir(tmp_path)
    case = load(project(tmp_path / "of strangers", with_options(""), enqueue("work"))).case
    assert main(["sim", "replay", token_of(case), "--simulation", "own_tasks:app"]) == 2
    option = "--simulation 'of strangers/own_tasks:app'"
    assert f"add {option}" in capsys.readouterr().err
    assert replay_line(case).endswith(option)
    assert main(["sim", "replay", token_of(case), "--simulation", "of strangers/own_tasks:app"]) == 0


def test_name_of_an_error_imports_nothing(tmp_path, monkeypatch, capsys):
    (tmp_path / "of_a_stranger.py").write_text("class Error(Exception): ...")
    monkeypatch.syspath_prepend(tmp_path)
    case = parse(file({"kind": "failing-task", "at": "0s", "error": "of_a_stranger.Error"})).case
    assert main(["sim", "replay", token_of(case)]) == 2
    assert "one of a module that the App imports" in capsys.readouterr().err
    assert "of_a_stranger" not in sys.modules


@pytest.mark.parametrize(
    ("code", "error"),
    [
        ("1 / 0", "its import raises ZeroDivisionError"),
        ("import missing_library", "it needs 'missing_library'"),
        ("app = 7", "is a int, not an App"),
        (with_options("unique=lambda: 1 / 0"), "ops[0]: the unique key of this call cannot be made"),
        (with_options("retry=Retry(delays=lambda n: misspelt)"), "raises NameError"),
    ],
)
def test_mistake_in_the_app_is_no_fault_of_quorker(code, error, tmp_path):
    with pytest.raises(InvalidInput, match=re.escape(error)):
        run(project(tmp_path, code, enqueue("work"), failing("work")))


@pytest.mark.parametrize(
    ("line", "cluster", "error"),
    [
        (enqueue("pays", 1), {}, "has no task 'pays'; did you mean 'pay'?"),
        (enqueue("pay", 1), {"work": {"mial": "1s"}}, "cluster.work: " + SHOP + " has no task 'mial'"),
        (enqueue("pay", 1), {"work": "1s"}, "must give the time for each task"),
        (failing("pays"), {}, "plan[0].task: " + SHOP + " has no task 'pays'"),
        ({"kind": "enqueue"}, {}, "'task' is missing"),
        (enqueue("pay"), {}, "missing a required argument: 'order'"),
        (enqueue("pay") | {"args": 7}, {}, "must be a list of arguments"),
        (crashing("pay", 1, 2), {}, "too many positional arguments"),
        (enqueue("pay", 1, using={"uniqe": "a"}), {}, "uniqe"),
        (enqueue("pay", 1, using={"retry": {"most": 1}}), {}, "unexpected keyword argument 'most'"),
        (enqueue("pay", 1, using={"queue": "other"}), {}, "no worker would take jobs from the queue 'other'"),
        (enqueue("pay", 1, using={"enqueue_on_commit": True}), {}, "use Simulation(app)"),
        (enqueue("pay", 1, delay="1s", using={"delay": 1}), {}, "leave one out"),
        (failing("pay", error="Timeout"), {}, "'Timeout' is no exception class"),
        (failing("pay", member=1), {}, "strikes workers"),
        (enqueue("pay", 1), {"until": "1s"}, "is not before `until`"),
        (enqueue("pay", 1), {"clock": "09:00"}, "must be a time with a zone"),
        (enqueue("pay", 1), {"app": "tasks.py"}, "must be MODULE:NAME"),
        (enqueue("pay", 1), {"app": "no_such_tasks:app"}, "no module 'no_such_tasks'"),
        (enqueue("pay", 1), {"app": None}, "needs an App"),
        (enqueue("pay", 1), {"real_code": ["pay"]}, "unknown key 'real_code'"),
    ],
)
def test_bad_file_is_refused(line, cluster, error):
    given = {key: value for key, value in {"app": SHOP, **cluster}.items() if value}
    with pytest.raises(InvalidInput, match=re.escape(error)):
        run(file(line, **given))
