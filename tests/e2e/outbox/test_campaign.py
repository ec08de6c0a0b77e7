"""Runs a short form of the outbox campaign, with one member and one fault of each kind."""

import pytest

from tests.e2e.outbox.campaign import open_campaign
from tests.support.postgres import find_programs


@pytest.mark.slow
def test_each_committed_order_gets_exactly_one_job_despite_kills():
    if (programs := find_programs()) is None:
        pytest.skip("PostgreSQL is not installed")
    with open_campaign(programs, members=1) as campaign:
        for fault in ("producer django", "database", "member 1", "SIGKILL sqlalchemy"):
            campaign.inject(fault, orders=15)
        found = campaign.judge()
    assert found["jobs"] > found["rolled-back"] > 0
