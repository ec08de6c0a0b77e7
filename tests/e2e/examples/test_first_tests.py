"""The tests that two guides print pass in an empty folder, and can also fail."""

import os
import re
import subprocess
import sys

import pytest

from tests.support.manual import blocks_of

pytestmark = pytest.mark.slow


def blocks(page, language):
    return [each.text for each in blocks_of(page) if each.language == language]


def run_pytest(folder, test):
    """Save the test under the name in its first line, and run it without our configuration."""
    (folder / test.partition("\n")[0].removeprefix("# ")).write_text(test)
    return subprocess.run(
        [sys.executable, "-P", "-m", "pytest", "--hypothesis-seed=0", f"--basetemp={folder / '.tmp'}"],
        env={name: value for name, value in os.environ.items() if not name.startswith(("PYTEST_", "QUORKER_"))},
        cwd=folder, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, check=False, timeout=300,
    ).stdout  # fmt: skip


def test_cluster_test_passes_and_notices_a_missing_job(tmp_path):
    *parts, test = blocks("start/trio-cluster.md", "python")
    (tmp_path / "cluster.py").write_text(program := "".join(parts))
    assert "= 1 passed in " in run_pytest(tmp_path, test)

    (tmp_path / "cluster.py").write_text(program.replace("await transaction.commit()", ""))
    assert "AssertionError: assert None\n" in run_pytest(tmp_path, test)


def test_scenario_test_passes_and_notices_a_longer_lease(tmp_path):
    test = blocks("simulate/scenarios.md", "python")[-1]
    (tmp_path / "mine.toml").write_text(scenario := blocks("simulate/scenarios.md", "toml")[0])
    assert "= 1 passed in " in run_pytest(tmp_path, test)

    (tmp_path / "mine.toml").write_text(scenario.replace("[cluster]", '[cluster]\nlease = "20s"'))
    assert re.search(r"^E .*assert .* < 10000$", run_pytest(tmp_path, test), re.MULTILINE)


def test_drawn_scenarios_pass(tmp_path):
    test = blocks("internals/extend-the-simulator.md", "python")[-1]
    shorter = "# test_drawn.py\n" + test.replace("@settings(", "@settings(max_examples=5, ")
    assert re.search(r"= 1 passed\b", run_pytest(tmp_path, shorter))
