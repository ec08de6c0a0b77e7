"""The store's fuzzer sends each storage API call while the reference model judges the store."""

from dataclasses import replace

import pytest

from quorker_core.jobs.commands import catalogue as c
from quorker_core.jobs.storage_api.keyed import COUNTER_MAX
from quorker_sim.runner.any_case import run_case
from quorker_sim.workloads.store_alone.cases import store_case
from quorker_sim.workloads.store_alone.commands import STORAGE_CALLS
from quorker_sim.workloads.store_alone.traffic import Traffic
from tests.support.store_and_model import RestartingPair


@pytest.mark.slow
def test_store_agrees_with_the_model_on_every_storage_api_call(monkeypatch):
    unsent, add = {kind.OP for kind in (*STORAGE_CALLS, c.Transaction)}, Traffic._add

    def note_and_add(traffic, session_id, wire):
        unsent.discard(wire[0])
        add(traffic, session_id, wire)

    monkeypatch.setattr(Traffic, "_add", note_and_add)
    for seed in range(40):
        case = store_case(seed, 200, ("storage_api", "collections")[seed % 2])
        case = case.with_subject(
            replace(case.subject, store=replace(case.subject.store, model=True, small_caps=False))
        )
        assert run_case(case).violation is None
        if seed >= 5 and not unsent:
            break
    assert not unsent


def test_counter_stops_at_its_maximum():
    pair = RestartingPair()
    assert [pair.do(c.IncrementCounter("k", COUNTER_MAX)) for _ in range(2)] == [COUNTER_MAX, COUNTER_MAX]


def test_server_is_listed_with_its_last_heartbeat():
    pair = RestartingPair()
    pair.do(c.AnnounceServer("server", 1, ()))
    pair.lt = 500
    assert pair.do(c.Heartbeat("server"))
    assert [row["heartbeat_lt"] for row in pair.store.query("servers", {})] == [500]
