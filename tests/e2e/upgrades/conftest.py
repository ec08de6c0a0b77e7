"""The releases, each in an environment of its own."""

from pathlib import Path

import pytest

from quorker_jepsen_like.released import python_with

WHEEL = Path(__file__).parents[2] / "released/quorker-0.1.0-py3-none-any.whl"
WHEEL_OF_0_2 = Path(__file__).parents[2] / "released/0.2.0/quorker-0.2.0-py3-none-any.whl"
WHEEL_OF_0_3 = Path(__file__).parents[2] / "released/0.3.0/quorker-0.3.0-py3-none-any.whl"
WHEEL_OF_0_4 = Path(__file__).parents[2] / "released/0.4.0/quorker-0.4.0-py3-none-any.whl"
WHEEL_OF_0_5 = Path(__file__).parents[2] / "released/0.5.0/quorker-0.5.0-py3-none-any.whl"
WHEEL_OF_0_6 = Path(__file__).parents[2] / "released/0.6.0/quorker-0.6.0-py3-none-any.whl"
WHEEL_OF_0_7 = Path(__file__).parents[2] / "released/0.7.0/quorker-0.7.0-py3-none-any.whl"
WHEEL_OF_0_8 = Path(__file__).parents[2] / "released/0.8.0/quorker-0.8.0-py3-none-any.whl"
WHEEL_OF_0_9 = Path(__file__).parents[2] / "released/0.9.0/quorker-0.9.0-py3-none-any.whl"
WHEEL_OF_0_10 = Path(__file__).parents[2] / "released/0.10.0/quorker-0.10.0-py3-none-any.whl"


@pytest.fixture(scope="session")
def released_python():
    return python_with(WHEEL)


@pytest.fixture(scope="session")
def python_of_0_2():
    return python_with(WHEEL_OF_0_2)


@pytest.fixture(scope="session")
def python_of_0_3():
    return python_with(WHEEL_OF_0_3)


@pytest.fixture(scope="session")
def python_of_0_4():
    return python_with(WHEEL_OF_0_4)


@pytest.fixture(scope="session")
def python_of_0_5():
    return python_with(WHEEL_OF_0_5)


@pytest.fixture(scope="session")
def python_of_0_6():
    return python_with(WHEEL_OF_0_6)


@pytest.fixture(scope="session")
def python_of_0_7():
    return python_with(WHEEL_OF_0_7)


@pytest.fixture(scope="session")
def python_of_0_8():
    return python_with(WHEEL_OF_0_8)


@pytest.fixture(scope="session")
def python_of_0_9():
    return python_with(WHEEL_OF_0_9)


@pytest.fixture(scope="session")
def python_of_0_10():
    return python_with(WHEEL_OF_0_10)
