"""The framework stands apart from the code that tests quorker."""

import subprocess
import sys

import pytest

PROGRAM = """
import sys
from quorker_sim.simulation.search import Search
from quorker_sim.simulation.simulation import Simulation
from quorker_sim.simulation.run import SimulationRun
import quorker_sim
from quorker_sim import Hosts, Linearizable, Programs
assert Simulation is quorker_sim.Simulation
parts = ("verification", "workloads", "runner", "oracles.model")
print([name for name in sys.modules for part in parts if name.startswith(f"quorker_sim.{part}")])
"""


@pytest.mark.slow
def test_framework_can_be_the_first_import_and_loads_no_self_test():
    assert subprocess.check_output([sys.executable, "-c", PROGRAM], text=True) == "[]\n"


REPLAY = """
import sys
from quorker.cli import main
assert main(["sim", "replay", "frozen-worker"]) == 0
parts = ("verification", "workloads", "generators", "simulation", "programs", "core_engine.members", "experiments")
print([name for name in sys.modules for part in parts if name.startswith(f"quorker_sim.{part}")])
"""


@pytest.mark.slow
def test_deployment_loads_no_other_subject_and_no_other_engine():
    assert subprocess.check_output([sys.executable, "-c", REPLAY], text=True).endswith("\n[]\n")
