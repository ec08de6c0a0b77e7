"""The failure of a timeout says where the task was."""

import asyncio
import threading

import pytest
import trio

from quorker import NO_RETRY, JobFailed
from quorker.values.failure import TRACE_BYTES_MAX
from quorker.worker.loops import watch_for_blocking
from quorker.worker.stacks import stack_of_coroutine, stack_of_dump

pytestmark = pytest.mark.trio

# The timeout is this long so that a busy machine has started the task by then.
TIMEOUT = 1.0
released = threading.Event()


def ask_the_bank():
    released.wait()


async def ask_the_carrier(sleep):
    await sleep(3600)


async def on_trio():
    await ask_the_carrier(trio.sleep)


async def in_nursery():
    async with trio.open_nursery() as nursery:
        nursery.start_soon(ask_the_carrier, trio.sleep)
        await ask_the_carrier(trio.sleep)


async def on_asyncio():
    await ask_the_carrier(asyncio.sleep)


def in_thread():
    ask_the_bank()


async def trace_of(job):
    with pytest.raises(JobFailed, match="JobTimeout") as failed:
        await job.aresult()
    return failed.value.trace


@pytest.mark.slow
async def test_timeout_names_the_line_of_each_kind_of_task(app, serve):
    kinds = {on_trio: "trio", in_nursery: "trio", on_asyncio: "asyncio", in_thread: "thread"}
    tasks = [app.task(each, timeout=TIMEOUT, retry=NO_RETRY, runs_in=kind) for each, kind in kinds.items()]
    async with serve(app):
        try:
            traces = [await trace_of(job) for job in [await task.aenqueue() for task in tasks]]
        finally:
            released.set()
    for function, trace in zip(kinds, traces, strict=True):
        assert trace.splitlines()[1].endswith(f"in {function.__name__}"), trace
        assert ("released.wait()" if function is in_thread else "await sleep(3600)") in trace


@pytest.mark.slow
@pytest.mark.parametrize("preload", [False, True])
async def test_timeout_names_the_line_of_a_process_that_keeps_the_gil(
    app, sync_functions, tmp_path, monkeypatch, preload
):
    for name in ("watchdog.WORKER_FIRST_SECONDS", "children.STACK_SECONDS", "pool.STACK_SECONDS"):
        monkeypatch.setattr(f"quorker.worker.{name}", 60)  # A busy machine must not lose the stack.
    task = app.task(sync_functions.hold_interpreter, timeout=TIMEOUT, retry=NO_RETRY)
    (tmp_path / "alive").touch()
    async with app.node(tmp_path / "data", workers=1, preload=preload):
        trace = await trace_of(await task.aenqueue(str(tmp_path / "alive"), 3600))
    assert trace.splitlines()[1].endswith("in hold_interpreter"), trace


async def test_stack_is_found_on_the_loop_of_the_program_where_tasks_are_watched_for_blocking():
    watched = watch_for_blocking("task", ask_the_carrier(lambda _: asyncio.sleep(0)))
    next(watched)
    assert "await sleep(3600)" in stack_of_coroutine(watched, None)


async def test_dump_is_unescaped_and_bounded():
    line = b'  File "/srv/caf\\xe9/\\u4efb.py", line 3 in ' + b"f" * 400 + b"\n"
    lines = b"".join(line.replace(b"line 3", b"line %d" % number) for number in range(100))
    stack = stack_of_dump(b"\0\0\0\5frameStack (most recent call first):\n" + lines)
    assert stack.splitlines()[-1].startswith('  File "/srv/café/任.py", line 0, in fff')
    assert len(stack.encode()) <= TRACE_BYTES_MAX
