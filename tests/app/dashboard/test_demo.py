"""`make dashboard-demo`."""

from __future__ import annotations

import re
import subprocess
import sys
import urllib.request
from pathlib import Path

import pytest

DEMO = Path(__file__).resolve().parents[3] / "examples/dashboard_demo/demo.py"
COMMAND = (sys.executable, DEMO, "--listen", "127.0.0.1:0")


@pytest.mark.slow
def test_demo_has_a_day_of_history():
    with subprocess.Popen(COMMAND, stdout=subprocess.PIPE, text=True) as demo:
        try:
            matches = (re.search(r"the dashboard is at (http://\S+)", line) for line in demo.stdout)
            address = next(found[1] for found in matches if found)
            with urllib.request.urlopen(address, timeout=60) as answer:
                page = answer.read().decode()
        finally:
            demo.terminate()
        assert "the demo stops on SIGTERM" in demo.stdout.read()
    assert demo.returncode == 0
    assert "3 of 3 members up" in page
    hours = re.findall(r"one hour: (\d+) succeeded, \d+ failed</title>", page)
    assert len([hour for hour in hours if int(hour)]) >= 20
