"""Performs faults on the hosts of programs."""

from collections.abc import Awaitable, Callable, Sequence
from typing import Any, Final

import trio

from quorker_sim.cases.fault_table import OF_CLIENTS, OF_SIDES, On, Strikes, kinds_on, rule_of
from quorker_sim.cases.fault_targets import links_across
from quorker_sim.cases.fault_words import FaultStart, NodeWords
from quorker_sim.cases.faults import Fault, FaultKind
from quorker_sim.cluster.cases.deployments.faults import Link
from quorker_sim.programs.network.sockets import UNNAMED
from quorker_sim.programs.processes.hosts import ProgramStack
from quorker_sim.programs.processes.process import ProgramProcess
from quorker_sim.stack_engine.faults import Strike
from quorker_sim.stack_engine.tcp import Socket
from quorker_sim.world.crash_states import UNLIMITED
from quorker_sim.world.process_ids import ProcessId
from quorker_sim.world.units import SECOND

OF_ONE_HOST: Final = tuple(
    kind for kind in kinds_on(On.PROGRAMS) if rule_of(kind).strikes is Strikes.NODE and kind not in OF_SIDES
)


class HostStrike(Strike):
    """Performs a fault on a host instead of a member. The faults of one host cut it off from all
    other computers, including clients."""

    def __init__(self, stack: ProgramStack, fault: Fault) -> None:
        super().__init__(stack, fault)
        self._members = stack.hosts
        self._node_words = NodeWords("host", "all others", stack.hosts)

    def _ways(self) -> dict[FaultKind, Callable[[], Awaitable[None]]]:
        return {**super()._ways(), FaultKind.LINE_RESET: self.line_reset}

    def _target(self) -> ProcessId:
        names = self._clients() if self._fault.kind in OF_CLIENTS else self._members
        number = self._fault.client or self._fault.node
        return ProcessId(self._fault.host) or names[(number - 1) % len(names)]

    def _words(self, name: ProcessId) -> tuple[FaultStart, dict[str, Any]]:
        start, details = super()._words(name)
        host = {} if rule_of(self._fault.kind).strikes is Strikes.SEVERAL else {"host": name}
        return start, details | host

    def _others(self) -> list[ProcessId]:
        return [name for name in self._stack.computers if name != self._process.name]

    def _clients(self) -> list[ProcessId]:
        return self._stack.processes_of_clients

    def _around(self, name: ProcessId) -> list[Link]:
        others = (other for other in self._stack.computers if other != name)
        return [link for other in others for link in ((name, other), (other, name))]

    def _pair(self) -> Link:
        return self._process.name, self._members[super()._pair()[1].number - 1]

    def _across(self) -> list[Link]:
        pairs = links_across(self._fault.amount, range(1, len(self._members) + 1))
        return [(self._members[one - 1], self._members[other - 1]) for one, other in pairs]

    async def _cut_power(self, names: Sequence[ProcessId]) -> None:
        """Crash at once, or wait for an fsync during up to half of the fault."""
        with trio.move_on_after(self._draw.below(2) * self._fault.for_ns / SECOND / 2):
            await super()._cut_power(names)

    async def deaf(self) -> None:
        await self._cut([(other, self._process.name) for other in self._others()])

    async def mute(self) -> None:
        await self._cut([(self._process.name, other) for other in self._others()])

    def _sockets(self) -> list[Socket]:
        return [socket for process in self._process.family for socket in process.sockets]

    async def connection_reset(self) -> None:
        for socket in [each for each in self._sockets() if getattr(each, "address", None) != UNNAMED]:
            socket.close()
            socket.other.close()

    async def line_reset(self) -> None:
        for socket in [each for each in self._sockets() if each.other.process.name in self._clients()]:
            socket.close()
            socket.other.close()

    async def clock_rate(self) -> None:
        await super().clock_rate()
        assert isinstance(self._process, ProgramProcess)
        self._process.wake()  # Its timers are due at other true times.

    async def file_full(self) -> None:
        files = self._process.files
        files.capacity = files.used_bytes + self._fault.amount
        self._undo.callback(setattr, files, "capacity", UNLIMITED)
