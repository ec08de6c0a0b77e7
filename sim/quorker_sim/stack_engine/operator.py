"""Acts as the operator of a real cluster, who changes its members, upgrades it and restores it."""

import math
from collections.abc import Awaitable, Callable
from contextlib import AbstractAsyncContextManager, suppress
from functools import partial
from typing import Final

import trio

from quorker_core.errors import OperationError, Rejected
from quorker_core.jobs.store import JobStore
from quorker_core.member import restore
from quorker_core.member.membership_changes import Action, MemberChange, table_in
from quorker_core.member.restore import CLOCK_ORIGIN_WT, Position
from quorker_core.timing import CALL_SECONDS
from quorker_sim.cluster.cases.operations import MemberOp, Op, OpKind, SwapOp
from quorker_sim.cluster.cases.variants import changes_versions
from quorker_sim.cluster.stories.words import format_record
from quorker_sim.stack_engine.backups import restore_cluster, take_backup
from quorker_sim.stack_engine.computers import Computer
from quorker_sim.stack_engine.oracles.member_changes import (
    AS_ASKED,
    change_words,
    check_refusal,
    is_made,
    voters_asked_for,
)
from quorker_sim.stack_engine.process import Process
from quorker_sim.stack_engine.repairs import replace_diverged
from quorker_sim.stack_engine.stack import Stack, address_of
from quorker_sim.stack_engine.stale_backups import check_copied_files, check_stale_backup
from quorker_sim.stack_engine.violation_words import Phrase
from quorker_sim.stack_engine.workload import TakenBackup
from quorker_sim.stack_engine.world import SECRET
from quorker_sim.stories.events import NO_TRAIT, NOTHING, EventKind, Note, Trait
from quorker_sim.stories.foreign_text import recognized
from quorker_sim.world.phrases import format_members, listed
from quorker_sim.world.process_ids import ProcessId, client_id, member_id
from quorker_sim.world.randomness import Stream
from quorker_sim.world.text import entry, fill, lane
from quorker_sim.world.units import MS
from quorker_sim.world.violation import Violation, violation_of
from quorker_transport.client.client import Client, open_client

PATIENCE_SECONDS: Final = 0.6
BACKUP_SECONDS: Final = 0.6  # between two backups
POLL_SECONDS: Final = 0.1
TEMPORARY: Final = ("change_under_way", "cannot_hand_over", "history_not_copied")


