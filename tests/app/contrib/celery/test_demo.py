"""`make demo-celery`, smaller."""

import re
import subprocess
import sys
from pathlib import Path

import pytest

DEMO = Path(__file__).resolve().parents[4] / "examples/celery_shop/demo.py"


@pytest.mark.slow
def test_no_task_is_lost_while_the_leader_is_killed():
    """The worker also takes new tasks from the next leader."""
    command = [sys.executable, DEMO, "--orders", "8", "--kills", "1"]
    ran = subprocess.run(command, stdout=subprocess.PIPE, text=True, timeout=240, check=False)
    assert ran.returncode == 0, ran.stdout
    assert len(re.findall("killed member [123], the leader", ran.stdout)) == 1
    counts = dict(re.findall(r"^  (\S.*?) {2,}(\d+)$", ran.stdout, re.MULTILINE))
    assert counts | {"tasks that ran twice": ""} == {
        "tasks sent": "48",
        "tasks retried": "2",
        "tasks that ran twice": "",
        "tasks that did not run": "0",
        "orders": "8",
        "results missing": "0",
    }
