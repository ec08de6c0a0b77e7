"""Real processes come to the conclusions of the simulator, for a file with `[cluster]`."""

import math
import re
from pathlib import Path

import pytest
import tomli_w
import trio
from trio.testing import wait_all_tasks_blocked

from quorker.demo.ledger import Execution
from quorker_core.jobs.queries.rows import BlockerRow
from quorker_jepsen_like.real.clients import CallLog
from quorker_jepsen_like.real.deployments.conclusions import (
    Conclusions,
    Tolerance,
    compare,
    conclusions_of,
    findings,
)
from quorker_jepsen_like.real.deployments.run import run_deployment
from quorker_jepsen_like.real.deployments.stalls import StallWatch
from quorker_jepsen_like.real.deployments.waiting_jobs import WaitingJob
from quorker_jepsen_like.real.run import main
from quorker_jepsen_like.real.story import story_of
from quorker_jepsen_like.report import HeldLease, Injected, Observations
from quorker_sim import run
from quorker_sim.scenario_files.scenario import load, parse
from quorker_sim.stories.calls import CallRecord
from quorker_sim.world.process_ids import client_id
from tests.jepsen_like.drawn_deployments import FORMER_FAULTS, generated, is_noticed
from tests.sim.cluster.files.test_deployments import file
from tests.sim.deployment.test_apps_in_scenarios import crashing, enqueue, failing
from tests.sim.deployment.test_deploys import NEW, OLD
from tests.sim.deployment.test_runs import at

DRAWN_APP = "tests.sim.deployment.drawn_app:app"
LEASES = [HeldLease("job A", 1, 1, 2), HeldLease("job A", 2, 10, 18)]
PREDICTED = Conclusions(acknowledged=5, starts=1, outage=1, leases=LEASES, end=20, states={"Succeeded": 1})
SHOWN_BY = dict(
    zip(FORMER_FAULTS, ("killed-worker", "dead-member-is-replaced", "deploy-during-jobs"), strict=True)
)


@pytest.mark.parametrize(
    ("changes", "differing"),
    [
        ({"outage": 2.4, "leases": [LEASES[0], HeldLease("job A", 1, 7, 15)]}, []),
        ({"acknowledged": 4, "starts": 2}, ["Calls acknowledged", "Starts of processes"]),
        ({"outage": math.inf}, ["Longest outage"]),
        ({"leases": [LEASES[0], HeldLease("job A", 2, 3, 18)]}, ["Leases begin at"]),
        ({"states": {"Quarantined": 1}}, ["Final states of the jobs"]),
        ({"states": None}, []),
        ({"end": 18}, ["Leases end at"]),
        ({"leases": LEASES[:1]}, ["Runs of each job, fetch and lock", "Leases begin at", "Leases end at"]),
    ],
)
def test_counts_must_be_equal_and_times_within_the_tolerance(changes, differing):
    rows = findings(PREDICTED, PREDICTED._replace(**changes), Tolerance.of(parse(file()).case))
    assert [row.name for row in rows if not row.agrees] == differing


@pytest.mark.trio
async def test_real_story_says_that_it_leaves_jobs_out_and_names_the_others_among_all():
    runs = [Execution(f"{number:02}", number, 1, 1, 0, 0, "") for number in range(1, 29)]
    runs.append(runs[-1]._replace(fence=29))
    note, *lines = story_of(Observations(), CallLog(), runs)
    assert "leaves out 27 jobs that began only once" in note
    assert [line.partition(" gets ")[2] for line in lines] == [
        "job B1 with token 28.",
        "job B1 with token 29.",
    ]


@pytest.mark.trio
async def test_real_story_names_the_client_in_a_fault_as_in_its_other_lines():
    seen = Observations(faults=[Injected("partition", [4], 0, 1, "", "client")])
    (line,) = story_of(seen, CallLog(), [], {"c4": "the client"}.get)
    assert line.endswith("Fault `partition` on the client, for 1.0 s.")


