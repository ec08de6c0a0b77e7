"""Django can be set up only once in a process, so these tests run its code in other processes."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

PROJECT = Path(__file__).with_name("project")


@pytest.fixture
def environment(tmp_path):
    """The variables with which Python finds the test project."""
    inherited = {name: value for name, value in os.environ.items() if not name.startswith("QUORKER_")}
    return inherited | {"PYTHONPATH": str(PROJECT), "DJANGO_SETTINGS_MODULE": "store.settings"}


@pytest.fixture
def run(tmp_path, environment):
    """Run a program of this Python's environment in a temporary directory."""

    def run(program, *words, **variables):
        return subprocess.run(
            [Path(sys.executable).with_name(program), *words],
            cwd=tmp_path, env=environment | variables, capture_output=True, text=True, check=False, timeout=240,
        )  # fmt: skip

    return run
