"""No input on any port ends a command or floods its log (guarantee S1).

The kernel lists the sockets at which a process listens, so a new port cannot be forgotten.
"""

import re
import subprocess
from contextlib import asynccontextmanager, suppress
from functools import partial
from pathlib import Path

import pytest
import trio

from quorker import App
from quorker.members.loopback_addresses import free_addresses
from quorker_core.wire.requests import DiallerRole, StatusRequest, encode
from quorker_jepsen_like.commands import COMMAND
from quorker_jepsen_like.waiting import wait_until
from quorker_transport.client.client import open_client
from quorker_transport.network.sockets import _NEW
from tests.support.http_corpus import bad_requests, http1, send_and_leave
from tests.support.loopback import RawDialler, hello_of
from tests.support.wire_corpus import WireCorpus

pytestmark = [pytest.mark.slow, pytest.mark.linux, pytest.mark.trio]

LOG_LINES_MAX = 40  # for about 350 connections to each port
NODE = "node shop:app --data data --listen {own} --http {http}"
COMMANDS = {
    # The command, the text that it prints when it listens, and the number of its sockets.
    "member": (f"{NODE} --dashboard {{pages}}", "is up", 4),
    "member with secrets": (
        f"{NODE} --dashboard {{pages}} --dashboard-token-file key --secret-file key",
        "is up",
        4,
    ),
    "waiting member": (f"{NODE} --rejoin-if-empty --members 1={{own}},2={{two}},3={{three}}", "waits", 2),
    "worker": ("worker shop:app --address {member} --http {http}", "is up", 1),
    "dashboard": ("dashboard --address {member} --listen {pages}", "dashboard is at", 1),
    "dev": ("dev shop:app --port 0", "dashboard is at", 1),
}


def diallers_of(pid):
    """Return a function that connects, for each listening socket of this process."""
    process, links = Path(f"/proc/{pid}"), set()
    for each in (process / "fd").iterdir():
        with suppress(FileNotFoundError):
            links.add(str(each.readlink()))

    def rows(table, inode):
        every = map(str.split, (process / "net" / table).read_text().splitlines())
        return [row for row in every if f"socket:[{row[inode]}]" in links]

    ports = {int(row[1][-4:], 16) for row in rows("tcp", 9) if row[3] == "0A"}
    paths = {process / "cwd" / row[7].removesuffix(_NEW) for row in rows("unix", 6) if row[3] == "00010000"}
    return [
        *(partial(trio.open_tcp_stream, "127.0.0.1", port) for port in ports),
        *(partial(trio.open_unix_socket, path) for path in paths),
    ]


@asynccontextmanager
async def running(words, log):
    with log.open("w") as output:
        process = await trio.lowlevel.open_process(
            [*COMMAND, *words.split()], cwd=log.parent, stdout=output, stderr=subprocess.STDOUT
        )
    try:
        yield process
    finally:
        process.terminate()
        with trio.move_on_after(60, shield=True):
            await process.wait()
        process.kill()


@pytest.mark.parametrize("name", COMMANDS)
async def test_command_survives_bad_input_on_each_of_its_ports(name, tmp_path_factory):
    (words, ready, sockets), home = COMMANDS[name], tmp_path_factory.mktemp("ports")
    (home / "shop.py").write_text("from quorker import App\napp = App('shop')")
    (home / "key").touch(0o600)
    (home / "key").write_text("k" * 40)
    at = dict(zip(("own", "two", "three", "http", "pages"), free_addresses(5), strict=True))
    hello = RawDialler(None, hello_of(7, role=DiallerRole.CLIENT), ()).machine.start()
    streams = [*bad_requests(2, 80), *WireCorpus(2, [hello, encode(StatusRequest(1))]).streams(80)]
    async with (
        App("shop").node(home / "other", listen="127.0.0.1:0", workers=0) as member,
        running(words.format(member=member.address, **at), log := home / "log") as process,
    ):
        await wait_until(lambda: ready in log.read_text(), "the start", 60)
        before, diallers = log.read_text(), diallers_of(process.pid)
        assert len(diallers) == sockets
        async with trio.open_nursery() as nursery:
            for dial in diallers:
                nursery.start_soon(send_and_leave, dial, streams, 2)
        for port in {*re.findall(r"http://127.0.0.1:(\d+)", before)}:
            async with await trio.open_tcp_stream("127.0.0.1", int(port)) as stream:
                await stream.send_all(
                    http1("GET /livez" if at["http"].endswith(port) else "GET /static/live.js")
                )
                assert (await stream.receive_some()).startswith(b"HTTP/1.1 200")
        if name == "member":
            async with open_client([at["own"]], cluster="shop") as client:
                assert (await client.status()).leader == 1
        assert process.poll() is None, log.read_text()
    logged = log.read_text().removeprefix(before)
    assert process.returncode == 0, logged
    assert "Traceback" not in logged, logged
    assert len(logged.splitlines()) <= LOG_LINES_MAX, logged
