"""0.1.0 as it was released, in an environment of its own."""

from pathlib import Path

import pytest

from quorker_jepsen_like.released import python_with

WHEEL = Path(__file__).parents[1] / "released/quorker-0.1.0-py3-none-any.whl"


@pytest.fixture(scope="session")
def released_python():
    return python_with(WHEEL)
