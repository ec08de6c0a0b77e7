"""Members use threads of their own."""

import threading

import pytest
import trio

from quorker_transport.network.endpoint import Endpoint
from quorker_transport.network.sockets import dial_tcp, open_tcp
from quorker_transport.threads import in_thread

pytestmark = pytest.mark.trio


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
