"""Errors in the threads and tasks that the injector of `test_side_work.py` cannot reach."""

import asyncio
import os
import sys
import threading
from queue import SimpleQueue
from unittest.mock import AsyncMock, Mock

import pytest
import trio

from quorker.client.gateway import LoopGateway, RunThere
from quorker.contrib.broker import keeper
from quorker.contrib.broker.client import open_session
from quorker.durable.branch import Branch
from quorker.members.loopback_addresses import free_addresses
from quorker.runtime import exiting
from quorker.runtime.environment import ClientSettings
from quorker.runtime.importing import Postponed
from quorker.worker import child, outbox_relay
from quorker.worker.loops import AsyncioLoop
from quorker_jepsen_like.waiting import until, wait_until
from quorker_transport import side_work
from quorker_transport.directory.disk import RealFileSystem
from quorker_transport.directory.disk_thread import DiskThread
from tests.support.task_sites import Injected


@pytest.fixture(autouse=True)
def _no_pauses(monkeypatch):
    monkeypatch.setattr(side_work, "RESTART_SECONDS", 0)
    monkeypatch.setattr(outbox_relay, "PAUSE_SECONDS", 0)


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
    thread = outbox_relay.RelayThread(outbox, Mock())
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


@pytest.mark.slow
@pytest.mark.trio
async def test_lease_keeper_is_replaced_after_an_error_of_its_connection(monkeypatch, capfd):
    failing = (
        "import quorker.contrib.broker.keeper_process as k; k.RESTART_SECONDS = 0; k.Route.run = None; main("
    )
    monkeypatch.setattr(keeper, "_STARTER", keeper._STARTER.replace("main(", failing))
    settings = ClientSettings(tuple(free_addresses(1)), None, None, None)
    async with open_session(settings, wait=False) as client, keeper.open_keeper(client, settings) as keeping:
        first = keeping._process
        await wait_until(lambda: keeping._process is not first, "the end of the keeper", 60)
        assert keeping._process is not None
    assert "TypeError" in capfd.readouterr().err


@pytest.mark.trio
async def test_error_of_a_request_reaches_the_thread_that_waits():
    async with trio.open_nursery() as nursery:
        gateway, request = LoopGateway(Mock(), nursery, Mock()), RunThere(AsyncMock(side_effect=Injected))
        with pytest.raises(Injected):
            await trio.to_thread.run_sync(gateway.request_blocking, request)
        with pytest.raises(Injected):
            await trio.to_thread.run_sync(trio.run, gateway._from_trio, request)


@pytest.fixture
def printed(monkeypatch):
    """Collects the errors that end threads, which Python prints."""
    errors = SimpleQueue()
    monkeypatch.setattr(threading, "excepthook", lambda ended: errors.put(ended.exc_type))
    return errors


def test_thread_that_stops_a_stuck_body_starts_again(caplog):
    stuck = Mock(is_suspended=False, is_called_by_owner=False, **{"run.code.is_async": False})
    stuck._stop_owner_thread.side_effect = [Injected, None]
    Branch._stop_owner_soon(stuck)
    until(lambda: stuck._stop_owner_thread.call_count == 2)
    assert "Injected" in caplog.text


def test_second_timer_of_an_exit_outlives_the_first(monkeypatch, printed):
    monkeypatch.setattr(exiting, "atexit", Mock(**{"_run_exitfuncs.side_effect": Injected}))
    monkeypatch.setattr(threading, "_register_atexit", lambda begin: begin())
    exiting.exit_despite_threads((ended := threading.Event()).set, 0, 0.01)
    assert printed.get(timeout=60) is Injected
    assert ended.wait(60)


def test_notes_that_a_timer_cannot_send_arrive_at_the_end(monkeypatch, printed):
    monkeypatch.setattr(child, "time", Mock(monotonic=lambda: 0))
    notes = child.PipeJobLog(pipe := Mock())
    notes._writer, notes._sent = Mock(**{"take.side_effect": [Injected, ["a line"]]}), 0
    notes._on_notes()
    assert printed.get(timeout=60) is Injected
    notes.close()
    pipe.send.assert_called_once_with("notes", "a line")


def test_thread_that_outlives_its_job_sends_no_notes_to_the_next_job(monkeypatch):
    monkeypatch.setattr(child, "_NOTES_PAUSE_SECONDS", 0)
    notes = child.PipeJobLog(pipe := Mock())
    notes.open().log("in time")
    notes.close()
    notes.open().log("too late")
    assert [[*each.args[2]] for each in pipe.send.call_args_list] == [["in time"]]


def test_worker_process_ends_although_it_cannot_kill_its_descendants(monkeypatch):
    monkeypatch.setattr(child, "kill_with_descendants", Mock(side_effect=Injected))
    monkeypatch.setattr(child, "os", Mock(getsid=lambda _: 7, getpid=lambda: 7, _exit=sys.exit))
    with pytest.raises(SystemExit):
        child.die_with_descendants()
