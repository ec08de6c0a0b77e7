"""Steps, waits, children and branches of durable tasks."""

import asyncio
import threading
from contextlib import suppress
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from itertools import count

import pytest
import trio

from quorker import (
    NO_RETRY,
    App,
    Busy,
    Filter,
    InvalidInput,
    JobFailed,
    JobNotFound,
    JobPending,
    NotInJob,
    Retry,
    StepFailed,
    TaskGroup,
    Unknown,
    WaitTimeout,
    current_job,
)
from quorker.testing.memory_gateway import MemoryGateway

pytestmark = pytest.mark.slow

LOOPS = pytest.mark.parametrize("loop", ["asyncio", "trio"])


@dataclass
class Parcel:
    grams: int


def start_thread() -> threading.Thread:
    raise AssertionError("this step must not run")


def weigh_wrongly() -> Parcel:
    return "heavy"


def test_steps_before_and_after_a_sleep_each_run_once(app, store, note, calls):
    @app.task(durable=True)
    def flow():
        current_job.log("begun")
        first = note("a")
        current_job.sleep("1m")
        current_job.log("woken")
        return first + note("b")

    job = flow.enqueue()
    store.run(59)
    assert (job.state(), calls) == ("Awaiting", ["a"])
    store.run(2)
    assert (job.result(), calls) == ("ab", ["a", "b"])
    assert [step.place for step in job.steps()] == ["note#1", "sleep#1", "note#2"]
    assert [line.text for line in job.log().lines] == ["begun", "woken"]


def test_step_is_an_ordinary_call_outside_of_a_durable_job(note):
    assert note("a") == "a"
    with pytest.raises(NotInJob, match="durable=True"):
        current_job.sleep(1)


def test_step_that_changes_its_argument_does_not_change_the_callers_object(app, store):
    @app.step
    def weigh(parcels: list[Parcel]) -> Parcel:
        return parcels.pop()

    @app.task(durable=True)
    def flow():
        parcels = [Parcel(3)]
        return weigh(parcels).grams + len(parcels)

    assert flow.enqueue().result() == 4


def test_job_is_suspended_between_retries_of_a_step_and_the_step_id_stays_the_same(app, store, calls):
    @app.step(retry=Retry(max=2, delays=lambda number: 10 * number))
    def flaky():
        calls.append(current_job.step_id)
        raise KeyError("gone")

    @app.task(durable=True)
    def flow():
        try:
            flaky()
        except StepFailed as error:
            return error.failure.error_types[:2]

    job = flow.enqueue()
    store.run(29)
    assert (job.state(), len(calls)) == ("Awaiting", 2)
    store.run(2)
    assert job.result() == ["KeyError", "LookupError"]
    assert calls == calls[:1] * 3


@LOOPS
def test_step_fails_at_its_timeout(app, store, loop):
    @app.step(timeout=5, retry=NO_RETRY)
    async def hang():
        await (asyncio if loop == "asyncio" else trio).sleep(60)

    @app.task(durable=True, runs_in=loop)
    async def flow():
        await hang()

    with pytest.raises(JobFailed, match=r"hang#1 failed.*after 5"):
        flow.enqueue().result()


def test_signals_are_received_in_order_without_duplicates_or_values_of_the_wrong_type(app, store):
    @app.task(durable=True, unique="scale")
    def flow():
        weights = []
        with suppress(WaitTimeout):
            while True:
                weights.append(current_job.receive("a/b#1", Parcel, timeout=30).grams)
        return weights

    job = flow.enqueue()
    assert (app.find_job(unique="scale"), app.find_job(unique="other")) == (job, None)
    job.signal("a/b#1", Parcel(1), unique="first")
    store.drain()
    job.signal("a/b#1", Parcel(1), unique="first")
    job.signal("a/b#1", {"grams": 2})
    store.run(20)
    job.signal("a/b#1", None)  # It does not fit, and must not extend the timeout.
    store.run(11)
    assert job.state() == "Quarantined"
    job.requeue()
    assert job.result() == [1, 2]
    assert ["skipped" in line.text for line in job.log().lines] == [True]
    assert job.signal("a/b#1", Parcel(3)) is False


