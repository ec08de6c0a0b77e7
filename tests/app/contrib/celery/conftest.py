"""A member in this process, and Celery apps and workers that know its URL."""

import logging
import os
import signal
import subprocess
import sys
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

import pytest
from celery import Celery

from quorker import App
from quorker.members.loopback_addresses import free_addresses

HERE = Path(__file__).parent


@pytest.fixture(scope="module")
def address(tmp_path_factory):
    (address,) = free_addresses(1)
    with App("shop").node(tmp_path_factory.mktemp("member"), workers=0, listen=address):
        yield address


@pytest.fixture(scope="module")
def url(address):
    return f"quorker://{address}"


@pytest.fixture
def restored_logging():
    """A worker in this process takes over all logging, which other tests need."""
    root = logging.getLogger()
    before = root.level, root.handlers[:]
    yield
    root.setLevel(before[0])
    root.handlers[:] = before[1]


@pytest.fixture
def app(url, restored_logging):
    with Celery("shop", broker=url, backend=url, set_as_current=False) as app:
        yield app


@pytest.fixture
def start_worker(url):
    """Starts `celery worker` with the tasks of `shop_tasks.py`, in a process group of its own."""
    with ExitStack() as workers:
        yield lambda *options: workers.enter_context(_worker(url, *options))


@pytest.fixture(scope="module")
def shared_worker(url):
    """One prefork worker runs for all tests of a module."""
    with _worker(url):
        yield


@contextmanager
def _worker(url, *options):
    command = [
        sys.executable,
        "-m",
        "celery",
        "-A",
        "shop_tasks",
        "worker",
        "--concurrency=1",
        "--without-mingle",
        *options,
    ]
    environment = os.environ | {"SHOP_URL": f"{url}?lease=10s"}
    worker = subprocess.Popen(command, cwd=HERE, env=environment, start_new_session=True)
    try:
        yield worker
        worker.send_signal(signal.SIGTERM)
        assert worker.wait(60) in (0, -signal.SIGKILL)
    finally:
        with suppress(ProcessLookupError):
            os.killpg(worker.pid, signal.SIGKILL)
        worker.wait()
