"""`quorker node` and `quorker worker` as process 1 of a container."""

import signal
import subprocess
from contextlib import contextmanager
from pathlib import Path

import pytest

from quorker import NO_RETRY, App
from quorker_core.errors import EXIT_OK
from quorker_jepsen_like.commands import COMMAND

pytestmark = pytest.mark.slow

TASKS = """
import os, subprocess, time
from pathlib import Path
from quorker import App

app = App("contained")


@app.task
def leave_orphan() -> None:
    outlives_its_parent = "tail --pid=$$ --sleep-interval=0.01 -f /dev/null >/dev/null & echo $!"
    orphan = subprocess.run(["sh", "-c", outlives_its_parent], stdout=subprocess.PIPE, text=True).stdout.strip()
    while Path("/proc", orphan).exists():
        time.sleep(0.01)
"""
CONTAINER = ["unshare", "--pid", "--fork", "--mount-proc", "--kill-child"]


app = App("contained")


@app.task(timeout=20, retry=NO_RETRY)
def leave_orphan() -> None: ...


@pytest.fixture
def directory(tmp_path):
    """Return a directory with the tasks. Skips the test where no process namespace can be made."""
    try:
        allowed = subprocess.run([*CONTAINER, "true"], capture_output=True, text=True, check=False)
    except FileNotFoundError:
        pytest.skip("there is no unshare command")
    if allowed.returncode:
        pytest.skip(f"no process namespace can be made here: {allowed.stderr.strip()}")
    (tmp_path / "contained.py").write_text(TASKS)
    return tmp_path


@contextmanager
def contained(directory, *words):
    """Run a command of quorker as process 1. It must stop on SIGTERM."""
    command = [*CONTAINER, *COMMAND, *words]
    with subprocess.Popen(command, cwd=directory, stdout=subprocess.PIPE, text=True) as process:
        try:
            yield process.stdout.readline()
            (first,) = Path(f"/proc/{process.pid}/task/{process.pid}/children").read_text().split()
            subprocess.run(["kill", f"-{signal.SIGTERM}", first], check=True)
            assert process.stdout.readline().endswith(" stops on SIGTERM\n")
            assert process.wait(60) == EXIT_OK
        finally:
            process.kill()


@pytest.mark.linux
def test_node_reaps_orphans_when_it_is_process_1(directory):
    node = "node", "contained:app", "--listen", "127.0.0.1:0", "--data", "data"
    with contained(directory, *node) as up, app.connect(up.split(", ")[1]):
        leave_orphan.enqueue().result(timeout=60)


@pytest.mark.linux
def test_worker_reaps_orphans_when_it_is_process_1(directory):
    with (
        app.node(directory / "data", listen="127.0.0.1:0", workers=0) as member,
        contained(directory, "worker", "contained:app", "--address", member.address),
    ):
        leave_orphan.enqueue().result(timeout=60)


@pytest.mark.linux
def test_process_1_names_the_signal_that_has_killed_the_member(directory):
    (directory / "killed.py").write_text("import os\nos.kill(os.getpid(), 9)")
    command = [*CONTAINER, *COMMAND, "node", "killed:app", "--listen", "127.0.0.1:0"]
    done = subprocess.run(command, cwd=directory, capture_output=True, text=True, check=False)
    assert (done.returncode, done.stdout) == (137, "stopped by signal 9 (Killed)\n")
