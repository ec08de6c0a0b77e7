"""quorker adds no `await` between the hooks of a filter and a task in the same thread. Another job
could run there, and change thread-local state such as the tenant."""

import threading
from contextlib import suppress

import pytest
import trio
from pydantic import BaseModel, model_validator

from quorker import NO_RETRY, App, Filter, JobFailed, current_job
from quorker_jepsen_like.waiting import wait_until

pytestmark = [pytest.mark.slow, pytest.mark.trio]


class Turns(trio.abc.Instrument):
    """Notes events, with one list for each time that trio resumes a task."""

    def __init__(self):
        self.turns = [[]]

    def before_task_step(self, task):
        if self.turns[-1]:
            self.turns.append([])

    def note(self, event):
        self.turns[-1].append(event)


@pytest.mark.parametrize("size", [10, 10_000, 100_000], ids=["small", "long", "in a file"])
@pytest.mark.parametrize("kind", ["plain", "fails", "durable", "replayed"])
@pytest.mark.parametrize("hooks", ["performing performed electing", "performing", "electing"])
async def test_hooks_and_task_run_in_one_turn(serve, tmp_path, size, kind, hooks):
    app = App("shop", large_values=tmp_path, payload_bytes_max=65_536)
    trio.lowlevel.add_instrument(seen := Turns())
    methods = {name: lambda *_, name=name: seen.note(name) for name in hooks.split()}
    app.add_filter(type("Tenants", (Filter,), methods)())
    options = {"durable": True, "deadline": "1h"} if kind in ("durable", "replayed") else {}

    @app.task(runs_in="trio", retry=NO_RETRY, **options)
    async def echo(numbers: list[int]) -> list[int]:
        seen.note("task")
        if kind == "fails":
            raise ValueError
        if kind == "replayed":
            await current_job.areceive("go")
        return numbers

    async with serve(app) as opened:
        job = await echo.aenqueue([*range(size)])
        if kind == "replayed":
            await wait_until(lambda: seen.turns[0] and not opened.running_tasks, "the job sleeps")
            await job.asignal("go")
        with suppress(JobFailed):
            assert len(await job.aresult()) == size
    expected = [
        each for each in ("performing", "task", "performed", "electing") if each in (*methods, "task")
    ]
    assert seen.turns[-2] == expected


class Page(BaseModel):
    text: str

    @model_validator(mode="after")
    def wait_in_other_threads(self):
        if threading.current_thread() is not threading.main_thread():
            is_converting.set()
            may_continue.wait(60)
        return self


is_converting, may_continue = threading.Event(), threading.Event()


async def test_job_that_is_cancelled_while_its_arguments_are_converted_does_not_begin(app, serve, caplog):
    began = []

    @app.task(runs_in="trio")
    async def render(page: Page):
        began.append(page)

    async with serve(app) as opened:
        job = await render.aenqueue(Page(text="x" * 20_000))
        await wait_until(is_converting.is_set, "a thread converts the arguments")
        await job.acancel()
        await wait_until(lambda: "stopping job" in caplog.text, "the worker has heard of it")
        may_continue.set()
        await wait_until(lambda: not opened.running_tasks, "the attempt has ended")
    assert not began
