"""A program on the storage API has steps, a story and a check of liveness, and needs no task."""

import re
from dataclasses import fields
from functools import partial

import pytest
import trio

from quorker import App, InvalidInput, NotApplied, Rejected, Unknown
from quorker_core.jobs.commands.catalogue import EnqueueJobs, LockHeld, NewJob, StorageCall, Transaction
from quorker_core.jobs.commands.declaration import COMMANDS
from quorker_sim import Simulation, Workload
from quorker_sim.cases.faults import Fault, FaultKind, Step
from quorker_sim.cases.subjects import CustomStep
from quorker_sim.programs.storage_api.words import CONDITIONS, OPERATIONS, StorageWords
from quorker_sim.stories.explain import explain
from quorker_sim.world.units import MS, SECOND
from quorker_transport.hangfire_api.records import Invocation, LeaseLost, State
from quorker_transport.hangfire_api.storage import StorageConnection
from tests.support.changed_cases import changed
from tests.support.function_hosts import with_functions

pytestmark = pytest.mark.slow

app = App("shop")


async def with_storage(function, *args):
    async with app.connect("members:7701") as opened:
        return await function(StorageConnection(opened.connection, "linearizable"), *args)


async def submit(storage, state="Enqueued", queue="default"):
    async with storage.create_write_transaction() as transaction:
        job_id = transaction.create_job(Invocation("resize"), {}, 86_400_000)
        transaction.set_job_state(job_id, State(state))
        if queue:
            transaction.add_to_queue(queue, job_id)
        await transaction.commit()


async def finish(storage, fetched, acknowledges_first):
    async with storage.create_write_transaction() as transaction:
        if acknowledges_first:
            await fetched.remove_from_queue()
        else:
            transaction.remove_from_queue(fetched)
        transaction.set_job_state(fetched.job_id, State("Succeeded"))
        await transaction.commit()


async def serve(storage, work_seconds=0.1, acknowledges_first=False):
    while True:
        try:
            async with await storage.fetch_next_job("default") as fetched, fetched.renewing():
                await trio.sleep(work_seconds)
                await finish(storage, fetched, acknowledges_first)
        except NotApplied, Unknown, Rejected, LeaseLost:
            await trio.sleep(0.1)


async def idle(storage):
    await trio.sleep_forever()


def simulation_of(server, request=submit):
    class Once(Workload):
        def request(self, client, draw):
            yield client.call(with_storage, request, timeout_ms=5_000)

    hosts = {"server": partial(with_storage, server)}
    return Simulation(with_functions(hosts, app=app, runs_in="trio"), Once, faults=[])


def run(server, request=submit, plan=(), **changes):
    simulation = simulation_of(server, request)
    changes = {
        "custom": (CustomStep(100 * MS, "Once"),),
        "chaos_ns": SECOND,
        "calm_ns": 4 * SECOND,
        **changes,
    }
    return simulation.run_with_story(changed(simulation.case(0), plan=plan, **changes))


def at(step, nth, kind=FaultKind.CRASH, ms=10):
    return (Fault(0, kind, ms * MS, host="server", step=step, nth=nth),)


def assert_in_order(story, *parts):
    assert re.search(".*".join(parts), story, re.DOTALL), story


@pytest.mark.parametrize(("step", "nth"), [(Step.AFTER_CALL, 3), (Step.BEFORE_CALL, 4)])
def test_crash_strikes_between_an_acknowledgement_and_a_commit(step, nth):
    failure = run(partial(serve, acknowledges_first=True), plan=at(step, nth))
    assert "is still Enqueued, but it is in no queue and has no lease" in str(failure.violation)
    for story in (failure.outline(), failure.outline(full=True), "\n".join(explain(failure.story))):
        assert_in_order(
            story, "commits: creates job", "fetches job", "acknowledges job", "a call to the store"
        )
        assert "Succeeded" not in story
        assert "quorker:" not in story


def test_story_leaves_out_the_work_that_goes_on_after_a_job_is_lost():
    async def count_on(storage):
        await (await storage.fetch_next_job("default")).remove_from_queue()
        for number in range(100):
            await storage.set_range_in_hash("progress", {"step": str(number)})
            await trio.sleep(0.25)

    failure = run(count_on)
    assert "acknowledges job" in failure.outline()
    assert "{'step': '10'}" not in failure.outline()
    assert "{'step': '10'}" in failure.outline(full=True)


