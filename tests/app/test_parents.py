"""Continuations can read the result or error of their parent, and the members of a batch."""

from collections.abc import Callable, Mapping
from contextlib import AbstractAsyncContextManager, AsyncExitStack
from dataclasses import dataclass
from types import ModuleType
from typing import Any

import pytest

from quorker import (
    NO_RETRY,
    App,
    BlockingCall,
    JobCancelled,
    JobFailed,
    JobPending,
    current_job,
)
from quorker.members.loopback_addresses import free_addresses
from quorker.testing import AppUnderTest
from quorker_core.errors import InvalidInput

pytestmark = pytest.mark.slow

Members = Callable[[Mapping[int, App], Mapping[int, str]], AbstractAsyncContextManager[None]]
GIFT = {"rows": [1, 2]}


@dataclass
class Parcel:
    grams: int


@pytest.fixture
def tasks(app: App, sync_functions: ModuleType) -> App:
    """Tasks that succeed, fail, or return the result of their parent."""

    @app.task
    async def give() -> dict[str, Any]:
        return GIFT

    @app.task(retry=NO_RETRY)
    async def fail() -> None:
        raise ValueError("no rows")

    @app.task
    async def on_trio() -> list[Any]:
        return [current_job.parent_id, await current_job.aparent_result()]

    @app.task(runs_in="asyncio")
    async def on_asyncio() -> list[Any]:
        return [current_job.parent_id, await current_job.aparent_result()]

    @app.task(runs_in="thread")
    def in_a_thread() -> list[Any]:
        return [current_job.parent_id, current_job.parent_result()]

    @app.task(retry=NO_RETRY)
    async def blocks() -> None:
        current_job.parent_result()

    app.task(sync_functions.read_parent)
    app.task(sync_functions.read_batch)
    return app


def why_failed(app: App, job_id: str) -> tuple[str, str]:
    with pytest.raises(JobFailed) as raised:
        app.job(job_id).result()
    return raised.value.error_type, raised.value.message


@pytest.mark.parametrize("kind", ["on_trio", "on_asyncio", "in_a_thread", "read_parent"])
def test_continuation_reads_the_result_of_its_parent(tasks: App, quorker: AppUnderTest, kind: str) -> None:
    """This holds even if the parent had no id yet when the continuation was enqueued."""
    give, follow = tasks.tasks["give"], tasks.tasks[kind]
    first = give.call()
    parent, child = tasks.enqueue_many([first, first.then(follow.call())])
    with tasks.batch("both") as batch:
        member = give.using(batch=batch).enqueue()
        follower = follow.using(batch=batch, after=member).enqueue()
    quorker.drain()
    assert child.result() == [parent.id, GIFT]
    assert follower.result() == [member.id, GIFT]


def test_parent_result_has_its_annotated_type(tasks: App, quorker: AppUnderTest) -> None:
    @tasks.task
    async def weigh() -> Parcel:
        return Parcel(700)

    @tasks.task
    async def follow() -> bool:
        return bool(await current_job.aparent_result() == Parcel(700))

    child = weigh.enqueue().then(follow.call())
    quorker.drain()
    assert child.result() is True


def test_job_without_parent_refuses_parent_result(tasks: App, quorker: AppUnderTest) -> None:
    seen: list[Any] = []

    @tasks.task
    async def look() -> None:
        seen.append((current_job.parent_id, current_job.parent_batch_id))
        with pytest.raises(InvalidInput, match="has waited for no other job"):
            await current_job.aparent_result()

    look.enqueue()
    quorker.drain()
    assert seen == [(None, None)]


@pytest.mark.parametrize("task", ["on_trio", "in_a_thread"])
def test_failed_parent_raises_its_failure(tasks: App, quorker: AppUnderTest, task: str) -> None:
    follow = tasks.tasks[task].using(on="any", retry=NO_RETRY)
    failed, deleted = tasks.tasks["fail"].enqueue(), tasks.tasks["give"].enqueue()
    deleted.delete()
    after_failure, after_deletion = (
        follow.using(after=failed).enqueue(),
        follow.using(after=deleted).enqueue(),
    )
    quorker.drain()
    kind, message = why_failed(tasks, after_failure.id)
    assert (kind, message) == (
        f"{JobFailed.__module__}.JobFailed",
        f"job {failed.id} failed: ValueError: no rows",
    )
    kind, message = why_failed(tasks, after_deletion.id)
    assert (kind, message) == (
        f"{JobCancelled.__module__}.JobCancelled",
        f"job {deleted.id} was deleted: deleted by hand",
    )


