"""Calls of one turn share a command, and each still gets its own answer."""

import time

import pytest
import trio
import trio.testing

from quorker_core.errors import NotApplied, Rejected, Unknown
from quorker_core.jobs.commands.bounds import FIRST_LEVEL
from quorker_core.jobs.commands.catalogue import (
    CompleteJob,
    CompleteJobs,
    DeleteJob,
    EnqueueJobs,
    EnqueueUnique,
    KeepAlive,
    NewJob,
)
from quorker_core.jobs.levels import NEWEST
from quorker_core.jobs.records.limits import StoreLimits
from quorker_transport.client import coalescing
from quorker_transport.clock import monotonic_ms
from tests.support.session_line import Line

pytestmark = pytest.mark.trio


@pytest.fixture(autouse=True)
def _turns_may_be_slow(monkeypatch):
    monkeypatch.setattr(coalescing, "APART_SECONDS", 1000)


def some_jobs(count, size=1):
    return [NewJob("send", b"%d" % number * size) for number in range(count)]


@pytest.mark.parametrize("level", [FIRST_LEVEL, NEWEST])
async def test_each_caller_gets_the_id_of_its_own_job(level):
    line, jobs = Line(level=level), some_jobs(300)
    ids = await line.enqueue(jobs)
    assert [line.lone.job(job_id).spec for job_id in ids] == jobs
    assert [len(command.jobs) for command in line.sent] == [256, 44]
    assert (line.driver.sent.jobs, sum(line.driver.sent.seconds[""].counts)) == ({"default": 300}, 300)


async def test_large_jobs_are_sent_in_commands_of_their_own():
    line = Line()
    headers = tuple((f"h{number}", "x" * 1000) for number in range(20))
    await line.enqueue([*some_jobs(3, 40_000), *[NewJob("send", bytes(20_000), headers=headers)] * 2])
    assert [len(command.jobs) for command in line.sent] == [1] * 5


async def test_jobs_with_options_share_a_command():
    line = Line()
    jobs = [NewJob("send", b"x", priority=n, timeout_ms=5000, headers=(("a", str(n)),)) for n in range(5)]
    assert [line.lone.job(job_id).spec for job_id in await line.enqueue(jobs)] == jobs
    assert [len(command.jobs) for command in line.sent] == [5]


@pytest.mark.parametrize("parent", ["#0", "999-0"])
async def test_a_missing_parent_fails_only_its_caller(parent):
    line, errors = Line(), {}
    for job in (NewJob("first"), NewJob("orphan", parent_id=parent), NewJob("last")):
        line.driver.start(
            EnqueueJobs((job,)), None, lambda _, error, job=job: errors.update({job.task: error})
        )
    line.deliver()
    assert (errors["first"], errors["orphan"].reason, errors["last"]) == (None, "not_found", None)


async def test_each_caller_learns_whether_its_unique_job_existed():
    line, values = Line(), []
    for key in "aba":
        line.driver.start(
            EnqueueUnique((NewJob("send", unique_key=key),)), None, lambda value, _: values.append(value)
        )
    line.deliver()
    first, second = line.lone.store.jobs
    assert [(*ids, *existed) for ids, existed in values] == [(first, False), (second, False), (first, True)]
    assert len(line.sent) == 1


async def test_nearly_full_store_accepts_as_many_coalesced_jobs_as_fit():
    line = Line(StoreLimits(max_jobs=3))
    answers = await line.enqueue(some_jobs(5))
    assert sorted(getattr(each, "reason", "") for each in answers) == ["", "", "", "store_full", "store_full"]
    assert len(line.lone.store.jobs) == 3


async def test_a_job_that_cannot_be_encoded_fails_only_its_caller():
    line = Line()
    one, bad, other = await line.enqueue([*some_jobs(1), NewJob("\ud800", b"x"), *some_jobs(1)])
    assert isinstance(bad, UnicodeEncodeError)
    assert {one, other} == set(line.lone.store.jobs)


