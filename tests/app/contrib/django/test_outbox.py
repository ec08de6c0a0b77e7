"""The outbox works with Django's transactions, tasks and `TestCase`."""

from pathlib import Path

import pytest


@pytest.mark.slow
def test_outbox_in_a_django_project(run):
    done = run("python", Path(__file__).with_name("project") / "with_outbox.py")
    assert done.returncode == 0, done.stdout + done.stderr
    assert "Ran 10 tests" in done.stderr


@pytest.mark.slow
@pytest.mark.parametrize("connections", ["plain", "pool"])
def test_connections_of_the_relay_on_postgres(run, postgres, connections):
    program = Path(__file__).with_name("project") / "outbox_on_postgres.py"
    done = run("python", program, connections, PGHOST=str(postgres.directory))
    assert done.returncode == 0, done.stdout + done.stderr
    assert "Ran 3 tests" in done.stderr