def test_durable_job_that_restarts_itself_keeps_its_unread_signals(app, store):
    @app.task(durable=True)
    def flow(seen):
        if current_job.wait_any("number", "stop") == "stop":
            return seen
        return current_job.restart([*seen, current_job.receive("number", int)])

    job = flow.enqueue([])
    for number in range(5):
        job.signal("number", number)
    job.signal("stop")
    assert job.result() == [0, 1, 2, 3, 4]
    assert len(job.steps()) == 1


def test_replays_do_not_enqueue_child_jobs_again_or_call_their_filters_again(app, store, calls):
    class Watch(Filter):
        def enqueued(self, call):
            calls.append(call.task)

    @app.task(filters=[Watch()], retry=NO_RETRY)
    def divide(number):
        return 12 // number

    @app.task(durable=True)
    def flow():
        one = divide.using(delay="2m", unique="one").enqueue(1)
        with pytest.raises(JobPending):
            one.result(timeout=5)
        with pytest.raises(JobNotFound):
            divide.using(after="unknown").enqueue(1)
        two, failed = app.results(app.enqueue_many(map(divide.call, [2, 0])), return_exceptions=True)
        with app.batch("rest") as batch:
            batch.add(divide.call(3))
        return one.result(), two, failed.error_type, batch.wait_ended().succeeded, batch.results()

    job = flow.enqueue()
    store.run("3m")
    assert job.result() == [12, 6, "ZeroDivisionError", 1, [4]]
    assert (len(store.jobs(task="divide")), len(calls)) == (4, 5)


def test_durable_job_can_signal_and_cancel_children_and_read_its_parents_result(app, store):
    @app.task(durable=True)
    def echo():
        return current_job.receive("say")

    @app.task(durable=True)
    def flow():
        silent, loud = echo.enqueue(), echo.enqueue()
        loud.signal("say", current_job.parent_result())
        return current_job.wait_any(silent, loud).result(), silent.cancel(), loud.cancel()

    parent = echo.enqueue()
    parent.signal("say", "hello")
    assert parent.then(flow).result() == ["hello", True, False]


def test_worker_with_one_slot_finishes_workflows_with_200_levels_or_1000_child_jobs(app, tmp_path):
    @app.task(durable=True, runs_in="trio")
    async def nest(depth):
        return depth and 1 + await (await nest.aenqueue(depth - 1)).aresult()

    @app.task(runs_in="trio")
    async def same(number):
        return number

    @app.task(durable=True, runs_in="trio")
    async def fan_out():
        return sum(await app.aresults(await app.aenqueue_many(map(same.call, range(1000)))))

    with app.node(tmp_path, workers=1):
        assert app.results([nest.enqueue(200), fan_out.enqueue()], 100) == [200, sum(range(1000))]


@LOOPS
def test_agather_runs_branches_concurrently_and_raises_the_error_of_the_first_failed_argument(
    app, store, loop, calls
):
    @app.step(retry=NO_RETRY)
    async def check(seconds):
        calls.append(seconds)
        assert seconds < 10, f"{seconds} is late"
        return seconds

    async def branch(seconds):
        await current_job.asleep(seconds)
        return await check(seconds)

    @app.task(durable=True, runs_in=loop)
    async def flow():
        assert await current_job.agather(branch(2), branch(1), check(0), current_job.agather()) == [
            2,
            1,
            0,
            [],
        ]
        await current_job.agather(branch(30), branch(20))

    job = flow.enqueue()
    store.run(33)
    with pytest.raises(JobFailed, match="30 is late"):
        job.result()
    assert calls == [0, 1, 2, 20, 30]


