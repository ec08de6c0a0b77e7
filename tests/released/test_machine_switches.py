"""Logs in which 0.5.0 has skipped a version of a state machine, or has failed to switch, replay as
they did."""

import os
import runpy
import subprocess
import sys
import time
from pathlib import Path

import pytest

from quorker.cli import main
from quorker.machines import open_member

WHEEL = Path(__file__).parent / "0.5.0/quorker-0.5.0-py3-none-any.whl"
SMALL = {"segment_bytes": 1 << 20, "reserve_bytes": 0, "low_bytes": 0}
CLASSES = """
from quorker.machines import StateMachine

class First(StateMachine):
    name, failures = "Till", []
    def __init__(self): self.state = []
    def apply(self, command): self.state.append(f"sold by {self.code_version}")
    def read(self, query): return self.state
    def snapshot(self): return self.state
    def restore(self, state): self.state = state

class Second(First):
    code_version, previous_code = 2, First
    def restore(self, state): self.state = state + ["passed 2"] * ("passed 2" not in state)

class Third(First):
    code_version, previous_code = 3, Second

class Broken(Second):
    def restore(self, state):
        if state:
            self.failures.append(1)
            raise KeyError("currency")
"""
# The member takes no snapshot, as if it had crashed first, so that the switch stays in its log.
BY_RELEASE = f"""{CLASSES}
import sys, time
from quorker.machines import open_member
from quorker_core.member.replica import Replica
from quorker_core.version import VERSION

assert VERSION == "0.5.0" and ".whl" in sys.modules["quorker_core"].__file__
Replica.request_snapshot = lambda _: None
with open_member(First, sys.argv[1], **{SMALL}) as till:
    till.submit(None)
    while not till.status().code_version:
        time.sleep(0.05)
with open_member(globals()[sys.argv[2]], sys.argv[1], **{SMALL}) as till:
    while till.read()[-1] != "sold by 3" and not First.failures:
        till.submit(None)
        time.sleep(0.1)
    till.submit(None)
    print(till.read())
"""


def wait_for_code(till, version):
    while till.status().code_version != version:
        time.sleep(0.05)


@pytest.mark.slow
@pytest.mark.essential
@pytest.mark.parametrize(("deployed", "version", "later"), [("Third", 3, "Third"), ("Broken", 1, "First")])
def test_log_and_backup_of_the_release_give_the_same_state(tmp_path, deployed, version, later):
    data, restored = str(tmp_path / "data"), str(tmp_path / "restored")
    (tmp_path / "classes.py").write_text(CLASSES)
    classes = runpy.run_path(str(tmp_path / "classes.py"))
    command, environment = (
        [sys.executable, "-c", BY_RELEASE, data, deployed],
        {**os.environ, "PYTHONPATH": str(WHEEL)},
    )
    state = subprocess.check_output(command, env=environment, cwd=tmp_path, text=True).strip()
    assert "passed 2" not in state
    assert main(["restore", data, restored]) == 0
    for directory in (data, restored):
        with open_member(classes[deployed], directory, **SMALL) as till:
            assert str(till.read()) == state
            wait_for_code(till, version)
        with open_member(classes[later], directory, **SMALL) as till:
            assert str(till.read()) == state
