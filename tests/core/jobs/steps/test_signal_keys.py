"""A signal that its job skips gives up its unique key."""

import pytest

from quorker_core.jobs.commands import catalogue as c
from quorker_core.jobs.store import JobStore
from tests.core.jobs.steps.test_steps import DAY, Flow

pytestmark = pytest.mark.slow


def send(flow, value, key="event"):
    assert flow.do(c.SignalJob(flow.id, "paid", value, key)) is True


def receive(flow, place):
    return flow.write(place, "receive", signals=("paid",))


@pytest.mark.parametrize(("level", "values"), [(9, []), (10, [b"corrected"])])
def test_skipped_signal_releases_its_key_from_level_10_on(level, values):
    flow = Flow(store_options={"level": level})
    send(flow, b"unfit")
    receive(flow, "receive:paid#1")
    receive(flow, "receive again:paid#1")
    send(flow, b"corrected")
    send(flow, b"duplicate")
    assert [each.value for each in flow.records.values() if each.state == "done"] == [b"unfit", *values]
    assert flow.unread == []


def test_received_signal_keeps_its_key():
    flow = Flow()
    send(flow, b"fits")
    receive(flow, "receive:paid#1")
    receive(flow, "receive:paid#2")
    send(flow, b"duplicate")
    assert flow.records["receive:paid#2"].state == "waiting"


def test_skip_releases_only_the_key_of_the_last_signal_of_its_own_branch():
    flow = Flow()
    places = "gather#1/0/receive:paid#1", "gather#1/0/receive:paid#2", "gather#1/1/receive:paid#1"
    for key, place in zip("abc", places, strict=True):
        send(flow, b"first", key)
        receive(flow, place)
    send(flow, b"without a key", "")
    receive(flow, "gather#1/0/receive again:paid#1")
    for key in "abc":
        send(flow, key.encode(), key)
    assert flow.unread == [b"b"]


def test_skip_keeps_the_key_that_a_later_signal_has_taken_after_its_expiry():
    flow = Flow()
    send(flow, b"unfit")
    flow.wait("sleep#1", "sleep", delay_ms=DAY + 1)
    for _ in range(4):
        flow.pass_time(DAY // 3)
        flow.deploy(2)
    send(flow, b"later")
    receive(flow, "receive:paid#1")
    assert receive(flow, "receive again:paid#1").value == b"later"
    send(flow, b"duplicate")
    assert flow.unread == []


def test_signal_that_a_requeue_returns_can_still_release_its_key():
    flow = Flow()
    send(flow, b"unfit for the new code")
    receive(flow, "receive:paid#1")
    flow.end("quarantine")
    flow.do(c.RequeueJob(flow.id, from_step="receive:paid#1"))
    receive(flow, "receive:paid#1")
    receive(flow, "receive again:paid#1")
    send(flow, b"corrected")
    assert flow.records["receive again:paid#1"].value == b"corrected"


def test_keys_of_read_and_unread_signals_are_in_snapshots():
    flow = Flow()
    send(flow, b"read", "a")
    send(flow, b"unread", "b")
    receive(flow, "receive:paid#1")
    loaded = JobStore.restore(flow.store.snapshot().chunks())
    assert loaded.steps == flow.store.steps
    assert loaded.steps.size() == flow.store.steps.size() == loaded.steps.bytes_of(flow.id)
