"""`app.node` and `app.connect` with real members."""

import asyncio
import os
import subprocess
import sys
import textwrap
import threading
from pathlib import Path
from typing import Any

import pytest
import trio

from quorker import App, cli
from quorker.members.loopback_addresses import free_addresses
from quorker_core.errors import ConfigurationError, IdentityMismatch, InvalidInput, NotApplied

pytestmark = pytest.mark.slow


def make_app() -> App:
    app = App("test")

    @app.task
    async def double(x: int) -> int:
        return 2 * x

    return app


def double(app: App) -> Any:
    return app.tasks["double"]


@pytest.mark.trio
async def test_node_runs_in_trio_code(tmp_path: Path) -> None:
    app = make_app()
    async with app.node(tmp_path, profile="fast") as node:
        job = await double(app).aenqueue(21)
        assert await job.aresult() == 42
        status = await node.astatus()
    assert (status.role, status.cluster_id, status.members) == ("leader", "test", (1,))


def test_node_opened_in_sync_code_keeps_its_jobs_across_a_restart(tmp_path: Path) -> None:
    app = make_app()
    with app.node(tmp_path, profile="fast", workers=0) as node:
        assert node.address == f"unix:{tmp_path}"
        jobs = [double(app).enqueue(x) for x in range(5)]
        assert {job.state() for job in jobs} == {"Enqueued"}
    with app.node(tmp_path, profile="fast"):
        assert [job.result() for job in jobs] == [0, 2, 4, 6, 8]


def test_node_opens_in_asyncio_code(tmp_path: Path) -> None:
    app = make_app()

    async def main() -> None:
        async with app.node(tmp_path, profile="fast"):
            jobs = await asyncio.gather(*[double(app).aenqueue(x) for x in range(20)])
            assert await asyncio.gather(*[job.aresult() for job in jobs]) == [2 * x for x in range(20)]

    asyncio.run(main())


@pytest.mark.trio
async def test_client_enqueues_and_runs_jobs(tmp_path: Path) -> None:
    member, enqueuer, worker = make_app(), make_app(), make_app()
    async with (
        member.node(tmp_path, profile="fast", workers=0) as node,
        enqueuer.connect(node.address),
        worker.connect(node.address, workers=2),
    ):
        job = await double(enqueuer).aenqueue(4)
        assert await job.aresult() == 8
        assert await member.job(job.id).aresult() == 8


@pytest.mark.trio
async def test_node_that_cannot_start_says_why(tmp_path: Path) -> None:
    app = make_app()
    with pytest.raises(ConfigurationError, match="node id 0"):
        async with app.node(tmp_path, node_id=0):
            pass
    async with app.node(tmp_path, profile="fast", workers=0):
        with pytest.raises(ConfigurationError, match="in use by process"):
            async with make_app().node(tmp_path):
                pass
    with pytest.raises(IdentityMismatch):
        async with App("other").node(tmp_path):
            pass


@pytest.mark.trio
async def test_connect_raises_not_applied_if_no_member_answers() -> None:
    (address,) = free_addresses(1)
    with pytest.raises(NotApplied, match=r"no member answered within 0.2 s"):
        async with make_app().connect(address, timeout=0.2):
            pass


@pytest.mark.parametrize("given", [["127.0.0.1:7701"], [], ("127.0.0.1", 7701), 7701, None, Path("data")])
def test_address_that_is_not_a_string_is_refused(given) -> None:
    with pytest.raises(InvalidInput, match=r"app.connect\(\*addresses\)"):
        make_app().connect(given)


def test_nan_timeout_is_refused() -> None:
    for timeout in (0, -1, float("nan")):
        with pytest.raises(InvalidInput, match="timeout"):
            make_app().connect("127.0.0.1:7701", timeout=timeout)


SCRIPT = """
    from quorker import App, NO_RETRY, JobFailed

    app = App("script")

    @app.task(retry=NO_RETRY)
    def square(x: int) -> int:
        return x * x

    @app.task(retry=NO_RETRY)
    def fail() -> None:
        raise OSError("on purpose")

    {guard}
        with app.node("data", profile="fast", workers=2):
            print(square.enqueue(7).result())
            try:
                fail.enqueue().result()
            except JobFailed as error:
                print(error.error_type, error.message)
"""


def run_script(tmp_path: Path, guard: str) -> subprocess.CompletedProcess[str]:
    script = tmp_path / "script.py"
    script.write_text(textwrap.dedent(SCRIPT.format(guard=guard)))
    return subprocess.run(
        [sys.executable, str(script)], cwd=tmp_path, capture_output=True, text=True, check=False, timeout=120
    )


def test_script_runs_sync_tasks(tmp_path: Path) -> None:
    ran = run_script(tmp_path, 'if __name__ == "__main__":')
    assert (ran.returncode, ran.stdout) == (0, "49\nOSError on purpose\n"), ran.stderr


def test_script_without_a_main_guard_is_explained(tmp_path: Path) -> None:
    ran = run_script(tmp_path, "if True:")
    assert ran.returncode != 0
    assert "a worker process imports your script to find its tasks" in ran.stderr
    assert 'put that part under `if __name__ == "__main__":`' in ran.stderr


def test_ended_jobs_are_evicted_from_a_full_store(tmp_path: Path) -> None:
    app = make_app()
    with app.node(tmp_path, profile="fast") as node:
        assert cli.main(["store", "set", "--max-jobs", "5", "--address", node.address]) == 0
        assert [double(app).enqueue(x).result() for x in range(20)] == [2 * x for x in range(20)]


@pytest.mark.trio
async def test_node_works_while_all_threads_of_trio_are_busy(tmp_path: Path, nursery: trio.Nursery) -> None:
    app, release = App("test"), threading.Event()

    @app.task
    async def size(data: bytes) -> int:
        return len(data)

    limiter = trio.to_thread.current_default_thread_limiter()
    async with app.node(tmp_path, profile="fast"):
        for _ in range(int(limiter.total_tokens)):
            nursery.start_soon(trio.to_thread.run_sync, release.wait, 30)
        for _ in range(150):  # until the log needs its next file
            await size.aenqueue(bytes(60_000))
        assert await (await size.using(delay=1).aenqueue(b"")).aresult(timeout=60) == 0
        free = limiter.available_tokens
        release.set()
    assert not free, "the member waited for the threads of the program"


def own_process() -> int:
    return os.getpid()


@pytest.mark.trio
async def test_node_opens_and_starts_processes_while_all_threads_of_trio_are_busy(tmp_path: Path) -> None:
    app, limiter = App("test"), trio.to_thread.current_default_thread_limiter()
    task = app.task(own_process)
    for _ in range(int(limiter.total_tokens)):
        limiter.acquire_on_behalf_of_nowait(object())
    with trio.fail_after(60):
        async with app.node(tmp_path, profile="fast"):
            assert await (await task.aenqueue()).aresult() != os.getpid()