def test_read_ends_no_outage_of_writes():
    calls = [CallRecord(client_id(1), "write", "", 0), CallRecord(client_id(1), "read", "", 1, 2, "ok")]
    assert Conclusions.of(calls, 0, [], 1).outage == math.inf


@pytest.mark.slow
def test_late_first_start_is_named_although_it_is_within_the_tolerance():
    simulated = run(file({"kind": "enqueue"}, members=1))
    late = conclusions_of(simulated)._replace(leases=[HeldLease("job A", 1, 4, 4.1)], end=9)
    assert "differs by 3.0 s" in compare(simulated.scenario, simulated, late).words


@pytest.mark.trio
async def test_runner_notices_that_it_stood_still(mock_clock):
    stalls = StallWatch(record := CallLog())
    async with trio.open_nursery() as nursery:
        nursery.start_soon(stalls.run)
        for seconds in (0.2, 9.45, 0.2):
            await wait_all_tasks_blocked()
            mock_clock.jump(seconds)
        nursery.cancel_scope.cancel()
    assert stalls.longest == pytest.approx(9.4)
    assert [text for _, text in record.told] == [
        "The runner has stood still for 9.4 s, and with it all links."
    ]


@pytest.mark.slow
def test_stall_of_the_runner_is_named_but_excuses_no_difference():
    simulated = run(file({"kind": "enqueue"}, members=1))
    real = conclusions_of(simulated)._replace(starts=1, stall=9.4)
    comparison = compare(simulated.scenario, simulated, real)
    assert comparison.seed is None
    assert "the runner stood still for 9.4 s" in comparison.words


@pytest.mark.slow
def test_chance_may_decide_whether_a_task_crashes_a_worker():
    calls = (enqueue("pay", order, at="100ms") for order in (1, 2))
    cluster = {"app": DRAWN_APP, "members": 1, "workers": 2, "lease": "5s", "until": "1500ms"}
    table = file(*calls, crashing("pay", 1, worker=1), **cluster)
    simulated = run(table)
    others = (conclusions_of(run(table, seed)) for seed in range(1, 16))
    real = next(each for each in others if each.starts != conclusions_of(simulated).starts)
    assert compare(simulated.scenario, simulated, real).words.startswith("Chance decides here")


@pytest.mark.slow
@pytest.mark.parametrize(("until", "agrees"), [("6500ms", True), ("2s", False)])
def test_slot_between_the_two_ends_is_no_difference_unless_they_are_far_apart(until, agrees, monkeypatch):
    monkeypatch.setattr("quorker_jepsen_like.real.deployments.conclusions.OTHER_SEEDS", 0)
    lines = at(0.1, "offer"), at(1.5, "fetch", work="100ms", then="forget")
    cluster = {"members": 1, "fetch_lease": "6s", "app": DRAWN_APP, "clock": "2030-01-01T00:00:53Z"}
    simulated = run(file(*lines, **cluster))
    shorter = conclusions_of(run(file(*lines, until=until, **cluster)))
    assert conclusions_of(simulated).states != shorter.states
    assert (compare(simulated.scenario, simulated, shorter).seed == 0) == agrees


def test_deployment_is_not_squeezed(capsys):
    assert main(["killed-worker", "--seconds", "3"]) == 2
    assert "keeps its times" in capsys.readouterr().err


@pytest.mark.slow
@pytest.mark.parametrize("fault", FORMER_FAULTS)
def test_comparison_agrees_and_finds_a_former_fault_of_the_simulator(fault, tmp_path):
    lines, scenario = [], load(SHOWN_BY[fault])
    outcome = run_deployment(scenario, 0, lines.append, tmp_path)
    assert (outcome.wrong, outcome.comparison.seed is None) == ([], False), "\n".join(lines)
    (report,) = tmp_path.glob("*/report.html")
    assert outcome.comparison.words in report.read_text()
    assert report.with_name("leases.svg").exists() == bool(outcome.real.leases)
    assert is_noticed(fault, scenario, outcome.real)


