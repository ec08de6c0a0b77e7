"""Acts as the operator of a real cluster, who changes its members, upgrades it and restores it."""

from __future__ import annotations

import math
from collections.abc import Awaitable, Callable
from contextlib import AbstractAsyncContextManager, suppress
from functools import partial
from typing import Final

import trio

from quorker_core.errors import OperationError, Rejected
from quorker_core.jobs.store import JobStore
from quorker_core.member import restore
from quorker_core.member.changes import Action, MemberChange, table_in
from quorker_core.member.restore import CLOCK_ORIGIN_WT, Position
from quorker_sim.cases.case import Op, OpKind
from quorker_sim.cases.real_stack import OF_MEMBERSHIP
from quorker_sim.oracles.checks import Violation
from quorker_sim.real.backups import restore_cluster, take_backup
from quorker_sim.real.copies import check_copied_files, check_stale_backup
from quorker_sim.real.deployment import Deployment, address_of
from quorker_sim.real.devices import SECRET, Computer, Process
from quorker_sim.real.workload import Backup
from quorker_sim.stories.story import Kind
from quorker_sim.world.kernel import MS
from quorker_sim.world.randomness import Stream
from quorker_transport.client.client import Client, open_client

AS_ASKED: Final = "members change as asked"
PATIENCE_SECONDS: Final = 0.6
BACKUP_SECONDS: Final = 0.6  # between two backups
POLL_SECONDS: Final = 0.1
TEMPORARY: Final = ("change_under_way", "cannot_hand_over", "history_not_copied")


