"""Runs members whose links, clocks and disks can fail, and which can be added and removed."""

import json
import math
import os
from collections import Counter
from collections.abc import AsyncGenerator, Awaitable, Callable, Mapping, Sequence
from contextlib import asynccontextmanager, suppress
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Final

import trio

from quorker.members.local_members import MemberNotStarted
from quorker_core.errors import EXIT_CORRUPT, OperationError, Rejected
from quorker_core.member.membership_changes import Action, MemberChange
from quorker_jepsen_like import recorded_tasks
from quorker_jepsen_like.links import Proxies
from quorker_jepsen_like.processes import ProcessCluster
from quorker_jepsen_like.real.machine import POWER_CUT, PROGRAM, SETTINGS, Controls
from quorker_jepsen_like.real.pace import Stopwatch
from quorker_jepsen_like.waiting import poll, wait_until
from quorker_sim.cluster.cases.knobs import JobsKnobs
from quorker_sim.cluster.cases.operations import QUEUES
from quorker_transport.client.client import open_client
from quorker_transport.connection import Status

NO_CONFIG: Final = ("--config", os.devnull)  # The user's quorker.toml has real addresses and secrets.
SLOTS: Final = "8"
CHANGE_SECONDS: Final = 90.0
RETRY_SECONDS: Final = 0.2
FINAL_REFUSALS: Final = frozenset({"id_was_used", "last_voter"})


