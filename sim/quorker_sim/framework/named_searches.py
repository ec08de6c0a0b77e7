"""Finds the `Simulation` and the `Races` that the argument of `quorker sim test` names."""

from __future__ import annotations

from pathlib import Path
from typing import TYPE_CHECKING, Final

from quorker_sim.cases.arguments import ArgumentKind, require_kind
from quorker_sim.cases.simulation_files import DEFAULT_NAME, import_file, split
from quorker_sim.framework.simulation import Simulation, simulation_at

if TYPE_CHECKING:
    from quorker_sim.framework.races.races import Races

RACES_NAME: Final = "races"


def searches_at(reference: str) -> tuple[Simulation | None, Races | None]:
    """Return at least one of the two. `FILE.py:NAME` means one variable, and `FILE.py` means both
    `simulation` and `races`. Raises `InvalidInput`."""
    require_kind(reference, ArgumentKind.PYTHON)
    if (races := _races_at(reference)) is not None:
        return None, races
    if split(reference)[0] == Path(reference):
        races = _races_at(f"{reference}:{RACES_NAME}")
    if races is not None and not hasattr(import_file(reference), DEFAULT_NAME):
        return None, races
    return simulation_at(reference), races


def _races_at(reference: str) -> Races | None:
    (file, name), variables = split(reference), vars(import_file(reference))
    if not hasattr(variables.get(name), "search_topics"):  # Importing the class would slow other searches.
        return None
    races: Races = variables[name]
    races.imported_from = file.absolute(), name
    return races
