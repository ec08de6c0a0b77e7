"""The job server on the storage API runs, its three bugs are found, and its guide shows that."""

import re
import shutil
import subprocess
import sys

import pytest

from quorker_sim.simulation.simulation import simulation_at
from tests.project.test_simulation_guides import run_guide
from tests.support.manual import ROOT, blocks_of

EXAMPLE = ROOT / "examples/job_server"
GUIDE = "simulate/job-server.md"


def test_guide_shows_code_of_the_example():
    code = "".join(path.read_text() for path in EXAMPLE.glob("*.py"))
    shown = [block.text for block in blocks_of(GUIDE) if block.language == "python"]
    assert shown
    assert [each for each in shown if each not in code] == []


@pytest.mark.slow
def test_demo_prints_what_the_guide_shows(tmp_path):
    ran = subprocess.run(
        [sys.executable, "-W", "error", EXAMPLE / "demo.py"],
        cwd=tmp_path, capture_output=True, text=True, check=False, timeout=120,
    )  # fmt: skip
    assert ran.returncode == 0, ran.stderr
    (shown,) = blocks_of(GUIDE, "Run it on three members")
    assert re.sub(r"\d+", "N", ran.stdout) == re.sub(r"\d+", "N", shown.text)
    assert len({*re.findall(r"Member (\d)", ran.stdout)}) == 2
    assert [*tmp_path.iterdir()] == []


@pytest.mark.slow
@pytest.mark.timeout(600)
def test_guide_finds_the_three_bugs_as_printed(tmp_path):
    shutil.copytree(EXAMPLE, tmp_path, dirs_exist_ok=True)
    run_guide(GUIDE, tmp_path, "Find three bugs")


@pytest.mark.slow
@pytest.mark.timeout(600)
def test_correct_server_passes(monkeypatch):
    monkeypatch.chdir(EXAMPLE)
    search = simulation_at(str(EXAMPLE / "server_sim.py")).check(10)
    assert {"crash", "pause", "hold"} <= {*search.struck}
