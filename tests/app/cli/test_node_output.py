"""What tasks print and log reaches the output of `quorker node`, or fails no job."""

import subprocess

import pytest

from quorker import NO_RETRY, App
from quorker_jepsen_like.commands import COMMAND

pytestmark = pytest.mark.slow

TASKS = """
import logging
from quorker import App

app = App("shop")


@app.task
def pay(order):
    print("paying", order, flush=True)
    logging.getLogger("shop").info("order %s is paid", order)
    return order
"""

app = App("shop")


@app.task(retry=NO_RETRY)
def pay(order): ...


@pytest.fixture
def node(tmp_path):
    """Return the node's process, with the app connected. Output and log share one pipe."""
    (tmp_path / "tasks.py").write_text(TASKS)
    words = "node tasks:app --data data --listen 127.0.0.1:0 --workers 1 --log-level info"
    pipe = {"stdout": subprocess.PIPE, "stderr": subprocess.STDOUT, "text": True}
    with subprocess.Popen([*COMMAND, *words.split()], cwd=tmp_path, **pipe) as process:
        try:
            assert any(line.startswith("node 1 is up") for line in process.stdout)
            with app.connect(f"unix:{tmp_path}/data"):
                yield process
        finally:
            process.terminate()


def test_info_message_that_a_task_logs_appears_in_the_output_of_the_node(node):
    job = pay.enqueue(7)
    job.result(timeout=60)
    node.terminate()
    assert f"order 7 is paid [job {job.id} pay]" in node.stdout.read()


def test_jobs_still_succeed_after_the_members_stdout_pipe_is_closed(node):
    node.stdout.close()
    assert pay.enqueue(7).result(timeout=60) == 7