@pytest.mark.slow
@pytest.mark.parametrize("number", range(3))
def test_generated_file_keeps_the_guarantees_and_the_counts_on_real_processes(number):
    """The campaign `deployments` also compares the times, which needs a quiet machine."""
    lines, table = [], generated(3)[number]
    outcome = run_deployment(parse(table), 0, lines.append)
    message = "\n".join([tomli_w.dumps(table), *lines])
    assert [each for each in outcome.wrong if not each.startswith("not tested")] == [], message
    assert outcome.comparison.seed is not None or all(row.agrees for row in outcome.comparison.rows[:3]), (
        message
    )


@pytest.mark.slow
def test_dead_worker_is_not_struck_as_the_holder():
    jobs = at(1, "enqueue", work="8s", every="100ms", times=2)
    kills = at(3, "kill", target="holder"), at(4, "kill", target="holder")
    real = run_deployment(parse(file(jobs, *kills, members=1, workers=2, slots=1, lease="5s")), 0, print).real
    assert len(real.leases) == 2
    assert all(lease.ended < lease.began + 8 for lease in real.leases)


@pytest.mark.slow
def test_final_states_of_real_jobs_are_compared():
    lines = at(1, "enqueue"), at(1.5, "enqueue", work="8s"), at(3, "kill", worker=1)
    outcome = run_deployment(parse(file(*lines, members=1, lease="5s", max_lost=1)), 0, print)
    both = "1 Quarantined, 1 Succeeded"
    assert ("Final states of the jobs", both, both, True) in outcome.comparison.rows


@pytest.mark.slow
def test_real_jobs_that_have_expired_count_with_their_last_state():
    brief = {"retention": "100ms", "retry": {"max": 0}}
    lines = enqueue("pay", 1, using=brief), enqueue("mail", 1, using=brief), failing("mail")
    fetched = at(0.1, "offer"), at(1, "fetch", work="100ms")
    table = file(*lines, *fetched, members=1, app=DRAWN_APP, until="4s")
    both = "1 Failed, 2 Succeeded"
    rows = run_deployment(parse(table), 0, print).comparison.rows
    assert ("Final states of the jobs", both, both, True) in rows


@pytest.mark.slow
def test_real_run_waits_until_a_forgotten_fetch_is_requeued():
    lines = at(0.1, "offer"), at(1, "fetch", work="100ms", then="forget")
    assert run_deployment(parse(file(*lines, members=1, fetch_lease="6s")), 0, print).real.end >= 1 + 6


@pytest.mark.slow
def test_job_of_a_real_worker_ends_with_its_second_sigterm():
    signals = at(2, "sigterm", worker=1), at(3, "sigterm", worker=1)
    scenario = parse(file(at(1, "enqueue", work="8s"), *signals, members=1, lease="5s"))
    real = run_deployment(scenario, 0, print).real
    (lease,) = real.leases
    assert 3 <= lease.ended < real.end


@pytest.mark.slow
def test_call_waits_for_a_real_process_that_is_still_starting():
    slow_start = (
        at(1, "slow-disk", member=1, delay="400ms", for_="2s"),
        at(1.5, "kill", member=1, for_="500ms"),
    )
    scenario = parse(file(*slow_start, at(2.5, "lock", worker=1), members=1, embedded=True))
    assert run_deployment(scenario, 0, print).real.acknowledged == 1


@pytest.mark.slow
@pytest.mark.parametrize(
    ("kind", "order"),
    [
        ("freeze", ["2 gets", "1 gets", "1 is done with", "2 gives up"]),
        ("partition", ["2 gets", "2 gives up", "1 gets", "1 is done with"]),
        ("kill", ["2 gets", "1 gets", "1 is done with"]),
    ],
)
def test_lock_shares_the_fate_of_its_process(kind, order):
    locks = at(0.1, "lock", worker=2, work="11s"), at(2, "lock", worker=1, work="100ms", wait_for="30s")
    scenario = parse(file(*locks, at(1, kind, worker=2, for_="8s"), members=1, workers=2, lease="5s"))
    said = []
    assert run_deployment(scenario, 0, said.append).is_good
    assert re.findall(r"Worker (\d (?:gets|gives up|is done with)) lock", "\n".join(said)) == order


