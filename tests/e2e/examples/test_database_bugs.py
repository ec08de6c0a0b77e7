"""The hotel and the bank show their bugs. The campaign database-bugs also searches for the rare
bugs, and gives each fix 100 seeds."""

import re
import shutil
import subprocess
import sys

import pytest

from tests.e2e.examples.database_bugs import BUGS, EXAMPLES
from tests.project.test_simulation_guides import run_guide
from tests.support.manual import blocks_of
from tests.support.postgres import needs_postgres

GUIDE = "simulate/tutorial-web.md"
PAGE = (EXAMPLES.parent / "docs" / GUIDE).read_text()


def python(*arguments):
    """Use another process, because other tests have modules with the names of the examples."""
    done = subprocess.run(
        [sys.executable, *arguments], cwd=EXAMPLES.parent, capture_output=True, text=True, check=False
    )
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


def test_campaign_and_guides_name_every_simulation():
    files = [*EXAMPLES.glob("hotel/*_sim.py"), *EXAMPLES.glob("bank/*_sim.py")]
    names = {name for file in files for name in re.findall(r"(\w+) = Simulation", file.read_text())}
    assert names == {*BUGS, *(bug.fix for bug in BUGS.values())}
    assert names <= {*re.findall(r"\w+", PAGE + (EXAMPLES / "README.md").read_text())}


def test_tutorial_quotes_the_example():
    source = "".join(file.read_text() for file in EXAMPLES.glob("hotel/**/*.py"))
    quoted = "".join(each.text for each in blocks_of(GUIDE) if each.language == "python")
    assert quoted
    assert [line for line in quoted.splitlines() if line not in source] == []


@needs_postgres
@pytest.mark.slow
@pytest.mark.timeout(600)
def test_frequent_bugs_are_found_and_their_fixes_pass_the_same_seed():
    frequent = ("double_booking", "double_payment", "deadlock")
    printed = python("-m", "tests.e2e.examples.database_bugs", "0", "--only", *frequent)
    assert re.findall(r"(\w+): found by seed", printed) == [*frequent]


@needs_postgres
@pytest.mark.slow
@pytest.mark.timeout(1200)
def test_commands_of_the_tutorial_run_as_printed(tmp_path):
    run_guide(GUIDE, shutil.copytree(EXAMPLES / "hotel", tmp_path / "hotel"))
