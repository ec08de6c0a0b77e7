"""A failed or stalled connection affects no other one, and leaves nothing behind."""

from contextlib import asynccontextmanager
from functools import partial

import pytest
import trio
import trio.testing
from starlette.requests import Request
from starlette.responses import PlainTextResponse, StreamingResponse

from quorker.dashboard import web_server
from quorker.dashboard.routing import DOWNLOAD
from quorker_core.errors import ConfigurationError
from quorker_jepsen_like.waiting import wait_until
from quorker_transport import side_work
from tests.support.http_corpus import bad_requests, http1, send_and_leave

pytestmark = pytest.mark.trio


class Site:
    def __init__(self):
        self.begun, self.may_end, self.ended = trio.Event(), trio.Event(), trio.Event()
        self.server = web_server.WebServer(self)

    async def __call__(self, scope, receive, send):
        response = PlainTextResponse("ok")
        if scope["path"] == "/slow":
            self.begun.set()
            await self.may_end.wait()
            self.ended.set()
        elif scope["path"] == "/large":
            self.begun.set()
            response = PlainTextResponse(bytes(32 << 20))
        elif scope["path"] == "/form":
            self.begun.set()
            await Request(scope, receive).body()
        elif scope["path"] == "/events":
            response = StreamingResponse(self._events())
        elif scope["path"] == "/file":
            response = self._download
        elif scope["path"] == "/unfinished":
            response = self._unfinished_download
        elif scope["path"] == "/bug":
            raise KeyError(scope["query_string"])
        await response(scope, receive, send)

    async def _download(self, scope, receive, send):
        try:
            await send({"type": "http.response.start", "status": 200, DOWNLOAD: float(scope["query_string"])})
            await send({"type": "http.response.body", "body": bytes(6000), "more_body": True})
            await send({"type": "http.response.body"})
        finally:
            self.ended.set()

    async def _unfinished_download(self, scope, receive, send):
        await send({"type": "http.response.start", "status": 200, DOWNLOAD: 3600})
        await send({"type": "http.response.body", "body": b"a part", "more_body": True})
        self.begun.set()
        while (await receive())["type"] != "http.disconnect":
            pass

    async def _events(self):
        self.begun.set()
        await self.may_end.wait()
        self.ended.set()
        yield "event"

    @asynccontextmanager
    async def request(self, data):
        async with await self.dial() as stream:
            await stream.send_all(data)
            yield stream

    async def status_of(self, path):
        async with self.request(http1(f"GET {path}")) as stream:
            return int((await stream.receive_some()).split()[1])

    async def wait_open(self, count):
        await wait_until(lambda: len(self.server._open) == count, f"{count} connections")


@asynccontextmanager
async def serving():
    site, stop = Site(), trio.Event()
    (listener,) = await trio.open_tcp_listeners(0, host="127.0.0.1")
    site.dial = partial(trio.open_tcp_stream, *listener.socket.getsockname())
    with trio.fail_after(40):
        async with listener, trio.open_nursery() as nursery:
            run = partial(site.server.run, [listener.socket], stop)
            nursery.start_soon(side_work.keep_running, "the server", run)
            yield site
            stop.set()


async def test_bad_requests_interrupt_no_other_request_and_leave_no_task(monkeypatch):
    async with serving() as site, site.request(http1("GET /slow")) as other:
        await site.begun.wait()
        monkeypatch.setattr(web_server, "STALL_SECONDS", 0.1)
        tasks = trio.lowlevel.current_statistics().tasks_living
        await send_and_leave(site.dial, bad_requests(1, 20), 1)
        await wait_until(lambda: trio.lowlevel.current_statistics().tasks_living <= tasks, "no more tasks")
        await site.wait_open(1)
        monkeypatch.undo()
        site.may_end.set()
        assert (await other.receive_some()).startswith(b"HTTP/1.1 200")


async def test_repeated_error_of_a_page_is_logged_once(caplog):
    async with serving() as site:
        assert [await site.status_of(f"/bug?{number}") for number in range(5)] == [500] * 5
    assert len([each for each in caplog.records if each.exc_info]) == 1


async def test_action_completes_after_its_client_has_left():
    async with serving() as site:
        async with site.request(http1("POST /slow")):
            await site.begun.wait()
        assert await site.status_of("/") == 200
        site.may_end.set()
        await site.ended.wait()


async def test_client_that_reads_nothing_is_disconnected(monkeypatch):
    async with serving() as site, await site.dial() as stream:
        await site.wait_open(1)
        monkeypatch.setattr(web_server, "STALL_SECONDS", 0.1)
        await stream.send_all(http1("GET /large"))
        await site.wait_open(0)


async def test_client_that_reads_nothing_cannot_delay_the_stop():
    async with serving() as site:
        stream = await site.dial()
        await stream.send_all(http1("GET /large"))
        await site.begun.wait()
    await stream.aclose()
    assert not site.server._open


async def test_oldest_waiting_connection_makes_room(monkeypatch):
    monkeypatch.setattr(web_server, "WAITING_MAX", 1)
    monkeypatch.setattr(web_server, "IDLE_SECONDS", 100)
    async with serving() as site, site.request(http1("GET /slow")) as working:
        await site.begun.wait()
        async with await site.dial() as silent:
            await site.wait_open(2)
            assert await site.status_of("/") == 200
            assert await silent.receive_some() == b""
        site.may_end.set()
        assert (await working.receive_some()).startswith(b"HTTP/1.1 200")


