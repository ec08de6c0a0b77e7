"""Runs a real member on a `Machine` whose wall clock, disk and network the nemesis controls."""

from __future__ import annotations

import json
import os
import signal
import socket
import sys
from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from random import Random
from typing import Final, TypeVar, cast

import trio

from quorker.members.local_members import run_member
from quorker_core.disk.filesystem import TEMPORARY
from quorker_jepsen_like.chaos.disk import VolatileFiles
from quorker_jepsen_like.troubled_member import ShiftedClock
from quorker_transport.directory.disk import lock_directory
from quorker_transport.machine import REAL, LockedDirectory, running_on
from quorker_transport.network.endpoint import parse_endpoint

T = TypeVar("T")
PROGRAM: Final = (sys.executable, "-c", f"from {__name__} import run; raise SystemExit(run())")
SETTINGS: Final = "QUORKER_CHAOS_MACHINE"


@dataclass(frozen=True, slots=True)
class FaultyDevices:
    """Implements `Devices` with real sockets, files and threads.

    `routes` maps the port of each other member to the proxy for that link. The proxies cannot be
    given as addresses of members, because all members share one table of addresses after a change
    of the membership. Once the file `power_cut` exists, the process freezes in its next sync.
    """

    seed: str
    address: str
    routes: dict[str, str]
    power_cut: str

    def listen(self, port: int) -> Sequence[trio.abc.Listener[trio.abc.Stream]]:
        server = socket.create_server((parse_endpoint(self.address, what="address").host, port))
        return [trio.SocketListener(trio.socket.from_stdlib_socket(server))]

    async def dial(self, port: int) -> trio.abc.Stream:
        proxy = parse_endpoint(self.routes[str(port)], what="proxy")
        return await trio.open_tcp_stream(proxy.host, proxy.port)

    def lock_directory(self, root: str) -> LockedDirectory:
        with running_on(REAL):
            files = VolatileFiles(lock_directory(root), Random(self.seed), self._freeze_at_power_cut)
        return cast("LockedDirectory", files)

    def _freeze_at_power_cut(self, unsynced_bytes: int) -> None:
        if unsynced_bytes and os.path.exists(self.power_cut):
            Path(self.power_cut).write_text(str(unsynced_bytes))
            signal.raise_signal(signal.SIGSTOP)  # The nemesis then kills the process.

    def read_file(self, path: Path) -> bytes:
        return path.read_bytes()

    def replace_file(self, path: Path, data: bytes) -> None:
        new = path.with_name(path.name + TEMPORARY)
        new.write_bytes(data)
        new.replace(path)

    async def in_thread(self, call: Callable[[], T]) -> T:
        return await trio.to_thread.run_sync(call)

    def begin_disk_call(self, call: Callable[[], T], deliver: Callable[[Callable[[], T]], None]) -> None:
        trio.lowlevel.start_thread_soon(call, lambda outcome: deliver(outcome.unwrap))


def run() -> int:
    """Run a member. This is the entry point of its process."""
    settings = json.loads(os.environ[SETTINGS])
    wall = ShiftedClock(os.open(settings["clock"], os.O_RDONLY))
    with running_on(replace(REAL, wall=wall, devices=FaultyDevices(**settings["devices"]))):
        return run_member()
