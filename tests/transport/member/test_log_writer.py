"""When a member's writes count as durable, and what it does about its disk, in virtual time."""

import threading
from contextlib import contextmanager, nullcontext
from dataclasses import replace
from unittest.mock import AsyncMock, Mock

import pytest
import trio
import trio.testing

from quorker_core.disk.filesystem import DiskFull
from quorker_core.errors import StorageFailed
from quorker_core.jobs.commands.batch import encode_group
from quorker_core.jobs.commands.catalogue import OpenSession, encode
from quorker_core.raft.effects import Persist, Send
from quorker_jepsen_like.waiting import wait_until
from quorker_transport.directory.disk import Disk
from quorker_transport.directory.disk_thread import POLL_SECONDS, POLLING_SECONDS, DiskCall
from quorker_transport.machine import REAL
from quorker_transport.member.config import NodeConfig
from quorker_transport.member.start import open_node
from tests.support.calls import enqueue
from tests.transport.member.test_driver import TTL_MS, Elsewhere, now_ms, open_sessions
from tests.transport.member.test_driver import driver as driver  # noqa: PLC0414  # a fixture

pytestmark = pytest.mark.trio


def submit(driver, nonce):
    driver.member.submit(driver.owner, encode_group(0, 0, [(nonce, encode(OpenSession("a", TTL_MS)))]))


@contextmanager
def in_thread(monkeypatch, begin_disk_call):
    machine = replace(REAL, devices=Mock(begin_disk_call=begin_disk_call))
    monkeypatch.setattr("quorker_transport.directory.disk_thread.this_machine", lambda: machine)
    with Elsewhere.disk_thread.needed():
        yield


def at_once(call, deliver):
    result = call()
    deliver(lambda: result)


async def test_each_write_of_the_thread_is_acknowledged_only_after_its_own_fsync(
    driver, autojump_clock, monkeypatch
):
    await trio.sleep(2)  # The last seal is due until then.
    calls, replies = [], []
    with in_thread(monkeypatch, lambda *call: calls.append(call)):
        for nonce in (1, 2):
            submit(driver, nonce)
            driver.pump()
        while calls:
            await trio.sleep(0.01)
            replies.append(driver.owner.replies)
            at_once(*calls.pop())
            await trio.sleep(0.01)
    assert (replies[:2], driver.owner.replies) == ([0, 1], 2)


async def test_message_that_promises_durability_waits_for_the_fsync(driver, autojump_clock, monkeypatch):
    happened, drain = [], driver.member.drain

    def with_promises():
        effects = drain()
        return [
            replace(each, then=(Send(2, "promise"),)) if type(each) is Persist else each for each in effects
        ]

    monkeypatch.setattr(driver.member, "drain", with_promises)
    driver.links = Mock(send=lambda _, message: happened.append(message))
    driver.writer.disk.write = lambda _: happened.append("fsync")
    await open_sessions(driver, 1)
    assert happened[:2] == ["fsync", "promise"]


@pytest.mark.parametrize("has_thread", [False, True])
async def test_steady_writes_are_sealed_within_a_second(driver, autojump_clock, monkeypatch, has_thread):
    await trio.sleep(2)
    disk, sealed_ms = driver.writer.disk, []
    disk.seal = lambda: sealed_ms.append(now_ms())
    disk.tried_ms.clear()
    with in_thread(monkeypatch, at_once) if has_thread else nullcontext():
        await open_sessions(driver, 150)
        await trio.sleep(1.1)
    assert all(any(0 <= sealed - written <= 1_001 for sealed in sealed_ms) for written in disk.tried_ms)


async def test_failed_fsync_ends_the_driver_although_another_task_has_pumped(driver, autojump_clock):
    second = type(driver)(driver.member, driver.writer.disk, Elsewhere(), Elsewhere(), driver.owner)
    driver.writer.disk.write = Mock(side_effect=[StorageFailed("fsync failed")])

    async def pump():
        await trio.sleep(0.001)
        submit(second, 1)
        second.pump_now()

    with trio.fail_after(0.01), pytest.RaisesGroup(StorageFailed):
        async with trio.open_nursery() as nursery:
            nursery.start_soon(pump)
            nursery.start_soon(second.run)


async def test_leader_refuses_new_jobs_within_a_second_of_low_space(driver, autojump_clock):
    driver.writer.disk.is_low = True
    await trio.sleep(1.01)
    assert not driver.replica.has_space
    driver.writer.disk.is_low = False
    await trio.sleep(0.11)
    assert driver.replica.has_space


