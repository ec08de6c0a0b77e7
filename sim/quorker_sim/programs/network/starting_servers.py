"""Lets the calls of a workload's `setup` wait for servers that are still starting.

Nothing tells a server that will listen soon from a worker that never will, except that a client
connects to it. So the run does not wait for hosts. Instead, a client's connection waits for its
port, and a host to which no client connects delays nothing.
"""

from collections.abc import Callable
from typing import Final

import trio

from quorker_sim.cluster.cases.subjects import SimulationOnStack
from quorker_sim.harness.handles import SimulatedCluster
from quorker_sim.programs.processes.process import ProgramProcess
from quorker_sim.programs.verdict.before_faults import START_SECONDS
from quorker_sim.stories.events import EventKind

POLL_SECONDS: Final = 0.01


class StartingServers:
    """Delays the connections of the clients of one run."""

    def __init__(self, cluster: SimulatedCluster) -> None:
        self._cluster = cluster
        self._is_over = not cluster.case.of(SimulationOnStack).subject.waits_for_servers

    async def wait(
        self, client: ProgramProcess, name: str, port: int, deadline: float, is_wanted: Callable[[], bool]
    ) -> None:
        """Wait until the host listens on this port for the first time, or cannot be expected to.
        Return before the caller's `deadline`, so that code that polls still sees a refusal."""
        until = min(START_SECONDS, deadline - 2 * POLL_SECONDS)
        if not self._is_healthy_setup() or client.peers[name].is_client:
            return
        if port not in client.peers[name].listened_ports:
            client.note(EventKind.NOTE, f"waits until {name} listens on port {port}")
        while is_wanted() and self._is_healthy_setup():
            if port in (host := client.peers[name]).listened_ports:
                return
            if (host.is_dead and host.restart_seconds is None) or client.world.seconds() >= until:
                return
            await trio.sleep(POLL_SECONDS)

    def _is_healthy_setup(self) -> bool:
        return not self._is_over and self._cluster.faults_end_ns is None

    def end_setup(self) -> None:
        self._is_over = True