class Operator:
    """Does one thing at a time, from a machine that no fault strikes."""

    process: Process

    def __init__(self, deployment: Deployment) -> None:
        self.backups: list[Backup] = []
        self._deployment, self._site = deployment, deployment.site
        self._plan, self._planned = trio.open_memory_channel[Callable[[], Awaitable[object]]](math.inf)
        self._undone = 0
        self._owes_backup = self._site.case.restores

    def start(self) -> None:
        self.process = Process(self._site, Computer(f"c{self._deployment.knobs.clients + 1}"))
        self.process.start(self._work)
        if self._owes_backup:
            self.process.spawn(self._plan_backups)

    async def _work(self, _: Process) -> None:
        async for work in self._planned:
            await work()
            self._undone -= 1

    def plan(self, work: Callable[[], Awaitable[object]]) -> None:
        """Do this after all earlier work."""
        self._undone += 1
        self._plan.send_nowait(work)

    def connect(self, *names: str, writes: bool = False) -> AbstractAsyncContextManager[Client]:
        """Connect to these members, or to any member."""
        addresses = [address_of(int(name[1:])) for name in names or self._deployment.members]
        return open_client(
            addresses,
            secret=SECRET,
            name=self.process.name,
            observer=not writes,
            default_timeout=PATIENCE_SECONDS,
        )

    def _tell(self, text: str) -> None:
        self._site.tell(self.process.name, Kind.OPERATION, text)

    def missing(self) -> str:
        """Finish the upgrade and turn removed members off. Return what is left to do, or ""."""
        deployment, leader = self._deployment, self._deployment.leader
        for node in table_in(deployment.log.store).removed:
            deployment.retire(f"n{node}")
        if self._undone or self._owes_backup:
            return "a backup or a change of the members does not end"
        if leader is not None and (learners := leader.membership.awaiting_vote):
            return f"the members {list(learners)} get no vote"
        if (
            leader is not None
            and [f"n{node}" for node in sorted(leader.membership.members)] != deployment.members
        ):
            return f"the leader has the members {leader.membership.members}, and the log {deployment.members}"
        level = (
            deployment.knobs.upgrades_to if self._site.case.changes_versions else deployment.knobs.supports
        )
        for name in deployment.members:
            if deployment.computers[name].supports < level:
                deployment.install(name, level)
                return f"{name} is not upgraded"
        return "" if deployment.log.store.level == level else f"the level does not rise to {level}"

    # ------------------------------------------------------------------ members

    def takes(self, op: Op) -> bool:
        """Plan the operation if it changes the members, and return whether it does."""
        if op.kind in OF_MEMBERSHIP:
            self.plan(partial(self._change_members, op))
        return op.kind in OF_MEMBERSHIP

    async def _change_members(self, op: Op) -> None:
        if op.kind is OpKind.REMOVE:
            await self._change(MemberChange(Action.REMOVE, op.node))
        elif op.kind is OpKind.ADD_VOTER and f"n{op.node}" in self._deployment.members:
            await self._change(MemberChange(Action.PROMOTE, op.node))
        else:
            self._deployment.join(op.node)
            await self._change(
                MemberChange(Action.ADD, op.node, address_of(op.node), op.kind is OpKind.ADD_LEARNER)
            )
        if op.kind is OpKind.SWAP and f"n{op.node}" in self._deployment.members:
            await self._wait_for_votes()
            await self._change(MemberChange(Action.REMOVE, op.replaces))

    async def _wait_for_votes(self) -> None:
        while (leader := self._deployment.leader) is None or leader.membership.awaiting_vote:  # noqa: ASYNC110
            await trio.sleep(POLL_SECONDS)

    async def hand_over(self, choice: int) -> None:
        """Make one of the members the leader."""
        members = self._deployment.members
        with suppress(OperationError):
            async with self.connect(writes=True) as client:
                await client.change_member(MemberChange(Action.LEAD, int(members[choice % len(members)][1:])))

    async def _change(self, change: MemberChange) -> None:
        """Repeat a change until it is made or refused for good."""
        self._tell(f"asks for {change}")
        while True:
            try:
                async with self.connect(writes=True) as client:
                    await client.change_member(change)
            except OperationError as error:
                self._tell(f"is told: {error}")
                if isinstance(error, Rejected) and (self._site.is_calm or error.reason not in TEMPORARY):
                    return
                await trio.sleep(POLL_SECONDS)
            else:
                self._check_made(change)
                return

    def _check_made(self, change: MemberChange) -> None:
        table, node = table_in(self._deployment.log.store), change.node_id
        if change.action is Action.REMOVE:
            is_made = node in table.removed and node not in table.places
        else:
            is_made = node in table.places and table.places[node].votes != change.stays_learner
        if not is_made:
            raise Violation(AS_ASKED, f"{change} was acknowledged, but the log has {table}")

    # ------------------------------------------------------------------ backups

    async def _plan_backups(self) -> None:
        """Take backups until the chaos has ended and at least one has succeeded."""
        while not self.backups or not self._site.is_calm:
            await trio.sleep(BACKUP_SECONDS)
            if not self._undone:
                self.plan(self.back_up)
        self._owes_backup = False

    async def back_up(self) -> None:
        with suppress(OperationError):
            async with self.connect() as client:
                self.backups.append(await take_backup(self._deployment, client))
                self._tell(f"has a backup as of {self.backups[-1].index}")

    async def copy_member(self, choice: int) -> None:
        """Save what one member has, as if the others were gone."""
        name = Stream(choice, "member").choice(self._deployment.members)
        if choice % 2:
            check_copied_files(self._deployment, name)
            return
        with suppress(OperationError):
            async with self.connect(name) as client:
                await check_stale_backup(client)

    def _next_position(self, store: JobStore) -> Position:
        """Choose where a restored cluster begins: by a clock that is right, or by an `--epoch`."""
        if self._site.case.seed % 2:
            return restore.first_position(store, 0, 0, self._deployment.log.store.epoch + 1)
        return restore.first_position(store, 0, CLOCK_ORIGIN_WT + self._site.now_ns() // MS)

    def restore(self, choice: int) -> bool:
        """Restore one of the backups. Return False if there is none."""
        if self.backups:
            backup = Stream(choice, "restore").choice([*self.backups, self.backups[-1]])
            self._tell(f"restores the backup as of {backup.index}")
            restore_cluster(self._deployment, backup, self._next_position)
        return bool(self.backups)
