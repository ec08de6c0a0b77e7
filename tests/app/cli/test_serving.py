"""A node stops gracefully at the first signal and at once at the second."""

import contextlib
import os
import signal
import socket
import subprocess
from collections.abc import Generator
from pathlib import Path

import pytest

from quorker import App
from quorker.members.loopback_addresses import free_addresses
from quorker_core.errors import EXIT_OK
from quorker_jepsen_like.commands import COMMAND

pytestmark = pytest.mark.slow

TASKS = """
import trio
from quorker import App
app = App("slow", runs_in="trio")

@app.task
async def wait_for(file: str) -> str:
    print("started", flush=True)
    while not await trio.Path(file).exists():
        await trio.sleep(0.01)
    return "done"

@app.task
async def ignore_all() -> None:
    print("started", flush=True)
    while True:
        try:
            await trio.sleep_forever()
        except:
            pass
"""


class RunningNode:
    """A `quorker node` process and its output, line by line."""

    def __init__(self, directory: Path, grace: str = "60") -> None:
        (directory / "slow.py").write_text(TASKS)
        options = ["--listen", "127.0.0.1:0", "--data", "data", "--shutdown-timeout", grace, "--stop-at-eof"]
        self.process = subprocess.Popen(
            [*COMMAND, "node", "slow:app", *options],
            cwd=directory,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
        )
        self.address = self.line().split(", ")[1]

    def line(self) -> str:
        assert self.process.stdout is not None
        return self.process.stdout.readline().rstrip()

    def close(self) -> None:
        with self.process:  # closes its pipes and waits for it
            self.process.kill()


@pytest.fixture
def node(tmp_path: Path) -> Generator[RunningNode]:
    running = RunningNode(tmp_path)
    yield running
    running.close()


def app_that_waits() -> App:
    app = App("slow")

    @app.task
    async def wait_for(file: str) -> str:
        return file

    @app.task
    async def ignore_all() -> None: ...

    return app


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGINT])
def test_first_stop_signal_lets_running_jobs_finish(
    node: RunningNode, number: signal.Signals, tmp_path: Path
) -> None:
    app = app_that_waits()
    with app.connect(node.address):
        job = app.tasks["wait_for"].enqueue("the end")
        assert node.line() == "started"
    node.process.send_signal(number)
    assert node.line() == f"node 1 stops on {number.name}"
    assert node.line() == "1 running job: waiting up to 60 s; a second Ctrl-C stops now"
    (tmp_path / "the end").touch()
    assert node.process.wait(60) == EXIT_OK
    with app.node(tmp_path / "data", workers=0):
        assert job.result(timeout=30) == "done"


def test_second_signal_ends_the_process_at_once(node: RunningNode) -> None:
    app = app_that_waits()
    with app.connect(node.address):
        for _ in range(2):
            app.tasks["wait_for"].enqueue("nothing")
            assert node.line() == "started"
    node.process.terminate()
    assert node.line() == "node 1 stops on SIGTERM"
    assert node.line() == "2 running jobs: waiting up to 60 s; a second Ctrl-C stops now"
    node.process.terminate()
    assert node.line() == "node 1 stops at once on a second signal, SIGTERM"
    assert node.process.wait(60) == 128 + signal.SIGTERM


def test_process_exits_although_a_task_ignores_cancellation(tmp_path: Path) -> None:
    app, node = app_that_waits(), RunningNode(tmp_path, grace="0")
    try:
        with app.connect(node.address):
            job = app.tasks["ignore_all"].enqueue()
            assert node.line() == "started"
        node.process.terminate()
        assert node.line() == "node 1 stops on SIGTERM"
        assert node.line() == "1 running job: waiting up to 0 s; a second Ctrl-C stops now"
        assert node.line() == "stopped although these tasks ignored cancellation: ignore_all"
        assert node.process.wait(60) == EXIT_OK
    finally:
        node.close()
    with app.node(tmp_path / "data", workers=0):
        assert job.state() == "Enqueued"


def test_end_of_standard_input_stops_the_member(node: RunningNode) -> None:
    assert node.process.stdin is not None
    node.process.stdin.close()
    assert node.line() == "node 1 stops because its standard input has closed (--stop-at-eof)"
    assert node.process.wait(60) == EXIT_OK


def test_new_member_names_the_missing_ones_and_lets_systemd_continue(tmp_path: Path) -> None:
    addresses = free_addresses(3)
    members = ",".join(f"{number}={address}" for number, address in enumerate(addresses, 1))
    command = [*COMMAND, "node", "--cluster", "shop", "--listen", addresses[0], "--members", members]
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as systemd, contextlib.chdir(tmp_path):
        systemd.bind("notify")
        systemd.settimeout(60)
        env = os.environ | {"NOTIFY_SOCKET": "notify"}
        with subprocess.Popen(command, env=env, stderr=subprocess.PIPE, text=True) as waiting:
            try:
                assert systemd.recv(100) == b"READY=1"
                waiting.terminate()
                _, log = waiting.communicate(timeout=60)
            finally:
                waiting.kill()
    assert f"no answer from node 2 at {addresses[1]}, node 3 at {addresses[2]}. A new cluster" in log
    assert (waiting.returncode, os.listdir(tmp_path / ".quorker/n1")) == (EXIT_OK, ["LOCK"])


def test_signal_ends_the_wait_of_a_member_that_cannot_rejoin_yet(tmp_path: Path) -> None:
    addresses = free_addresses(3)
    members = ",".join(f"{number}={address}" for number, address in enumerate(addresses, 1))
    options = ["--listen", addresses[0], "--data", tmp_path / "data", "--members", members, "--rejoin"]
    with subprocess.Popen(
        [*COMMAND, "node", "--cluster", "shop", *options], stderr=subprocess.PIPE, text=True
    ) as waiting:
        try:
            assert any("waits before it rejoins" in line for line in waiting.stderr or ())
            waiting.terminate()
            assert waiting.wait(60) == EXIT_OK
        finally:
            waiting.kill()
    assert not (tmp_path / "data/IDENT").exists()
