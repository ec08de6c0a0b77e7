"""Connects a running node to all other members, and makes the membership changes that operators
request.

Any member takes a change and forwards it to the leader, which judges it
(`quorker_core.member.membership_changes`).
"""

import math
from collections.abc import Callable
from typing import Final

import trio

from quorker_core.errors import InvalidInput, NotApplied, Rejected, Unknown
from quorker_core.jobs.commands.catalogue import ReleaseDue
from quorker_core.member.membership_changes import (
    Action,
    ClusterView,
    MemberChange,
    awaiting_vote,
    check_successor,
    plan,
    table_in,
)
from quorker_core.member.reads import Wait
from quorker_core.member.replica import submit_own
from quorker_core.raft.messages import NOBODY, NodeId
from quorker_core.wire.records import INT_MAX
from quorker_core.wire.roster import Roster
from quorker_transport.client.client import open_client
from quorker_transport.client.operator_requests import check_change
from quorker_transport.clock import monotonic_ms, wall_ms
from quorker_transport.loggers import get_logger
from quorker_transport.member.config import NodeConfig
from quorker_transport.member.driver import Driver
from quorker_transport.network.address_book import AddressBook
from quorker_transport.network.endpoint import Endpoint, parse_address, parse_endpoint
from quorker_transport.network.listener import Listener
from quorker_transport.network.peers import PeerLinks

log = get_logger("quorker.transport.node")

CHECK_SECONDS: Final = 0.1  # how often to check whether a learner has caught up
UNDER_WAY_SECONDS: Final = 1.0  # how long to wait for another membership change to finish


