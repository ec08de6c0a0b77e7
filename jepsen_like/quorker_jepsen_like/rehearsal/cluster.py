"""Runs the members as an operator would: with default settings, each on its own host.

The hosts are addresses of the loopback network. The manual's 10.0.0.4:7701 and 127.0.0.1:7704 both
stand for the address of member 4, or for that of host 4 if there is no such member.
"""

import re
import shlex
import sys
from collections.abc import AsyncGenerator, Mapping, Sequence
from contextlib import AbstractAsyncContextManager, asynccontextmanager, suppress
from functools import partial
from itertools import pairwise
from pathlib import Path
from typing import Final

import trio

from quorker.admin import reads
from quorker.admin.members import findings_of
from quorker.members.loopback_addresses import free_addresses
from quorker_core.errors import QuorkerError
from quorker_jepsen_like.processes import ProcessCluster
from quorker_jepsen_like.rehearsal import shop
from quorker_jepsen_like.rehearsal.credentials import Machine, set_up
from quorker_jepsen_like.rehearsal.shell import PATIENCE_SECONDS, Service, eventually
from quorker_transport.client.client import Client, open_client
from quorker_transport.connection import Status

APP: Final = "tasks:app"
HOSTS: Final = {number: f"127.0.0.{10 + number}" for number in range(1, 10)}
PRINTED_ADDRESS: Final = re.compile(r"\b10\.0\.0\.(\d):7701\b|\b127\.0\.0\.1:770(\d)\b")
STATUS_SECONDS: Final = 20.0
NOT_READY: Final = ("no_leader", "member_unreachable", "member_behind", "member_rejoining", "history_gap")


