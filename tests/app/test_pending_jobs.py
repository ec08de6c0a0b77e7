"""`JobPending`: the error after waiting for an unfinished job."""

import re
from collections.abc import Callable
from contextlib import AbstractAsyncContextManager

import pytest
import trio

from quorker import App, JobNotFound, JobPending, OpenConnection, Retry
from quorker.client.gateway import QueryRequest
from quorker.jobs import job_result
from quorker_core.errors import NotApplied
from quorker_core.jobs.commands.catalogue import CreateJob, SetJobState

Serve = Callable[..., AbstractAsyncContextManager[OpenConnection]]


@pytest.mark.trio
async def test_job_pending_names_the_state_and_the_blockers(
    app: App, serve: Serve, autojump_clock: trio.abc.Clock
) -> None:
    @app.task(retry=Retry(max=4, delays=[3600]))
    async def ask() -> None:
        raise ConnectionError("no route\nto host")

    async with serve(app, queues=("default",)):
        job = await ask.aenqueue()
        with pytest.raises(JobPending) as caught:
            await job.aresult(timeout=10)
        assert re.fullmatch(
            rf"job {job.id} did not finish within 10 s; it is Scheduled. Attempt 1 has failed, and the "
            r"next attempt is due at [\d :-]{19} UTC. Last failure: ConnectionError: no route to host",
            str(caught.value),
        )
        with pytest.raises(JobPending, match=r"it is Enqueued. No worker takes jobs from queue mail.$"):
            await (await ask.using(queue="mail").aenqueue()).aresult(timeout=1)
        with pytest.raises(JobPending, match=f"it is Awaiting. .* of job {job.id}, which is Scheduled.$"):
            await (await ask.using(after=job).aenqueue()).aresult(timeout=1)


@pytest.mark.trio
async def test_result_raises_job_pending_for_an_unfinished_job_of_the_storage_api(
    app: App, serve: Serve, autojump_clock: trio.abc.Clock
) -> None:
    async with serve(app) as attached:
        submit = attached.connection.submit
        job = app.job(await submit(CreateJob("", "mail", b"", "default", (), 3_600_000)))
        with pytest.raises(
            JobPending, match=r"did not finish within 3 s; it has no state yet. .* the storage API.$"
        ):
            await job.aresult(timeout=3)
        for state in ("Enqueued", "Being packed"):
            await submit(SetJobState(job.id, state, "", ()))
            with pytest.raises(JobPending, match=f"did not finish within 3 s; it is {state}"):
                await job.aresult(timeout=3)
        await submit(SetJobState(job.id, "Succeeded", "", ()))
        assert await job.aresult() is None


def test_store_that_does_not_answer_still_raises_job_pending() -> None:
    plan = job_result("X", 1, lambda _, value: value)
    next(plan)
    asked = plan.throw(JobPending("job X did not finish within 1 s"))
    assert isinstance(asked, QueryRequest)
    with pytest.raises(JobPending, match=r"^job X did not finish within 1 s$"):
        plan.throw(NotApplied("no leader"))


def test_unknown_job_raises_job_not_found() -> None:
    plan = job_result("X", 1, lambda _, value: value)
    next(plan)
    plan.throw(JobPending("job X did not finish within 1 s"))
    plan.send(None)
    with pytest.raises(JobNotFound):
        plan.send(None)
