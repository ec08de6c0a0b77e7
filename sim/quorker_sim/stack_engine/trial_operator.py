"""Adds the search's own trials to each change of the members.

This operator also asks for impossible changes, turns members off, starts them late, moves them and
isolates the leader. No deployment has this operator.
"""

from contextlib import suppress
from itertools import permutations
from typing import Final

import trio

from quorker_core.errors import OperationError
from quorker_core.member.membership_changes import Action, MemberChange
from quorker_sim.cluster.cases.operations import MemberOp
from quorker_sim.stack_engine.operator import POLL_SECONDS, Operator
from quorker_sim.stack_engine.oracles.member_changes import (
    AS_ASKED,
    change_words,
    impossible_changes,
    is_made,
    voters_asked_for,
)
from quorker_sim.stack_engine.stack import address_of
from quorker_sim.stack_engine.world import StackWorld
from quorker_sim.world.phrases import format_members
from quorker_sim.world.process_ids import ProcessId, member_id
from quorker_sim.world.randomness import Stream
from quorker_sim.world.text import fill
from quorker_sim.world.violation import Violation

CUT_SECONDS: Final = 1.2  # A leader is isolated for this long, which is longer than an election takes.
# A new member may start this late. A removed member must stop within twice this time.
LATE_SECONDS: Final = 0.5


def is_cut_off(world: StackWorld) -> bool:
    """Return whether the leader is isolated during the change that begins now."""
    return bool(world.case.plan and world.now_ns() % 2)


class TrialOperator(Operator):
    _draw: Stream  # for the current change

    async def _change_members(self, op: MemberOp) -> None:
        self._draw = draw = Stream(self._world.case.seed, "member change", op.at_ns)
        await self._ask_the_impossible(draw)
        await super()._change_members(op)
        if not draw.below(3):
            await self._move(draw.choice(self._stack.members).number)
        await self._ask_the_impossible(draw)
        if self._world.settings.tests_backups:
            await self.back_up()

    async def _ask(self, change: MemberChange) -> bool:
        """Ask any member, which must forward the request."""
        async with self.connect(writes=True) as client:
            await client.change_member(change)
        return True

    async def _ask_once(self, change: MemberChange) -> None:
        self._begin(fill("makes {}", change_words(change)))
        await self._ask(change)

    async def _add(self, node: int, *, stays_learner: bool) -> None:
        """Add a member. If it starts late, it must get no vote until then."""
        stack = self._stack
        is_late = not self._draw.below(3) and member_id(node) not in stack.processes
        if not is_late:
            stack.join(node)
        await self._change(MemberChange(Action.ADD, node, address_of(node), stays_learner))
        if is_late:
            await trio.sleep(LATE_SECONDS)
            if any(node in each.replica.raft.conf_state.voters for each in stack.nodes.values()):
                raise Violation(AS_ASKED, f"n{node} has a vote before it has started", who=member_id(node))
            stack.join(node)

    async def _remove(self, node: int) -> None:
        """Remove a member. Without faults, it must then stop by itself."""
        was_voter = node in voters_asked_for(self._stack)
        await self._change(change := MemberChange(Action.REMOVE, node))
        if was_voter and not self._world.case.plan and is_made(self._stack, change):
            await trio.sleep(2 * LATE_SECONDS)
            if member_id(node) in self._stack.nodes and not self._world.subject.machine.snapshot_failure_ppm:
                raise Violation(AS_ASKED, f"n{node} was removed, but keeps running", who=member_id(node))

    async def _move(self, node: int) -> None:
        """Give a member another address. Simulated connections depend only on the port."""
        voters = voters_asked_for(self._stack)
        await self._change(MemberChange(Action.UPDATE, node, f"127.0.0.2:{node}"))
        if voters != voters_asked_for(self._stack):
            problem = f"a new address of n{node} changes the voters, which were {format_members(voters)}"
            raise Violation(AS_ASKED, problem, who=member_id(node))

    async def _ask_the_impossible(self, draw: Stream) -> None:
        for change in draw.sample([*impossible_changes(self._stack)], 3):
            with suppress(OperationError):
                await self._ask_once(change)
                problem = f"{change_words(change)} is accepted, although the cluster must refuse it"
                raise Violation(AS_ASKED, problem, who=member_id(change.node_id))
        if len(voters_asked_for(self._stack)) == len(self._stack.members) == 3 and draw.below(3):
            leader = self._stack.leader
            followers = [
                name for name in self._stack.members if not leader or name != member_id(leader.node_id)
            ]
            await self._remove_while_one_is_down(*draw.sample(followers, 2))

    async def _remove_while_one_is_down(self, down: ProcessId, healthy: ProcessId) -> None:
        """Turn a follower of three voters off. No leader may then remove another member."""
        stack = self._stack
        node = healthy.number
        stack.retire(down)
        await trio.sleep(POLL_SECONDS)
        process = stack.processes[down]
        running = stack.nodes.values()
        if all(
            down.number not in each.driver.connected
            and len(each.membership.members) == len(each.replica.raft.conf_state.voters) == 3
            for each in running
        ):
            with suppress(OperationError):
                await self._ask_once(MemberChange(Action.REMOVE, node))
            has_begun = any(len(each.membership.members) == 2 for each in stack.nodes.values())
            if has_begun and stack.processes[down] is process:
                problem = f"{healthy} is removed while {down} is down, so no majority is left"
                raise Violation(AS_ASKED, problem, who=(healthy, down))
        stack.computers[down].is_retired = False
        stack.start(down)

    async def hand_over(self, choice: int) -> None:
        """Make one of the members the leader, and perhaps give it another address."""
        members = self._stack.members
        change = MemberChange(Action.LEAD, members[choice % len(members)].number)
        with suppress(OperationError):
            await self._ask_once(change)
            self._check_made(change)
        if choice % 3:
            await self._move(change.node_id)
        await self._ask_the_impossible(Stream(choice, "impossible"))

    async def _before_change(self, change: MemberChange) -> None:
        if (leader := self._stack.leader) is not None and is_cut_off(self._world):
            await self._ask_a_leader_that_is_cut_off(member_id(leader.node_id), change)

    async def _ask_a_leader_that_is_cut_off(self, name: ProcessId, change: MemberChange) -> None:
        """Isolate the leader as it writes the change, so that the entry is overwritten."""
        process = self._stack.processes[name]
        replica = self._stack.nodes[name].replica
        links = [link for link in permutations(self._stack.members, 2) if name in link]
        is_asking = True

        async def heal() -> None:
            await trio.sleep(CUT_SECONDS)
            self._world.cuts.subtract(links)

        def cut() -> None:
            if is_asking and replica.is_changing_members:
                self._world.cuts.update(links)
                self._world.nursery.start_soon(heal)
            elif is_asking:
                process.before_call["pwrite"] = cut

        process.before_call.setdefault("pwrite", cut)
        with suppress(OperationError):
            async with self.connect(name, writes=True) as client:
                await client.change_member(change, timeout=2 * CUT_SECONDS)
            self._check_made(change)
        is_asking = False