class Membership:
    """Tracks and changes the members of a node's cluster.

    `bound` is the address on which the node listens, or None for a unix socket. `leave` is called
    with the reason if the node is removed from the cluster.
    """

    def __init__(
        self,
        config: NodeConfig,
        driver: Driver,
        book: AddressBook,
        roster: Roster,
        links: PeerLinks,
        listener: Listener,
        leave: Callable[[str], None],
    ) -> None:
        listen = parse_address(config.listen, listening=True)
        self.bound = listen if isinstance(listen, Endpoint) else None
        self._own = config.node_id
        self._config = config
        self._driver = driver
        self._member = driver.member
        self._raft = driver.replica.raft
        self._book = book
        self._roster = roster
        self._links = links
        self._listener = listener
        self._leave = leave
        self._removed: frozenset[NodeId] = frozenset()
        self._own_address = ""
        self._asked = 0
        self._answered = trio.Event()
        roster.as_of = self._configuration_index
        roster.on_change = self.on_newer_address
        links.introduce = self._introduce

    # ------------------------------------------------------------------ members

    @property
    def members(self) -> tuple[NodeId, ...]:
        return self._raft.configuration.members()

    @property
    def presumed_voters(self) -> tuple[NodeId, ...]:
        """Return the members that this node dials while it rejoins with an empty log, which names
        no members. Otherwise return nothing. Only the status uses this; Raft never does."""
        is_empty = self._raft.rejoining is not None and not self.members
        return tuple(sorted(self._book.known)) if is_empty else ()

    def _configuration_index(self) -> int:
        """Return the log index of the current configuration, for `Roster.as_of`. A single voter
        returns the maximum, so that it ignores members of another cluster with the same name."""
        return INT_MAX if self._is_last_voter else self._raft.config_index

    def _introduce(self) -> tuple[str, int]:
        """Return this node's address and the log index of its configuration, for the `Hello`
        message. The index is 0 if this node is not a member."""
        return self.address_of(self._own), self._raft.config_index if self._own in self.members else 0

    def address_of(self, node: NodeId) -> str:
        """Return the "host:port" of the member `node`, or "" if it is unknown."""
        if node != self._own:
            return self._book.where(node, self._raft.config_index)
        bound = self.bound
        is_known = bound is not None and bound.port and not (bound.ip and bound.ip.is_unspecified)
        return self._book.declared_address(node) or (str(bound) if is_known else "")

    def refresh(self) -> None:
        """Update the connections to match the current members and their addresses. Stop this node
        if it was removed."""
        table = table_in(self._driver.replica.store)
        self._book.settle(table)
        former, self._removed = self._removed, table.removed.difference(self.members)
        former_address, self._own_address = self._own_address, self.address_of(self._own)
        # If this member's address has changed, tell the others, which could not reach it otherwise.
        if former_address != self._own_address:
            self._links.introduce_again()
        self._connect()
        for node in self._removed - former:
            self._listener.disconnect(node)
        if self._removed - former and self._is_last_voter:
            self._write_commit_index()
        if self._own in self._removed - former:
            self._on_removed()

    @property
    def _is_last_voter(self) -> bool:
        return self._raft.configuration.voters.incoming == (self._own,)

    def _write_commit_index(self) -> None:
        """Append a harmless command, because the commit index is written only with an entry."""
        submit_own(self._driver.replica, ReleaseDue())
        self._driver.wake()

    def _on_removed(self) -> None:
        """Stop, unless one voter is left. A crash may make it forget that the removal is committed,
        and it then needs this node's vote. So wait until it refuses this node."""
        why = f"node {self._own} was removed from this cluster; its members are {list(self.members)}"
        if len(self._raft.configuration.voters.incoming) == 1:
            log.warning("%s. It stops when one of them confirms that", why)
        else:
            self._leave(why)

    def on_newer_address(self, node: NodeId, address: str, as_of: int) -> None:
        """Learn the address of a member whose configuration is newer than ours."""
        self._book.learn(node, address, as_of)
        self._connect()

    def _connect(self) -> None:
        """Connect to the other members, including those that only the address book knows: they may
        have joined while this node was down."""
        wanted = {*self.members, *self._book.known} - self._removed
        if self.members:
            self._roster.set_members(wanted, self._removed)
        self._links.set_peers(self._endpoints(wanted))
        self._book.save({node: self.address_of(node) for node in wanted})

    def _endpoints(self, nodes: set[NodeId]) -> dict[NodeId, Endpoint]:
        found: dict[NodeId, Endpoint] = {}
        for node in nodes:
            try:
                found[node] = parse_endpoint(self._book.where(node, self._raft.config_index))
            except InvalidInput:  # the address is unknown, or its file was damaged
                continue
        return found

    def on_caught_up(self) -> None:
        """Let updates end the overrides of `--moved` from now on, and warn of unknown ids there."""
        self.refresh()
        self._book.on_caught_up(self.members)
        for node in sorted(self._config.moved.keys() - self.members):
            log.warning("--moved names node %s, which is not among the members %s", node, list(self.members))

    @property
    def moved(self) -> tuple[NodeId, ...]:
        """Return the members whose addresses this node knows only from `--moved`."""
        return tuple(node for node in self._book.overrides if node in self.members)

    def log_contradictions(self) -> None:
        """Log where the settings of this start contradict the cluster's state. Call this method
        once this member has caught up with the log."""
        for text in self._book.contradictions():
            log.warning("%s", text)
        own = self._own
        bound = self.bound
        agreed = self._book.places.get(own)
        if (
            bound
            and agreed
            and own not in self.moved
            and (place := parse_endpoint(agreed.address)).host == bound.host
            and place != bound
        ):
            log.warning(
                "other members expect node %s at %s, but it listens on %s: run `quorker member update %s=%s`",
                *(own, place, bound, own, bound),
            )

    # ------------------------------------------------------------------ changes

    async def change(self, asked: MemberChange, seconds: float) -> None:
        """Have the leader make this change; returns once it is in force.

        Raises `Rejected` if it is impossible, `NotApplied` without a majority, `Unknown` after a
        timeout.
        """
        check_change(asked)
        self._asked += 1
        try:
            await self._change(asked, seconds)
        finally:
            self._asked -= 1
            answered, self._answered = self._answered, trio.Event()
            answered.set()

    async def wait_answered(self) -> None:
        """Wait until all operators have their answers, such as for the removal of this node."""
        while self._asked:
            await self._answered.wait()

    async def _change(self, asked: MemberChange, seconds: float) -> None:
        proposed = trio.Event()  # set once the change is proposed, after which it may take effect
        with trio.move_on_after(seconds) as scope:
            await self._wait_leader()
            if self._driver.replica.is_leader and self._is_own_removal(asked):
                await self._hand_over()
            if not self._driver.replica.is_leader:
                await self._pass_on(asked, max(0.0, scope.deadline - trio.current_time()), proposed)
            elif asked.action is Action.LEAD:
                await self._make_leader(asked.node_id, proposed)
            else:
                await self._decide(asked, proposed)
            # Wait until this member knows the new leader too, so that the caller sees the change.
            if asked.action is Action.LEAD:
                await self._wait_leader(asked.node_id)
            return
        if proposed.is_set():
            raise Unknown(f"no answer within {seconds:g} s: check `quorker member ls` before you repeat it")
        raise NotApplied(f"no leader with a majority was found within {seconds:g} s")

    async def _hand_over(self) -> None:
        if not await self._driver.hand_over():
            why = f"node {self._own} leads, and no other member took over: see `quorker member ls`"
            raise Rejected("cannot_hand_over", why)
        await self._wait_leader()

    async def _make_leader(self, node: NodeId, proposed: trio.Event) -> None:
        if node == self._own:
            return
        check_successor(self._view(), node)
        proposed.set()
        recent = self._driver.recent
        recent.handed_over = f"an operator made member {node} the leader"
        if not await self._driver.hand_over(node):
            recent.handed_over = ""
            raise NotApplied(f"node {node} did not take over in time: nothing was changed, try again")

    async def _wait_leader(self, node: NodeId = NOBODY) -> None:
        """Wait until `node` is the leader, or by default until there is any leader."""
        while not self._can_reach_leader() or node not in (NOBODY, self._raft.leader):
            await self._driver.changed.wait()

    def _can_reach_leader(self) -> bool:
        """Return whether there is a leader with a known address. A follower may still name a leader
        that has just been removed, and has no address."""
        leader = self._raft.leader
        return leader == self._own or (leader != NOBODY and bool(self.address_of(leader)))

    def _is_own_removal(self, asked: MemberChange) -> bool:
        """Return whether the change removes this member. Raises `Rejected` if that is impossible,
        before the leadership is handed over for it."""
        is_own = asked.action is Action.REMOVE and asked.node_id == self._own
        return is_own and bool(plan(self._view(), asked))

    async def _decide(self, asked: MemberChange, proposed: trio.Event) -> None:
        """Check a change and append it, without an await in between, so that the check stays
        valid."""
        driver = self._driver
        replica = self._driver.replica
        await driver.wait(Wait(is_linearizable=True))  # then the leader knows all earlier changes
        if replica.is_at_old_level:  # The leader has just appended the raise.
            await driver.wait(Wait(self._raft.last_index))
        if replica.is_changing_members:
            with trio.move_on_after(UNDER_WAY_SECONDS):
                await driver.wait(Wait(self._raft.last_index))
        if replica.is_changing_members:
            raise Rejected("change_under_way", "another membership change is under way: try again later")
        if asked.action is Action.ADD and self.bound is None:
            raise Rejected(
                "only_loopback",
                f"node {self._own} has no TCP port, so no other member can reach it: restart it with a "
                "host:port in `listen` or --listen",
            )
        made = plan(self._view(), asked)
        if asked.action is Action.ADD:
            self._check_reach(asked.address)
        proposed.set()
        try:
            replica.tick(monotonic_ms(), wall_ms())  # so that the entry gets the current time
            index = replica.change_members(made.change, made.group)
            term = self._raft.term
        except Exception as error:
            driver.fail(error)  # The log may be half changed.
            raise
        driver.wake()
        if not index:
            raise NotApplied("the leader is handing over or overloaded: nothing was changed, try again")
        await driver.wait(Wait(index))
        found = self._raft.log.term_at(index)
        # If the entry is no longer in the log and the term has changed, we cannot tell whether our
        # entry was applied or a new leader replaced it.
        if found is None and self._raft.term != term:
            raise Unknown("the leader changed meanwhile: check `quorker member ls` before you repeat it")
        if found not in (term, None):
            raise NotApplied("the leader changed meanwhile: nothing was changed, try again")
        if asked.action is Action.REMOVE and self._is_last_voter:
            self._write_commit_index()  # After the answer, the operator may turn the other member off.
            with trio.move_on_after(UNDER_WAY_SECONDS):
                await driver.wait(Wait(self._raft.last_index + 1))

    def _check_reach(self, address: str) -> None:
        """Refuse to mix loopback addresses with others, as such members could not reach each
        other."""
        is_local = parse_endpoint(address).is_loopback
        for node in self.members:
            found = self.address_of(node)
            if parse_endpoint(found).is_loopback is not is_local:
                inside = address if is_local else found
                raise Rejected(
                    "only_loopback",
                    f"node {node} is at {found}, the new one at {address}, but {inside} can only be reached from its "
                    "own machine: give both an address that others reach (--listen, or `quorker member update`)",
                )

    async def _pass_on(self, asked: MemberChange, seconds: float, proposed: trio.Event) -> None:
        """Forward the change to the leader, as its client."""
        config = self._config
        async with open_client(
            [self.address_of(self._raft.leader)],
            secret=config.secret,
            tls=config.tls,
            cluster=config.cluster,
            name=f"node-{self._own}-member-changes",
            default_timeout=seconds,
        ) as client:
            proposed.set()
            await client.change_member(asked, timeout=seconds)
            if asked.node_id != self._own:  # the caller should see the change at this member
                with trio.move_on_after(UNDER_WAY_SECONDS):
                    await self._driver.wait(Wait(client.seen_index))

    def _view(self) -> ClusterView:
        addresses = {node: self.address_of(node) for node in self.members}
        return self._member.view(addresses, self._driver.connected)

    # ------------------------------------------------------------------ votes for learners

    @property
    def awaiting_vote(self) -> tuple[NodeId, ...]:
        """Return the learners that get a vote once they have caught up."""
        return awaiting_vote(self._raft.conf_state.learners, self._book.places)

    async def run(self) -> None:
        """Update the connections whenever the members change. At the leader, also promote learners
        that have caught up."""
        while True:
            changed = self._driver.changed
            self.refresh()
            checks_again = self._driver.replica.is_leader and bool(self.awaiting_vote)
            if checks_again:
                self._driver.replica.observe_time(monotonic_ms())  # so that the entry gets the current time
                if self._member.promote_if_due(self._view()):
                    self._driver.wake()
            with trio.move_on_after(CHECK_SECONDS if checks_again else math.inf):
                await changed.wait()
