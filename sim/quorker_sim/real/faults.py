"""Performs the faults of a case on the machines of real processes."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from itertools import permutations
from typing import Final

import trio

from quorker_sim.cases.case import Fault, FaultKind, Target
from quorker_sim.disks.crash_states import UNLIMITED
from quorker_sim.faults.nemesis import OF_NO_MEMBER
from quorker_sim.real.deployment import Deployment
from quorker_sim.stories.story import NEMESIS, Kind
from quorker_sim.world.kernel import MS, SECOND

K = FaultKind
SYNC_WAIT_SECONDS: Final = 0.05


async def perform(deployment: Deployment, fault: Fault) -> None:
    """Start the fault at its time, and end it after its duration or when cancelled."""
    site = deployment.site
    await trio.sleep_until(fault.at_ns / SECOND)
    name = _target(deployment, fault)
    node = 0 if fault.kind in OF_NO_MEMBER else int(name[1:])
    text = f"{fault.kind} on {name}" if node else str(fault.kind)
    began = site.tell(
        NEMESIS,
        Kind.FAULT,
        f"{text} for {fault.for_ns / MS:.3f} ms",
        fault=str(fault.kind),
        node=node,
        for_ns=fault.for_ns,
    )
    site.sometimes[f"fault {fault.kind}"] += 1
    if fault.kind in (K.CRASH, K.POWER_CUT, K.CLIENT_CRASH):
        end = await _crash(deployment, name, deployment.members if fault.kind is K.POWER_CUT else [name])
    else:
        end = _strike(deployment, name, fault)
    try:
        await trio.sleep(fault.for_ns / SECOND)
    finally:
        site.tell(NEMESIS, Kind.FAULT_END, f"{text} ends", began, began=began)
        end()


def _target(deployment: Deployment, fault: Fault) -> str:
    if fault.kind is K.CLIENT_CRASH:
        return deployment.hosts_of_clients[(fault.node - 1) % len(deployment.hosts_of_clients)]
    leader = deployment.leader
    if leader is not None and fault.target is Target.LEADER:
        return f"n{leader.node_id}"
    if leader is not None and fault.target is Target.FOLLOWER and leader.node_id == fault.node:
        return deployment.members[fault.node % len(deployment.members)]
    return f"n{fault.node}"


async def _crash(deployment: Deployment, target: str, victims: list[str]) -> Callable[[], object]:
    """Cut the power between the target's next write and its fsync, or soon if it writes nothing."""
    process = deployment.processes[target]
    process.on_sync = partial(deployment.kill, *victims)
    try:
        await trio.sleep(SYNC_WAIT_SECONDS)
    finally:
        deployment.kill(*victims)
    return partial(deployment.start, *victims)


def _strike(deployment: Deployment, name: str, fault: Fault) -> Callable[[], object]:
    """Start a fault, and return the function that ends it."""
    site, process, computer = deployment.site, deployment.processes[name], deployment.computers[name]
    match fault.kind:
        case K.STOP:
            process.scope.cancel()
            return partial(deployment.start, name)
        case K.FILE_FULL:
            if name in deployment.nodes:  # a member rightly refuses to start on a full disk
                process.files.capacity = process.files.used_bytes + fault.amount
            return partial(setattr, process.files, "capacity", UNLIMITED)
        case K.DISK_SLOW:
            computer.disk_slowness = fault.amount
            return partial(setattr, computer, "disk_slowness", 1)
        case K.WALL_JUMP | K.WALL_STEP:
            computer.clock.jump_wall(fault.amount)
        case K.CONNECTION_RESET | K.LINE_RESET:
            of_members = fault.kind is K.CONNECTION_RESET
            for socket in [
                each
                for each in process.sockets
                if (each.other.process.name in deployment.members) == of_members
            ]:
                socket.close()
                socket.other.close()
        case _:
            links = _links(deployment, name, fault)
            site.cuts.update(links)
            return partial(site.cuts.subtract, links)
    return lambda: None


def _links(deployment: Deployment, name: str, fault: Fault) -> list[tuple[str, str]]:
    """Return the pairs of sender and receiver between which this fault holds all bytes."""
    members = deployment.members
    links = [*permutations(members, 2)]
    across = [
        (one, other)
        for one, other in links
        if (fault.amount >> int(one[1:]) ^ fault.amount >> int(other[1:])) & 1
    ]
    around = [link for link in links if name in link]
    return {
        K.ISOLATE: around,
        K.CLOG: around,
        K.DEAF: [(other, name) for other in members],
        K.MUTE: [(name, other) for other in members],
        K.LINK: [(name, f"n{fault.peer or fault.amount % len(members) + 1}")],
        K.SPLIT: across,
        K.BRIDGE: [link for link in across if name not in link],
        K.LINE_STALL: [
            link for link in permutations(deployment.computers, 2) if name in link and link not in links
        ],
    }[fault.kind]
