"""Values give the same bytes, arrived values, errors and warnings as in earlier releases."""

import json
import os
import subprocess
import sys
from functools import cache
from pathlib import Path

import pytest

from quorker_jepsen_like.released import python_with

HERE = Path(__file__).parent
SEEDS = "150"


@cache
def outcomes(python):
    command, variables = [python, "-B", HERE / "outcomes.py", SEEDS], os.environ | {"PYTHONHASHSEED": "0"}
    return json.loads(subprocess.check_output(command, env=variables))


@pytest.mark.slow
@pytest.mark.parametrize("release", ["0.5.0", "0.6.0", "0.7.0", "0.8.0", "0.9.0", "0.10.0"])
def test_values_have_the_same_outcome_as_in_a_release(release):
    wheel = HERE.parents[1] / f"released/{release}/quorker-{release}-py3-none-any.whl"
    old, new = outcomes(python_with(wheel)), outcomes(sys.executable)
    assert len(old) > 2 * int(SEEDS)
    assert {name: (old[name], new[name]) for name in old if old[name] != new[name]} == {}