def test_lines_about_the_job_of_a_failed_check_are_marked_and_name_it_like_the_verdict():
    async def submit_two(storage):
        for _ in range(2):
            await submit(storage)

    async def newest_job(storage):
        return (await storage.monitoring.succeeded_jobs(0, 1))[0]["id"]

    class Blaming(Workload):
        def request(self, client, draw):
            yield client.call(with_storage, submit_two)

        def check(self, client):
            call = yield client.call(with_storage, newest_job)
            raise AssertionError(f"{call.value} is wrong")

    programs = with_functions({"server": partial(with_storage, serve)}, app=app, runs_in="trio")
    simulation = Simulation(programs, Blaming, faults=[])
    case = changed(simulation.case(0), custom=(CustomStep(100 * MS, "Blaming"),), chaos_ns=SECOND)
    failure = simulation.run_with_story(case)
    job = failure.violation.detail.split()[0]
    for story in (failure.outline(), failure.outline(full=True)):
        assert story.startswith(f"* marks the lines about job {job}.")
        fetches = [(each[0], job in each) for each in story.splitlines() if "fetches job" in each]
        assert sorted(fetches) == [(" ", False), ("*", True)]
        assert not re.search(rf"{job[:6]}\b", story)
    assert re.search(rf"\* .* fetches job {job}", "\n".join(explain(failure.story)))


def test_polls_are_folded_across_crashes_except_for_the_last_one_before_a_commit():
    async def poll(storage):
        while True:
            async with storage.create_write_transaction() as transaction:
                await transaction.acquire_distributed_lock("schedule", 4)
                await storage.get_counter("unchanged")
                if await storage.get_counter("due"):
                    transaction.decrement_counter("due")
                await transaction.commit()
            await trio.sleep(0.1)

    async def make_due(storage):
        await trio.sleep(1)
        async with storage.create_write_transaction() as transaction:
            transaction.increment_counter("due")
            await transaction.commit()

    crashes = tuple(Fault(ms * MS, FaultKind.CRASH, 10 * MS, host="server") for ms in range(200, 1000, 200))
    story = run(poll, make_due, crashes, chaos_ns=2 * SECOND).check().outline()
    lines = [each.partition("  (and")[0] for each in re.findall(r"server +(.*(?:lock|counter).*)", story)]
    idle = [
        "takes the lock schedule",
        "reads the counter unchanged: 0",
        "reads the counter due: 0",
        "commits if it holds the lock schedule: no changes",
        "releases the lock schedule",
    ]
    take, read, nothing_is_due, _, release = idle
    commit = "commits if it holds the lock schedule: adds -1 to the counter due"
    assert lines[-8:] == [
        take,
        read,
        "reads the counter due: 1",
        commit,
        release,
        take,
        nothing_is_due,
        release,
    ]
    assert story.count("no changes") == 1


def test_job_of_the_default_queue_is_left_to_the_server_and_survives_its_crash():
    story = run(serve, plan=at(Step.AFTER_CALL, 2)).check().outline()
    assert_in_order(story, "loses its lease of job .*returns to its queue", "fetches job", "to Succeeded")


def test_pause_at_a_call_outlasts_the_lease():
    story = run(serve, plan=at(Step.AFTER_CALL, 2, FaultKind.PAUSE, 2_000)).check().outline()
    assert_in_order(story, "is frozen", "loses its lease of job .*session has ended", "resumes", "Succeeded")


def test_hold_delays_a_call():
    def fetched_ns(plan):
        return next(
            each.at_ns for each in run(serve, plan=plan).check().story.events if "fetches" in each.text
        )

    assert fetched_ns(at(Step.BEFORE_CALL, 1, FaultKind.HOLD, 300)) >= fetched_ns(()) + 300 * MS


@pytest.mark.parametrize("counts_calls", [True, False])
def test_any_step_of_an_older_file_is_no_call(counts_calls):
    ran = run(serve, plan=at(Step.ANY, 1), counts_calls=counts_calls)
    assert ("is killed just before a call" in ran.outline()) == counts_calls


@pytest.mark.parametrize(("state", "queue"), [("Scheduled", ""), ("Waiting", ""), ("Parked", "later")])
def test_own_schedule_is_not_judged(state, queue):
    run(serve, partial(submit, state=state, queue=queue)).check()


def test_job_that_nobody_fetches_is_reported():
    assert "no server fetches it from the queue default" in str(run(idle).violation)


def test_queue_that_is_never_empty_is_no_failure():
    async def keep_busy(storage):
        await submit(storage)
        while True:
            async with await storage.fetch_next_job("default") as fetched:
                await submit(storage)
                await trio.sleep(0.3)
                async with storage.create_write_transaction() as transaction:
                    transaction.remove_from_queue(fetched)
                    transaction.set_job_state(fetched.job_id, State("Succeeded"))
                    await transaction.commit()

    assert run(keep_busy).check().missing == []


async def requeue_forever(storage):
    while True:
        async with await storage.fetch_next_job("default"):
            await trio.sleep(0.2)
        await trio.sleep(0.2)


@pytest.mark.parametrize("server", [partial(serve, work_seconds=3_600), requeue_forever])
def test_job_that_outlasts_the_run_is_not_tested(server):
    ran = run(server)
    assert ran.violation is None
    assert any("raise `wait_seconds`" in each for each, is_met in ran.report.demands.items() if not is_met)