def test_sleeps_in_the_branches_of_gather_run_concurrently(app, store):
    until = store.now + timedelta(seconds=10)

    @app.task(durable=True)
    def flow():
        return current_job.gather(lambda: current_job.sleep(until=until), lambda: current_job.sleep(10))

    job = flow.enqueue()
    store.run(11)
    assert job.result() == [None, None]


def test_steps_with_keys_can_run_in_asyncio_gather(app, store, calls):
    @app.step
    async def fetch(region):
        calls.append(region)
        return region

    @app.task(durable=True, runs_in="asyncio")
    async def flow():
        found = await asyncio.gather(*[fetch.using(key=each)(each) for each in ("eu", "us")])
        await current_job.asleep(1)
        return found

    job = flow.enqueue()
    store.run(2)
    assert job.result() == calls == ["eu", "us"]


def test_large_argument_of_a_child_job_is_written_once_despite_replays(tmp_path):
    app = App("large", large_values=tmp_path, payload_bytes_max=1000)

    @app.task
    def double(text):
        return 2 * text

    @app.task(durable=True)
    def flow():
        return len(double.enqueue("x" * 2000).result())

    with app.testing():
        assert flow.enqueue().result() == 4000
    assert len([*tmp_path.glob("*/arguments=double/*")]) == 1


def test_durable_job_still_waits_if_it_catches_the_exception_that_suspends_it(app, store, note, calls):
    @app.task(durable=True)
    def flow():
        with suppress(BaseException):
            try:
                current_job.sleep(10)
            finally:
                current_job.log("left")
                note("after")

    job = flow.enqueue()
    store.drain()
    assert (job.state(), calls) == ("Awaiting", [])
    store.run(11)
    assert (job.state(), calls) == ("Succeeded", ["after"])
    assert [line.text for line in job.log().lines] == ["left"]


@pytest.mark.parametrize("trouble", [Busy("overloaded"), Unknown("no answer")])
def test_cluster_errors_never_reach_the_body_of_a_durable_job(app, store, note, monkeypatch, trouble):
    @app.task(durable=True, retry=NO_RETRY)
    def flow():
        with suppress(Exception):
            return note("a"), current_job.attempt

    def fail_once(gateway, request):
        monkeypatch.undo()
        raise trouble

    job = flow.enqueue()
    monkeypatch.setattr(MemoryGateway, "request_blocking", fail_once)
    store.run(40)
    assert job.result() == ["a", 1]


@pytest.mark.parametrize(
    ("mistake", "message"),
    [
        (lambda app: app.job(current_job.id).state(), "in a step"),
        (lambda app: app.lock("a", 5).__enter__(), "in a step"),
        (lambda app: app.step(lambda: current_job.sleep(1), retry=NO_RETRY)(), "out of the step"),
        (lambda app: app.step(asyncio.sleep)(1), "a sync body cannot call"),
        (lambda app: app.step(lambda value: 1)(object()), "cannot be an argument"),
        (lambda app: app.step(lambda: object())(), "the step did its work.*cannot be stored"),
        (lambda app: app.step(start_thread, retry=NO_RETRY)(), "can never be stored"),
        (lambda app: app.step(weigh_wrongly)(), "does not fit its type.*Correct the return annotation"),
        (lambda app: app.step(weigh_wrongly)(1), "step weigh_wrongly cannot be called like this"),
        (
            lambda app: app.step(lambda: 1, undo=lambda charge: 1)(),
            "one more named `result`",
        ),
        (lambda app: current_job.receive("a", threading.Thread), "no signal can be a Thread"),
        (lambda app: current_job.gather(trio.lowlevel.checkpoint), "functions"),
        (lambda app: current_job.gather(current_job.commit), "in a branch"),
        (lambda app: app.step(lambda job: 1)(app.job("1")), "pass job.id"),
        (lambda app: current_job.gather(1), "functions"),
        (lambda app: current_job.sleep(), "either"),
        (lambda app: current_job.receive("a", 60), "timeout=60"),
        (lambda app: app.job(current_job.id).result(), "which waits for it"),
        (lambda app: current_job.wait_any(), "wait_any takes"),
        (lambda app: current_job.restart(1), "cannot be called like this"),
    ],
)
def test_mistake_in_a_durable_task_fails_the_job_with_an_explanation(app, store, mistake, message):
    @app.task(durable=True, retry=NO_RETRY)
    def flow():
        mistake(app)

    with pytest.raises(JobFailed, match=message):
        flow.enqueue().result()


