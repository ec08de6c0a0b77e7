"""Every public method is described, and refuses a wrong argument in words before it sends it."""

import inspect
from datetime import timedelta
from enum import StrEnum

import pytest

from quorker import App, InvalidInput
from quorker_transport.hangfire_api.monitoring import MonitoringApi
from quorker_transport.hangfire_api.records import Invocation, JobInState, LeaseHeld, ServerContext, State
from quorker_transport.hangfire_api.renewal import RenewedLease
from quorker_transport.hangfire_api.storage import StorageConnection
from quorker_transport.hangfire_api.transaction import DistributedLock, LeasedJob, WriteTransaction
from quorker_transport.member.memory import MemoryStore

NUMBERS = "expire_in_ms timeout lease_ms timeout_ms invisibility_ms low high limit first last score keep_from keep_to start count"
GOOD = {
    **dict.fromkeys(NUMBERS.split(), 1),
    "parameters": {},
    "fields": {},
    "invocation": Invocation("send"),
    "context": ServerContext(1, ()),
    "state": State("Enqueued"),
}
"""Any other parameter takes text."""
Kind = StrEnum("Kind", ["FAILED"])


def methods(kind):
    return {name: member for name, member in vars(kind).items() if not name.startswith("_")}


@pytest.mark.parametrize(
    "kind", [StorageConnection, WriteTransaction, MonitoringApi, LeasedJob, RenewedLease, DistributedLock]
)
def test_every_public_method_has_a_docstring(kind):
    shown = {name: each for name, each in methods(kind).items() if not inspect.ismemberdescriptor(each)}
    assert shown
    assert [name for name, each in shown.items() if not each.__doc__] == []


async def outcome(method, arguments):
    try:
        value = method(**arguments)
        return await value if inspect.isawaitable(value) else value
    except InvalidInput:
        return "refused"


@pytest.mark.trio
@pytest.mark.parametrize("wrong", [object(), timedelta(days=1), [[]], {"a": ["b"]}.items(), b"ab"], ids=type)
async def test_every_parameter_refuses_a_wrong_type(wrong):
    memory = MemoryStore()
    storage = StorageConnection(memory.connect())
    before = memory.store.applied_index
    for owner in (storage, storage.monitoring, storage.create_write_transaction()):
        for name in methods(type(owner)):
            method = getattr(owner, name)
            good = {each: GOOD.get(each, "failed") for each in inspect.signature(method).parameters}
            for parameter in good:
                assert await outcome(method, good | {parameter: wrong}) == "refused", (name, parameter)
    assert memory.store.applied_index == before


MISTAKES = {
    r"precondition is True .* give one of JobInState, JobMissing, ": lambda tx: tx.require(True),
    r"precondition is <function .* give one of JobInState": lambda tx: tx.require(lambda: True),
    r"states is 'Enqueued' \(str\): give a tuple": lambda tx: tx.require(JobInState("a", "Enqueued")),
    r"token is None .* must be a whole number": lambda tx: tx.require(LeaseHeld(None)),
    r"args is 'abcd' \(str\): give bytes": lambda tx: tx.create_job(Invocation("send", "abcd"), {}, 1),
    r"state is 'Failed' \(str\): give a State": lambda tx: tx.set_job_state("a", "Failed"),
    r"state is .* \(Kind\): the state name must be text": lambda tx: tx.set_job_state(
        "a", State(Kind.FAILED)
    ),
    r"expire_in_ms is 1.5 \(float\): the duration must be a whole": lambda tx: tx.expire_set("k", 1.5),
    r"expire_in_ms is None .* milliseconds": lambda tx: tx.expire_job("a", None),
}


@pytest.mark.trio
@pytest.mark.parametrize("words", MISTAKES)
async def test_mistake_is_explained_where_it_is_made(words):
    transaction = StorageConnection(MemoryStore().connect()).create_write_transaction()
    with pytest.raises(InvalidInput, match=words):
        MISTAKES[words](transaction)
    assert await transaction.commit() == []


def test_other_object_than_a_connection_is_refused():
    with pytest.raises(InvalidInput, match=r"of type App: give `opened\.connection`"):
        StorageConnection(App("shop"))
