"""Reads and writes the file of a report, which is a stored format:

    [races]
    simulation = "test_races.py:races"
    pairs = [["redeem", "redeem"]]
    interrupted = ["buy"]

The file names only the calls. A fix changes their statements, so a saved position would soon point
at nothing. A replay tries every step that these calls have today.
"""

from pathlib import Path
from typing import Any, Final, NamedTuple, TypeAlias, cast

import tomli_w

from quorker_core.errors import InvalidInput
from quorker_sim.scenario_files.scenario import read_table
from quorker_sim.scenario_files.simulation_files import moved

DEFAULTS: Final[dict[str, Any]] = {"name": "", "simulation": "", "pairs": [], "interrupted": []}
Topic: TypeAlias = tuple[str, ...]
"""Names two calls that run at once, or one call that is interrupted."""


class SavedRaces(NamedTuple):
    topics: tuple[Topic, ...]
    simulation: str = ""  # relative to the current directory
    name: str = ""  # of the search, if pytest has saved it

    def write(self, path: Path) -> None:
        """Raises `OSError`."""
        values = {
            "name": self.name,
            "simulation": moved(self.simulation, Path(), path.parent),
            "pairs": [list(topic) for topic in self.topics if len(topic) > 1],
            "interrupted": [topic[0] for topic in self.topics if len(topic) == 1],
        }
        table = {key: value for key, value in values.items() if value}
        path.write_text(tomli_w.dumps({"races": table}), encoding="utf-8")


def read_saved(path: Path) -> SavedRaces:
    """Raises `InvalidInput`."""
    document = read_table(path)
    if [*document] != ["races"] or not hasattr(document["races"], "items"):
        raise InvalidInput(f"{path} must have only the table [races]: write it with `report.save(FILE)`")
    table: dict[str, Any] = DEFAULTS | document["races"]
    for key, value in table.items():
        if key not in DEFAULTS:
            raise InvalidInput(f"{path}: there is no key {key!r}; one of: {', '.join(DEFAULTS)}")
        if type(value) is not type(DEFAULTS[key]):
            raise InvalidInput(f"{path}: {key} is {value!r:.80}: it must be a {type(DEFAULTS[key]).__name__}")
    topics = [*table["pairs"], *([name] for name in table["interrupted"])]
    are_pairs = all(
        isinstance(each, list) and len(cast("list[object]", each)) == 2 for each in table["pairs"]
    )
    if not (topics and are_pairs and all(type(name) is str for each in topics for name in each)):
        raise InvalidInput(
            f'{path} must name calls, as in pairs = [["pay", "cancel"]] or interrupted = ["pay"]'
        )
    simulation = moved(table["simulation"], path.parent, Path())
    return SavedRaces(tuple(dict.fromkeys(map(tuple, topics))), simulation, table["name"])
