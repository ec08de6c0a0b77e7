"""The reports of `Races` that a release has saved still find their bugs."""

import json
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.postgres import needs_postgres


@pytest.mark.slow
@pytest.mark.essential
@needs_postgres
def test_saved_report_replays_its_calls_and_finds_both_bugs(tmp_path):
    file = Path(__file__).with_name("0.8.0.toml")
    command = [sys.executable, "-m", "quorker", "sim", "replay", file, "--output", "json"]
    replayed = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False)
    assert replayed.returncode == 1, replayed.stderr
    document = json.loads(replayed.stdout)
    assert document["tried"] == ["like & like", "publish interrupted"]
    titles = {entry.partition(":")[0] for report in document["reports"] for entry in report["accept"]}
    assert titles == {*document["tried"]}
