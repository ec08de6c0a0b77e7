"""Runs of the stack engine compare the storage API with what its caller has asked for."""

from unittest.mock import AsyncMock

import pytest

from quorker_sim import run
from quorker_sim.verification.mutants.mutant import always, around, bug, instead, planted
from quorker_transport.hangfire_api.monitoring import MonitoringApi
from quorker_transport.hangfire_api.storage import StorageConnection
from quorker_transport.hangfire_api.transaction import WriteTransaction

pytestmark = pytest.mark.slow

BUGS = {
    "a write is dropped": instead(WriteTransaction, "insert_to_list", always(None)),
    "a write of a job is dropped": instead(WriteTransaction, "expire_job", always(None)),
    "a write has the wrong effect": instead(
        WriteTransaction, "decrement_counter", WriteTransaction.increment_counter
    ),
    "a write loses an argument": around(
        WriteTransaction, "add_to_set", lambda add, write, key, value, _score: add(write, key, value)
    ),
    "a read is wrong": instead(StorageConnection, "get_hash_count", StorageConnection.get_set_count),
    "a count is wrong": instead(MonitoringApi, "fetched_count", MonitoringApi.enqueued_count),
    "a refusal is hidden": instead(StorageConnection, "unlock", AsyncMock(return_value=True)),
    "a server stays": instead(StorageConnection, "remove_server", AsyncMock()),
}


def violation():
    ops = [{"at": "500ms", "kind": "use", "node": 1, "draw": n, "action": "storage-api"} for n in range(8)]
    jobs = {"clients": 1, "colocated": 0}
    return run({"voters": 1, "real": True, "application": True, "jobs": jobs, "ops": ops}).violation


def test_correct_storage_api_passes():
    assert violation() is None


@pytest.mark.parametrize("name", BUGS)
def test_bug_that_would_be_the_same_on_every_store_is_noticed(name):
    with planted(bug("planted", name, BUGS[name])):
        found = violation()
    assert found.oracle == "readers get what was stored"
    assert found.detail.endswith("from the storage API")