@pytest.mark.slow
@pytest.mark.parametrize("embedded", [False, True])
def test_real_processes_take_the_declarations_of_an_app_and_nothing_else(embedded, tmp_path, monkeypatch):
    shop = Path(__file__).parents[1] / "sim/deployment/scenario_shop.py"
    settings = "\nos.environ['QUORKER_SECRET_FILE'] = 'missing'\napp.outboxes.append(object())\n"
    (tmp_path / "shop_on_processes.py").write_text(shop.read_text() + settings)
    (tmp_path / "quorker.toml").write_text(
        '[worker]\nsecret_file = "missing"\n[node]\nsecret_file = "missing"'
    )
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("SHOP_TRACES", str(tmp_path / "traces"))
    monkeypatch.setenv("QUORKER_SECRET_FILE", "")
    table = file(
        enqueue("remind", "anna"),
        failing("remind"),
        enqueue("convert", "huge.png"),
        crashing("convert", "huge.png"),
        enqueue("ship", {"weight": 3}),
        enqueue("index", "home", "$n", every="100ms", times=2),
        enqueue("book", "anna", "$n", every="100ms", times=2),
        failing("book"),
        enqueue("notify", "$n", using={"rate": "1/2s"}, every="100ms", times=2),
        enqueue("pay", 1, using={"retry": {"delays": ["1h"]}}),
        failing("pay"),
        app="shop_on_processes:app",
        members=1,
        embedded=embedded,
        clock="2030-01-01T08:59:59.5Z",
    )
    lines = []
    outcome = run_deployment(parse(table), 0, lines.append)
    assert outcome.wrong == [], "\n".join(lines)
    assert outcome.real.states == {"Succeeded": 5, "Failed": 3, "Enqueued": 1, "Scheduled": 1}
    assert all(row.agrees for row in outcome.comparison.rows[:4]), "\n".join(lines)
    assert "  It skips the filters of the App: Audit and OfOneTask." in lines
    assert not (tmp_path / "traces").exists()


@pytest.mark.slow
def test_real_deploy_has_worker_processes_and_the_letters_of_the_simulated_story():
    table = file(
        enqueue("crawl", 1, at="0s"),  # It never starts.
        enqueue("book_sync", "ada", 1, work="7s", using={"batch": "b"}),
        enqueue("invoice", 1, at="1200ms", using={"after": "b"}, app=NEW),
        {"kind": "set-rule", "at": "1500ms", "tenant": "acme", "weight": 2},
        {"kind": "freeze", "at": "3s", "worker": 1},
        {"kind": "add-worker", "at": "3s", "app": OLD},
        {"kind": "add-worker", "at": "3s", "app": NEW},
        app=OLD,
        members=1,
        lease="5s",
        limits={"crawl": {"paused": True}},
    )
    lines = []
    outcome = run_deployment(parse(table), 0, lines.append)
    story = "\n".join(lines)
    assert outcome.wrong == [], story
    killed, second, last = outcome.real.leases
    assert [(each.what, each.worker) for each in (killed, second, last)] == [
        ("job B", 1),
        ("job B", 2),
        ("job C", 3),
    ]
    assert killed.ended < second.began, story
    assert "The worker process of job B is killed." in story


@pytest.mark.parametrize(("code", "expected"), [("retry", [2000, 1000]), ("postponed", [30_000, 30_000])])
def test_job_that_workers_keep_putting_off_shows_no_progress(code, expected):
    job = WaitingJob("id", "Scheduled", 0, {code: BlockerRow(code=code, until_wt=5000)})
    assert [job.due_ms(now_wt) for now_wt in (3000, 4000)] == expected
