"""`quorker node --http`, in processes of its own."""

from pathlib import Path

import pytest
import trio

from quorker.members.local_members import LocalMembers
from quorker.members.loopback_addresses import free_addresses
from quorker_jepsen_like.waiting import PROCESS_PATIENCE_SECONDS, poll

SHOP = """
from quorker import App
app = App("shop")
"""


async def get(address: str, path: str) -> int:
    """The status of the answer."""
    host, _, port = address.rpartition(":")
    async with await trio.open_tcp_stream(host, int(port)) as stream:
        await stream.send_all(f"GET {path} HTTP/1.1\r\nHost: {address}\r\n\r\n".encode())
        return int((await stream.receive_some(1000)).split()[1])


@pytest.mark.slow
@pytest.mark.trio
async def test_node_command_answers_probes(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / "shop.py").write_text(SHOP)
    monkeypatch.setenv("PYTHONPATH", str(tmp_path))
    (http_address,) = free_addresses(1)
    members = LocalMembers(tmp_path, 1, "shop:app", options=("--http", http_address))
    await members.start_all()
    try:

        async def is_ready() -> bool | None:
            return await get(http_address, "/readyz") == 200 or None

        await poll(is_ready, "a ready member", PROCESS_PATIENCE_SECONDS)
        assert await get(http_address, "/livez") == 200
    finally:
        await members.stop_all()
