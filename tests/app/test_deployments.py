"""During a deployment, jobs with new tasks run on workers with new code."""

import functools
import inspect
from collections.abc import Callable
from contextlib import AbstractAsyncContextManager
from dataclasses import dataclass
from typing import Any

import pydantic
import pytest
import trio
from trio.testing import wait_all_tasks_blocked

from quorker import NO_RETRY, App, JobFailed, JobHandle, JobPending, OpenConnection
from quorker.worker import worker as worker_module
from quorker_core.jobs.commands.catalogue import EnqueueJobs, NewJob, SetLimits
from quorker_transport.member.memory import MemoryStore

pytestmark = pytest.mark.trio
Serve = Callable[..., AbstractAsyncContextManager[OpenConnection]]


async def history(memory: MemoryStore, job: JobHandle[Any]) -> list[str]:
    """Return the names of a job's states, newest first."""
    found: Any = (await memory.connect().query("job_details", {"job_id": job.id})).value
    return [record["name"] for record in found["history"]]


class Release:
    """An app before and after a deployment that adds a task."""

    def __init__(self) -> None:
        self.old, self.new = App("shop"), App("shop")
        self.busy, self.end = trio.Event(), trio.Event()
        for app in (self.old, self.new):
            app.task(name="known", retry=NO_RETRY)(self.known)
        self.added = self.new.task(name="added", retry=NO_RETRY)(self.run_added)

    async def known(self) -> str:
        return "known"

    async def run_added(self, *, wait: bool = False) -> str:
        if wait:
            self.busy.set()
            await self.end.wait()
        return "added"


async def test_new_task_runs_on_the_worker_that_has_it(serve: Serve, memory: MemoryStore) -> None:
    release = Release()
    async with serve(release.old), serve(release.new):
        jobs = [await release.added.aenqueue() for _ in range(8)]
        assert [await job.aresult() for job in jobs] == ["added"] * 8
    assert await history(memory, jobs[0]) == ["Succeeded", "Processing", "Enqueued"]


async def test_job_of_a_new_task_waits_while_the_only_worker_with_that_task_is_busy(
    serve: Serve, memory: MemoryStore
) -> None:
    release = Release()
    async with serve(release.old), serve(release.new, workers=1):
        first = await release.added.aenqueue(wait=True)
        await release.busy.wait()
        second = await release.added.aenqueue()
        for seconds in (1, 2, 4):
            await wait_all_tasks_blocked()
            assert await second.astate() == "Scheduled"
            memory.advance(seconds * 1000 - 1)
            assert await second.astate() == "Scheduled", "it goes round and round"
            memory.advance(1)
        release.end.set()
        assert await first.aresult() == "added"
        await wait_all_tasks_blocked()
        memory.advance(8_000)
        assert await second.aresult() == "added"


async def test_job_waits_until_a_worker_has_its_task(serve: Serve, memory: MemoryStore) -> None:
    """Code that enqueues was deployed before the workers."""
    release = Release()
    async with serve(release.old) as attached:
        new = NewJob("added", b"\x92\x90\x80", retry=NO_RETRY.policy())
        (job_id,) = await attached.connection.submit(EnqueueJobs((new,)))
        job = release.old.job(job_id)
        for _ in range(20):
            memory.advance(30_000)
            await wait_all_tasks_blocked()
            assert await job.astate() == "Scheduled"
        with pytest.raises(
            JobPending, match=r"it is Scheduled. .*No worker of queue default has the task added"
        ):
            await job.aresult(timeout=0)
        async with serve(release.new):
            memory.advance(30_000)
            assert await job.aresult() == "added"
        details: Any = (await attached.connection.query("job_details", {"job_id": job_id})).value
        assert (details["failures"], details["deliveries"]) == (0, 1)


async def test_job_without_a_worker_is_quarantined_until_it_is_requeued(
    serve: Serve, memory: MemoryStore
) -> None:
    release = Release()
    async with serve(release.old) as attached:
        (job_id,) = await attached.connection.submit(EnqueueJobs((NewJob("added", b"\x92\x90\x80"),)))
        await attached.connection.submit(SetLimits((*[None] * 18, 60_000)))
        job = release.old.job(job_id)
        for _ in range(4):
            memory.advance(30_000)
        with pytest.raises(JobFailed, match="Quarantined: no server has its task for "):
            await job.aresult()
        async with serve(release.new):
            await job.arequeue()
            assert await job.aresult() == "added"


