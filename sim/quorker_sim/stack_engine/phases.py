"""Leads a case on the stack engine through its phases. A `Simulation` has a timeline instead."""

from collections.abc import Callable

import trio

from quorker_sim.cases.fault_rules import length_of
from quorker_sim.stack_engine.loop import JumpingClock
from quorker_sim.stack_engine.oracles.narrow_links import NarrowLinks
from quorker_sim.stack_engine.oracles.promptness import Promptness
from quorker_sim.stack_engine.plain_commands import CommandWorkload
from quorker_sim.stack_engine.run import StackRun
from quorker_sim.world.process_ids import member_id
from quorker_sim.world.units import SECOND
from quorker_sim.world.violation import Violation


class PhasedRun(StackRun):
    """Runs the operations of a case under its planned faults."""

    async def _phases(self) -> None:
        self._watch_time()
        self.stack.start_all()
        self._operator.start()
        async with trio.open_nursery() as operations:
            operations.start_soon(self._ask_all)
            await self._chaos()
        if self.world.violation:  # with `keep_going`
            return
        await self._recover("all faults end")
        if self.world.settings.restores and self._operator.restore(self.world.case.seed):
            self.world.note("final restore")
            await self._recover("the cluster is restored from a backup")

    def _watch_time(self) -> None:
        self._before_jump(lambda _: self.stack.conditions.observe())
        self._before_jump(self._check_bounds)
        if isinstance(workload := self.stack.workload, CommandWorkload):
            self._before_jump(Promptness(self.stack, workload.clients).check)
            self._before_jump(NarrowLinks(self.stack, workload.clients).check)
        if self.world.trace.story is not None:
            self._before_jump(self._tell_commits)

    def _before_jump(self, act: Callable[[float], None]) -> None:
        assert isinstance(self.world.clock, JumpingClock)
        self.world.clock.before_jump.append(act)

    def _tell_commits(self, _: float) -> None:
        """Date the commits after which the leader has sent and written nothing."""
        leader = self.stack.leader
        if leader and not self.stack.processes[member_id(leader.node_id)].is_ahead:
            self.stack.log.tell(leader.replica.raft)

    def _check_bounds(self, until: float) -> None:
        try:
            self.stack.leases.check_bounds(self.stack.leader, until)
        except Violation as violation:
            self.world.fail(violation)

    async def _chaos(self) -> None:
        async with trio.open_nursery() as faults:
            for position, fault in enumerate(self.world.case.plan):
                faults.start_soon(self.strike(fault).perform, length_of(fault, self.world.case), position)
            await trio.sleep(self.world.case.chaos_ns / SECOND)
            faults.cancel_scope.cancel()
        self.world.is_calm = True

    async def _recover(self, text: str) -> None:
        await self._wait_for_recovery(text)
        await self.stack.workload.judge(self._common_store())
        self.stack.log.general.finish()