@pytest.mark.parametrize("options", [{"version": 2}, {"durable": True, "version": 0}, {"durable": "yes"}])
def test_invalid_options_of_a_durable_task_are_refused(app, options):
    with pytest.raises(InvalidInput, match=list(options)[-1]):
        app.task(**options)


def test_app_testing_detects_a_durable_task_that_is_not_deterministic(app, store, note):
    numbers = count()

    @app.task(durable=True)
    def flow():
        note(next(numbers))

    with pytest.raises(JobFailed, match="note#1 with other arguments"):
        flow.enqueue().result()


def test_hooks_see_a_wait_as_neither_success_nor_failure(app, store, calls):
    class Watch(Filter):
        def performed(self, attempt):
            calls.append((attempt.is_suspended, attempt.failure))

        def applied(self, change):
            calls.append(change.state)

    @app.around_job
    def around():
        yield
        calls.append("left")

    app.include(group := TaskGroup("group"))

    @group.task(durable=True, filters=[Watch()])
    def flow():
        current_job.sleep(group.step(lambda: 1)())

    flow.enqueue()
    store.run(2)
    assert calls == ["left", (True, None), "left", (False, None), "Succeeded"]


@pytest.mark.parametrize(
    "refused",
    [
        lambda app: app.job("gone").signal("go"),
        lambda app: app.job("gone").cancel(),
        lambda app: app.batch_by_id("0" * 13).cancel(),
        lambda app: app.tasks["flow"].using(after="gone").enqueue(),
    ],
)
def test_refused_call_in_a_durable_job_fails_the_job_without_retries(app, store, refused):
    @app.task(durable=True)
    def flow():
        refused(app)

    job = flow.enqueue()
    with pytest.raises(JobFailed, match="NotFound"):
        job.result()


def test_worker_that_shuts_down_starts_no_further_step(app, tmp_path, calls):
    begun = threading.Event()

    @app.step
    async def work(number):
        calls.append(number)
        begun.set()
        while number == 1 and not current_job.is_shutting_down:  # noqa: ASYNC110  # polls, because there is no event to wait for
            await trio.sleep(0.001)

    @app.task(durable=True, runs_in="trio")
    async def flow():
        await work(1)
        await work(2)
        await current_job.areceive("go")
        return current_job.attempt

    with app.node(tmp_path, workers=1):
        job = flow.enqueue()
        assert begun.wait(60)
    assert calls == [1]
    with app.node(tmp_path, workers=1):
        job.signal("go")
        assert (job.result(), calls) == (1, [1, 2])


def test_job_pending_error_names_the_signal_that_the_job_waits_for(app, store):
    @app.task(durable=True)
    def flow():
        current_job.receive("paid")

    with pytest.raises(JobPending, match="waits for the signal paid"):
        flow.enqueue().result(1)


def test_step_ids_differ_between_clusters_although_job_ids_repeat(app):
    @app.task(durable=True)
    def flow():
        return app.step(lambda: current_job.step_id)()

    def run_on(day):
        with app.testing(start=datetime(2027, 1, day, tzinfo=UTC)):
            return (job := flow.enqueue()).id, job.result()

    assert [first == second for first, second in zip(run_on(1), run_on(2), strict=True)] == [True, False]