class SecuredCluster(ProcessCluster):
    """Runs members that store jobs but run none, and a separate worker.

    `units` has the arguments with which each member is started, like a service file. `pythons`
    names the interpreter of each member that runs a released version. `after_move` has the
    addresses to which the manual moves all members.
    """

    def __init__(self, directory: Path) -> None:
        super().__init__(directory, 3)
        self.hosts = {number: free_addresses(1, host)[0] for number, host in HOSTS.items()}
        self.addresses = {node: self.hosts[node] for node in self.addresses}
        self.after_move = {node: self.hosts[node + 4] for node in self.addresses}
        self.units: dict[int, Sequence[str]] = dict.fromkeys(
            self.addresses, (APP, "--members", self.member_list)
        )
        self.data: dict[int, Path] = {}
        self.pythons: dict[int, Path | None] = {}
        self.worker: Service | None = None
        self.worker_http = free_addresses(1)[0]
        self.machines = {
            host: Machine(host, directory / "machines" / host)
            for host in (*HOSTS.values(), "worker.invalid", "desk.invalid")
        }
        self.desk = self.machines["desk.invalid"]
        self.authority = set_up(self.machines.values())
        source = Path(shop.__file__).read_text()
        (directory / "tasks.py").write_text(f"{source}\n\napp = shop_app(Path(__file__).parent)\n")

    @property
    def member_list(self) -> str:
        return ",".join(f"{node}={address}" for node, address in self.addresses.items())

    @property
    def client_environment(self) -> dict[str, str]:
        """Return the variables with which the operator's commands reach the members."""
        addresses = ",".join(self.addresses.values())
        return {**self.desk.environment, "QUORKER_ADDRESS": addresses, "QUORKER_TIMEOUT": "60"}

    def localized(self, line: str) -> str:
        """Replace the addresses in a command of the manual. Raises `ValueError` for an unknown one,
        so that no command leaves this cluster."""

        def address(found: re.Match[str]) -> str:
            number = int(found[1] or found[2])
            return self.addresses.get(number, self.hosts[number])

        if re.search(r"[a-z\d]:\d", PRINTED_ADDRESS.sub("", line)):
            raise ValueError(f"the rehearsal has no host for an address in: {line}")
        return PRINTED_ADDRESS.sub(address, line)

    # ------------------------------------------------------------------ processes

    def data_path(self, node: int) -> Path:
        return self.data.get(node) or super().data_path(node)

    def arguments(self, node: int) -> list[str]:
        return list(self.units[node])

    def program(self, node: int) -> Sequence[str]:
        return self.program_of(self.pythons.get(node))

    def program_of(self, python: Path | None) -> Sequence[str]:
        """Return a command that runs `quorker` in this Python, and dies with this process."""
        return (str(python or sys.executable), *super().program(0)[1:])

    def environment(self, node: int) -> Mapping[str, str]:
        address = self.addresses[node]
        return {
            **self.machines[address.partition(":")[0]].environment,
            "QUORKER_ID": str(node),
            "QUORKER_LISTEN": address,
            "QUORKER_DATA": str(self.data_path(node)),
            "QUORKER_WORKERS": "0",
        }

    async def start(self, node: int, *once: str) -> None:
        """Start a member. The arguments in `once` apply only to this start."""
        unit = self.units[node]
        self.units[node] = (*unit, *once)
        with trio.fail_after(PATIENCE_SECONDS):
            await super().start(node)
        self.units[node] = unit

    async def start_as(self, line: str) -> None:
        """Start a member with this `quorker node` command. Later starts omit `--rejoin`."""
        words = shlex.split(line.removesuffix(" &"))[2:]
        options = dict(pairwise(words))
        node = int(options.get("--id", 1))
        self.addresses[node] = options.get("--listen") or self.addresses[node]
        if "--data" in options:
            self.data[node] = self.directory / options["--data"]
        self.units[node] = tuple([word for word in words if word != "--rejoin"])
        await self.start(node, *{"--rejoin"}.intersection(words))

    async def stop(self, node: int) -> int:
        with trio.fail_after(PATIENCE_SECONDS):
            code = await super().stop(node)
        assert code == 0, f"member {node} stopped with exit code {code}"
        return code

    async def start_worker(self, python: Path | None = None) -> None:
        """Start the worker, after stopping the one that runs."""
        if self.worker is not None:
            await self.worker.stop()
        environment = {
            **super().environment(0),
            **self.machines["worker.invalid"].environment,
            "QUORKER_ADDRESS": ",".join(self.addresses.values()),
        }
        line = f"quorker worker {APP} --http {self.worker_http}"
        self.worker = Service(self.program_of(python), line, environment, self.directory / "worker.log")
        await self.worker.wait_printed(" is up")

    @asynccontextmanager
    async def network(self) -> AsyncGenerator[None]:
        """End the worker after the members."""
        try:
            yield
        finally:
            if self.worker is not None:
                self.worker.destroy()

    # ------------------------------------------------------------------ what the members say

    def connect(self, *nodes: int, observer: bool = True) -> AbstractAsyncContextManager[Client]:
        """Return a client of these members, by default of all."""
        return open_client(
            [self.addresses[node] for node in nodes or self.addresses],
            secret=self.desk.secret,
            tls=self.desk.tls,
            default_timeout=PATIENCE_SECONDS,
            observer=observer,
        )

    async def status(self, node: int) -> Status | None:
        with trio.move_on_after(STATUS_SECONDS), suppress(QuorkerError):
            async with self.connect(node) as member:
                return await member.status()
        return None

    async def wait_leader(self, *unwanted: int) -> int:
        async def ask() -> int | None:
            return self._agreed([await self.status(node) for node in self.awake], unwanted)

        return await eventually(ask, "all members follow one leader")

    async def findings(self) -> set[str]:
        """Return the codes of the findings of all running members."""
        codes: set[str] = set()
        for node in self.running:
            async with self.connect(node) as member:
                codes |= {finding.code for finding in await findings_of(member, await member.status())}
        return codes

    async def wait_replicated(self) -> None:
        """Wait until every member has applied all acknowledged writes.

        A command or a page reads from any member, which may lack another client's write (C4). This
        does not wait for a broken cluster, so that the operator meets it as it is.
        """
        if set(self.awake) != set(self.addresses):
            return
        with trio.move_on_after(STATUS_SECONDS), suppress(QuorkerError):
            for node in self.addresses:
                await self._catch_up(node)

    async def _catch_up(self, node: int) -> None:
        async with self.connect(node) as member:
            if (await member.status()).leader:
                await reads.run(member, reads.clock("linearizable"))

    async def wait_ready(self) -> None:
        """Wait until every member votes, reaches the others, and has all data."""
        for node in self.addresses:
            async with self.connect(node) as member:
                await eventually(partial(self._is_ready, member), f"member {node} votes and has all data")

    async def _is_ready(self, member: Client) -> bool:
        with suppress(QuorkerError):
            status = await member.status()
            codes = {finding.code for finding in await findings_of(member, status)}
            return set(status.members) == set(self.addresses) and codes.isdisjoint(NOT_READY)
        return False
