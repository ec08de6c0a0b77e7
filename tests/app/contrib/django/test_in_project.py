"""Options, the connection and transactions of Django's tasks. The tests themselves are in
project/in_memory.py."""

from pathlib import Path

import pytest


@pytest.mark.slow
def test_tests_inside_the_project_pass(run):
    tests = Path(__file__).with_name("project") / "in_memory.py"
    ran = run("python", "-m", "pytest", "-q", "-p", "no:cacheprovider", "--noconftest", tests)
    assert ran.returncode == 0, ran.stdout + ran.stderr
