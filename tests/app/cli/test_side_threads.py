"""Errors in the threads and tasks that the injector of `test_side_work.py` cannot reach."""

import asyncio
import os
from unittest.mock import AsyncMock, Mock

import pytest
import trio

from quorker import App
from quorker.contrib.broker import keeper_process, reader
from quorker.members.loopback_addresses import free_addresses
from quorker.runtime.environment import ClientSettings
from quorker.runtime.importing import Postponed
from quorker.worker import child, relay
from quorker.worker.loops import AsyncioLoop
from quorker_jepsen_like.waiting import wait_until
from quorker_transport import side_work
from quorker_transport.directory.disk import RealFileSystem
from quorker_transport.directory.disk_thread import DiskThread
from tests.support.task_sites import Injected, forever


@pytest.fixture(autouse=True)
def _no_pauses(monkeypatch):
    monkeypatch.setattr(side_work, "RESTART_SECONDS", 0)
    monkeypatch.setattr(relay, "PAUSE_SECONDS", 0)


@pytest.fixture
def fail_once(monkeypatch):
    def patch(owner, name):
        def fail(*_):
            setattr(owner, name, original)
            raise Injected

        original = getattr(owner, name)
        monkeypatch.setattr(owner, name, fail)

    return patch


def test_side_thread_starts_again(caplog):
    thread = side_work.side_thread("watch", work := Mock(side_effect=[Injected, None]))
    thread.start()
    thread.join()
    assert work.call_count == 2
    assert caplog.messages == ["the thread watch failed, and the process goes on: Injected()"]


def test_relay_opens_its_table_again(fail_once, caplog):
    outbox = Mock(has_one_connection=False, poll_seconds=1, open_table=lambda: thread.stopping.set())
    fail_once(outbox, "open_table")
    thread = relay.RelayThread(outbox, Mock())
    thread.run()
    assert thread.stopping.is_set()
    assert "Injected" in caplog.text


@pytest.mark.trio
async def test_asyncio_loop_goes_on(fail_once, caplog):
    fail_once(asyncio.BaseEventLoop, "_run_once")
    loop = AsyncioLoop()
    assert await loop.run(lambda: asyncio.sleep(0, "ran")) == "ran"
    await loop.close()
    assert "Injected" in caplog.text


@pytest.mark.trio
async def test_job_that_cannot_reach_the_asyncio_loop_is_postponed(fail_once, caplog):
    fail_once(asyncio.BaseEventLoop, "call_soon_threadsafe")
    loop = AsyncioLoop()
    with pytest.raises(Postponed):
        await loop.run(lambda: asyncio.sleep(0))
    await loop.close()
    assert "Injected" in caplog.text


def test_worker_process_that_cannot_read_its_pipe_ends(fail_once, monkeypatch, capfd):
    fail_once(child, "PipeFrameReader")
    monkeypatch.setattr(child, "die_with_descendants", die := Mock())
    with open(os.devnull) as file:
        child.WorkerPipe(*[file.fileno()] * 3)._read_or_exit()
    assert die.called
    assert capfd.readouterr().err == "a worker process has stopped because of an error: Injected()\n"


def test_error_of_freeing_a_file_is_logged(tmp_path, fail_once, caplog):
    files = RealFileSystem(str(tmp_path), -1)
    fail_once(os, "fstat")
    files._free(os.open(os.devnull, os.O_WRONLY))
    files.shutdown()
    assert "Injected" in caplog.text


@pytest.mark.trio
async def test_error_of_the_disk_thread_reaches_its_caller():
    with pytest.raises(Injected):
        await DiskThread().run(Mock(side_effect=Injected))


def test_lease_keeper_ends_with_the_error_of_its_connection(monkeypatch):
    for name in ("logging", "Pipes"):
        monkeypatch.setattr(keeper_process, name, Mock())
    monkeypatch.setattr(keeper_process.Keeper, "run", forever)
    monkeypatch.setattr(keeper_process.Route, "run", AsyncMock(side_effect=Injected))
    with pytest.RaisesGroup(Injected):
        keeper_process.main(os.getpid(), 1000, 1000, (0, 0), free_addresses(1), None, None, None)


@pytest.mark.slow
@pytest.mark.trio
async def test_thread_of_a_connection_names_its_cause(tmp_path, monkeypatch, caplog):
    monkeypatch.setattr(reader._Session, "_send_when_due", AsyncMock(side_effect=Injected))
    (address,) = free_addresses(1)
    queues = reader.QueueReader(ClientSettings((address,), None, None, None), Mock(), runs_tasks=False)
    async with App("shop").node(tmp_path, listen=address, profile="fast", workers=0):
        await trio.to_thread.run_sync(queues.subscribe, ("a",), reader.Prefetch(1))
        await wait_until(lambda: "will fail" in caplog.text and "Injected" in caplog.text, "the cause")
        with pytest.raises(Injected):
            await trio.to_thread.run_sync(queues.close)
