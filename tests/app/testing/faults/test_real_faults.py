"""What `World` simulates also happens to real workers that are killed or frozen."""

import importlib
import os
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from quorker.members.loopback_addresses import free_addresses
from quorker.testing import try_faults
from quorker_jepsen_like.commands import COMMAND
from quorker_jepsen_like.waiting import until

HERE = Path(__file__).parent
PATIENCE = 120


@pytest.fixture
def shop(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(sys, "path", [str(HERE), *sys.path])
    return importlib.import_module("real_shop")


@pytest.fixture
def cluster(shop):
    """A member in this process, and two workers."""
    (address,) = free_addresses(1)
    command = [*COMMAND, "worker", "real_shop:app", "--address", address, "--workers", "1", "--stop-at-eof"]
    environment = os.environ | {"PYTHONPATH": str(HERE)}
    with shop.app.node(Path.cwd() / "data", listen=address, workers=0):
        workers = [subprocess.Popen(command, stdin=subprocess.PIPE, env=environment) for _ in range(2)]
        yield
        for worker in workers:
            worker.kill()
            worker.communicate()


def simulated(shop, task, fault, point):
    runs = []

    class Fake(list):
        write = list.append

    def scenario(world):
        runs.append(world.outside(shop, "notes", Fake))
        shop.app.tasks[task].enqueue("")
        world.run()

    try_faults(shop.app, scenario, replay=f"{task}(''): after notes.write('{point}') | {fault}")
    return runs[-1]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("task", "point", "fault", "real"),
    [("charge", "charged", "dies", "SIGKILL"), ("publish", "read", "freezes", "SIGSTOP")],
)
def test_simulated_fault_also_happens_with_real_processes(shop, cluster, task, point, fault, real):
    expected = simulated(shop, task, fault, point)
    shop.app.tasks[task].enqueue(real).result(timeout=PATIENCE)
    if real == "SIGSTOP":
        os.kill(int(Path(real).read_text()), signal.SIGCONT)
    until(lambda: Path("notes").read_text().split() == expected, f"the notes are {expected}", PATIENCE)
    assert len(expected) in (2, 4)
