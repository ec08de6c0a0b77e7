"""Lets each test see the warnings that a process logs only once."""

import pytest

from quorker.values import differences


@pytest.fixture(autouse=True)
def _no_warning_is_remembered():
    differences._log_once.cache_clear()