class LinkedCluster(ProcessCluster):
    """Runs members that reach each other through proxies, on machines that `controls` can break.

    `addresses` has the current members, and `spares` more may join later. The members in `working`
    run jobs. Those in `forgetful` have lost data, and start with `--rejoin` once. Those in
    `damaged` do so if they refuse to start otherwise, as their error tells operators to.

    `config` has values for fields of `NodeConfig`. `client_controls` has the clocks of the clients
    that have their own. `knobs` is set if the clients make their calls in their own processes.
    """

    def __init__(self, directory: Path, voters: int, spares: int = 0, seed: int = 0) -> None:
        super().__init__(directory, voters + spares, options=("--queues", ",".join(QUEUES)))
        self._seed = seed
        self._log_level = "info"
        self.all_addresses = self.addresses
        self._founders = {node: self.all_addresses[node] for node in range(1, voters + 1)}
        self.addresses = dict(self._founders)
        self.links = Proxies(self.all_addresses)
        self.controls = {node: Controls(directory / f"n{node}.orders") for node in self.all_addresses}
        self.client_controls: dict[int, Controls] = {}
        self.working = set(self.all_addresses)
        self.forgetful: set[int] = set()
        self.damaged: set[int] = set()
        self.config: dict[str, object] = {}
        self.leases: dict[int, float] = {}  # in seconds, by member
        self.knobs: JobsKnobs | None = None
        self.orders_path = directory / "orders"  # of a deployment's `JobOrders`
        self.stopwatch = Stopwatch()
        self._held: Counter[int] = Counter()
        self._locks = {node: trio.Lock() for node in self.all_addresses}

    def seen_by(self, node: int) -> Mapping[int, str]:
        return self._founders

    def arguments(self, node: int) -> list[str]:
        work = self.work_options(node) if node in self.working else ("--workers", "0")
        arguments = [*super().arguments(node), *work, *NO_CONFIG]
        if node not in self._founders:
            position = arguments.index("--members")
            others = [address for each, address in self.addresses.items() if each != node]
            arguments[position : position + 2] = "--join", ",".join(others)
        return [*arguments, "--rejoin"] if node in self.forgetful else arguments

    def work_options(self, client: int) -> Sequence[str]:
        if (knobs := self.knobs) is None:
            return "--workers", SLOTS
        slots = knobs.slots if knobs.clients - client >= knobs.visitors else 0
        grace = str(knobs.grace_ms / 1000)
        return "--workers", str(slots), "--shutdown-timeout", grace, "--cluster", recorded_tasks.app.name

    def agent_path(self, client: int) -> Path:
        return Path(self._sockets, f"c{client}")

    def routes(self, seen: Mapping[int, str]) -> dict[str, str]:
        """Return the proxy in `seen` for the port of each member."""
        return {address.rpartition(":")[2]: seen[node] for node, address in self.all_addresses.items()}

    def program(self, node: int) -> Sequence[str]:
        return PROGRAM

    def environment(self, node: int) -> Mapping[str, str]:
        routes = self.routes(self.links.seen_by(node, self.all_addresses[node]))
        devices = {"seed": f"{self._seed} {node}", "address": self.all_addresses[node], "routes": routes}
        config = {**self.config, "lease": self.leases[node]} if node in self.leases else self.config
        controls = str(self.controls[node].path)
        settings: dict[str, object] = {"controls": controls, "devices": devices, "config": config}
        if self.knobs and node in self.working:
            settings["agent"] = str(self.agent_path(node))
            settings["jobs"] = f"n{node}", str(self.orders_path)
        return {**super().environment(node), SETTINGS: json.dumps(settings)}

    @asynccontextmanager
    async def network(self) -> AsyncGenerator[None]:
        """Run the proxies during the block. `background` takes more tasks that last as long."""
        with TemporaryDirectory() as self._sockets:  # private, and with a short path
            async with trio.open_nursery() as self.background:
                await self.links.open(self.background)
                yield
                self.background.cancel_scope.cancel()

    # ------------------------------------------------------------------ processes

    async def start(self, node: int) -> None:
        with self.stopwatch.held():
            try:
                await super().start(node)
            except MemberNotStarted as error:
                if error.code != EXIT_CORRUPT or node not in self.damaged:
                    raise
                self.forgetful.add(node)
                await super().start(node)
        self.forgetful.discard(node)

    async def crash(
        self,
        node: int,
        seconds: float,
        meanwhile: Callable[[], object] = lambda: None,
        *,
        gently: bool = False,
    ) -> None:
        """Kill or `gently` stop a member, call `meanwhile`, and restart the member when all its
        overlapping crashes are over."""
        self._held[node] += 1
        due = trio.current_time() + seconds
        async with self._locks[node]:
            if node in self._processes:
                await (self.stop(node) if gently else self.kill(node))
            meanwhile()
        await trio.sleep_until(due)
        self._held[node] -= 1
        async with self._locks[node]:
            if not self._held[node] and node in self.addresses and node not in self._processes:
                await self.start(node)

    async def freeze_in_sync(self, nodes: Sequence[int], seconds: float) -> int:
        """Wait until one of these members has frozen in the middle of a sync, at most for
        `seconds`. Return how many bytes it will lose. The caller must then kill the members."""
        controls = [self.controls[node] for node in nodes]
        for each in controls:
            each.cut_power(soon=True)
        with trio.move_on_after(seconds):
            await wait_until(lambda: any(each.effect(POWER_CUT) for each in controls), "a sync", math.inf)
        lost_bytes = sum(each.effect(POWER_CUT) for each in controls)
        for each in controls:
            each.cut_power(soon=False)
        return lost_bytes

    async def recover(self) -> None:
        """End the faults, and heal all links too."""
        self.links.free()
        await super().recover()

    async def leader(self) -> int | None:
        """Return the member that claims to lead in the highest term, or None if no member does."""
        found: list[tuple[int, int]] = []

        async def ask(node: int) -> None:
            status = await self.status(node) if node in self.addresses else None
            if status is not None and status.leader == node:
                found.append((status.term, node))

        async with trio.open_nursery() as nursery:
            for node in self.awake:
                nursery.start_soon(ask, node)
        return max(found)[1] if found else None

    # ------------------------------------------------------------------ membership

    async def add(self, node: int, *, stays_learner: bool = False) -> None:
        """Start a spare, and add it to the cluster. Raises `Rejected` if its id was used before."""
        if node not in self._founders and not self.log_path(node).exists():
            self.addresses[node] = self.all_addresses[node]
            await self.start(node)
        change = MemberChange(Action.ADD, node, self.all_addresses[node], stays_learner)
        await self.change(
            change, lambda status: node in (status.learners if stays_learner else status.members)
        )

    async def remove(self, node: int) -> None:
        """Remove a member from the cluster, and end its process."""
        gone = MemberChange(Action.REMOVE, node)
        await self.change(gone, lambda status: node not in (*status.members, *status.learners))
        self.addresses.pop(node, None)
        await self.crash(node, 0)

    async def change(self, change: MemberChange, is_in_force: Callable[[Status], bool]) -> None:
        """Repeat a change until it is in force, because an election can interrupt it. Raises
        `Rejected` if the cluster will never make it."""
        others = [address for node, address in self.addresses.items() if node != change.node_id]

        async def attempt() -> Rejected | bool | None:
            with suppress(OperationError):
                async with open_client(others or [*self.addresses.values()], name="nemesis") as client:
                    if is_in_force(await client.status()):
                        return True
                    refusal = await _refusal_of(client.change_member(change, timeout=10))
                    return refusal if refusal and refusal.reason in FINAL_REFUSALS else None
            return None

        if isinstance(outcome := await poll(attempt, f"{change} is in force", CHANGE_SECONDS), Rejected):
            raise outcome


async def _refusal_of(call: Awaitable[None]) -> Rejected | None:
    try:
        await call
    except Rejected as refusal:
        await trio.sleep(RETRY_SECONDS)
        return refusal
    return None