async def test_job_of_an_unknown_task_is_postponed_and_then_fails_if_workers_announce_no_tasks(
    serve: Serve, memory: MemoryStore, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(worker_module, "_task_names", lambda _: ())
    monkeypatch.setattr("quorker.worker.attempts.POSTPONEMENTS_MAX", 4)
    release = Release()
    async with serve(release.old) as attached:
        new = NewJob("added", b"\x92\x90\x80", retry=NO_RETRY.policy())
        (job_id,) = await attached.connection.submit(EnqueueJobs((new,)))
        for seconds in (1, 2, 4):
            await wait_all_tasks_blocked()
            assert memory.store.jobs[job_id].state == "Scheduled"
            memory.advance(seconds * 1000)
        with pytest.raises(JobFailed, match="no task 'added' is registered"):
            await release.old.job(job_id).aresult()


@dataclass
class Address:
    street: str


@dataclass
class FullAddress:
    street: str
    country: str


async def plain(to):
    return "sent"


async def with_language(to, language="en"):
    return "sent"


async def to_address(to: Address):
    return "sent"


async def to_full_address(to: FullAddress):
    return "sent"


def version_of_mail(function, **options):
    app = App("shop")
    return app, app.task(name="mail", retry=NO_RETRY, **options)(function)


@pytest.mark.parametrize("durable", [False, True])
@pytest.mark.parametrize(
    ("unfit", "fit", "args", "why"),
    [
        (plain, with_language, (1, "de"), "too many positional arguments"),
        (to_full_address, to_address, (Address("Main St"),), "country"),
    ],
)
async def test_job_waits_for_a_worker_that_takes_its_arguments(serve, memory, durable, unfit, fit, args, why):
    (other, _), (own, mail) = (
        version_of_mail(each, durable=durable, runs_in="trio") for each in (unfit, fit)
    )
    async with serve(other) as attached:
        (job_id,) = await attached.connection.submit(EnqueueJobs((mail.new_job(*args),)))
        job = other.job(job_id)
        await wait_all_tasks_blocked()
        assert [each.code for each in await job.ablockers()] == ["postponed"]
        (line,) = (await job.alog()).lines
        assert "waits for a worker whose version of mail takes its arguments" in line.text
        assert why in line.text
    async with serve(own):
        memory.advance(1_000)
        assert await own.job(job_id).aresult() == "sent"


async def test_job_fails_if_no_worker_comes_that_takes_its_arguments(serve, memory, monkeypatch):
    monkeypatch.setattr("quorker.runtime.importing.IMPORT_TRIES_MAX", 3)
    (old, _), (_, mail) = version_of_mail(plain), version_of_mail(with_language)
    async with serve(old) as attached:
        (job_id,) = await attached.connection.submit(EnqueueJobs((mail.new_job(1, language="de"),)))
        for _ in range(3):
            await wait_all_tasks_blocked()
            assert memory.store.jobs[job_id].state == "Scheduled"
            memory.advance(30_000)
        with pytest.raises(JobFailed, match=r"no worker's version of mail has taken .*'language'"):
            await old.job(job_id).aresult()


@pytest.mark.parametrize("shows_a_signature", [False, True])
async def test_body_that_has_begun_under_a_decorator_is_not_repeated(serve, shows_a_signature):
    sent = []

    @functools.wraps(plain)
    async def takes_more(*args):
        sent.append(args)
        raise TypeError("a bug")

    if shows_a_signature:
        takes_more.__signature__ = inspect.signature(plain)
    (app, _), (_, mail) = version_of_mail(takes_more), version_of_mail(with_language)
    async with serve(app) as attached:
        (job_id,) = await attached.connection.submit(EnqueueJobs((mail.new_job(1, "de"),)))
        await wait_all_tasks_blocked()
        assert (await app.job(job_id).astate(), sent) == ("Failed", [(1, "de")])


class Upload(pydantic.BaseModel):
    path: pydantic.FilePath


async def test_body_that_has_made_its_own_argument_invalid_is_not_postponed(serve, tmp_path):
    async def consumes(upload: Upload):
        upload.path.unlink()
        raise TypeError("a bug")

    (path := tmp_path / "upload").touch()
    app, mail = version_of_mail(consumes)
    async with serve(app):
        job = await mail.aenqueue(Upload(path=path))
        await wait_all_tasks_blocked()
        assert await job.astate() == "Failed"


async def test_type_error_of_the_task_itself_fails_the_job_at_once(serve):
    async def broken(to):
        return await plain(to, "de")

    app, mail = version_of_mail(broken)
    async with serve(app):
        with pytest.raises(JobFailed, match="TypeError"):
            await (await mail.aenqueue(1)).aresult()
