"""A deterministic simulator that runs the real core on simulated clocks, networks and disks.

A run is a function of its case (`cases`): the settings, a plan of faults, and the operations of the
clients. A case comes from a seed, a scenario file or a replay token. A run uses no real clock or
socket, and every random draw is derived from the seed and the purpose of the draw. Full-stack runs
have real threads, which take turns, and SQLite files in a temporary folder. So a case takes the
same course on every machine, and a failure can always be replayed.

`world` has the simpy environment and the clocks. `network`, `disks` and `members` replace the parts
of `quorker_transport`. `runs` builds a cluster from them and drives it through two main phases. In
the chaos phase, `faults` crashes members, cuts links and damages disks while `clients` send
requests. In the recovery phase, all faults end, and the cluster must finish its work in time.

`oracles` watch each step and raise a violation as soon as a guarantee is broken. `model` is a
second, simple implementation of the job store, against which every reply is compared. `mutants`
plants known bugs in the core to show that the oracles find them.

`campaign` runs thousands of seeds and shrinks a failing case to a few faults. `stories` runs a case
again while it records the cause of each event, to explain or draw a failure.

`real` runs a case on the real members, clients and workers instead. `custom` runs users' own
state machines, Apps, programs and protocols, with their own workloads, oracles and faults.

A contract in pyproject.toml orders these folders, and none imports from one above it.
"""

from __future__ import annotations

from importlib import import_module
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from quorker_sim.cases.course import CourseChanged
    from quorker_sim.custom.checkers import ExactlyOnce, Linearizable
    from quorker_sim.custom.handles import ClientCall, SimulatedClient, SimulatedCluster
    from quorker_sim.custom.hosts import Host
    from quorker_sim.custom.on_hosts import Hosts
    from quorker_sim.custom.on_programs import Programs
    from quorker_sim.custom.parts import CustomFault, Oracle, Workload
    from quorker_sim.custom.search import Search
    from quorker_sim.custom.simulation import Simulation
    from quorker_sim.custom.simulation_run import SimulationRun
    from quorker_sim.experiments.experiment import Moment, Run, run
    from quorker_sim.oracles.checks import Violation
    from quorker_sim.world.randomness import Stream
    from quorker_sim.world.warning import SimulationWarning

__all__ = [
    "ClientCall",
    "CourseChanged",
    "CustomFault",
    "ExactlyOnce",
    "Host",
    "Hosts",
    "Linearizable",
    "Moment",
    "Oracle",
    "Programs",
    "Run",
    "Search",
    "SimulatedClient",
    "SimulatedCluster",
    "Simulation",
    "SimulationRun",
    "SimulationWarning",
    "Stream",
    "Violation",
    "Workload",
    "run",
]

_MODULES: Final = {
    "cases.course": ("CourseChanged",),
    "custom.checkers": ("ExactlyOnce", "Linearizable"),
    "custom.handles": ("ClientCall", "SimulatedClient", "SimulatedCluster"),
    "custom.hosts": ("Host",),
    "custom.on_hosts": ("Hosts",),
    "custom.on_programs": ("Programs",),
    "custom.parts": ("CustomFault", "Oracle", "Workload"),
    "custom.search": ("Search",),
    "custom.simulation": ("Simulation",),
    "custom.simulation_run": ("SimulationRun",),
    "experiments.experiment": ("Moment", "Run", "run"),
    "oracles.checks": ("Violation",),
    "world.randomness": ("Stream",),
    "world.warning": ("SimulationWarning",),
}


def __getattr__(name: str) -> object:
    """Import the public names on first use, so that importing one module stays cheap."""
    for module, names in _MODULES.items():
        if name in names:
            return getattr(import_module(f"{__name__}.{module}"), name)
    raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