async def test_a_caller_that_was_cancelled_gets_the_answer_to_its_next_call():
    line = Line()

    async def call_twice():
        with scope:
            await line.call("first", NewJob("send", b"first"))
        await line.call("second", NewJob("send", b"second"))

    scope = trio.CancelScope()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(call_twice)
        await trio.testing.wait_all_tasks_blocked()
        scope.cancel()
        await trio.testing.wait_all_tasks_blocked()
        line.deliver()
    assert [line.lone.job(job_id).spec.args for job_id in line.answers.values()] == [b"second"]
    assert [len(command.jobs) for command in line.sent] == [2]


async def test_each_coalesced_call_keeps_its_own_timeout():
    line = Line()
    async with trio.open_nursery() as nursery:
        await line.call_all(nursery, some_jobs(1))
        for number in (1, 2):
            nursery.start_soon(line.call, number, *some_jobs(1), 10)
        await trio.testing.wait_all_tasks_blocked()
        line.driver.tick(monotonic_ms() + 10_001)
        await trio.testing.wait_all_tasks_blocked()
        assert [type(error) for error in line.answers.values()] == [NotApplied] * 2
        line.deliver()
    assert [*line.lone.store.jobs] == [line.answers[0]]


async def test_calls_made_some_time_apart_are_not_coalesced_into_one_command(monkeypatch):
    monkeypatch.setattr(coalescing, "APART_SECONDS", 0.001)
    line = Line()
    async with trio.open_nursery() as nursery:
        for _ in range(2):
            await line.call_all(nursery, some_jobs(1))
            time.sleep(0.002)  # noqa: ASYNC251
        line.deliver()
    assert [len(command.jobs) for command in line.sent] == [1, 1]


async def test_callers_of_a_lost_session_each_get_an_error_of_their_own():
    line = Line()
    async with trio.open_nursery() as nursery:
        await line.call_all(nursery, some_jobs(2))
        line.driver.flush_coalesced()
        line.driver.session.take_group()
        line.driver.on_lost("expired")
    one, other = line.answers.values()
    assert (type(one), type(other), str(one)) == (Unknown, Unknown, str(other))
    assert one is not other


async def complete(line, results, deleted=()):
    """Return the ids of the jobs, and the refusals by id."""
    ids, refused = line.lone.enqueue(*some_jobs(len(results))), {}
    async with line.driver.work(["default"], 10, lambda *_: None) as worker:
        line.deliver()
        line.sent.clear()
        for place in deleted:
            line.lone.do(DeleteJob(ids[place]))
        for grant, result in zip(await worker.receive(), results, strict=True):
            worker.complete_nowait(
                grant, result, lambda grant, _, error: refused.update({grant.job_id: error})
            )
        line.driver.submit_nowait(KeepAlive(), lambda *_: None)
        line.deliver()
        assert worker.held == 0
    return ids, refused


async def test_completions_share_a_command_that_later_commands_do_not_overtake():
    line = Line()
    ids, refused = await complete(line, [b"a", b"b", bytes(100_000), b"c"])
    assert [line.lone.job(job_id).result for job_id in ids] == [b"a", b"b", bytes(100_000), b"c"]
    assert ([*map(type, line.sent)], refused) == ([CompleteJobs, CompleteJob, CompleteJobs, KeepAlive], {})


async def test_completion_of_a_deleted_job_is_refused_without_affecting_other_completions():
    line = Line()
    ids, refused = await complete(line, [b""] * 3, deleted=[1])
    assert [*map(line.lone.state, ids)] == ["Succeeded", "Deleted", "Succeeded"]
    assert [(job_id, type(error), error.reason) for job_id, error in refused.items()] == [
        (ids[1], Rejected, "lease_lost")
    ]


@pytest.mark.parametrize("believed", [FIRST_LEVEL, NEWEST])
async def test_jobs_are_completed_one_by_one_at_level_3(believed):
    line = Line(level=FIRST_LEVEL, believed=believed)
    ids, refused = await complete(line, [b""] * 2)
    assert ([*map(line.lone.state, ids)], refused) == (["Succeeded"] * 2, {})
    assert (CompleteJobs in map(type, line.sent)) == (believed == NEWEST)
