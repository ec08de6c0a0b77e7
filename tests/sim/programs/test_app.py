"""A user's App runs on simulated real members, with tasks of every kind."""

import asyncio
import re
import sqlite3
import threading
import time
from contextlib import closing
from dataclasses import replace
from datetime import UTC, datetime, timedelta

import pytest
import trio

from quorker import App, Retry, current_job
from quorker_core.errors import InvalidInput
from quorker_sim import CustomFault, ExactlyOnce, Simulation, Workload
from quorker_sim.cases.subjects import CustomStep
from quorker_sim.world.units import MS
from tests.support.changed_cases import changed

pytestmark = pytest.mark.slow

app = App("shop")
charges = []


@app.task
def charge(order):
    charges.append(order)
    time.sleep(0.5)


@app.task
def charge_once(order):
    with app.lock("till", ttl=5):
        if order not in charges:
            charges.append(order)
        time.sleep(0.5)
    return current_job.id


@app.task(runs_in="asyncio")
async def fan_out(order):
    await asyncio.gather(asyncio.sleep(0.3), asyncio.to_thread(time.sleep, 0.3))
    await charge_once.aenqueue(order)
    return time.time()


@app.task(runs_in="trio")
async def nap(order):
    await trio.sleep(0.1)
    return order


class Orders(Workload):
    requests = 4
    task = charge_once

    def setup(self, client):
        charges.clear()

    def request(self, client, draw):
        yield client.call(type(self).task.enqueue, draw.below(1_000_000))


class CarelessOrders(Orders):
    task = charge


class KillWorkers(CustomFault):
    def strike(self, draw):
        yield self.cluster.inject("client-crash", 1, ms=200) & self.cluster.inject("client-crash", 2, ms=200)


charged_once = ExactlyOnce(written=lambda call: call.request[1], found=lambda cluster: charges)


def with_steps(simulation, *steps):
    case = simulation.case(0)
    custom = tuple(CustomStep(at_ms * MS, name) for at_ms, name in steps)
    return simulation.run(
        changed(case, jobs=replace(case.subject.jobs, colocated=0), chaos_ns=1_500 * MS, custom=custom)
    )


def test_task_that_is_not_idempotent_is_found_and_its_fix_passes():
    careless = Simulation(app, CarelessOrders, KillWorkers, charged_once, faults=[])
    run = with_steps(careless, (1_000, "CarelessOrders"), (1_300, "KillWorkers"))
    assert "was written 2 times" in str(run.violation)
    story = run.outline()
    assert "charge.enqueue(" in story
    assert len(re.findall(r"starts \S*charge as job", story)) == 2
    careful = Simulation(app, Orders, KillWorkers, charged_once, faults=[])
    with_steps(careful, (1_000, "Orders"), (1_300, "KillWorkers")).check()
    assert len(charges) == 1


def test_recorded_events_show_the_contents_of_messages():
    careless = Simulation(app, CarelessOrders, KillWorkers, charged_once, faults=[])
    run = with_steps(careless, (1_000, "CarelessOrders"), (1_300, "KillWorkers"))
    told = "\n".join(event.text for event in run.story.events)
    for expected in (
        r"-> n\d RequestVote of term \d+: vote for me",
        r"<- n\d AppendEntries of term \d+: entries \d+ \(\d+: session \d+: EnqueueJobs? \d+",
        r"<- c\d request: session \d+: EnqueueJobs? \d+",
        r"<- n\d opened: session \d+",
        r"<- n\d reply: done to \d+ of session \d+",
        r"<- n\d notice: job \w+ is yours with token \d+",
    ):
        assert re.search(expected, told), expected
    assert not re.search("unreadable|in a frame of kind|differs from the first run", told)
    assert re.search(r"<- n\d notice: job \w+ is yours", run.explain())


def test_tasks_and_callers_of_every_kind_run_in_virtual_time_deterministically():
    async def order_and_wait(order):
        return await (await nap.aenqueue(order)).aresult(5)

    class Mixed(Orders):
        def request(self, client, draw):
            enqueued = yield client.call(fan_out.enqueue, draw.below(1_000))
            if enqueued.ok:
                yield client.call(enqueued.value.result, timeout_ms=10_000)
            yield client.call(order_and_wait, 7, timeout_ms=10_000)

    run = with_steps(Simulation(app, Mixed, faults=[]), (1_000, "Mixed")).check()
    _, ended_at, napped = (call.value for call in run.history)
    assert (round(ended_at, -3), napped, len(charges)) == (1_700_000_000, 7, 1)
    under_faults = Simulation(app, Mixed)
    for seed in (1, 2):
        assert "differs from the first run" not in under_faults.run(seed).check().outline()
    assert not app.is_connected


def test_error_of_a_caller_ends_the_run():
    class Broken(Orders):
        def request(self, client, draw):
            yield client.call(lambda: 1 / 0)

    run = with_steps(Simulation(app, Broken, faults=[]), (1_000, "Broken"))
    assert "ZeroDivisionError" in str(run.violation)


def test_message_filter_fault_is_refused_in_the_simulation_of_an_app():
    with pytest.raises(InvalidInput, match="TCP cannot lose one kind of message"):
        Simulation(app, Orders, faults=["filter"]).case(0)


IN_MEMBER = pytest.mark.parametrize("colocated", [0, 1])


