"""Describes the setup of a service, such as its migrations, as a run without faults. Like every
simulated program, a setup can therefore reach no real database and change no real file."""

from collections.abc import Callable
from dataclasses import replace
from typing import Final

from quorker_sim.cases.case import Case
from quorker_sim.cases.devices import NetworkKnobs
from quorker_sim.cluster.cases.knobs import JobsKnobs
from quorker_sim.cluster.cases.subjects import SimulationOnStack
from quorker_sim.programs.databases.service import SETUP_LEAD_MS, Service
from quorker_sim.programs.processes.hosts import Installation
from quorker_sim.programs.processes.named_programs import Main
from quorker_sim.world.units import MS, US

SEED: Final = (1 << 62) + 1  # A run with the same seed could draw the same UUIDs again.


def setup_installation(
    usual: Installation, host: str, service: Service, main: Callable[[], object]
) -> Installation:
    """Return the hosts of a setup, with its program last. Caches are among them. Other databases
    are not, because what the setup wrote there would be lost."""
    mains: dict[str, Main] = {**_caches(usual), host: service, f"{host}-setup": main}
    return replace(usual, mains=mains, has_cluster=False, expected_errors=())


def _caches(usual: Installation) -> dict[str, Service]:
    return {name: each for name, each in usual.services.items() if not each.has_transactions}


def surroundings(usual: Installation) -> dict[str, object]:
    """Return all that a setup can notice of the installation, by the names that a user knows."""
    options = ("runs_in", "data_dir", "own_packages", "copy_on_write", "commands")
    caches = [(name, type(each), vars(each)) for name, each in _caches(usual).items()]
    return {"the hosts with Redis": caches, **{f"`{name}`": getattr(usual, name) for name in options}}


def setup_case(installation: Installation) -> Case[SimulationOnStack]:
    return Case(
        SimulationOnStack(voters=len(installation.mains), jobs=JobsKnobs(clients=1, colocated=0)),
        SEED,
        chaos_ns=MS,
        calm_ns=SETUP_LEAD_MS * MS,
        network=NetworkKnobs(median_ns=20 * US),
    )