async def test_stalled_body_makes_room_but_a_stream_of_events_does_not(monkeypatch):
    monkeypatch.setattr(web_server, "WAITING_MAX", 1)
    async with serving() as site, site.request(http1("GET /events")):
        await site.begun.wait()
        site.begun = trio.Event()
        async with site.request(b"POST /form HTTP/1.1\r\nHost: a\r\nContent-Length: 9\r\n\r\n") as stalled:
            await site.begun.wait()
            assert await site.status_of("/") == 200
            async for data in stalled:
                assert not data.startswith(b"HTTP/1.1 200")
        site.may_end.set()
        await site.ended.wait()


async def test_idle_connections_do_not_push_out_a_slow_download(monkeypatch):
    monkeypatch.setattr(web_server, "WAITING_MAX", 2)
    async with serving() as site, site.request(http1("GET /large")) as download:
        received = 0
        while received < 1000:
            received += len(await download.receive_some())
        async with await site.dial():
            assert await site.status_of("/") == 200
        while received < 32 << 20:
            data = await download.receive_some()
            assert data
            received += len(data)


@pytest.mark.linux
async def test_download_is_unfinished_while_its_end_waits_in_the_kernel(caplog):
    async with serving() as site:
        with trio.socket.socket() as reader:
            reader.setsockopt(trio.socket.SOL_SOCKET, trio.socket.SO_RCVBUF, 1)
            await reader.connect(site.dial.args)
            await reader.send(http1("GET /file?0.1"))
            await site.ended.wait()
    assert "was cut off, because its reader stalled" in caplog.text


async def test_complete_download_without_chunks_ends_without_a_reset():
    async with serving() as site, site.request(b"GET /file?3600 HTTP/1.0\r\n\r\n") as stream:
        await site.ended.wait()
        assert b"".join([data async for data in stream]).endswith(bytes(6000))


async def test_streamed_response_without_chunks_ends_with_its_connection():
    async with serving() as site:
        site.may_end.set()
        for _ in range(10):  # The order of the server's tasks varies.
            async with site.request(b"GET /events HTTP/1.0\r\n\r\n") as stream:
                assert b"".join([data async for data in stream]).endswith(b"event")


async def test_long_bound_of_a_download_ends_with_it(monkeypatch):
    async with serving() as site, site.request(http1("GET /file?3600")) as stream:
        await site.ended.wait()
        monkeypatch.setattr(web_server, "STALL_SECONDS", 0.1)
        await stream.send_all(http1("GET /large"))
        await site.wait_open(0)


async def test_hypercorn_cannot_end_an_unfinished_download_normally():
    async with serving() as site, site.request(b"GET /unfinished HTTP/1.0\r\n\r\n") as stream:
        await site.begun.wait()
        await stream.send_all(b"surplus")  # This makes Hypercorn close the connection.
        with pytest.raises(trio.BrokenResourceError):
            _ = [data async for data in stream]


async def test_download_whose_reader_stops_sending_is_reset(caplog):
    async with serving() as site, site.request(b"GET /unfinished HTTP/1.0\r\n\r\n") as stream:
        await site.begun.wait()
        await stream.send_eof()
        with pytest.raises(trio.BrokenResourceError):
            _ = [data async for data in stream]
    assert not caplog.records


async def test_repeated_error_of_hypercorn_is_one_warning(monkeypatch, caplog):
    monkeypatch.setattr("h11.Connection.next_event", lambda _: 1 / 0)
    async with serving() as site:
        for _ in range(3):
            async with site.request(http1("GET /")) as stream:
                assert await stream.receive_some() == b""
    assert [(each.levelname, each.exc_info) for each in caplog.records] == [("WARNING", None)]


async def test_dashboard_refuses_a_hypercorn_that_works_differently(monkeypatch):
    monkeypatch.setattr(web_server, "_can_serve_one_connection", lambda: False)
    with pytest.raises(ConfigurationError, match=r"cannot run with Hypercorn .*: upgrade quorker"):
        Site()


@pytest.mark.parametrize("method", ["GET", "POST"])
async def test_client_that_stops_sending_after_its_request_gets_the_answer(method):
    request = f"{method} /slow HTTP/1.1\r\nHost: localhost\r\nContent-Length: 2\r\n\r\n{{}}"
    async with serving() as site, site.request(request.encode()) as stream:
        await stream.send_eof()
        await site.begun.wait()
        await trio.testing.wait_all_tasks_blocked()
        site.may_end.set()
        assert b"".join([data async for data in stream]).endswith(b"\r\n\r\nok")
        await site.wait_open(0)


async def test_client_that_stops_sending_after_its_form_gets_the_answer():
    request = b"POST /form HTTP/1.1\r\nHost: localhost\r\nContent-Length: 2\r\n\r\n{}"
    async with serving() as site, site.request(request) as stream:
        await stream.send_eof()
        assert b"".join([data async for data in stream]).endswith(b"\r\n\r\nok")
