"""The nightly workflow tests new seeds on each machine, and keeps its failures."""

import re
import subprocess
import sys
from itertools import pairwise, product
from pathlib import Path

import pytest
import yaml

from quorker_sim.commands.verify import FIRST_MAX
from quorker_sim.verification.guarantees.schedule import CASES_OFFSET

pytestmark = pytest.mark.slow

ROOT = Path(__file__).resolve().parents[2]
*_, SEARCH, UPLOAD = yaml.safe_load((ROOT / ".github/workflows/nightly.yml").read_text())["jobs"]["verify"][
    "steps"
]


def night(folder, numbers, arguments="", programs=Path(sys.executable).parent):
    """Run the workflow's command in `folder`, without installing anything."""
    values = dict(
        zip(("github.run_number", "github.run_attempt", "strategy.job-index"), numbers, strict=True)
    )
    command = re.sub(r"\$\{\{ (\S+) }}", lambda found: str(values[found[1]]), SEARCH["run"]).split()
    options = [
        "-s",
        "-f",
        ROOT / "Makefile",
        "EXTRA=has-",
        "-o",
        "has-sim",
        f"BIN={programs}",
        f"ARGS={arguments}",
    ]
    return subprocess.run([*command, *options], cwd=folder, capture_output=True, text=True, check=False)


def test_nights_attempts_and_machines_share_no_seeds():
    runs = [night(ROOT, each, programs="echo ") for each in product((1, 2, 9999), (1, 2, 99), (0, 1, 99))]
    firsts = [0, *(int(re.search(r"--first (\d+)", each.stdout)[1]) for each in runs), FIRST_MAX]
    assert all(later - first >= 2 * CASES_OFFSET for first, later in pairwise(firsts))


def test_failure_fails_the_night_and_is_saved_where_the_workflow_looks(tmp_path):
    ran = night(tmp_path, (9999, 99, 99), "D1 --jobs 1 --shrink-time 0 --mutant acknowledge-before-fsync")
    assert ran.returncode
    assert [*(tmp_path / UPLOAD["with"]["path"]).glob("*.toml")], ran.stderr
