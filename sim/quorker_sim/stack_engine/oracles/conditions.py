"""Knows who votes, who is up, and who reaches whom how fast, at each moment of a run.

The premise of a guarantee on availability is a fact of the run. The lines of a file do not give it:
a fault may miss, strike a member that was removed, or overlap with another. So this class looks
only at the simulated machines, at the members' configuration and at the faults that have struck,
and never at the plan.
"""

import math
from collections.abc import Collection, Iterator
from itertools import combinations
from typing import Final, NamedTuple, Protocol

from quorker_core.raft.quorum import is_quorum
from quorker_core.raft.roles import Candidate
from quorker_sim.cases.devices import DiskKnobs, NetworkKnobs
from quorker_sim.cases.faults import FaultKind
from quorker_sim.cluster.cases.deployments.faults import Link
from quorker_sim.stack_engine.computers import Computer
from quorker_sim.stack_engine.process import Process
from quorker_sim.stack_engine.world import StackWorld
from quorker_sim.world.process_ids import ProcessId, member_id
from quorker_sim.world.randomness import LATENCIES
from quorker_sim.world.units import SECOND
from quorker_transport.member.node import Node

CUT: Final = "cut"
LOSSY: Final = "lossy"


class Observed(Protocol):
    """Describes what `Conditions` reads of the `Stack` that owns it."""

    world: StackWorld
    computers: dict[ProcessId, Computer]
    processes: dict[ProcessId, Process]
    members: list[ProcessId]

    @property
    def nodes(self) -> dict[ProcessId, Node]: ...

    @property
    def leader(self) -> Node | None: ...


class Health(NamedTuple):
    """Holds all about one process whose change its peers may need time to get over."""

    process: Process
    is_up: bool
    is_running: bool
    broken_connections: int
    disk_seconds: float
    dropped_connections: int
    is_silent: bool  # whether its machine has vanished without closing its connections


class Failure(NamedTuple):
    """Describes a failure that has begun. `culprit` is the one process whose failure explains it,
    or "" if there is none. A failed link to a client concerns only that `client`."""

    at: float
    culprit: str
    client: str = ""


