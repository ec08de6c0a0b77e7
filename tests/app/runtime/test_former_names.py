"""Module names of 0.1.0 still work."""

import subprocess
import sys
from importlib import import_module

import pytest

from quorker.runtime.former_names import MODULES, FormerNames

FORMER = (
    # These two still exist as files.
    *(name for name in MODULES if name not in ("quorker.app", "quorker.core")),
    "quorker.app.gateway.locks",
    "quorker.app.plans.job_facts",
    "quorker.core.jobs.commands.bounds",
    "quorker.transport.network.tls",
    "quorker_sim.selftest.model",
    "quorker_sim.selftest.store.traffic",
)


@pytest.mark.parametrize("former", FORMER)
def test_importing_a_former_module_name_gives_the_renamed_module(former):
    module = import_module(former)
    assert module is sys.modules[module.__name__]
    assert module.__spec__.name == module.__name__ != former


def test_former_import_paths_give_the_same_classes():
    from quorker import App, errors
    from quorker.app import App as FormerApp
    from quorker.app.errors import JobFailed

    assert FormerApp is App
    assert JobFailed is errors.JobFailed


@pytest.mark.slow
def test_former_packages_of_the_simulator_need_no_import_of_their_own():
    """This needs a new process, because each import by a former name sets the attribute."""
    packages = [name for name in MODULES if name.rpartition(".")[0] == "quorker_sim"]
    lines = (
        "import quorker_sim",
        *packages,
        "from quorker_sim.selftest import model, store",
        "assert not hasattr(quorker_sim, 'missing')",
        "print(model.__name__, store.__name__, quorker_sim.pictures.canvas.Picture.__name__)",
    )
    printed = subprocess.check_output([sys.executable, "-c", "\n".join(lines)], text=True)
    assert printed == "quorker_sim.cluster.model quorker_sim.cluster.store_fuzzer Picture\n"


def test_folder_that_a_move_has_left_behind_hides_no_former_name(tmp_path):
    (tmp_path / "sim/__pycache__").mkdir(parents=True)
    assert FormerNames().find_spec("quorker.sim", [str(tmp_path)]).loader_state.name == "quorker_sim"


@pytest.mark.slow
def test_python_runs_modules_by_their_former_names():
    command = [sys.executable, "-m", "quorker.jepsen_like.kill_single", "--help"]
    assert "--kills" in subprocess.run(command, capture_output=True, text=True, check=True).stdout