async def one_job_a_second(storage):
    while True:
        await trio.sleep(1)
        async with (
            await storage.fetch_next_job("default") as fetched,
            storage.create_write_transaction() as transaction,
        ):
            transaction.remove_from_queue(fetched)
            transaction.set_job_state(fetched.job_id, State("Succeeded"))
            await transaction.commit()


async def busy_with_urgent_job(storage, queues=("urgent", "default")):
    await submit(storage, queue="urgent")
    async with await storage.fetch_next_job(queues) as fetched, fetched.renewing():
        await trio.sleep_forever()


@pytest.mark.parametrize("server", [one_job_a_second, busy_with_urgent_job])
def test_job_that_waits_for_its_turn_is_not_tested(server):
    async def submit_many(storage):
        for _ in range(20):
            await submit(storage)

    ran = run(server, submit_many)
    assert ran.violation is None
    assert any("raise `wait_seconds`" in each for each, is_met in ran.report.demands.items() if not is_met)


def test_job_that_nobody_fetches_is_reported_beside_a_busy_queue():
    ran = run(partial(busy_with_urgent_job, queues="urgent"))
    assert "no server fetches it from the queue default" in str(ran.violation)


@pytest.mark.parametrize("queue", ["", "misspelt"])
def test_job_that_is_stranded_late_in_the_wait_is_no_pass(queue):
    async def enqueue_late(storage):
        await trio.sleep(4)
        await submit(storage, queue=queue)
        await trio.sleep_forever()

    delayed = partial(submit, state="Scheduled", queue="")
    ran = run(enqueue_late, delayed)
    assert any("raise `wait_seconds`" in each for each, is_met in ran.report.demands.items() if not is_met)
    assert "is still Enqueued" in str(run(enqueue_late, delayed, calm_ns=10 * SECOND).violation)


def test_renewals_take_one_line():
    async def renew_often(storage):
        async with await storage.fetch_next_job("default") as fetched:
            for _ in range(9):
                await fetched.renew()
                await trio.sleep(0.01)
            await fetched.remove_from_queue()

    ran = run(renew_often, partial(submit, state="Waiting")).check()
    (line,) = (each for each in ran.outline().splitlines() if "renews" in each)
    assert "(and 8 more times" in line
    assert ran.outline(full=True).count("renews its lease") == 9


def test_locks_are_told_and_names_stay_text():
    name = "n1 {key}\n\x1b[2J"

    async def hold_lock(storage):
        async with await storage.acquire_distributed_lock(name, 1):
            await trio.sleep_forever()

    async def compete(storage):
        async with storage.create_write_transaction() as transaction:
            await transaction.acquire_distributed_lock(name, 4)
            await storage.get_counter(name)
            transaction.increment_counter(name)
            await transaction.commit()

    pause = (Fault(80 * MS, FaultKind.PAUSE, 2 * SECOND, host="server"),)
    story = run(hold_lock, compete, pause, chaos_ns=2 * SECOND).check().outline()
    shown = re.escape(r"n1 {key}\n\x1b[2J")
    assert_in_order(
        story,
        f"c1 +waits for the lock {shown}",
        f"server +loses the lock {shown}, because its session has ended",
        f"c1 +takes the lock {shown}",
        f"reads the counter {shown}: 0",
        f"commits if it holds the lock {shown}: adds 1 to the counter",
        "releases the lock",
    )


def test_refused_commit_names_its_condition():
    async def commit_late(storage):
        async with await storage.fetch_next_job("default") as fetched:
            await storage.maintain(0)
            transaction = storage.create_write_transaction()
            transaction.remove_from_queue(fetched)
            with pytest.raises(Rejected):
                await transaction.commit()
        await serve(storage)

    story = run(commit_late).check().outline()
    assert_in_order(
        story, "not renewed in time", r"is refused a commit \(it requires that it holds the lease"
    )


def test_commit_without_operations_is_a_whole_sentence():
    words = StorageWords(str, bool).command(Transaction((LockHeld("x", 1),), ()))
    assert words == "commits if it holds the lock x: no changes"


def test_each_call_and_condition_has_words():
    assert {each for each in COMMANDS.values() if issubclass(each, StorageCall)} <= {*OPERATIONS}
    for kind, template in {**OPERATIONS, **CONDITIONS}.items():
        assert {*re.findall(r"{(\w+)}", template)} <= {each.name for each in fields(kind)}


def test_job_of_a_task_that_no_worker_knows_is_refused():
    async def enqueue(storage):
        await storage.connection.submit(EnqueueJobs((NewJob("resize", b""),)))

    with pytest.raises(InvalidInput, match="would know no task of 'shop'"):
        run(idle, enqueue)
