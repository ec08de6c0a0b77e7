"""Enqueueing by name refuses a task only if all workers announced their tasks and none has it."""

from collections.abc import Callable
from contextlib import AbstractAsyncContextManager

import pytest

from quorker import NO_RETRY, App, JobFailed, OpenConnection
from quorker.admin.enqueueing import is_among, is_known
from quorker.admin.reads import run
from quorker.testing import AppUnderTest
from quorker_core.errors import InvalidInput
from quorker_core.jobs.commands import bounds
from quorker_core.jobs.commands.catalogue import AnnounceServer
from quorker_transport.member.memory import MemoryStore

Serve = Callable[..., AbstractAsyncContextManager[OpenConnection]]
SEND, BOTH, SILENT = ("send",), ("report", "send"), ()


@pytest.mark.parametrize(
    ("announced", "known"),
    [
        ((SEND, SILENT), True),
        ((BOTH, SEND), True),
        ((), False),
        ((SILENT,), False),
        ((("x",), SILENT), False),
    ],
)
def test_task_is_known_when_one_worker_has_it(announced: tuple[tuple[str, ...], ...], known: bool) -> None:
    assert is_among("send", announced, "Use --unchecked") is known


@pytest.mark.parametrize(
    ("task", "hint"),
    [("sned", "Did you mean 'send'\\?"), ("nope", "Known: report, send.")],
)
def test_unknown_task_is_refused_with_a_suggestion(task: str, hint: str) -> None:
    with pytest.raises(InvalidInput, match=rf"no worker has task '{task}'\. {hint} Use --unchecked"):
        is_among(task, [SEND, BOTH], "Use --unchecked")


def test_error_for_an_unknown_task_lists_only_the_first_known_tasks() -> None:
    with pytest.raises(InvalidInput, match=r"Known: t0, t1, t10, .* and 20 more"):
        is_among("nope", [[f"t{number}" for number in range(30)]], "Use --unchecked")


async def nothing() -> None:
    """A task that does nothing."""


@pytest.mark.trio
async def test_workers_announce_their_tasks(app: App, memory: MemoryStore, serve: Serve) -> None:
    app.task(name="mail.send")(nothing)
    asking = memory.connect()
    assert not await run(asking, is_known("nope", None, "Use --unchecked")), "there is no worker"
    async with serve(app):
        (worker,) = await app.workers.alist()
        assert worker.tasks == ("mail.send",)
        assert (await app.monitoring.astatistics())["workers"] == 1, "the one that asks takes no jobs"
        assert await run(asking, is_known("mail.send", None, "Use --unchecked"))
        with pytest.raises(InvalidInput, match=r"Did you mean 'mail\.send'"):
            await run(asking, is_known("mail.sent", None, "Use --unchecked"))
        await asking.submit(AnnounceServer("by storage API", 1, ("default",)))
        assert not await run(asking, is_known("mail.sent", None, "Use --unchecked")), (
            "nobody knows what that one can run"
        )


@pytest.mark.trio
async def test_worker_with_too_many_tasks_announces_no_task_names(
    app: App, memory: MemoryStore, serve: Serve
) -> None:
    for number in range(bounds.TASK_NAMES_MAX + 1):
        app.task(name=f"t{number}")(nothing)
    async with serve(app):
        (worker,) = await app.workers.alist()
        assert (worker.slots > 0, worker.tasks) == (True, ())
        assert not await run(memory.connect(), is_known("nope", None, "Use --unchecked"))
        (job,) = await app.aenqueue_many([app.tasks["t7"].call()])
        assert await job.aresult() is None


def test_job_of_an_unknown_task_fails_with_an_error_that_suggests_similar_names(
    app: App, quorker: AppUnderTest
) -> None:
    """In a test, the job fails at once, because no other worker can come that has the task."""

    @app.task
    def send_welcome() -> None: ...

    @App("other").task(retry=NO_RETRY)
    def send_welcom() -> None: ...

    (job,) = app.enqueue_many([send_welcom.call()])
    with pytest.raises(JobFailed, match=r"no task 'send_welcom' .*close to it: send_welcome"):
        job.result()
