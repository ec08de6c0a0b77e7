"""Runs members whose clocks can jump, whose power can fail, and which can be replaced."""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import asdict
from pathlib import Path
from typing import Final

import trio

from quorker_core.errors import OperationError
from quorker_core.member.changes import Action, MemberChange
from quorker_jepsen_like.chaos.machine import PROGRAM, SETTINGS, FaultyDevices
from quorker_jepsen_like.real.nemesis import LinkedCluster
from quorker_jepsen_like.troubled_member import WallClock
from quorker_jepsen_like.waiting import poll
from quorker_transport.client.client import open_client

VOTERS: Final = 3
CHANGE_SECONDS: Final = 90.0
SYNC_SECONDS: Final = 30.0


class ChaosCluster(LinkedCluster):
    """Runs three members, with network proxies for `spares` members that may join later.
    `addresses` has the current members."""

    def __init__(self, directory: Path, spares: int, seed: int) -> None:
        super().__init__(directory, VOTERS + spares)
        self._seed = seed
        self._log_level = "info"
        self._all = self.addresses
        self._founders = {node: self._all[node] for node in range(1, VOTERS + 1)}
        self.addresses = dict(self._founders)
        self.clocks = {node: WallClock(directory / f"n{node}.clock") for node in self._all}

    def seen_by(self, node: int) -> Mapping[int, str]:
        return self._founders

    def arguments(self, node: int) -> list[str]:
        arguments = super().arguments(node)
        if node not in self._founders:
            position = arguments.index("--members")
            other = next(address for each, address in self.addresses.items() if each != node)
            arguments[position : position + 2] = "--join", other
        return arguments

    def program(self, node: int) -> Sequence[str]:
        return PROGRAM

    def environment(self, node: int) -> Mapping[str, str]:
        seen = self.links.seen_by(node, self._all[node])
        routes = {address.rpartition(":")[2]: seen[other] for other, address in self._all.items()}
        devices = FaultyDevices(f"{self._seed} {node}", self._all[node], routes, str(self._switch(node)))
        settings = {"clock": str(self.clocks[node].path), "devices": asdict(devices)}
        return {**super().environment(node), SETTINGS: json.dumps(settings)}

    def _switch(self, node: int) -> Path:
        return self.directory / f"n{node}.power-cut"

    async def cut_power(self, nodes: Sequence[int]) -> int:
        """Kill these members when one of them is in the middle of a sync. Return how many bytes
        they reported as lost."""
        switches = [self._switch(node) for node in nodes]
        for switch in switches:
            switch.touch()

        async def lost() -> int | None:
            return sum(int(switch.read_text() or 0) for switch in switches) or None

        lost_bytes = await poll(lost, "a member syncs its log", SYNC_SECONDS)
        await self.kill(*nodes)
        for switch in switches:
            switch.unlink()
        return lost_bytes

    async def replace(self, old: int) -> int:
        """Add a new member, and remove `old` once the new one votes. Return the new id."""
        new = max(self.addresses) + 1
        self.addresses[new] = self._all[new]
        await self.start(new)
        await self._change(MemberChange(Action.ADD, new, self._all[new]), old)
        await self._change(MemberChange(Action.REMOVE, old), old)
        await self.kill(old)
        del self.addresses[old]
        return new

    async def _change(self, change: MemberChange, leaving: int) -> None:
        """Repeat a membership change until it is in force, because an election can interrupt it."""
        address = self.addresses[min(self.addresses.keys() - {leaving})]

        async def attempt() -> bool | None:
            with suppress(OperationError):
                async with open_client([address], name="nemesis") as client:
                    if (change.node_id in (await client.status()).members) == (change.action is Action.ADD):
                        return True
                    await client.change_member(change, timeout=10)
            await trio.sleep(0.2)
            return None

        await poll(attempt, f"{change} is in force", CHANGE_SECONDS)
