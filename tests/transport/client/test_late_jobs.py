"""A worker neither starts nor continues a job that another worker may have."""

from dataclasses import replace
from unittest.mock import Mock

import pytest
import trio

from quorker_core.session import SessionConfig
from quorker_core.wire.records import pack
from quorker_core.wire.requests import NoticeMessage
from quorker_transport.client import client as client_module
from quorker_transport.client.client import Client
from quorker_transport.machine import REAL, running_on

pytestmark = pytest.mark.trio
SESSION, TOKEN = 7, 1 << 30


def notice(kind, payload):
    return Mock(NoticeMessage, session=SESSION, kind=kind, payload=pack(payload))


async def receive(monkeypatch, at, *others):
    """Grant a job `at` seconds into a lease of 0.8 s. Return when it was started and stopped."""
    monkeypatch.setattr(client_module, "grants_in", lambda *_: [Mock(job_id="job", token=TOKEN)])
    times = []

    async def work(receiver):
        await receiver.receive()
        times.append(trio.current_time())

    with running_on(replace(REAL, monotonic_ns=lambda: round(trio.current_time() * 1e9))):
        client = Client(SessionConfig("worker", 1_000), 30)
        client.route = Mock(has_capacity=False, level=0, uploading_ms=None, transferring_ms=0)
        client.driver.open()
        client.driver.session.take_group()
        client.driver.on_opened(SESSION)
        working = client.worker(["default"], 1, lambda *_: times.append(trio.current_time()))
        async with working as receiver, trio.open_nursery() as nursery:
            nursery.start_soon(client._run_timer)
            nursery.start_soon(work, receiver)
            await trio.sleep(at)
            client.on_records([notice("job", None), *others])
            await trio.sleep(1)
            nursery.cancel_scope.cancel()
    return times


async def test_job_is_stopped_when_its_lease_ends_by_the_workers_own_clock(monkeypatch, autojump_clock):
    assert await receive(monkeypatch, 0.1) == pytest.approx([0.1, 0.8], abs=0.002)


async def test_job_that_arrives_after_its_lease_has_ended_by_the_workers_clock_does_not_start(
    monkeypatch, autojump_clock
):
    assert await receive(monkeypatch, 0.9) == []


@pytest.mark.parametrize("end", [("cancel", (TOKEN, "job", "deleted")), ("session_closed", "replaced")])
async def test_job_that_arrives_together_with_the_notice_to_stop_it_does_not_start(
    monkeypatch, autojump_clock, end
):
    assert await receive(monkeypatch, 0.1, notice(*end)) == []
