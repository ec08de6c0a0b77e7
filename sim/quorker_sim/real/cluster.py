"""Leads a case on the stack engine through its phases. A `Simulation` has a timeline instead."""

from __future__ import annotations

from collections.abc import Callable

import trio

from quorker_sim.cases.fault_rules import length_of
from quorker_sim.real.commands import CommandWorkload
from quorker_sim.real.loop import JumpingClock
from quorker_sim.real.narrow_links import NarrowLinks
from quorker_sim.real.promptness import Promptness
from quorker_sim.real.stack import RealStack
from quorker_sim.world.units import SECOND
from quorker_sim.world.violation import Violation


class StackRun(RealStack):
    """Runs the operations of a case under its planned faults."""

    async def _phases(self) -> None:
        self._watch_time()
        self.deployment.start_all()
        self._operator.start()
        async with trio.open_nursery() as operations:
            operations.start_soon(self._ask_all)
            await self._chaos()
        if self.site.violation:  # with `keep_going`
            return
        await self._recover("all faults end")
        if self.site.subject.restores and self._operator.restore(self.site.case.seed):
            self.site.note("final restore")
            await self._recover("the cluster is restored from a backup")

    def _watch_time(self) -> None:
        self._before_jump(lambda _: self.deployment.conditions.observe())
        self._before_jump(self._check_bounds)
        if isinstance(workload := self.deployment.workload, CommandWorkload):
            self._before_jump(Promptness(self.deployment, workload.clients).check)
            self._before_jump(NarrowLinks(self.deployment, workload.clients).check)
        if self.site.trace.story is not None:
            self._before_jump(self._tell_commits)

    def _before_jump(self, act: Callable[[float], None]) -> None:
        assert isinstance(self.site.clock, JumpingClock)
        self.site.clock.before_jump.append(act)

    def _tell_commits(self, _: float) -> None:
        """Date the commits after which the leader has sent and written nothing."""
        leader = self.deployment.leader
        if leader and not self.deployment.processes[f"n{leader.node_id}"].is_ahead:
            self.deployment.log.tell(leader.replica.raft)

    def _check_bounds(self, until: float) -> None:
        try:
            self.deployment.leases.check_bounds(self.deployment.leader, until)
        except Violation as violation:
            self.site.fail(violation)

    async def _chaos(self) -> None:
        async with trio.open_nursery() as faults:
            for position, fault in enumerate(self.site.case.plan):
                faults.start_soon(self.strike(fault).perform, length_of(fault, self.site.case), position)
            await trio.sleep(self.site.case.chaos_ns / SECOND)
            faults.cancel_scope.cancel()
        self.site.is_calm = True

    async def _recover(self, text: str) -> None:
        await self._wait_for_recovery(text)
        await self.deployment.workload.judge(self._common_store())
        self.deployment.log.general.finish()
