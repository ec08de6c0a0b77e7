"""Web servers with four worker processes that open `app.node(...)` on the same directory."""

import json
import os
import re
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Generator
from contextlib import contextmanager
from pathlib import Path
from typing import Any, Final
from urllib.error import URLError
from urllib.request import Request, urlopen

import pytest
import trio

from quorker.demo.story import wait_settled
from quorker.members.loopback_addresses import free_addresses
from quorker_jepsen_like.enqueues import read_jobs
from quorker_transport.client.client import open_client
from quorker_transport.directory.disk import read_lock

GUIDE: Final = Path(__file__).resolve().parents[3] / "docs/frameworks/fastapi-flask.md"
FILE: Final = re.compile(r"^```python\n# (\w+_app\.py)\n(.*?)^```$", re.MULTILINE | re.DOTALL)
PATIENCE: Final = 120.0
WORKERS: Final = 4

UNDER_UVICORN: Final = """
import os
from fastapi_app import app, send_welcome, web


@web.post("/whoever/{number}")
async def whoever(number: int):
    return {"pid": os.getpid(), "job": (await send_welcome.aenqueue(number)).id}
"""
UNDER_GUNICORN: Final = """
import os
from flask_app import app, send_welcome, web


@web.post("/whoever/<int:number>")
def whoever(number):
    return {"pid": os.getpid(), "job": send_welcome.enqueue(number).id}
"""
SERVERS: Final = {
    "uvicorn": (
        UNDER_UVICORN,
        ["-m", "uvicorn", "--workers", str(WORKERS), "--log-level", "warning"],
        "fastapi",
    ),
    "gunicorn": (UNDER_GUNICORN, ["-m", "gunicorn", "--workers", str(WORKERS), "--timeout", "120"], "flask"),
}


def ask(address: str, path: str, method: str = "GET") -> Any:
    """The response of any worker process. Retries until one answers."""
    deadline = time.monotonic() + PATIENCE
    while True:
        try:
            with urlopen(Request(f"http://{address}{path}", method=method), timeout=PATIENCE) as answer:
                return json.loads(answer.read())
        except (URLError, ConnectionError) as error:
            if isinstance(getattr(error, "code", None), int) or time.monotonic() > deadline:
                raise
            time.sleep(0.05)


@contextmanager
def serving(directory: Path, name: str) -> Generator[str]:
    """The address of the server."""
    for file, text in FILE.findall(GUIDE.read_text()):
        (directory / file).write_text(text)
    module, command, _ = SERVERS[name]
    (directory / "served.py").write_text(module)
    (address,) = free_addresses(1)
    host, port = address.split(":")
    where = ["--host", host, "--port", port] if name == "uvicorn" else ["--bind", address]
    server = subprocess.Popen(
        [sys.executable, *command, *where, "served:web"], cwd=directory, start_new_session=True
    )
    try:
        yield address
        server.send_signal(signal.SIGTERM)
        assert server.wait(PATIENCE) in (0, -signal.SIGTERM)
    finally:
        if server.poll() is None:
            os.killpg(server.pid, signal.SIGKILL)
            server.wait()


@pytest.mark.slow
@pytest.mark.parametrize("name", SERVERS)
def test_gunicorn_workers_enqueue_after_the_member_died(tmp_path: Path, name: str) -> None:
    data = tmp_path / "data" / SERVERS[name][2]
    with serving(tmp_path, name) as address:
        jobs: dict[str, int] = {}
        pids = enqueue_until(address, jobs, lambda pids: len(pids) == WORKERS)
        member = member_pid(data)
        assert member in pids
        os.kill(member, signal.SIGKILL)
        enqueue_until(address, jobs, lambda pids: len(pids - {member}) >= WORKERS - 1)
        assert member_pid(data) != member
        last = max(jobs)
        assert ask(address, f"/jobs/{last}") == {"result": f"welcome {jobs[last]}", "state": "Succeeded"}
        assert trio.run(states, data) == dict.fromkeys(jobs, "Succeeded")


async def states(data: Path) -> dict[str, str]:
    """The state of every job after all have finished."""
    async with open_client([f"unix:{data}"]) as connection:
        await wait_settled(connection)
        return {job_id: record["state"] for job_id, record in (await read_jobs(connection)).items()}


def enqueue_until(address: str, jobs: dict[str, int], is_enough: Callable[[set[int]], bool]) -> set[int]:
    """Enqueue jobs; returns the ids of the processes that did it. `jobs` gets their numbers by
    id."""
    pids: set[int] = set()
    deadline = time.monotonic() + PATIENCE
    while not is_enough(pids):
        assert time.monotonic() < deadline, f"only {len(pids)} processes answer"
        answer = ask(address, f"/whoever/{len(jobs)}", "POST")
        jobs[answer["job"]] = len(jobs)
        pids.add(answer["pid"])
    return pids


def member_pid(directory: Path) -> int:
    found = re.match(r"process (\d+) ", read_lock(str(directory))[0])
    assert found is not None
    return int(found[1])
