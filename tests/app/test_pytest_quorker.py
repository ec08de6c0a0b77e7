"""The pytest fixture `quorker`, in a separate pytest run."""

import subprocess
import sys
from pathlib import Path

import pytest

pytestmark = pytest.mark.slow

TASKS = """
from quorker import App

app = App("shop")


@app.task(queue="mail")
async def send_welcome(user_id: int) -> str:
    return f"hello {user_id}"
"""
TESTS = """
import sys
from datetime import UTC, datetime, timedelta

import pytest


def test_plugin_imports_nothing_until_its_fixture_is_used():
    assert not [name for name in sys.modules if name.startswith("quorker")]


def test_welcome(quorker):
    from tasks import send_welcome

    send_welcome.using(delay=3600).enqueue(42)
    quorker.advance(hours=1)
    quorker.drain()
    assert quorker.jobs(state="succeeded", task="send_welcome")


def test_every_test_has_a_store_of_its_own(quorker):
    assert quorker.jobs() == []


@pytest.mark.parametrize("quorker_start", [datetime(2040, 5, 1, tzinfo=UTC)])
def test_clock_begins_at_the_chosen_time(quorker, quorker_start):
    from tasks import send_welcome

    send_welcome.using(at=quorker_start + timedelta(hours=1)).enqueue(42)
    for succeeded in (0, 1):
        quorker.advance(minutes=40)
        quorker.drain()
        assert len(quorker.jobs(state="succeeded")) == succeeded
"""
OPTION = "[pytest]\nquorker_app = tasks:app\npythonpath = .\naddopts = -p no:cacheprovider -W error\n"


def run_pytest(project: Path, tests: str, ini: str) -> subprocess.CompletedProcess[str]:
    (project / "tasks.py").write_text(TASKS)
    (project / "test_shop.py").write_text(tests)
    (project / "pytest.ini").write_text(ini)
    command = [sys.executable, "-m", "pytest", "-q", "-p", "no:xdist", "-p", "no:cov"]
    return subprocess.run(command, cwd=project, capture_output=True, text=True, check=False, timeout=120)


def test_pytest_fixture_is_available_wherever_the_package_is_installed(tmp_path: Path) -> None:
    ran = run_pytest(tmp_path, TESTS, OPTION)
    assert (ran.returncode, "4 passed" in ran.stdout) == (0, True), ran.stdout + ran.stderr


def test_fixture_explains_how_to_configure_an_app_if_there_is_none(tmp_path: Path) -> None:
    both = """
import pytest


class TestOwn:
    @pytest.fixture
    def quorker_app(self):
        from tasks import app

        return app

    def test_welcome(self, quorker):
        from tasks import send_welcome

        assert send_welcome.enqueue(1).result() == "hello 1"


def test_nothing_is_known(quorker):
    pass
"""
    ran = run_pytest(tmp_path, both, "[pytest]\npythonpath = .\n")
    assert "1 passed, 1 error" in ran.stdout, ran.stdout + ran.stderr
    assert 'add quorker_app = "tasks:app" to [tool.pytest.ini_options]' in ran.stdout


def test_error_names_the_app_if_the_quorker_app_setting_points_to_none(tmp_path: Path) -> None:
    ran = run_pytest(tmp_path, TESTS, OPTION.replace("tasks:app", "tasks:shop"))
    assert "quorker_app: module 'tasks'" in ran.stdout
    assert "has no 'shop'" in ran.stdout


def test_unread_error_fails_the_test_itself_unless_a_fixture_declares_it(tmp_path: Path) -> None:
    tests = """
import pytest
from tasks import app

@app.task
def typo():
    return misspelled

@pytest.fixture
def own():
    with app.testing() as quorker:
        yield quorker

def test_hides(quorker):
    typo.enqueue()
    quorker.drain()

def test_hides_with_own_fixture(own):
    test_hides(own)

def test_fails_anyway(quorker):
    test_hides(quorker)
    assert False

@pytest.mark.parametrize("quorker_expected_errors", [[NameError]])
def test_declares(quorker):
    test_hides(quorker)
"""
    ran = run_pytest(tmp_path, tests, OPTION)
    assert "3 failed, 1 passed in" in ran.stdout, ran.stdout + ran.stderr
