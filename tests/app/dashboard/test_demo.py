"""`make dashboard-demo`."""

import re
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.dashboard_login import read_page

DEMO = Path(__file__).resolve().parents[3] / "examples/dashboard_demo/demo.py"
COMMAND = (sys.executable, DEMO, "--listen", "127.0.0.1:0")


@pytest.mark.slow
def test_demo_has_a_day_of_history_tenants_and_durable_jobs():
    with subprocess.Popen(COMMAND, stdout=subprocess.PIPE, text=True) as demo:
        try:
            printed = next(line for line in demo.stdout if "the dashboard is at" in line)
            page = read_page(printed, "/").text
            tenants, history, durable = (
                read_page(printed, f"/api/v1/{path}").json()
                for path in ("tenants", "store/history", "jobs?q=task:fulfil_order")
            )
        finally:
            demo.terminate()
        assert "the demo stops on SIGTERM" in demo.stdout.read()
    assert demo.returncode == 0
    assert "acme" in [each["name"] for each in tenants["tenants"]]
    assert history["jobs"] > 0
    assert len(durable["jobs"]) == 3
    assert "3 of 3 members up" in page
    hours = re.findall(r"one hour: (\d+) succeeded, \d+ failed</title>", page)
    assert len([hour for hour in hours if int(hour)]) >= 20