class Operator:
    """Simulates a human operator, who changes the members, takes backups and restores them. The
    operator does one thing at a time, from a computer that has no faults."""

    process: Process

    def __init__(self, stack: Stack) -> None:
        self.backups: list[TakenBackup] = []
        self.lag_seconds = 0.0  # how long it takes to find and reach the leader for a change
        self._stack = stack
        self._world = stack.world
        self._plan, self._planned = trio.open_memory_channel[Callable[[], Awaitable[object]]](math.inf)
        self._undone = 0
        self._has_started = False
        self._has_operation = False  # whether the current work has told of one
        self._owes_backup = self._world.settings.restores

    def start(self) -> None:
        self.process = Process(self._world, Computer(client_id(self._stack.knobs.clients + 1)))
        self.process.start(self._work)
        self._has_started = True
        if self._owes_backup:
            self.process.spawn(self._plan_backups)

    def end(self) -> None:
        """End the operator's process. A run that has failed during its start has none."""
        if self._has_started:
            self.process.kill()

    async def _work(self, _: Process) -> None:
        async for work in self._planned:
            self._has_operation = False
            try:
                await work()
            except Exception as error:
                if self._has_operation:
                    violation_of(error).about(operation=self.process.name)
                raise
            self._undone -= 1

    def plan(self, work: Callable[[], Awaitable[object]]) -> None:
        """Queue `work`, which runs after all work that was queued before."""
        self._undone += 1
        self._plan.send_nowait(work)

    def connect(
        self, *names: ProcessId, writes: bool = False, timeout: float = PATIENCE_SECONDS
    ) -> AbstractAsyncContextManager[Client]:
        """Connect to these members, or to any member."""
        addresses = [address_of(name.number) for name in names or self._stack.members]
        return open_client(
            addresses,
            secret=SECRET,
            name=self.process.session_name,
            observer=not writes,
            default_timeout=timeout,
        )

    def _tell(self, text: str | Note, news: str = "") -> None:
        """Add an event. The story of a deployment tells its `news`."""
        details = {"news": news} if news else {}
        self._world.tell(self.process.name, EventKind.OPERATION, text, NOTHING, **details)

    def _begin(self, text: str, news: str = "", traits: Trait = NO_TRAIT) -> None:
        """Tell that an operation begins. It becomes a subject if the current work then fails."""
        self._has_operation = True
        self._tell(Note(text, Trait.OPERATOR_BEGINS | traits), news)

    @property
    def is_busy(self) -> bool:
        return self._undone > 0

    def missing(self) -> str:
        """Finish the upgrade, turn removed members off and replace diverged ones. Return what is
        left to do, or ""."""
        stack = self._stack
        leader = self._stack.leader
        if not self._undone:
            for node in table_in(stack.log.store).removed:
                stack.retire(member_id(node))
        for name in stack.members:
            if stack.computers[name].harm.diverged_at:  # Too few entries have followed the fault.
                replace_diverged(stack.processes[name])
                return Phrase(f"{name} is not replaced", who=name)
        if self._undone or self._owes_backup:
            stuck = self.process.name if self._has_operation else ""
            problem = "a backup or a change of the members does not end"
            return Phrase(problem, who=self.process.name, operation=stuck)
        if leader is not None and (learners := leader.membership.awaiting_vote):
            names = [member_id(node) for node in learners]
            return Phrase(f"the leader gives no vote to {listed(names)}", who=names)
        if (
            leader is not None
            and [member_id(node) for node in sorted(leader.membership.members)] != stack.members
        ):
            known = format_members(sorted(leader.membership.members))
            return f"the leader knows {known}, while the log has {listed(stack.members)}"
        if leader is not None and sorted(leader.replica.raft.conf_state.voters) != voters_asked_for(stack):
            return f"the leader has {format_record(leader.replica.raft.conf_state)}, but the log {format_record(table_in(stack.log.store))}"
        level = stack.knobs.upgrades_to if changes_versions(self._world.case) else stack.knobs.supports
        for name in stack.members:
            if stack.computers[name].supports < level:
                stack.install(name, level)
                return Phrase(f"{name} is not upgraded", who=name)
        return "" if stack.log.store.level == level else f"the format level does not rise to {level}"

    # ------------------------------------------------------------------ members

    def takes(self, op: Op) -> bool:
        """Queue the operation if it is a membership change, and return whether it is one."""
        if isinstance(op, MemberOp):
            self.plan(partial(self._change_members, op))
        return isinstance(op, MemberOp)

    async def _change_members(self, op: MemberOp) -> None:
        if op.kind is OpKind.REMOVE:
            await self._remove(op.node)
        elif op.kind is OpKind.ADD_VOTER and member_id(op.node) in self._stack.members:
            await self._change(MemberChange(Action.PROMOTE, op.node))
        else:
            await self._add(op.node, stays_learner=op.kind is OpKind.ADD_LEARNER)
        if isinstance(op, SwapOp) and member_id(op.node) in self._stack.members:
            await self._wait_for_votes()
            await self._remove(op.replaces)

    async def _add(self, node: int, *, stays_learner: bool) -> None:
        self._stack.join(node)
        await self._change(MemberChange(Action.ADD, node, address_of(node), stays_learner))

    async def _remove(self, node: int) -> None:
        await self._change(change := MemberChange(Action.REMOVE, node))
        if is_made(self._stack, change):
            self._stack.retire(member_id(node))

    async def _wait_for_votes(self) -> None:
        while (leader := self._stack.leader) is None or leader.membership.awaiting_vote:  # noqa: ASYNC110
            await trio.sleep(POLL_SECONDS)

    async def _change(self, change: MemberChange) -> None:
        """Repeat a change until it is made or refused permanently."""
        self._begin(
            fill("asks for {}", format_record(change)), fill("an operator makes {}", change_words(change))
        )
        if self.lag_seconds:
            await trio.sleep(self.lag_seconds)
        await self._before_change(change)
        is_repeated = False
        while True:
            try:
                if await self._ask(change):
                    self._check_made(change)
                    return
            except OperationError as error:
                reason = error.reason if isinstance(error, Rejected) else ""
                is_final = reason and (self._world.is_calm or reason not in TEMPORARY)
                is_refused = is_final and not (is_repeated and is_made(self._stack, change))
                news = (
                    fill("the cluster refuses {}, as `{}`", change_words(change), reason)
                    if is_refused
                    else ""
                )
                self._tell(fill("is told: {}", recognized(str(error))), news)
                if reason:
                    check_refusal(self._stack, change, reason)
                if is_final:
                    return
                await trio.sleep(POLL_SECONDS)
            is_repeated = True

    async def _ask(self, change: MemberChange) -> bool:
        """Ask the leader for a change, because a member that is cut off would never answer. Return
        False without an answer if another member has become the leader."""
        while (leader := self._stack.leader) is None:  # noqa: ASYNC110
            await trio.sleep(POLL_SECONDS)
        is_asking = True

        async def watch() -> None:
            while is_asking and self._stack.leader in (leader, None):  # noqa: ASYNC110
                await trio.sleep(POLL_SECONDS)
            asking.cancel()

        with trio.CancelScope() as asking:
            self.process.spawn(watch)
            try:
                async with self.connect(
                    member_id(leader.node_id), writes=True, timeout=CALL_SECONDS
                ) as client:
                    await client.change_member(change)
            finally:
                is_asking = False
        return not asking.cancelled_caught

    async def _before_change(self, change: MemberChange) -> None:
        """Do nothing. A `TrialOperator` disturbs the change here."""

    def _check_made(self, change: MemberChange) -> None:
        if not is_made(self._stack, change):
            table = table_in(self._stack.log.store)
            problem = f"{change_words(change)} was acknowledged, but the log has {format_record(table)}"
            raise Violation(AS_ASKED, problem, who=member_id(change.node_id))

    # ------------------------------------------------------------------ backups

    async def _plan_backups(self) -> None:
        """Take backups until the chaos has ended and at least one has succeeded."""
        while not self.backups or not self._world.is_calm:
            await trio.sleep(BACKUP_SECONDS)
            if not self._undone:
                self.plan(self.back_up)
        self._owes_backup = False

    async def back_up(self) -> None:
        self._begin("begins a backup")
        with suppress(OperationError):
            async with self.connect() as client:
                self.backups.append(await take_backup(self._stack, client))
                self._tell(f"has a backup as of {self.backups[-1].index}")

    async def copy_member(self, choice: int) -> None:
        """Back up a single member as if the others were gone, and check the backup."""
        name = Stream(choice, "member").choice(self._stack.members)
        if choice % 2:
            self._begin(fill("copies the files of {}, to back them up", lane(name)))
            check_copied_files(self._stack, name)
            return
        self._begin("begins a backup with `--stale`")
        with suppress(OperationError):
            async with self.connect(name) as client:
                await check_stale_backup(self._stack, name, client)

    def _next_position(self, store: JobStore) -> Position:
        """Return the log position at which a restored cluster begins. Half of the seeds derive it
        from a correct clock, and the others pass a restore epoch, as `--epoch` does."""
        if self._world.case.seed % 2:
            return restore.first_position(store, 0, 0, (self._stack.log.store.position >> 39) + 1)
        return restore.first_position(store, 0, CLOCK_ORIGIN_WT + self._world.now_ns() // MS)

    def restore(self, choice: int) -> bool:
        """Restore one of the backups. Return False if there is none."""
        if self.backups:
            backup = Stream(choice, "restore").choice([*self.backups, self.backups[-1]])
            self._begin(fill("restores the backup as of {}", entry(backup.index)), traits=Trait.RESTORE)
            restore_cluster(self._stack, backup, self._next_position)
        return bool(self.backups)
