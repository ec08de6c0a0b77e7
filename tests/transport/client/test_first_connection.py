"""A client waits less for its first connection if nothing listens at any address."""

import pytest
import trio

from quorker.members.loopback_addresses import free_addresses
from quorker_core.errors import NotApplied
from quorker_transport.client.client import open_client

pytestmark = pytest.mark.trio


async def test_client_gives_up_early_if_nothing_listens_at_any_address() -> None:
    with pytest.raises(NotApplied, match=r"within 0.1 s \(.*connection refused.*: start one with"):
        async with open_client(free_addresses(2), default_timeout=300, no_listener_seconds=0.1):
            pytest.fail("it got in")


async def test_client_waits_the_full_timeout_if_a_member_listens_but_does_not_answer() -> None:
    (silent,) = await trio.open_tcp_listeners(0, host="127.0.0.1")
    async with silent:
        addresses = [*free_addresses(1), f"127.0.0.1:{silent.socket.getsockname()[1]}"]
        with pytest.raises(NotApplied, match=r"within 0.3 s \(.*\)$"):
            async with open_client(addresses, default_timeout=0.3, no_listener_seconds=0.1):
                pytest.fail("it got in")
