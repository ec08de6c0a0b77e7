"""Checks that a Raft member does what it is asked to do, or gives a true reason why it cannot.

* A proposal is appended as it is, forwarded, or dropped for a reason that holds.
* A membership change gives each node that it names the requested role.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from quorker_core.raft import messages as m
from quorker_core.raft.confchange import ChangeKind, ConfigChange, Transition, decode_change
from quorker_core.raft.effects import Accepted, Dropped, DropReason, Effect, Send
from quorker_core.raft.messages import CONFIG_KINDS, NOBODY, NORMAL, ConfState, EntryKind
from quorker_core.raft.roles import Leader
from quorker_sim.oracles.checks import Violation
from quorker_sim.oracles.prompt.watched import Watched

REQUESTS: Final = "requests are served"


class WatchedRequests(Watched):
    """Checks the proposals and membership changes of one member."""

    def propose(self, items: Sequence[bytes], context: int, kind: EntryKind = NORMAL) -> None:
        obstacles, count = self._obstacles(), len(self.effects)
        super().propose(items, context, kind)
        outcome = self.effects[count:]
        if outcome and type(outcome[-1]) is Dropped:
            unapplied = [each.data for each in self.log.entries(self.applied_index + 1, self.last_index + 1)]
            if any(unapplied) and sum(map(len, (*unapplied, *items))) > self.config.max_uncommitted_bytes:
                obstacles.append(DropReason.TOO_MUCH_UNCOMMITTED)
        self._check_outcome(outcome, obstacles)

    def propose_config(self, change: ConfigChange, context: int) -> None:
        obstacles, count, leader = self._obstacles(), len(self.effects), self.acting_as
        if isinstance(leader, Leader):
            is_pending = leader.pending_config_index > self.applied_index
            if is_pending or bool(self.conf_state.voters_outgoing) != _is_leaving(change):
                obstacles.append(DropReason.CONFIG_PENDING)
        super().propose_config(change, context)
        match self.effects[count:]:
            case [Dropped(reason=DropReason.TOO_MUCH_UNCOMMITTED)]:
                pass  # `propose` checks this limit.
            case [Accepted(index=index)] if not obstacles:
                (entry,) = self.log.entries(index, index + 1)
                if entry.kind is NORMAL or decode_change(entry.data, entry.kind) != change:
                    raise Violation(REQUESTS, f"{self} appends {entry} for {change}")
            case outcome:
                self._check_outcome(outcome, obstacles)

    def _obstacles(self) -> list[DropReason]:
        leader = self.acting_as
        if self.is_silent:
            return [DropReason.DISK_FAILED]
        if isinstance(leader, Leader):
            return [] if leader.transfer_to == NOBODY else [DropReason.TRANSFERRING]
        if self.leader == NOBODY:
            return [DropReason.NO_LEADER]
        return [DropReason.NOT_LEADER] if self.config.disable_proposal_forwarding else []

    def _check_outcome(self, outcome: list[Effect], obstacles: list[DropReason]) -> None:
        match outcome:
            case [Accepted() | Send(message=m.ForwardProposal())] if not obstacles:
                pass
            case [Dropped(reason=reason)] if reason in obstacles:
                pass
            case _:
                raise Violation(REQUESTS, f"{self} answers a proposal with {outcome}; obstacles: {obstacles}")

    def applied(self, index: int) -> None:
        entries = self.log.entries(self.config_index + 1, index + 1)
        members, last_index = self.conf_state, self.log.last_index
        super().applied(index)
        for entry in entries:
            if entry.kind in CONFIG_KINDS and not self.is_silent:
                members = _requested(members, decode_change(entry.data, entry.kind))
        if members is not self.conf_state and members != self.conf_state:
            raise Violation(REQUESTS, f"{self} has {self.conf_state} at {index}, but {members} was requested")
        if self.log.last_index != last_index and not members.auto_leave:
            raise Violation(REQUESTS, f"{self} appends an entry that nobody requested")


def _is_leaving(change: ConfigChange) -> bool:
    return not change.changes and change.transition is Transition.AUTO


def _requested(old: ConfState, change: ConfigChange) -> ConfState:
    """Return the members after a change, or the old members if the change is impossible (§4.3)."""
    roles = dict.fromkeys((*old.learners, *old.learners_next), ChangeKind.ADD_LEARNER)
    roles |= dict.fromkeys(old.voters, ChangeKind.ADD_VOTER)
    roles |= {step.node_id: step.kind for step in change.changes if step.kind is not ChangeKind.UPDATE}
    voters = tuple(sorted(node for node in roles if node and roles[node] is ChangeKind.ADD_VOTER))
    learners = sorted(node for node in roles if node and roles[node] is ChangeKind.ADD_LEARNER)
    if not voters or bool(old.voters_outgoing) != _is_leaving(change):
        return old
    outgoing = old.voters if change.changes[1:] or change.transition is not Transition.AUTO else ()
    return ConfState(
        voters=voters,
        voters_outgoing=outgoing,
        learners=tuple(node for node in learners if node not in outgoing),
        learners_next=tuple(node for node in learners if node in outgoing),
        auto_leave=bool(outgoing) and change.transition is not Transition.EXPLICIT,
    )
