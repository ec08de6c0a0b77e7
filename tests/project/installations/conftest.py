import pytest

from tests.support.installations import Shell, environment_with


@pytest.fixture
def install(tmp_path, tmp_path_factory):
    """Return a function that gives a shell in which only these requirements are installed."""
    return lambda *requirements: Shell(environment_with(requirements, tmp_path_factory), tmp_path)