def run_script(app, script, colocated=0, clients=1, **options):
    class Script(Workload):
        def request(self, client, draw):
            yield from script(self.cluster, client)

    simulation = Simulation(app, Script, faults=[], **options)
    case = simulation.case(0)
    jobs = replace(case.subject.jobs, clients=clients, colocated=colocated)
    return simulation.run(changed(case, jobs=jobs, custom=(CustomStep(100 * MS, "Script"),)))


@IN_MEMBER
@pytest.mark.parametrize("error", [AssertionError, NameError, AttributeError, pytest.fail.Exception])
def test_blunder_of_one_attempt_fails_the_run_unless_it_is_expected(colocated, error):
    app = App("shop")

    @app.task(retry=Retry(2))
    def stumble():
        if current_job.attempt == 1:
            raise error("stumbles")

    def script(cluster, client):
        yield client.call(stumble.enqueue)

    violation = run_script(app, script, colocated).violation
    assert "stumbles" in violation.detail
    assert "before any fault" not in violation.detail  # No fault would excuse it.
    run_script(app, script, colocated, expected_errors=[error]).check()


@IN_MEMBER
@pytest.mark.parametrize("name", ["in_thread", "on_trio"])
def test_job_that_runs_out_of_time_without_faults_must_be_expected(colocated, name):
    app = App("shop")

    @app.task(timeout=1, retry=Retry(1))
    def in_thread():
        time.sleep(5)

    @app.task(timeout=1, retry=Retry(1), runs_in="trio")
    async def on_trio():
        await trio.sleep(5)

    def script(cluster, client):
        yield client.call({"in_thread": in_thread, "on_trio": on_trio}[name].enqueue)

    assert re.search(
        f"before any fault.*TimeoutError.*{name}", str(run_script(app, script, colocated).violation)
    )
    run_script(app, script, colocated, expected_errors=[TimeoutError]).check()


@IN_MEMBER
def test_all_clients_share_the_large_values_and_leave_the_real_folder_alone(colocated, tmp_path):
    app, results = App("shop", large_values=tmp_path / "values"), []

    @app.task
    def double(text):
        time.sleep(0.1)
        return text * 2

    def enqueue():
        jobs = [double.enqueue("x" * 10**6) for _ in range(6)]
        results.extend(len(job.result()) for job in jobs)

    def script(cluster, client):
        yield client.call(enqueue, timeout_ms=5_000)

    assert not run_script(app, script, colocated, clients=2).check().repeated().violation
    assert results == [2 * 10**6] * 12
    assert not (tmp_path / "values").exists()


def test_failed_test_in_a_thread_is_a_violation():
    def script(cluster, client):
        yield client.call(lambda: threading.Thread(target=pytest.fail, args=["charged twice"]).start())

    assert "charged twice" in str(run_script(App("shop"), script).violation)


@IN_MEMBER
def test_task_finds_what_a_hook_has_opened_and_reads_the_simulated_date(colocated):
    app, opened, lateness = App("shop"), [], []
    app.on_process_start(lambda: opened.append(lateness.append))

    @app.task
    def remind(due):
        opened[0](datetime.now(UTC).timestamp() - due)

    def enqueue():
        due = datetime.now(UTC) + timedelta(hours=1)
        remind.using(at=due).enqueue(due.timestamp())

    def script(cluster, client):
        yield client.call(enqueue)

    run_script(app, script, colocated).check()
    (seconds,) = lateness
    assert 0 <= seconds < 5


@pytest.mark.parametrize(
    ("fault", "expected"),
    [
        ("pause", ["start", "begins", "ends"]),
        ("crash", ["start", "begins", "start", "begins", "ends"]),
        ("stop", ["start", "begins", "stop", "start", "begins", "ends"]),
    ],
)
def test_worker_inside_a_member_shares_its_fate(fault, expected):
    app, events, times = App("shop"), [], []
    app.on_worker_start(lambda: events.append("start"))
    app.on_worker_stop(lambda: events.append("stop"))

    @app.task(runs_in="asyncio")
    async def work():
        events.append("begins")
        times.append(time.time())
        await asyncio.sleep(0.6)
        events.append("ends")
        times.append(time.time())

    def script(cluster, client):
        yield client.call(work.enqueue)
        yield cluster.sleep(200)
        yield cluster.inject(fault, 1, ms=700)

    run_script(app, script, colocated=1).check()
    assert events == expected
    assert times[-1] - times[0] > 0.85


@IN_MEMBER
def test_clients_share_one_copy_of_a_database(colocated, tmp_path):
    def add():
        with closing(sqlite3.connect(tmp_path / "shop.db")) as db, db:
            db.execute("create table if not exists sale (id)")
            db.execute("insert into sale values (1)")
            return db.execute("select count(*) from sale").fetchone()[0]

    def script(cluster, _):
        for client in cluster.clients:
            yield client.call(add)
        yield cluster.inject("client-crash", 1, ms=100)
        yield cluster.sleep(2_000)
        yield cluster.clients[0].call(add)

    run = run_script(App("shop"), script, colocated, clients=2).check()
    assert ([call.value for call in run.history], [*tmp_path.iterdir()]) == ([1, 2, 3], [])


def test_function_for_another_event_loop_gets_a_remedy_that_an_app_can_follow():
    class Sleeps(Workload):
        def request(self, client, draw):
            yield client.call(trio.sleep, 0.1)

    detail = Simulation(app, Sleeps, faults=[]).run(0).violation.detail
    assert "must be sync or use asyncio" in detail
    assert "Programs" not in detail
