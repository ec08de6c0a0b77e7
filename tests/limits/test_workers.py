"""The limits of a worker, which runs here on a store in memory."""

from contextlib import ExitStack

import pytest
import trio

from quorker import App
from quorker.connection_context import attach
from quorker.options import GRACE_SECONDS_MAX, read_worker_settings
from quorker.worker.prefetch_backlog import PREFETCH_MAX, RecentJobs
from quorker_core.counts import LABELS_MAX, OTHER, SLOW, Histograms, Labels
from quorker_core.errors import InvalidInput
from quorker_core.jobs.commands import bounds
from quorker_core.jobs.commands import catalogue as c
from quorker_core.jobs.workers.prefetch import ARGS_BYTES_MAX
from quorker_jepsen_like.waiting import wait_until
from quorker_transport.connection import LENT_MAX
from quorker_transport.member.memory import MemoryStore
from tests.support.calls import enqueue, ignore_cancel
from tests.support.documented_limits import reaches
from tests.support.lone_store import LoneStore


async def identity(value=None):
    return value


def settings(workers=1, queues=None):
    return read_worker_settings(workers, queues, 1.0)


@reaches("Jobs that a worker holds at a time", bounds.SESSION_SLOTS_MAX)
@pytest.mark.slow
@pytest.mark.trio
async def test_slots():
    app, running, go, limit = App("limits"), [], trio.Event(), bounds.SESSION_SLOTS_MAX

    @app.task(runs_in="trio")
    async def wait():
        running.append(1)
        await go.wait()

    async with attach(app, MemoryStore().connect(), settings(limit)):
        jobs = await app.aenqueue_many([wait] * (limit + 1))
        await wait_until(lambda: len(running) >= limit, "all slots are in use")
        assert await jobs[-1].astate() == "Enqueued"
        go.set()
        assert await app.aresults(jobs, timeout=60) == [None] * (limit + 1)
    with pytest.raises(InvalidInput, match=str(limit)):
        settings(limit + 1)


@reaches("Queues of a worker", bounds.QUEUES_PER_COMMAND_MAX)
@reaches("Weight of a queue", bounds.WEIGHT_MAX)
@pytest.mark.trio
async def test_queues_and_their_weights():
    app, limit = App("limits"), bounds.QUEUES_PER_COMMAND_MAX
    echo, names = app.task(runs_in="trio")(identity), [f"q{number}" for number in range(limit)]
    async with attach(app, MemoryStore().connect(), settings(1, dict.fromkeys(names, bounds.WEIGHT_MAX))):
        jobs = await app.aenqueue_many([echo.using(queue=name).call(name) for name in names])
        assert await app.aresults(jobs, timeout=60) == names
    with pytest.raises(InvalidInput, match=str(limit)):
        settings(1, [*names, "more"])
    with pytest.raises(InvalidInput, match=str(bounds.WEIGHT_MAX)):
        settings(1, {"q": bounds.WEIGHT_MAX + 1})


@reaches("Grace period of a sync task", GRACE_SECONDS_MAX)
def test_grace_period():
    assert read_worker_settings(1, None, 0, grace_period="20s").grace_seconds == GRACE_SECONDS_MAX
    with pytest.raises(InvalidInput, match=f"at most {GRACE_SECONDS_MAX} s"):
        read_worker_settings(1, None, 0, grace_period=GRACE_SECONDS_MAX + 0.1)


@reaches("Durable tasks of a worker", bounds.TASK_NAMES_MAX)
@pytest.mark.trio
@pytest.mark.parametrize(
    ("limit", "options_of"),
    [
        (bounds.TASK_NAMES_MAX, lambda number: {"durable": True}),
        (bounds.QUEUES_PER_COMMAND_MAX, lambda number: {"queue": f"q{number}" if number else "default"}),
    ],
    ids=["durable tasks", "queues of the tasks"],
)
async def test_worker_whose_app_declares_too_much_says_that_it_gets_no_jobs(limit, options_of, caplog):
    app = App("limits")
    tasks = [app.task(name=f"t{n}", runs_in="trio", **options_of(n))(identity) for n in range(limit)]
    async with attach(app, MemoryStore().connect(), settings()):
        assert await (await tasks[-1].aenqueue(7)).aresult(60) == 7
    app.task(name="more", runs_in="trio", **options_of(limit))(identity)
    async with attach(app, MemoryStore().connect(), settings()):
        await wait_until(lambda: "gets no jobs" in caplog.text, "the worker is refused")
    assert f"to {limit} items" in caplog.text


@reaches("Tasks that a worker announces", bounds.TASK_NAMES_MAX, bounds.TASK_NAMES_CHARS_MAX)
@pytest.mark.trio
@pytest.mark.parametrize(
    ("limit", "length"), [(bounds.TASK_NAMES_MAX, 3), (bounds.TASK_NAMES_CHARS_MAX // 128, 128)]
)
async def test_announced_tasks(limit, length):
    app = App("limits")
    for count, announced in ((limit, limit), (limit + 1, 0)):
        for number in range(len(app.tasks), count):
            last = app.task(name=str(number).zfill(length), runs_in="trio")(identity)
        memory = MemoryStore()
        async with attach(app, memory.connect(), settings()):
            assert await (await last.aenqueue(7)).aresult(60) == 7
            assert [len(session.tasks) for session in memory.store.sessions.values()] == [announced]


@reaches("Prefetched jobs", PREFETCH_MAX, ARGS_BYTES_MAX)
def test_prefetched_jobs():
    recent, lone = RecentJobs(), LoneStore(careful=False)
    for _ in range(2 * PREFETCH_MAX):
        recent.add("t", 0.0, 0.0, 0.0)
    worker = lone.worker()
    lone.enqueue(*[c.NewJob("t", bytes(ARGS_BYTES_MAX))] * (2 * PREFETCH_MAX))
    lone.do(recent.prefetch_request(), worker)
    assert sum(grant.is_prefetched for grant in lone.take_grants()) == PREFETCH_MAX
    worker = lone.worker("large")
    lone.enqueue(*[c.NewJob("t", bytes(ARGS_BYTES_MAX + 1), "large")] * 2)
    lone.do(recent.prefetch_request(), worker)
    assert not lone.take_grant().is_prefetched
    recent = RecentJobs(slots=PREFETCH_MAX + 1)
    for _ in range(2 * PREFETCH_MAX):
        recent.add("t", 0.0, 0.0, 0.0)
    assert recent.prefetch_request().count == PREFETCH_MAX + 1


@reaches("Tasks that give up their slot while they wait for another job", LENT_MAX)
@pytest.mark.trio
async def test_lent_slots():
    connection = MemoryStore().connect()
    await enqueue(connection, 2 * LENT_MAX)
    async with connection.worker(["default"], 1, ignore_cancel) as worker:
        with ExitStack() as waiting:
            for _ in range(LENT_MAX + 1):
                waiting.enter_context(connection.lend_slot("default"))
            assert len(await worker.receive()) == 1 + LENT_MAX


@reaches("Values of a metric label", LABELS_MAX)
def test_metric_labels():
    names, labels, histograms = [f"q{number}" for number in range(LABELS_MAX + 2)], Labels(), Histograms(SLOW)
    assert [labels[name] for name in names] == [*names[:LABELS_MAX], OTHER, OTHER]
    for name in names:
        histograms[name].add(1.0)
    assert {name: each.total for name, each in histograms.items()} == {
        **dict.fromkeys(names[:LABELS_MAX], 1),
        OTHER: 2,
    }
