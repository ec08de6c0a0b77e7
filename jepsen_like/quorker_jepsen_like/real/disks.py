"""Breaks the disks of real members, and damages their files in the simulator's ways."""

import math
import shutil
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Final

import trio

from quorker_jepsen_like.real.cluster import LinkedCluster
from quorker_jepsen_like.real.pace import TimeScale
from quorker_jepsen_like.waiting import poll, wait_until
from quorker_sim.cases.case import Case
from quorker_sim.cases.fault_table import UNNOTICED
from quorker_sim.cases.faults import Fault, FaultKind
from quorker_sim.cluster.cases.subjects import Members
from quorker_sim.disks.damage import DAMAGE
from quorker_sim.world.randomness import mix

K = FaultKind
EFFECT_SECONDS: Final = 30.0
REPAIR_SECONDS: Final = 60.0


class DataDirectory:
    """Gives the simulator's kinds of damage access to the files of a member that is down."""

    def __init__(self, root: Path) -> None:
        self._root = root

    def at_rest(self) -> dict[str, bytes]:
        files = (path for path in self._root.rglob("*") if path.is_file())
        return {path.relative_to(self._root).as_posix(): path.read_bytes() for path in files}

    def overwrite(self, path: str, data: bytes, offset: int) -> None:
        with (self._root / path).open("r+b") as file:
            file.seek(offset)
            file.write(data)


class DiskFaults:
    """Injects the faults of disks. Each method returns whether its fault has taken effect."""

    def __init__(self, cluster: LinkedCluster, case: Case[Members], pace: TimeScale) -> None:
        self._cluster = cluster
        self._case = case
        self._pace = pace
        self._turns = {node: trio.Lock() for node in cluster.controls}  # A disk has one fault at a time.
        self._damaging = trio.Lock()

    async def hinder(self, node: int, fault: Fault) -> bool:
        """Make a disk stall, slow or full. The fault's duration counts from the first call that it
        hits."""
        is_slow = fault.kind is K.DISK_SLOW
        amount = self._pace.seconds(fault.amount * self._case.disk.median_ns) if is_slow else fault.amount
        async with self._turns[node]:
            if is_hit := await self._begin(node, fault, amount):
                await trio.sleep(self._pace.seconds(fault.for_ns))
            self._cluster.controls[node].set_disk()
        return is_hit

    async def fail(self, node: int, fault: Fault) -> bool:
        """Make writes or syncs fail. The member must then exit, and is restarted."""
        cluster = self._cluster
        async with self._turns[node]:
            if is_hit := await self._begin(node, fault, 0):
                await wait_until(
                    lambda: node not in cluster.running, f"member {node} exits after {fault.kind}"
                )
            cluster.controls[node].set_disk()
        if is_hit:
            await cluster.crash(node, self._pace.seconds(fault.for_ns))
        return is_hit

    async def _begin(self, node: int, fault: Fault, amount: float) -> bool:
        if node not in self._cluster.running:
            return False
        controls = self._cluster.controls[node]
        controls.set_disk(fault.kind, amount)
        with trio.move_on_after(EFFECT_SECONDS):
            await wait_until(lambda: controls.effect(fault.kind), fault.kind, math.inf)
        return bool(controls.effect(fault.kind))

    # ------------------------------------------------------------------ damage

    async def damage(self, node: int, fault: Fault) -> bool:
        """Damage a file. The member must notice that, and get the data from the others."""
        self._cluster.damaged.add(node)
        files = DataDirectory(self._cluster.data_path(node))
        return await self._while_down(node, fault, partial(DAMAGE[fault.kind], files, mix(fault.amount)))

    async def wipe(self, node: int, fault: Fault) -> bool:
        return await self._while_down(node, fault, partial(self._put_back, node, None))

    async def roll_back(self, node: int, fault: Fault) -> bool:
        """Copy a member's directory, and put the copy back at the end of the fault."""
        cluster = self._cluster
        copy = cluster.directory / f"n{node}.copy-{fault.at_ns}"
        keep = partial(
            shutil.copytree, cluster.data_path(node), copy, ignore=shutil.ignore_patterns("*.sock")
        )
        if not await self._while_down(node, fault, keep):
            return False
        await trio.sleep(self._pace.seconds(fault.for_ns))
        is_noticed = fault.amount != UNNOTICED
        return await self._while_down(node, fault, partial(self._put_back, node, copy, rejoins=is_noticed))

    def _put_back(self, node: int, copy: Path | None, *, rejoins: bool = True) -> bool:
        shutil.rmtree(self._cluster.data_path(node))
        if copy is not None:
            copy.rename(self._cluster.data_path(node))
        if rejoins:
            self._cluster.forgetful.add(node)
        return True

    async def _while_down(self, node: int, fault: Fault, spoil: Callable[[], object]) -> bool:
        """Kill a member and call `spoil`. Wait first until all earlier damage is repaired, because
        a cluster does not survive damage to a majority."""
        if len(self._cluster.addresses) < 3 or node not in self._cluster.addresses:
            return False
        outcomes: list[object] = []
        async with self._damaging:
            with self._cluster.stopwatch.held():
                await poll(self._all_are_whole, "every member has rejoined", REPAIR_SECONDS)
            seconds = self._pace.seconds(fault.for_ns)
            await self._cluster.crash(node, seconds, lambda: outcomes.append(spoil()))
        return any(outcomes)

    async def _all_are_whole(self) -> bool | None:
        found = [await self._cluster.status(node) for node in [*self._cluster.addresses]]
        return all(status and status.leader and not status.rejoining for status in found) or None
