"""The files and scenarios that the reading guide names exist."""

import re
from pathlib import Path

from quorker_sim.cases.scenario import shipped

ROOT = Path(__file__).parents[2]
NAMED = set(re.findall(r"`([\w./-]+)`", (ROOT / "docs/reading-guide.md").read_text()))


def test_files_in_the_reading_guide_exist():
    packages = (ROOT / "core/quorker_core", ROOT / "sim/quorker_sim")
    files = {name for name in NAMED if name.endswith(".py")}
    assert files
    assert {name for name in files if not any((each / name).exists() for each in packages)} == set()


def test_scenarios_in_the_reading_guide_exist():
    scenarios = {name for name in NAMED if "-" in name}
    assert scenarios
    assert scenarios <= {path.stem for path in shipped()}