def test_parent_result_works_after_the_parents_retention_but_not_after_it_is_rescheduled(
    tasks: App, quorker: AppUnderTest
) -> None:
    give, follow = tasks.tasks["give"], tasks.tasks["on_trio"].using(retry=NO_RETRY)
    short, again = give.using(retention=60).enqueue(), give.enqueue()
    quorker.drain()
    late = follow.using(after=short, delay=3600).enqueue()
    early = follow.using(after=again).enqueue()
    again.reschedule(delay=7200)
    quorker.run(hours=1)
    assert late.state() == "Succeeded"
    kind, message = why_failed(tasks, early.id)
    assert kind == f"{JobPending.__module__}.JobPending"
    assert f"job {again.id}, for which job {early.id} has waited, is Scheduled" in message


def test_blocking_parent_result_call_is_refused_in_async_code(tasks: App, quorker: AppUnderTest) -> None:
    follower = tasks.tasks["blocks"].using(after=tasks.tasks["give"].enqueue()).enqueue()
    quorker.drain()
    kind, message = why_failed(tasks, follower.id)
    assert kind == f"{BlockingCall.__module__}.BlockingCall"
    assert "`await current_job.aparent_result()`" in message


def test_batch_callback_can_read_the_results_of_the_jobs_in_the_batch(
    tasks: App, quorker: AppUnderTest
) -> None:
    @tasks.task
    async def report() -> list[Any]:
        assert (current_job.parent_id, current_job.batch_id) == (None, None)
        assert current_job.parent_batch_id is not None
        with pytest.raises(InvalidInput, match="has waited for a batch"):
            await current_job.aparent_result()
        batch = tasks.batch_by_id(current_job.parent_batch_id)
        counts = await batch.acounts()
        done = await batch.amembers(state="Succeeded")
        return [batch.id, counts.failed, [await job.aresult() for job in done]]

    @tasks.task
    def audit() -> list[str]:
        assert current_job.parent_batch_id is not None
        return [job.id for job in tasks.batch_by_id(current_job.parent_batch_id).members()]

    with tasks.batch("import", finally_=[report, audit]) as batch:
        for name in ("give", "fail", "give"):
            tasks.tasks[name].using(batch=batch).enqueue()
    quorker.drain()
    reported, audited = batch.callbacks
    assert reported.result() == [batch.id, 1, [GIFT, GIFT]]
    assert audited.result() == [job.id for job in batch.jobs]


def test_jobs_of_a_large_batch_are_listed_in_the_order_of_enqueueing(
    tasks: App, quorker: AppUnderTest
) -> None:
    """The batch has more members than one query returns."""
    with tasks.batch("large") as batch:
        jobs = [tasks.tasks["give"].using(batch=batch).enqueue() for _ in range(450)]
    jobs[7].delete()
    assert batch.members() == jobs
    assert batch.members(state=["Deleted", "Failed"]) == [jobs[7]]


@pytest.mark.trio
async def test_parent_result_works_in_every_kind_of_task(tasks: App, members: Members) -> None:
    """The test runs on three members, in each kind of worker."""
    addresses = dict(enumerate(free_addresses(3), 1))
    give, fail, follow = (
        tasks.tasks["give"],
        tasks.tasks["fail"],
        tasks.tasks["on_trio"].using(retry=NO_RETRY),
    )
    read_parent, read_batch = tasks.tasks["read_parent"], tasks.tasks["read_batch"]
    first, bad = give.call(), fail.call()
    second = first.then(follow.call())
    calls = [first, second, second.then(read_parent.call()), bad, bad.then(follow.call(), on="failure")]
    async with members({node_id: App("test") for node_id in addresses}, addresses), AsyncExitStack() as stack:
        for address in addresses.values():
            await stack.enter_async_context(tasks.connect(address, workers=2, timeout=60))
        one, two, three, failed, after_failure = await tasks.aenqueue_many(calls)
        assert await three.aresult() == [two.id, [one.id, GIFT]]
        with pytest.raises(JobFailed, match=f"job {failed.id} failed: ValueError: no rows"):
            await after_failure.aresult()
        async with tasks.batch("both", finally_=read_batch) as batch:
            for task in (give, give, fail):
                await task.using(batch=batch).aenqueue()
        assert await batch.callbacks[0].aresult() == [2, [GIFT, GIFT]]
