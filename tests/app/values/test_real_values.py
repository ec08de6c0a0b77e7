"""Runs the table of `real_values.py` in a process of its own, because it sets up Django."""

import os
import subprocess
import sys
from pathlib import Path

import pytest


@pytest.mark.slow
def test_values_of_running_libraries_follow_the_rule_in_every_position(postgres):
    table = Path(__file__).with_name("real_values.py")
    ran = subprocess.run(
        [sys.executable, "-m", "pytest", "-q", "-p", "no:cacheprovider", "--noconftest", "--tb=short", table],
        env=os.environ | {"PGHOST": str(postgres.directory), "PGUSER": "shop", "PGDATABASE": "postgres"},
        capture_output=True,
        text=True,
        check=False,
    )
    assert ran.returncode == 0, ran.stdout + ran.stderr
