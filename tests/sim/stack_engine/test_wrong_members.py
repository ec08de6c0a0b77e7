"""Runs with an App dial members as processes that were set up wrongly."""

import pytest

from quorker_core.wire import handshake
from quorker_sim.runner.any_case import run_case
from tests.sim.workloads.an_app.test_application import using


@pytest.mark.slow
def test_member_that_overlooks_another_restore_is_a_violation(monkeypatch):
    monkeypatch.setattr(handshake, "_compare_restores", lambda remote, local: None)
    assert "instead of wrong_cluster" in run_case(using("misconnect")).violation.detail
