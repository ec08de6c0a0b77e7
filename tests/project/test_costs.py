"""`make test-costs` lists the costly tests, and the short CI leaves out only those."""

import os
import subprocess
import sys

import pytest

from tests.changed import ROOT
from tests.costs import HEADING, LIST, is_defined, read_costs

CONFTEST = """
import pytest
from tests import costs

used = []
costs.COSTLY_SECONDS, costs.cpu_seconds = 5, lambda: sum(used)

@pytest.fixture(scope="module")
def spend():
    used.append(8)
    return used.append
"""
TESTS = """
import pytest

def test_first(spend): spend(1)
@pytest.mark.parametrize("words", ["a b"])
def test_costly(spend, words): spend(3)
def test_now_cheap(): pass
@pytest.mark.essential
def test_essential(spend): spend(9)
def test_skipped(): pytest.skip()
"""


def run_pytest(root, *options):
    variables = os.environ | {"PYTHONPATH": str(ROOT), "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
    command = [sys.executable, "-m", "pytest", "-q", "-p", "tests.costs", "--disable-warnings", *options]
    return subprocess.check_output(command, cwd=root, env=variables, text=True)


@pytest.mark.slow
@pytest.mark.parametrize("options", [(), ("-p", "xdist", "-n", "1")], ids=["alone", "xdist"])
def test_measurement_updates_the_list_which_decides_what_runs(tmp_path, options):
    (tmp_path / "tests").mkdir()
    (tmp_path / "conftest.py").write_text(CONFTEST)
    (tmp_path / "test_a.py").write_text(TESTS)
    before = [f"7 test_a.py::test_{name}" for name in ("now_cheap", "skipped", "deleted")]
    (tmp_path / LIST).write_text("\n".join([HEADING, *before]))

    run_pytest(tmp_path, "--write-costs", *options)
    costs = {test.partition("::")[2]: seconds for test, seconds in read_costs(tmp_path).items()}
    assert costs == {"test_costly[a b]": 5, "test_essential": 11, "test_skipped": 7}
    short = run_pytest(tmp_path, "--collect-only", "-m", "not costly").partition("\n\n")[0]
    assert short.split() == [f"test_a.py::test_{name}" for name in ("first", "now_cheap", "essential")]


def test_listed_tests_exist():
    assert [test for test in read_costs(ROOT) if not is_defined(ROOT, test)] == [], f"correct {LIST}"
