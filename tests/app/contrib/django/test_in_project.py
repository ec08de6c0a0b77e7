"""Options, the connection and transactions of Django's tasks. The tests themselves are in
the folder `project`."""

from pathlib import Path

import pytest


@pytest.mark.slow
@pytest.mark.parametrize("name", ["in_memory.py", "one_unit.py"])
def test_tests_inside_the_project_pass(run, name):
    tests = Path(__file__).with_name("project") / name
    ran = run("python", "-m", "pytest", "-q", "-p", "no:cacheprovider", "--noconftest", tests)
    assert ran.returncode == 0, ran.stdout + ran.stderr
