"""Starts the processes of a run with the real `open_node` and `open_client`."""

from __future__ import annotations

from contextlib import nullcontext
from functools import partial
from pathlib import Path
from typing import Final

import trio

from quorker_sim.cases.case import ClockKnobs, JobsKnobs
from quorker_sim.history.fake import FakeDatabase
from quorker_sim.real.checks import Checks
from quorker_sim.real.client import RealClient
from quorker_sim.real.devices import SECRET, Computer, Process, Site
from quorker_sim.stories.story import Kind
from quorker_sim.world.clock import NodeClock
from quorker_transport.client.client import Client, open_client
from quorker_transport.member.config import SNAPSHOT_ENTRIES, NodeConfig
from quorker_transport.member.node import Node
from quorker_transport.member.start import open_node

DATA_DIR: Final = Path("simulated")
CALL_SECONDS: Final = 4.0


class Deployment:
    """Holds the computers of a run and their newest processes, by the names n1, n2, c1 and so on.
    The first clients live in the processes of members, as `jobs.colocated` says."""

    def __init__(self, site: Site, knobs: JobsKnobs) -> None:
        case = site.case
        self.site = site
        self.checks = Checks(site)
        self.clients: dict[int, RealClient] = {}
        self.addresses = {node: f"127.0.0.1:{node}" for node in case.nodes}
        self.members = [f"n{node}" for node in case.nodes]
        self._colocated = min(knobs.colocated, knobs.clients, case.voters)
        clients = [f"c{number}" for number in range(1, knobs.clients + 1)]
        self.hosts_of_clients = self.members[: self._colocated] + clients[self._colocated :]
        clocks = dict(zip(self.members + clients, case.clocks, strict=False))
        self.computers: dict[str, Computer] = {}
        for name in self.members + clients[self._colocated :]:
            clock = clocks.get(name, ClockKnobs())
            self.computers[name] = Computer(name, NodeClock(clock.rate_ppm, clock.wall_offset_ms))
        self.processes: dict[str, Process] = {}
        self._nodes: dict[Process, Node] = {}
        self._knobs = knobs

    @property
    def nodes(self) -> dict[str, Node]:
        """Return the members that are running."""
        return {process.name: node for process, node in self._nodes.items() if not process.is_dead}

    @property
    def leader(self) -> Node | None:
        leaders = (node for node in self.nodes.values() if node.is_leader)
        return max(leaders, key=lambda node: node.replica.raft.term, default=None)

    def start(self, *names: str) -> None:
        """Start a process on each of these computers that has none."""
        for name in names:
            if not self.site.is_over and (name not in self.processes or self.processes[name].is_dead):
                process = self.processes[name] = Process(self.site, self.computers[name])
                process.start(partial(self._member if name in self.members else self._client, int(name[1:])))
                process.at_end.append(partial(self._on_ended, process))

    def _on_ended(self, process: Process) -> None:
        self.site.nursery.start_soon(self._supervise, process)

    async def _supervise(self, process: Process) -> None:
        if process.restart_seconds is not None:
            await trio.sleep(process.restart_seconds)
            self.start(process.name)

    def kill(self, *names: str) -> None:
        for name in names:
            self.processes[name].kill()

    async def _member(self, number: int, process: Process) -> None:
        case = self.site.case
        config = NodeConfig(
            data_dir=DATA_DIR,
            node_id=number,
            listen=self.addresses[number],
            members=self.addresses,
            secret=SECRET,
            profile="fast",
            unix_socket=False,
            default_timeout=CALL_SECONDS,
            segment_bytes=case.disk.segment_bytes,
            reserve_bytes=case.disk.reserve_bytes,
            low_bytes=0,
            snapshot_after_entries=case.machine.snapshot_every or SNAPSHOT_ENTRIES,
            keep_entries=case.machine.keep_entries,
            supports=self._knobs.supports,
            history_database=FakeDatabase(),  # runs end before a job is moved there
            observe=lambda: nullcontext(partial(self._observe, process)),
        )
        async with open_node(config) as node:
            self._nodes[process] = node
            process.spawn(partial(self._tell_roles, process, node))
            await (
                self._serve(number, process, node) if number <= self._colocated else process.stopping.wait()
            )

    def _observe(self, process: Process, node: Node) -> None:
        process.at_end.append(partial(setattr, node, "faulted", "killed"))  # or it would try to hand over
        if not self.checks.is_restored:
            process.on_io = partial(self.checks.observe, node.replica)

    async def _tell_roles(self, process: Process, node: Node) -> None:
        while True:
            role, term = node.replica.raft.role.value, node.replica.raft.term
            self.site.tell(process.name, Kind.ROLE, f"is {role} in term {term}", role=role, term=term)
            await node.driver.changed.wait()

    async def _client(self, number: int, process: Process) -> None:
        async with open_client(
            [*self.addresses.values()],
            secret=SECRET,
            name=process.name,
            default_timeout=CALL_SECONDS,
            session_ttl=self._knobs.ttl_ms / 1000,
            wait=False,
            follows_leader=number == self._knobs.clients and self.site.case.seed % 2 == 0,
        ) as client:
            await self._serve(number, process, client)

    async def _serve(self, number: int, process: Process, cluster: Client | Node) -> None:
        """Run a client until it has shut down. It has its own task, so that a dead member does not
        keep running while its worker unwinds."""
        if not process.is_dead:
            client = self.clients[number] = RealClient(number, process, cluster, self.checks)
            process.spawn(client.serve)
            await client.ended.wait()
