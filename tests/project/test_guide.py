"""Python examples of the docs run as printed, see `run_page.py`."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support import manual
from tests.support.manual import DOCS

PAGES = {
    "jobs/arguments.md",
    "jobs/change-running-steps.md",
    "jobs/crash-tests.md",
    "jobs/debounce.md",
    "jobs/filters.md",
    "jobs/large-values.md",
    "jobs/limits-and-locks.md",
    "jobs/ordering.md",
    "jobs/retries.md",
    "jobs/schedules.md",
    "jobs/steps.md",
    "jobs/tasks.md",
    "jobs/tenants.md",
    "jobs/testing.md",
    "jobs/workers.md",
    "jobs/workflows.md",
    "operate/dashboard.md",
    "operate/errors.md",
    "operate/find-jobs.md",
    "operate/monitoring.md",
    "operate/two-clusters.md",
    "reference/storage-api.md",
    "start/concepts.md",
}
RUN_ELSEWHERE = {
    "frameworks/celery.md",
    "frameworks/django.md",
    "frameworks/dramatiq.md",
    "frameworks/fastapi-flask.md",
    "frameworks/outbox.md",
    "internals/extend-the-simulator.md",
    "simulate/bugs-found.md",  # by the campaign `published-bugs`, which installs its library
    "simulate/databases.md",
    "simulate/job-server.md",  # by test_job_server.py
    "simulate/measure.md",
    "simulate/programs.md",
    "simulate/protocols.md",  # by test_protocols_page.py
    "simulate/races.md",
    "simulate/scenarios.md",  # by test_first_tests.py
    "simulate/state-machines.md",
    "simulate/tutorial-web.md",
    "simulate/tutorial.md",
    "simulate/workloads.md",
    "start/trio-cluster.md",  # by test_reference_examples.py
    "start/tutorial.md",
}


def run_page(page, directory):
    return subprocess.run(
        [sys.executable, "-W", "error", Path(__file__).with_name("run_page.py"), page],
        cwd=directory, capture_output=True, text=True, check=False, timeout=120,
        env=os.environ | {"SENTRY_DSN": ""},  # The Sentry recipe must not use a developer's account.
    )  # fmt: skip


@pytest.mark.slow
@pytest.mark.parametrize("page", sorted(PAGES))
def test_code_of_each_docs_page_runs(page, tmp_path):
    ran = run_page(DOCS / page, tmp_path)
    assert (ran.returncode, ran.stdout) == (0, "all of it ran\n"), ran.stderr


def test_every_page_with_python_is_run():
    assert {
        str(path.relative_to(DOCS))
        for path in manual.PAGES
        if path.is_relative_to(DOCS) and "\n```python\n" in path.read_text()
    } == PAGES | RUN_ELSEWHERE


@pytest.mark.slow
@pytest.mark.parametrize(
    ("example", "noticed"),
    [
        ("double(2)  # 5", "4, but the page says 5"),
        ("with app.testing():\n    double(2)  # 5", "4, but the page says 5"),
        ("double(2)  # raises TypeError", "DID NOT RAISE"),
        ("await app.monitoring.atasks()  # {'double': 1}", "{}, but the page says {'double': 1}"),
    ],
)
def test_wrong_result_in_a_docs_comment_is_noticed(example, noticed, tmp_path):
    page = tmp_path / "page.md"
    definitions = "from quorker import App\n\napp = App('test')\n\n\ndef double(n):\n    return 2 * n\n"
    page.write_text(f"```python\n{definitions}```\n\n```python\n{example}\n```\n")
    ran = run_page(page, tmp_path)
    assert ran.returncode == 1
    assert noticed in ran.stderr