class Conditions:
    """Answers for the present moment. Call `observe` before each jump of the clock, so that it also
    knows since when that has been so, and what has failed before. Processes have names such as n1
    and c2."""

    def __init__(self, stack: Observed) -> None:
        self._stack = stack
        self._world = stack.world
        self._network_seconds = _longest_seconds(self._world.case.network)
        self._disk_seconds = _longest_seconds(self._world.case.disk)
        self._health: dict[ProcessId, Health] = {}
        self._links: set[tuple[Link, object]] = set()  # the links that are cut or slow, and how
        self._changed_at: dict[ProcessId, float] = {}
        self._silenced_at: dict[ProcessId, float] = {}  # the last such change that could lose or delay bytes
        self._members: list[str] = []
        self._failures: list[Failure] = []
        self._strikes: list[tuple[ProcessId, FaultKind]] = []
        self._cut_since: dict[ProcessId, float] = {}  # for each process that has a cut link now
        self._outages: list[tuple[str, float]] = []  # the seconds of each outage that has ended
        self._longest_delays: dict[Link, float] = {}  # of the whole run
        self._disk_slowness = 1  # the highest of the run
        self._candidates = set[tuple[int, str]]()  # each term and member of a campaign since the first fault

    # ------------------------------------------------------------------ who is up

    def is_up(self, name: ProcessId) -> bool:
        """Return whether a process lives and is not frozen. One that waits for a sync is up."""
        process = self._stack.processes.get(name)
        if process is None or process.is_dead:
            return False
        return process not in self._world.frozen or (process.is_syncing and not process.is_paused)

    def can_act(self, name: ProcessId) -> bool:
        """Return whether a process is up, and no stalled disk can hold it for ever."""
        return self.is_up(name) and not self._stack.computers[name].is_disk_stalled

    def has_full_disk(self, name: ProcessId) -> bool:
        return self._stack.processes[name].history.is_full

    def disk_seconds(self, name: ProcessId) -> float:
        """Return the longest time of a sync, which is infinite on a stalled or full disk."""
        computer = self._stack.computers[name]
        if computer.is_disk_stalled or self.has_full_disk(name):
            return math.inf
        return self._disk_seconds * computer.disk_slowness

    # ------------------------------------------------------------------ who reaches whom

    def are_linked(self, one: ProcessId, other: ProcessId, seconds_max: float = math.inf) -> bool:
        """Return whether packets pass in both directions, in a round trip of at most this time."""
        if self._world.cuts[one, other] or self._world.cuts[other, one]:
            return False
        return self.link_seconds(one, other) + self.link_seconds(other, one) <= seconds_max

    def link_seconds(self, sender: ProcessId, receiver: ProcessId) -> float:
        """Return the longest time of a packet on a link that is not cut. A narrow or lossy link has
        no such bound, because a packet waits for those before it."""
        delay, per_byte = self._world.delays.get((sender, receiver), (0, 0))
        is_lossy = (sender, receiver) in self._world.losses
        return math.inf if per_byte or is_lossy else delay + self._network_seconds

    def slowest_seconds(self, name: ProcessId) -> float:
        """Return the longest time of any sync or packet on which this process may have to wait. A
        slow minority counts, because a client may be connected to it."""
        members = [*filter(self.is_up, self._stack.members)]
        seconds = [*map(self.disk_seconds, members)]
        for one, other in combinations({name, *members}, 2):
            if self.are_linked(one, other):
                seconds += [self.link_seconds(one, other), self.link_seconds(other, one)]
        return max(seconds, default=0)

    def hindrance(self, names: Collection[ProcessId], seconds_max: float) -> str:
        """Name what makes a step of these processes take longer than `seconds_max`."""
        if any(map(self.has_full_disk, names)):
            return "a full disk"
        if any(self.disk_seconds(name) > seconds_max for name in names):
            return "a slow disk"
        return "lossy links" if self._world.losses else "slow links"

    # ------------------------------------------------------------------ who votes

    def is_majority(self, names: Collection[ProcessId]) -> bool:
        """Return whether these members may decide, by the living members' newest configuration."""
        living = [node.replica.raft for node in self._stack.nodes.values()]
        rafts = [raft for raft in living if raft.configuration.members()]  # A new member knows none.
        if not rafts:
            return False
        newest = max(rafts, key=lambda raft: raft.applied_index)
        voting = {raft.node_id for raft in rafts if member_id(raft.node_id) in names and not raft.rejoining}
        return is_quorum(newest.configuration.voters, voting)

    def lacks_vote(self, name: ProcessId) -> bool:
        """Return whether a living member is a learner, or rejoins after the loss of its disk."""
        node = self._stack.nodes.get(name)
        if node is None:  # It waits for the cluster, in order to join.
            return True
        raft = node.replica.raft
        return bool(raft.rejoining) or node.node_id not in raft.conf_state.voters

    def majority(self, seconds_max: float = math.inf) -> list[ProcessId]:
        """Return the members that can work together, or [] if they would be no majority. They are
        the leader and all that it reaches, or else the largest group that is fully connected. None
        of their syncs and round trips takes longer than `seconds_max`."""
        able = filter(self.can_act, self._stack.nodes)
        members = [name for name in able if self.disk_seconds(name) <= seconds_max]
        leader = self._stack.leader
        if leader is not None and (center := member_id(leader.node_id)) in members:
            group = [name for name in members if self.are_linked(center, name, seconds_max)]
            if self.is_majority(group):
                return group
        for size in range(len(members), 0, -1):
            for each in filter(self.is_majority, combinations(members, size)):
                if all(self.are_linked(one, other, seconds_max) for one, other in combinations(each, 2)):
                    return [*each]
        return []

    def is_served(self, name: ProcessId, seconds_max: float = math.inf) -> bool:
        """Return whether a process can act, and is in the majority or reaches a member of it."""
        members = self.majority(seconds_max)
        if name.is_member:
            return name in members
        return self.can_act(name) and any(self.are_linked(name, each, seconds_max) for each in members)

    def reaches_majority(self, name: ProcessId) -> bool:
        """Return whether a process is up and connected to a majority. A client inside a member uses
        only that member."""
        members = self.majority()
        if name.is_member:
            return name in members
        return self.is_up(name) and self.is_majority(
            [each for each in members if self.are_linked(name, each)]
        )

    # ------------------------------------------------------------------ since when

    def observe(self) -> None:
        """Date what has changed since the last call. Code takes no time, so it changed just now."""
        world = self._world
        for name, process in self._stack.processes.items():
            health = Health(
                process,
                self.is_up(name),
                process.is_running,
                process.broken_connections,
                self.disk_seconds(name),
                process.dropped_connections,
                process.computer.is_silent,
            )
            if (before := self._health.get(name)) != health:
                self._health[name] = health
                self._changed_at[name] = world.seconds()
                self._note_health(name, before, health)
        links: set[tuple[Link, object]] = {(link, CUT) for link, faults in world.cuts.items() if faults}
        links.update(world.delays.items())
        links.update((link, LOSSY) for link in world.losses)
        for link, _ in links ^ self._links:
            if _has_member(link):
                self._changed_at[_outer_end(link)] = world.seconds()
                self._silenced_at[_outer_end(link)] = world.seconds()
        if new := links - self._links:
            self._note_cuts({link for link, how in new if how == CUT})
            self._note_delays()
        if links != self._links:
            self._note_outages()
        self._links = links
        if self._strikes:
            self._note_candidates()
        if self._members != self._stack.members:
            if self._members:
                self._failures.append(Failure(world.seconds(), ""))
            self._members = [*self._stack.members]

    def steady_seconds(self, name: ProcessId) -> float:
        """Return for how long nothing has failed or recovered at this process, at a member, or on
        the links between them."""
        times = (at for each, at in self._changed_at.items() if _concerns(each, name))
        return self._world.seconds() - max(times, default=0)

    def seconds_since_silence(self, name: ProcessId) -> float:
        """Like `steady_seconds`, but count only the changes after which a connection may be silent
        without having ended. While a silence lasts, each change counts. A freeze leaves nothing
        behind, because the kernel keeps the connections of a frozen process."""
        if any(_concerns(each, name) for each in self._silent_now()):
            return self.steady_seconds(name)
        times = (at for each, at in self._silenced_at.items() if _concerns(each, name))
        return self._world.seconds() - max(times, default=-math.inf)

    def _silent_now(self) -> Iterator[ProcessId]:
        """Yield the processes that are frozen or have vanished, or that have a cut or slow link."""
        for name, health in self._health.items():
            if health.is_silent or not (health.is_up or health.process.is_dead):
                yield name
        yield from (_outer_end(link) for link, _ in self._links if _has_member(link))

    # ------------------------------------------------------------------ what has failed so far

    def failures(self, name: ProcessId) -> list[str]:
        """Return the culprit of each failure of the run that could concern this process. What
        begins at one instant, such as all effects of a power cut, is one failure of its culprit."""
        found = {(each.at, each.culprit) for each in self._failures if each.client in ("", name)}
        return [culprit for _, culprit in sorted(found)]

    def on_strike(self, name: ProcessId, kind: FaultKind) -> None:
        self._strikes.append((name, kind))

    def strikes(self, name: ProcessId) -> list[FaultKind]:
        """Return the faults that have struck this process or a member. Some of them, such as a
        wrong clock, are no failure."""
        return [kind for each, kind in self._strikes if each == name or each.is_member]

    def has_split_vote(self) -> bool:
        """Return whether two members have stood for election in one term, since the first fault."""
        return len({term for term, _ in self._candidates}) < len(self._candidates)

    def has_one_member(self) -> bool:
        """Return whether clients have the address of only one member."""
        return sum(name.is_member for name in self._stack.computers) == 1

    def are_members_unharmed(self) -> bool:
        """Return whether no member has failed or met a fault, and no member has come or gone."""
        is_struck = any(name.is_member for name, _ in self._strikes)
        return not is_struck and all(each.client for each in self._failures)

    def outages(self, name: ProcessId) -> list[float]:
        """Return the seconds of each period in which a link of this process to a member was cut."""
        seconds = [length for each, length in self._outages if each == name]
        if name in self._cut_since:
            seconds.append(self._world.seconds() - self._cut_since[name])
        return seconds

    def typical_seconds(self, name: ProcessId) -> float:
        """Return the highest median time, in the whole run, of a sync or a packet on which this
        process may have had to wait."""
        case = self._world.case
        ends = {name, *(each for each in self._stack.computers if each.is_member)}
        delays = (seconds for link, seconds in self._longest_delays.items() if ends.issuperset(link))
        network_seconds = case.network.median_ns / SECOND + max(delays, default=0)
        return max(network_seconds, case.disk.median_ns * self._disk_slowness / SECOND)

    def _note_health(self, name: ProcessId, before: Health | None, health: Health) -> None:
        computer = health.process.computer
        self._disk_slowness = max(self._disk_slowness, computer.disk_slowness)
        if before is None:
            return
        now = self._world.seconds()
        client = "" if name.is_member else name
        is_same_process = health.process is before.process
        has_dropped = is_same_process and health.dropped_connections > before.dropped_connections
        if has_dropped or health.is_silent != before.is_silent:
            self._silenced_at[name] = now
        has_stopped = before.is_running and not (health.is_running and is_same_process)
        is_frozen = before.is_up and health.is_running and not health.is_up
        is_blocked = health.disk_seconds == math.inf and before.disk_seconds < math.inf
        if has_stopped or is_frozen or (is_blocked and computer.is_disk_stalled):
            self._failures.append(Failure(now, name, client))
        has_lost_connections = is_same_process and health.broken_connections > before.broken_connections
        if has_lost_connections or (is_blocked and self.has_full_disk(name)):
            self._failures.append(Failure(now, "", client))

    def _note_cuts(self, links: set[Link]) -> None:
        """A member has failed if it has lost its links to all others, in at least one direction.
        One that loses only some can stay the leader. For a client, each lost member has failed."""
        now = self._world.seconds()
        members = {*self._stack.members}
        for link in links:
            for client, member in (link, link[::-1]):
                if client.is_client and member in members:
                    self._failures.append(Failure(now, member, client=client))
        if between := [{*link} for link in links if members.issuperset(link)]:
            in_each = members.intersection(*between)
            is_total = members == set[str]().union(*between)
            self._failures.append(Failure(now, min(in_each) if in_each and is_total else ""))

    def _note_candidates(self) -> None:
        for name, node in self._stack.nodes.items():
            raft = node.replica.raft
            if isinstance(raft.acting_as, Candidate):
                self._candidates.add((raft.term, name))

    def _note_outages(self) -> None:
        now = self._world.seconds()
        cut = {name for link in +self._world.cuts if _has_member(link) for name in link}
        for name in sorted(self._cut_since.keys() - cut):
            self._outages.append((name, now - self._cut_since.pop(name)))
        for name in cut:
            self._cut_since.setdefault(name, now)

    def _note_delays(self) -> None:
        for link, (delay, per_byte) in self._world.delays.items():
            seconds = math.inf if per_byte else delay
            self._longest_delays[link] = max(seconds, self._longest_delays.get(link, 0))
        self._longest_delays |= dict.fromkeys(self._world.losses, math.inf)


def _concerns(changed: ProcessId, name: ProcessId) -> bool:
    """Return whether the process `name` may have to get over a change at the process `changed`."""
    return changed == name or changed.is_member


def _longest_seconds(knobs: NetworkKnobs | DiskKnobs) -> float:
    return knobs.median_ns * LATENCIES[knobs.latency][-1] / 1000 / SECOND


def _has_member(link: Link) -> bool:
    """Return whether quorker uses this link. Its clients do not talk to each other."""
    return any(end.is_member for end in link)


def _outer_end(link: Link) -> ProcessId:
    """Return the end that is no member, or else the first member."""
    return min(link, key=lambda end: (end.is_member, end))
