"""Knows who votes, who is up, and who reaches whom how fast, at each moment of a run.

The premise of a guarantee on availability is a fact of the run. The lines of a file do not give it:
a fault may miss, strike a member that was removed, or overlap with another. So this class looks
only at the simulated machines and at the members' configuration, and never at the plan.
"""

from __future__ import annotations

import math
from collections.abc import Collection
from itertools import combinations
from typing import NamedTuple

from quorker_core.raft.quorum import is_quorum
from quorker_sim.cases.case import DiskKnobs, NetworkKnobs
from quorker_sim.cases.deployments.faults import Link
from quorker_sim.real.deployment import Deployment
from quorker_sim.real.devices import Process
from quorker_sim.world.kernel import SECOND
from quorker_sim.world.randomness import LATENCIES


class Health(NamedTuple):
    """Holds all about one process whose change its peers may need time to get over."""

    process: Process
    is_up: bool
    is_running: bool
    broken_connections: int
    disk_seconds: float


class Conditions:
    """Answers for the present moment. Call `observe` before each jump of the clock, so that it also
    knows since when that has been so. Processes have names such as n1 and c2."""

    def __init__(self, deployment: Deployment) -> None:
        self._deployment = deployment
        self._site = deployment.site
        self._network_seconds = _longest_seconds(self._site.case.network)
        self._disk_seconds = _longest_seconds(self._site.case.disk)
        self._health: dict[str, Health] = {}
        self._links: set[tuple[Link, object]] = set()  # the links that are cut or slow, and how
        self._changed_at: dict[str, float] = {}

    # ------------------------------------------------------------------ who is up

    def is_up(self, name: str) -> bool:
        """Return whether a process lives and is not frozen. One that waits for a sync is up."""
        process = self._deployment.processes.get(name)
        if process is None or process.is_dead:
            return False
        return process not in self._site.frozen or (process.is_syncing and not process.is_paused)

    def disk_seconds(self, name: str) -> float:
        """Return the longest time of a sync, which is infinite on a stalled or full disk."""
        process = self._deployment.processes[name]
        if process.computer.is_disk_stalled or process.history.is_full:
            return math.inf
        return self._disk_seconds * process.computer.disk_slowness

    # ------------------------------------------------------------------ who reaches whom

    def are_linked(self, one: str, other: str) -> bool:
        """Return whether packets pass in both directions."""
        return not self._site.cuts[one, other] and not self._site.cuts[other, one]

    def link_seconds(self, sender: str, receiver: str) -> float:
        """Return the longest time of a packet on a link that is not cut. A narrow link has no such
        bound, because a packet waits for those before it."""
        delay, per_byte = self._site.delays.get((sender, receiver), (0, 0))
        return math.inf if per_byte else delay + self._network_seconds

    def slowest_seconds(self, name: str) -> float:
        """Return the longest time of any sync or packet on which this process may have to wait. A
        slow minority counts, because a client may be connected to it."""
        members = [*filter(self.is_up, self._deployment.members)]
        seconds = [*map(self.disk_seconds, members)]
        for one, other in combinations({name, *members}, 2):
            if self.are_linked(one, other):
                seconds += [self.link_seconds(one, other), self.link_seconds(other, one)]
        return max(seconds, default=0)

    # ------------------------------------------------------------------ who votes

    def is_majority(self, names: Collection[str]) -> bool:
        """Return whether these members may decide, by the living members' newest configuration."""
        rafts = [node.replica.raft for node in self._deployment.nodes.values()]
        if not rafts:
            return False
        newest = max(rafts, key=lambda raft: raft.applied_index)
        voting = {raft.node_id for raft in rafts if f"n{raft.node_id}" in names and not raft.rejoining}
        return is_quorum(newest.configuration.voters, voting)

    def majority(self) -> list[str]:
        """Return the members that can work together, or [] if they would be no majority. They are
        the leader and all that it reaches, or else the largest group that is fully connected."""
        members = [name for name in self._deployment.nodes if self.is_up(name)]
        leader = self._deployment.leader
        if leader is not None and (center := f"n{leader.node_id}") in members:
            group = [name for name in members if self.are_linked(center, name)]
            if self.is_majority(group):
                return group
        for size in range(len(members), 0, -1):
            for each in combinations(members, size):
                if self.is_majority(each) and all(self.are_linked(*pair) for pair in combinations(each, 2)):
                    return [*each]
        return []

    def reaches_majority(self, name: str) -> bool:
        """Return whether a process is up and connected to a majority. A client inside a member uses
        only that member."""
        members = self.majority()
        if name.startswith("n"):
            return name in members
        return self.is_up(name) and self.is_majority(
            [each for each in members if self.are_linked(name, each)]
        )

    # ------------------------------------------------------------------ since when

    def observe(self) -> None:
        """Date what has changed since the last call. Code takes no time, so it changed just now."""
        site = self._site
        for name, process in self._deployment.processes.items():
            health = Health(
                process,
                self.is_up(name),
                process.is_running,
                process.broken_connections,
                self.disk_seconds(name),
            )
            if self._health.get(name) != health:
                self._health[name] = health
                self._changed_at[name] = site.seconds()
        links: set[tuple[Link, object]] = {(link, "cut") for link, faults in site.cuts.items() if faults}
        links.update(site.delays.items())
        for link, _ in links ^ self._links:
            if max(link).startswith("n"):  # Clients do not talk to each other.
                self._changed_at[min(link)] = site.seconds()  # the client, unless both ends are members
        self._links = links

    def steady_seconds(self, name: str) -> float:
        """Return for how long nothing has failed or recovered at this process, at a member, or on
        the links between them."""
        times = (at for each, at in self._changed_at.items() if each == name or each.startswith("n"))
        return self._site.seconds() - max(times, default=0)


def _longest_seconds(knobs: NetworkKnobs | DiskKnobs) -> float:
    return knobs.median_ns * LATENCIES[knobs.latency][-1] / 1000 / SECOND
