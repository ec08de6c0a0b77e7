"""An assumption about a private API is checked once, and a wrong one is reported."""

import pytest

from quorker_core.errors import ConfigurationError
from quorker_transport.assumptions import assumption


def test_assumption_that_holds_is_checked_once_and_says_nothing(caplog):
    checked = []
    holds = assumption("a part", otherwise="it fails")(lambda: checked.append(1) is None)
    assert (holds(), holds(), checked, caplog.text) == (True, True, [1], "")


def test_wrong_assumption_warns_once_and_names_the_consequence(caplog):
    holds = assumption("the queue of a library", otherwise="jobs are late")(lambda: False)
    assert (holds(), holds()) == (False, False)
    [warning] = caplog.records
    assert (warning.name, warning.levelname) == ("quorker", "WARNING")
    assert "relies on the queue of a library" in warning.message
    assert "As a result, jobs are late" in warning.message


def test_check_that_raises_counts_as_wrong(caplog):
    assert not assumption("a part", otherwise="it fails")(lambda: object()._gone)()
    assert "has no attribute '_gone'" in caplog.text


def test_wrong_assumption_can_refuse_its_feature_at_every_call(caplog):
    checked = []
    holds = assumption("a part", refuses="an export", otherwise="it could be cut")(lambda: checked.append(1))
    for _ in range(2):
        with pytest.raises(ConfigurationError, match=r"export cannot run, because it could be cut.*Upgrade"):
            holds()
    assert (checked, caplog.text) == ([1], "")
