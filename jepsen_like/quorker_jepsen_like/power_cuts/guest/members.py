"""Runs the members in the guest. As a program, this module is `quorker node` with the sizes of
the round."""

import os
import sys
from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager
from functools import partial
from pathlib import Path
from typing import Final
from unittest.mock import patch

import trio

from quorker.application import App
from quorker.cli import main
from quorker_jepsen_like.power_cuts.events import ROUND_VARIABLE, Exited, report
from quorker_jepsen_like.power_cuts.plan import ROUNDS, Round
from quorker_transport.member import config

CLUSTER: Final = "power-cuts"
FIRST_PORT: Final = 23000  # The guest has a loopback interface of its own.
RESTART_SECONDS: Final = 0.2
PATIENCE_SECONDS: Final = 900.0  # of calls; longer than the host waits for a step


def mount_point(drive: int) -> Path:
    return Path(f"/mnt/{drive}")


def data_directory(member: int) -> Path:
    return mount_point(member) / "data"


def address_of(member: int) -> str:
    return f"127.0.0.1:{FIRST_PORT + member}"


def addresses_of(plan: Round) -> dict[int, str]:
    return {member: address_of(member) for member in range(1, plan.members + 1)}


def use_sizes_of(plan: Round) -> None:
    """Make segments and snapshots small in this process. These sizes have no public option."""
    if plan.has_real_sizes:
        return
    small = partial(
        config.NodeConfig,
        segment_bytes=64 << 10,
        snapshot_after_bytes=96 << 10,
        keep_entries=20,
        reserve_bytes=1 << 20,
    )
    patch.object(config, "NodeConfig", small).start()


@asynccontextmanager
async def members_in_this_process(plan: Round) -> AsyncGenerator[None]:
    """Run the members during the block, which costs much less than a process for each."""
    addresses = addresses_of(plan)

    async def run(member: int) -> None:
        async with App(CLUSTER).node(
            data_directory(member),
            node_id=member,
            listen=addresses[member],
            members=addresses,
            workers=0,
            shared=False,
        ):
            await trio.sleep_forever()

    async with trio.open_nursery() as nursery:
        for member in addresses:
            nursery.start_soon(run, member)
        yield
        nursery.cancel_scope.cancel()


class MemberProcess:
    """Runs the only member of a round as a process, and restarts it when it exits, as systemd
    does."""

    def __init__(self) -> None:
        self._process: trio.Process | None = None
        self.has_exited = False

    @asynccontextmanager
    async def running(self) -> AsyncGenerator[None]:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._supervise, nursery)
            yield
            nursery.cancel_scope.cancel()

    def kill(self) -> None:
        if self._process is not None:
            self._process.kill()

    async def _supervise(self, nursery: trio.Nursery) -> None:
        command = [sys.executable, "-m", __name__, "node", f"--cluster={CLUSTER}"]
        command += [f"--data={data_directory(1)}", f"--listen={address_of(1)}"]
        while True:
            process: trio.Process = await nursery.start(partial(trio.run_process, command, check=False))
            self._process = process
            report(Exited(1, await process.wait()))
            self.has_exited = True
            await trio.sleep(RESTART_SECONDS)


if __name__ == "__main__":
    use_sizes_of(ROUNDS[os.environ[ROUND_VARIABLE]])
    raise SystemExit(main())
