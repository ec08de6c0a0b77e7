"""Starts the programs of a run on named hosts, and aims faults at those hosts."""

from __future__ import annotations

import inspect
import re
from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import partial
from typing import Any, Final, TypeAlias

import trio

from quorker_sim.cases.case import Fault, JobsKnobs
from quorker_sim.cases.fault_table import OF_CLIENTS, OF_SIDES, On, Strikes, kinds_on, rule_of
from quorker_sim.disks.crash_states import UNLIMITED
from quorker_sim.faults.network import links_across
from quorker_sim.framework.programs.asyncio_loop import ProgramLoop
from quorker_sim.framework.programs.process import ProgramProcess, in_thread
from quorker_sim.real.deployment import Deployment
from quorker_sim.real.devices import Computer, Link, Process, Site
from quorker_sim.real.faults import Strike
from quorker_sim.world.kernel import SECOND

Serve: TypeAlias = Callable[[int, Process], Awaitable[None]]
"""Runs a host or a client that has no cluster to connect to."""
OF_ONE_HOST: Final = tuple(
    kind for kind in kinds_on(On.PROGRAMS) if rule_of(kind).strikes is Strikes.NODE and kind not in OF_SIDES
)


@dataclass(frozen=True, slots=True)
class Installation:
    """Says what the hosts run. With `has_cluster`, the run has quorker's members too."""

    mains: Mapping[str, Callable[[], object]]
    runs_in: str
    data_dir: str
    has_cluster: bool


class ProgramDeployment(Deployment):
    """Adds the hosts to the computers of a run. Hosts and clients run `ProgramProcess`es."""

    def __init__(self, installation: Installation, serve: Serve, site: Site, knobs: JobsKnobs) -> None:
        super().__init__(site, replace(knobs, colocated=0))
        self.installation, self.hosts = installation, [*installation.mains]
        self._serve_alone = serve
        self._peers: dict[str, ProgramProcess] = {}
        self._loops: dict[Process, ProgramLoop] = {}
        hosts = {name: Computer(name) for name in self.hosts}
        if not installation.has_cluster:  # The hosts take the places of the members.
            for name, member in zip(self.hosts, self.members, strict=True):
                hosts[name].clock = self.computers.pop(member).clock
            self.members.clear()
        self.computers = {**hosts, **self.computers}

    def start(self, *names: str) -> None:
        for name in names:
            if name not in self.hosts and name not in self.hosts_of_clients:
                super().start(name)
            elif not self.site.is_over and (name not in self.processes or self.processes[name].is_dead):
                process = ProgramProcess(
                    self.site, self.computers[name], self._peers, self.installation.data_dir
                )
                self.processes[name] = self._peers[name] = process
                process.start(partial(self._main, 0 if name in self.hosts else int(name[1:])))
                process.at_end.append(partial(self._on_ended, process))

    async def _main(self, number: int, process: Process) -> None:
        """Run the client with this number, or a host if it is 0."""
        run = self._client if self.installation.has_cluster else self._serve_alone
        await run(number, process)

    def loop_of(self, process: Process) -> ProgramLoop:
        if process not in self._loops:
            assert isinstance(process, ProgramProcess)
            self._loops[process] = ProgramLoop(process)
        return self._loops[process]

    async def run(self, process: Process, function: Callable[[], Any]) -> object:
        """Run an async function in the process's event loop, or a sync function in a thread."""
        result = None
        if not inspect.iscoroutinefunction(function):
            result = await in_thread(function)()
            if not inspect.isawaitable(result):
                return result
        start = function if result is None else lambda: result
        return await (start() if self.installation.runs_in == "trio" else self.loop_of(process).run(start))

    def restarting(self) -> str:
        """Return a message about the first host that is about to restart, or ""."""
        ending = (name for name in self.hosts if not self.processes[name].is_running)
        names = (name for name in ending if self.processes[name].restart_seconds is not None)
        return next((f"{name} does not restart" for name in names), "")

    def unwind(self) -> None:
        """After the run, let the tasks of all dead processes end."""
        for loop in self._loops.values():
            loop.unwind()
        for process in [*self.site.frozen]:
            process.resume()


class HostStrike(Strike):
    """Performs a fault on a host instead of a member. The faults of one host cut it off from all
    other computers, including clients."""

    def __init__(self, deployment: ProgramDeployment, fault: Fault) -> None:
        super().__init__(deployment, fault)
        self._members = deployment.hosts

    def _target(self) -> str:
        names = self._clients() if self._fault.kind in OF_CLIENTS else self._members
        return self._fault.host or names[((self._fault.client or self._fault.node) - 1) % len(names)]

    def _words(self, name: str) -> tuple[str, dict[str, Any]]:
        def named(text: str) -> str:
            text = re.sub(
                r"(?<![\w.-])n(\d+)(?![\w.-])", lambda found: self._members[int(found[1]) - 1], text
            )
            return text.replace("the other members", "all others").replace(" members", " hosts")

        text, details = super()._words(name)
        return named(text), {**details, "ends": named(details["ends"])}

    def _others(self) -> list[str]:
        return [name for name in self._deployment.computers if name != self._process.name]

    def _clients(self) -> list[str]:
        return self._deployment.hosts_of_clients

    def _around(self, name: str) -> list[Link]:
        others = (other for other in self._deployment.computers if other != name)
        return [link for other in others for link in ((name, other), (other, name))]

    def _pair(self) -> Link:
        return self._process.name, self._members[int(super()._pair()[1][1:]) - 1]

    def _across(self) -> list[Link]:
        pairs = links_across(self._fault.amount, range(1, len(self._members) + 1))
        return [(self._members[one - 1], self._members[other - 1]) for one, other in pairs]

    async def _cut_power(self, names: Sequence[str]) -> None:
        """Crash at once, or wait for an fsync during up to half of the fault."""
        with trio.move_on_after(self._draw.below(2) * self._fault.for_ns / SECOND / 2):
            await super()._cut_power(names)

    async def deaf(self) -> None:
        await self._cut([(other, self._process.name) for other in self._others()])

    async def mute(self) -> None:
        await self._cut([(self._process.name, other) for other in self._others()])

    async def connection_reset(self) -> None:
        for socket in [*self._process.sockets]:
            socket.close()
            socket.other.close()

    async def line_reset(self) -> None:
        for socket in [each for each in self._process.sockets if each.other.process.name in self._clients()]:
            socket.close()
            socket.other.close()

    async def clock_rate(self) -> None:
        await super().clock_rate()
        assert isinstance(self._process, ProgramProcess)
        self._process.wake()  # Its timers are due at other true times.

    client_clock_rate = clock_rate

    async def file_full(self) -> None:
        files = self._process.files
        files.capacity = files.used_bytes + self._fault.amount
        self._undo.callback(setattr, files, "capacity", UNLIMITED)
