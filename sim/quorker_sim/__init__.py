"""A deterministic simulator that runs the real core on simulated clocks, networks and disks.

A run is a function of its case (`cases`): the settings, a plan of faults, and the operations of the
clients. A case comes from a seed, a scenario file or a replay token. A run uses no real clock,
socket, thread or file, and every random draw is derived from the seed and the purpose of the draw.
So a case takes the same course on every machine, and a failure can always be replayed.

`world` and `disks` replace the parts of `quorker_transport`. `runs` builds a cluster from them and
drives it through two main phases. In the chaos phase, `faults` crashes members, cuts links and
damages disks while `clients` send requests. In the recovery phase, all faults end, and the cluster
must finish its work within a time limit.

`oracles` watch each step and raise a violation as soon as a guarantee is broken. `model` is a
second, simple implementation of the job store, against which every reply is compared. `mutants`
plants known bugs in the core to show that the oracles find them.

`campaign` runs thousands of seeds and shrinks a failing case to a few faults. `stories` runs a case
again while it records the cause of each event, to explain or draw a failure.

`real` runs a case on the real members, clients and workers instead.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from quorker_sim.experiments.experiment import Moment, Run, run

__all__ = ["Moment", "Run", "run"]


def __getattr__(name: str) -> Any:
    """Import `run`, `Run` and `Moment` on first use, so that importing one module stays cheap."""
    if name not in __all__:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    from quorker_sim.experiments import experiment

    return getattr(experiment, name)
