"""Durable jobs that 0.3.0 has left waiting continue under this build, and repeat no step."""

import json
import subprocess

import pytest

from quorker.client.operations import run_sync
from quorker.durable.checking import JobCheck, check_job, read_unfinished
from tests.e2e.upgrades import sleeping_workflows
from tests.e2e.upgrades.releases import python_of
from tests.e2e.upgrades.sleeping_workflows import app

pytestmark = pytest.mark.slow


def test_durable_jobs_from_version_0_3_continue_after_the_upgrade(tmp_path):
    command = [python_of("0.3.0"), sleeping_workflows.__file__, tmp_path]
    ids = json.loads(subprocess.run(command, stdout=subprocess.PIPE, check=True, timeout=120).stdout)
    (tmp_path / "retries.fixed").touch()
    with app.node(tmp_path / "data"):
        jobs = {name: app.job(job_id) for name, job_id in ids.items()}
        assert [check_job(app, job) for job in run_sync(app, "", read_unfinished(app))] == [
            JobCheck("", [], [])
        ] * 9
        assert jobs["cancelled"].cancel()
        for job in jobs.values():
            job.signal("go")
        app.results(jobs.values(), 120, return_exceptions=True)
        found = {
            name: (job.state(), (tmp_path / name).read_text().splitlines()) for name, job in jobs.items()
        }
    undone = ["charge", "child", "undo child", "undo charge"]
    assert found == {
        "repeats": ("Succeeded", [*"aabaaa"]),
        "saga": ("Succeeded", ["charge", "child"]),
        "cancelled": ("Deleted", undone),
        "retries": ("Succeeded", ["first", "checked"]),
        "keyed": ("Succeeded", ["x", "y"]),
        "gives up": ("Failed", undone),
    }
