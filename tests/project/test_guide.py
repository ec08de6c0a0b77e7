"""Python examples of the docs run as printed, see `run_page.py`."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

DOCS = Path(__file__).resolve().parents[2] / "docs"
PAGES = {
    "dashboard.md", "filters.md", "limits-and-locks.md", "monitoring.md", "scheduling.md", "tasks.md", "testing.md", "workers.md",
    "workflows.md", "steps.md", "concepts.md", "storage-api.md",
    "tenants.md", "ordering.md", "debounce.md", "large-values.md",
    *(f"recipes/{path.name}" for path in DOCS.glob("recipes/*.md")),
}  # fmt: skip
RUN_ELSEWHERE = {
    "pictures.md", "measure-a-run.md", "extend-the-simulator.md",
    "simulation-tutorial.md",
    "state-machines.md",
    "outbox.md",
    "arguments.md",  # by test_code_in_docs.py
    "your-own-simulation.md", "search.md",
    "simulate-applications.md", "simulate-programs.md", "simulate-protocols.md", "simulate-redis.md",
    "simulate-django.md", "simulate-postgres.md",
    "real-bugs.md",  # by the campaign `published-bugs`, which installs its library
    "celery.md", "cli.md", "django.md", "dramatiq.md", "tutorial.md", "frameworks.md", "simulation.md",
}  # fmt: skip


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
    pages = [*DOCS.glob("*.md"), *DOCS.glob("recipes/*.md")]
    assert {
        str(path.relative_to(DOCS)) for path in pages if "\n```python\n" in path.read_text()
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