async def test_free_space_is_checked_at_each_new_segment(driver, autojump_clock):
    driver.writer.disk.is_low, driver.writer.disk.segment = True, 2
    submit(driver, 1)
    driver.pump()
    assert not driver.replica.has_space


async def test_replica_hears_for_how_long_its_disk_has_been_full(driver, autojump_clock, monkeypatch):
    """A leader then steps down, so that a member with space takes over."""
    monkeypatch.setattr(type(driver.replica), "disk_latency", latency := Mock())
    driver.writer.disk.is_full = True
    await open_sessions(driver, 1)
    await trio.sleep(2)
    assert latency.call_args.args[0] >= 1_800


async def test_member_continues_if_its_next_segment_does_not_fit(driver, autojump_clock, monkeypatch):
    async def call_here(function):
        function()

    monkeypatch.setattr("quorker_transport.member.log_writer.in_thread", call_here)
    disk = driver.writer.disk
    disk.wants_prepare, disk.prepare = True, Mock(side_effect=DiskFull("no space left"))
    await open_sessions(driver, 1)
    await trio.sleep(3)
    assert driver.owner.replies == 1
    assert 2 <= disk.prepare.call_count <= 4


async def test_member_continues_if_its_snapshot_does_not_fit(tmp_path, monkeypatch):
    async with open_node(NodeConfig(data_dir=tmp_path, snapshot_after_entries=5)) as node:
        monkeypatch.setattr(Disk, "snapshot_writer", full := Mock(side_effect=DiskFull("no space left")))
        for _ in range(10):
            await enqueue(node)
        await wait_until(lambda: full.called and node.replica.saving is None, "a snapshot has failed")
        assert await enqueue(node)


async def test_write_that_has_failed_in_the_thread_is_not_acknowledged(driver, autojump_clock, monkeypatch):
    await trio.sleep(2)
    with in_thread(monkeypatch, lambda _, deliver: deliver(Mock(side_effect=StorageFailed("fsync failed")))):
        submit(driver, 1)
        with pytest.raises(StorageFailed):
            driver.pump()
    assert driver.owner.replies == 0


async def test_seal_waits_for_the_write_that_a_thread_has_begun(driver, autojump_clock, nursery):
    await trio.sleep(2)
    await open_sessions(driver, 1)
    writer = driver.writer
    writer.disk.seal = Mock()
    for late, seals in ((Mock(), 0), (None, 1)):
        writer.late = late
        writer.tick(now_ms() + 1_000, nursery)
        assert writer.disk.seal.call_count == seals


async def test_member_that_has_failed_saves_no_snapshot_when_it_stops(tmp_path):
    async with open_node(NodeConfig(data_dir=tmp_path, listen="127.0.0.1:0")) as node:
        node.faulted, node.snapshots.save_before_stop = "fsync failed", AsyncMock()
    node.snapshots.save_before_stop.assert_not_called()


async def test_command_that_arrives_while_the_driver_yields_needs_no_timer(driver, autojump_clock):
    """After it has answered callers, the driver's task is neither asleep nor about to pump."""
    driver.eager_followers = Mock(until_ms=now_ms() + 1_000)
    driver.owner.take_answered = lambda: True
    submit(driver, 1)
    driver.wake()
    while not driver.owner.replies:
        await trio.lowlevel.checkpoint()
    submit(driver, 2)
    driver.pump_now()
    await trio.testing.wait_all_tasks_blocked()
    assert driver.owner.replies == 2


async def test_slow_write_is_polled_only_at_first_and_then_wakes_the_driver(
    driver, autojump_clock, monkeypatch
):
    await trio.sleep(2)
    calls = []
    with in_thread(monkeypatch, lambda *call: calls.append(call)):
        submit(driver, 1)
        driver.wake()
        await trio.sleep(2 * POLLING_SECONDS)
        monkeypatch.setattr(driver, "pump", Mock(wraps=driver.pump))
        await trio.sleep(0.5)
        assert (driver.pump.call_count < 5, driver.owner.replies) == (True, 0)
        at_once(*calls.pop())
        await trio.testing.wait_all_tasks_blocked()
        assert driver.owner.replies == 1


async def test_slow_call_in_a_real_thread_wakes_its_caller():
    release = threading.Event()
    call = DiskCall(release.wait, lambda: None)
    call.is_over = Mock(wraps=call.is_over)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(call.wait)
        await trio.sleep(10 * POLLING_SECONDS)
        release.set()
    assert call.result() is True
    assert call.is_over.call_count <= POLLING_SECONDS / POLL_SECONDS + 3
