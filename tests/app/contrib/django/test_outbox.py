"""The outbox works with Django's transactions, tasks and `TestCase`."""

from pathlib import Path

import pytest


@pytest.mark.slow
def test_outbox_in_a_django_project(run):
    done = run("python", Path(__file__).with_name("project") / "with_outbox.py")
    assert done.returncode == 0, done.stdout + done.stderr
    assert "Ran 8 tests" in done.stderr
