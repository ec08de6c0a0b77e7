"""Dramatiq's own workers run the actors of an unchanged project."""

import os
import signal
import subprocess
import sys
import time
from contextlib import suppress
from functools import partial
from pathlib import Path

import dramatiq
import pytest
import trio

from quorker_jepsen_like.processes import process_cluster

pytestmark = pytest.mark.slow

HERE = Path(__file__).parent
MS = 120_000


@pytest.fixture
def worker(url):
    """`dramatiq` with the actors of `shop_actors.py`, in a process group of its own."""
    command = [sys.executable, "-m", "dramatiq", "shop_actors", "--processes=1", "--threads=2"]
    environment = os.environ | {"SHOP_URL": f"{url}?lease=10s"}
    worker = subprocess.Popen(command, cwd=HERE, env=environment, start_new_session=True)
    yield worker
    with suppress(ProcessLookupError):
        os.killpg(worker.pid, signal.SIGKILL)
    worker.wait()


def test_message_of_a_killed_worker_runs_again(url, worker, tmp_path, monkeypatch, working):
    monkeypatch.setenv("SHOP_URL", url)
    monkeypatch.syspath_prepend(str(HERE))
    import shop_actors

    assert shop_actors.add.send(1, 2).get_result(block=True, timeout=MS) == 3

    log = tmp_path / "log"
    message = shop_actors.run_long.send(str(log))
    while not (log.exists() and log.read_text()):
        assert worker.poll() is None
        time.sleep(0.05)
    os.killpg(worker.pid, signal.SIGKILL)
    with working(shop_actors.broker):
        assert message.get_result(block=True, timeout=MS) == "started\nstarted\n"
    shop_actors.broker.close()


@pytest.mark.trio
async def test_workers_continue_when_the_leader_is_killed(tmp_path, open_broker, working):
    def send_and_wait(url, kill_leader):
        with open_broker(url) as broker, working(broker):

            @dramatiq.actor
            def double(number):
                return 2 * number

            assert double.send(1).get_result(block=True, timeout=MS) == 2
            delayed = double.send_with_options(args=(2,), delay=500)
            kill_leader()
            assert double.send(3).get_result(block=True, timeout=MS) == 6
            assert delayed.get_result(block=True, timeout=MS) == 4

    async with process_cluster(tmp_path, options=("--workers", "0")) as cluster:
        url = f"quorker://{','.join(cluster.addresses.values())}"
        leader = await cluster.wait_leader()
        kill = partial(trio.from_thread.run, cluster.kill, leader)
        await trio.to_thread.run_sync(send_and_wait, url, kill)
