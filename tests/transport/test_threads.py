"""Members use threads of their own."""

import socket
import threading
from concurrent.futures import ThreadPoolExecutor
from functools import partial

import pytest
import trio

from quorker_transport.network.endpoint import Endpoint
from quorker_transport.network.sockets import dial_tcp, open_tcp
from quorker_transport.threads import THREADS_MAX, in_thread, look_up_in_own_threads


@pytest.mark.trio
async def test_busy_trio_threads_delay_neither_the_disk_nor_name_lookups(nursery):
    limiter, release = trio.to_thread.current_default_thread_limiter(), threading.Event()
    for _ in range(int(limiter.total_tokens)):
        nursery.start_soon(trio.to_thread.run_sync, release.wait)
    while limiter.available_tokens:
        await trio.lowlevel.checkpoint()
    try:
        with trio.fail_after(20):
            assert await in_thread(sum, (1, 2)) == 3
            bound, (listener, *_) = await open_tcp(Endpoint("127.0.0.1", 0))
            async with listener, await dial_tcp(Endpoint("localhost", bound.port)):
                pass
    finally:
        release.set()


@pytest.fixture(params=["disk", "lookup"])
def call_in_thread(request, monkeypatch):
    """Return an async function that runs its argument as a disk call or as a name lookup."""
    if request.param == "disk":
        return partial(in_thread, may_abandon=True)
    functions = []

    def getaddrinfo(host, port, family=0, kind=0, proto=0, flags=0):
        if flags & socket.AI_NUMERICHOST:
            raise socket.gaierror(socket.EAI_NONAME, "not an address")
        return functions.pop()()

    async def look_up(function):
        functions.append(function)
        look_up_in_own_threads()
        return await trio.socket.getaddrinfo("member.test", 1)

    monkeypatch.setattr(socket, "getaddrinfo", getaddrinfo)
    return look_up


def test_threads_that_outlive_their_loops_keep_no_later_loop_waiting(call_in_thread):
    release = threading.Event()

    async def abandon_one():
        with trio.CancelScope() as scope:
            token = trio.lowlevel.current_trio_token()
            await call_in_thread(lambda: (token.run_sync_soon(scope.cancel), release.wait()))

    async def call():
        with trio.fail_after(20):
            return await call_in_thread(list)

    try:
        for _ in range(THREADS_MAX):
            trio.run(abandon_one)
    finally:
        release.set()
    assert trio.run(call) == []


def test_loops_in_many_threads_do_not_wait_for_each_other(call_in_thread):
    loops = THREADS_MAX + 8
    together = threading.Barrier(loops, timeout=20)

    async def meet():
        with trio.fail_after(30):
            return await call_in_thread(together.wait)

    with ThreadPoolExecutor(loops) as pool:
        assert sorted(pool.map(trio.run, loops * [meet])) == [*range(loops)]
