"""Lets the calls of a workload's `setup` wait for servers that are still starting.

Nothing tells a server that will listen soon from a worker that never will, except that a client
connects to it. So the run does not wait for hosts. Instead, a client's connection waits for its
port, and a host to which no client connects delays nothing.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Final

import trio

from quorker_sim.framework.handles import SimulatedCluster
from quorker_sim.stories.events import EventKind
from quorker_sim.world.units import SECOND

if TYPE_CHECKING:
    from quorker_sim.framework.programs.processes.process import ProgramProcess

START_SECONDS: Final = 10  # from the start of the run
POLL_SECONDS: Final = 0.01


class StartingServers:
    """Knows the ports for which the clients of one run have waited in vain."""

    def __init__(self, cluster: SimulatedCluster) -> None:
        self._cluster = cluster
        self._is_over = not cluster.case.waits_for_servers
        self._missed: dict[tuple[str, int], int] = {}  # when a client has last tried a host and port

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
                self._missed.pop((name, port), None)
                return
            self._missed[name, port] = client.site.now_ns()
            if (host.is_dead and host.restart_seconds is None) or client.site.seconds() >= until:
                return
            await trio.sleep(POLL_SECONDS)

    def _is_healthy_setup(self) -> bool:
        return not self._is_over and self._cluster.faults_end_ns is None

    def end_setup(self) -> None:
        """Warn if a call has failed for lack of a server, and no later call has reached that
        server."""
        self._is_over = True
        lost = [call for call in self._cluster.history if not call.ok and call.returned_ns is not None]
        for (name, port), at_ns in self._missed.items():
            if any(call.called_ns <= at_ns <= (call.returned_ns or 0) for call in lost):
                self._cluster.evidence.suspicions.setdefault(
                    "no server in setup",
                    f"a call in `setup` fails, because {name} does not listen on port {port} within "
                    f"{at_ns / SECOND:.1f} s: check the host and the port. If the server needs longer, repeat "
                    "the call until it is ok. If the port is closed on purpose, catch the error in the function",
                )
