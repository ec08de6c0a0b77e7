"""The docstring of `quorker_sim.core_engine` lists the stand-ins, and their files exist."""

import re
from pathlib import Path

from quorker_sim import core_engine

ROOT = Path(__file__).resolve().parents[2]
FILE = re.compile(r"`([\w/]+\.py)`")


def rows() -> list[list[list[str]]]:
    """Return the simulated and the real files of each item of the list."""
    items = core_engine.__doc__.split("\n* ")[1:]
    return [[FILE.findall(side) for side in item.split(" for ", 1)] for item in items]


def test_each_simulated_file_and_its_real_counterpart_exist() -> None:
    folders = (ROOT / "sim/quorker_sim", ROOT / "transport/quorker_transport")
    for row in rows():
        for folder, files in zip(folders, row, strict=True):
            assert files
            assert [file for file in files if not (folder / file).is_file()] == []


def test_every_simulated_counterpart_is_in_the_list() -> None:
    named = {file for ours, _ in rows() for file in ours}
    sources = ROOT / "sim/quorker_sim"
    stand_ins = {
        str(path.relative_to(sources))
        for path in sources.rglob("*.py")
        if re.search(r"stands\s+in\s+for\s+`quorker_transport", path.read_text(), re.IGNORECASE)
    }
    assert len(stand_ins) >= 8
    assert stand_ins <= named
