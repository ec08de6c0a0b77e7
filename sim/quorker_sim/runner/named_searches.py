"""Finds the `Simulation` and the `Races` that the argument of `quorker sim test` names."""

from pathlib import Path
from typing import Final

from quorker_sim.scenario_files.arguments import ArgumentKind, require_kind
from quorker_sim.scenario_files.simulation_files import DEFAULT_NAME, import_file, split
from quorker_sim.simulation.simulation import Simulation, simulation_at
lazy from quorker_sim.races.races import Races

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


def left_out(reference: str, *chosen: object) -> list[str]:
    """Return the other variables of a file that `quorker sim test` could run, unless the user has
    named one."""
    if split(reference)[0] != Path(reference):
        return []
    variables = vars(import_file(reference)).items()
    searches = {name: each for name, each in variables if _is_search(each)}
    return [name for name, each in searches.items() if not any(each is one for one in chosen)]


def _is_search(value: object) -> bool:
    """Look only at the class, because asking a lazy proxy would run its code."""
    return Simulation in type(value).__mro__ or hasattr(type(value), "search_topics")


def _races_at(reference: str) -> Races | None:
    file, name = split(reference)
    variables = vars(import_file(reference))
    if not hasattr(variables.get(name), "search_topics"):  # Importing the class would slow other searches.
        return None
    races: Races = variables[name]
    races.imported_from = file.absolute(), name
    return races
