"""Starts and ends a run of the stack engine, and waits for its recovery."""

from abc import ABC, abstractmethod
from collections.abc import Callable
from contextlib import AbstractContextManager
from pathlib import Path
from typing import Final, TypeAlias
from unittest.mock import patch

import trio

from quorker_core.errors import InvalidInput
from quorker_core.jobs.store import JobStore
from quorker_core.wire.recording import read_recording
from quorker_sim.cases.case import Case, by_time
from quorker_sim.cases.faults import Fault
from quorker_sim.cases.report import RunReport
from quorker_sim.cluster.cases.knobs import JobsKnobs
from quorker_sim.cluster.cases.long_work import waiting_ns
from quorker_sim.cluster.cases.subjects import OnStack
from quorker_sim.cluster.stories.ending import tell_violation
from quorker_sim.cluster.stories.recordings.replay import replay
from quorker_sim.oracles.store_invariants import require_invariants
from quorker_sim.stack_engine.faults import Strike
from quorker_sim.stack_engine.loop import JumpingClock, run_loop
from quorker_sim.stack_engine.operator import Operator
from quorker_sim.stack_engine.run_settings import RunSettings, stretched
from quorker_sim.stack_engine.stack import RECORDING_MEMBER, Stack
from quorker_sim.stack_engine.trial_operator import TrialOperator
from quorker_sim.stack_engine.violation_words import Phrase
from quorker_sim.stack_engine.world import StackWorld
from quorker_sim.stories.ending import collection_paused, missed_in
from quorker_sim.stories.events import RUN, EventKind
from quorker_sim.stories.trace import Trace
from quorker_sim.world.phrases import listed
from quorker_sim.world.units import SECOND
from quorker_sim.world.violation import About, Violation

POLL_SECONDS: Final = 0.07
BuildStack: TypeAlias = Callable[[StackWorld, JobsKnobs], Stack]


class StackRun(ABC):
    """Runs one case on the stack engine. Call `report` or `run` only once."""

    def __init__(
        self,
        case: Case[OnStack],
        trace: Trace,
        clock: trio.abc.Clock | None = None,
        build: BuildStack = Stack,
    ) -> None:
        self.world = StackWorld(case, trace, clock or JumpingClock(), self.settings_of(case))
        self.stack = build(self.world, case.subject.jobs)
        self._operator = (TrialOperator if self.world.settings.tests_changes else Operator)(self.stack)
        if trace.story is not None:
            trace.story.now = self.world.run_ns

    @abstractmethod
    def settings_of(self, case: Case[OnStack]) -> RunSettings: ...

    def report(self) -> RunReport:
        """Run the case through all its phases, and return its report."""
        with collection_paused():
            self.run()
        world = self.world
        sometimes = dict(sorted(world.sometimes.items()))
        tell_violation(world.trace.story, world.violation, world.case)
        return RunReport(
            case=world.case,
            digest=world.trace.digest(),
            violation=world.violation,
            events=world.trace.events,
            true_ns=world.run_ns(),
            committed=self.stack.committed,
            sometimes=sometimes,
            missed=missed_in(world.case, world.begun, sometimes),
            lessons=tuple(world.lessons.found),
            unchecked=dict(sorted(world.unchecked.items())),
        )

    def run(self) -> None:
        if trio.lowlevel.in_trio_run():
            raise InvalidInput(
                "this simulation runs a trio loop of its own, so it cannot start inside `trio.run` or an "
                "async test: call it from a sync test, with `def` instead of `async def`"
            )
        # The stack of a job that times out has paths and lines, which differ between installations.
        without_stacks = patch("quorker.worker.stacks._as_text", return_value="")

        timers = stretched(self.world.settings.long_timers)
        with self.world.scratch_directory(), without_stacks, timers, self._workload():
            run_loop(self.world, self._main)
            self.world.violation = self.world.violation or self._replay_recordings()

    def _replay_recordings(self) -> Violation | None:
        """Replay each recording of a member's inputs, and return a violation if a replay
        differs."""
        for path in filter(Path.exists, self.stack.recordings):
            if difference := replay(read_recording(path.read_bytes(), path.name)):
                return Violation(
                    "replicas are equal [C5]",
                    f"the replay of {path.name} differs: {difference}",
                    who=RECORDING_MEMBER,
                )
        return None

    @abstractmethod
    def _workload(self) -> AbstractContextManager[None]:
        """Return a context in which the deployment has its workload."""

    async def _main(self) -> None:
        world = self.world
        async with trio.open_nursery() as world.nursery:
            try:
                with world.course:
                    await self._phases()
            except Exception as error:  # noqa: BLE001  # reported as a violation
                world.fail(error)
            finally:
                world.end()
                self._end_processes()

    def _end_processes(self) -> None:
        self.stack.kill(*self.stack.processes)
        self._operator.end()

    def strike(self, fault: Fault) -> Strike:
        return Strike(self.stack, fault)

    @abstractmethod
    async def _phases(self) -> None: ...

    async def _ask_all(self) -> None:
        for op in by_time(self.world.subject.ops):
            if (at_ns := self.world.origin_ns + op.at_ns) > self.world.now_ns():
                await trio.sleep_until(at_ns / SECOND)
            if not self._operator.takes(op):
                self.stack.workload.perform(op)

    async def _wait_for_recovery(self, text: str) -> None:
        """Wait until each client is served and all jobs have ended."""
        world = self.world
        stack = self.stack
        world.tell(RUN, EventKind.PHASE, text)
        deadline_ns = world.now_ns() + self._recovery_ns()
        stack.workload.begin_recovery()
        self._set_wall_clocks()
        while missing := self._missing():
            if world.now_ns() > deadline_ns:
                about = missing.about if isinstance(missing, Phrase) else About(who=stack.members)
                raise Violation("liveness", f"{text}, but {missing}", **about)
            await trio.sleep(POLL_SECONDS)
            if stack.workload.latest_wt() > self._wall_ms() + 1_000:
                self._set_wall_clocks()

    def _recovery_ns(self) -> int:
        return self.world.case.calm_ns + waiting_ns(self.world.case)

    def _wall_ms(self) -> int:
        return max(each.clock.wall_ms(self.world.now_ns()) for each in self.stack.computers.values())

    def _set_wall_clocks(self) -> None:
        """Set all wall clocks to the latest time that a job waits for, so that all jobs end."""
        latest = max(self.stack.workload.latest_wt(), self._wall_ms())
        for computer in self.stack.computers.values():
            computer.clock.jump_wall(latest - computer.clock.wall_ms(self.world.now_ns()))

    def _missing(self) -> str:
        """Return the first thing that the cluster still has to do, or ""."""
        nodes = self.stack.nodes
        leader = self.stack.leader
        if missing := self._operator.missing():
            return missing
        if leader is None:
            return "no member leads"
        left = self.stack.leases.missing(self.stack.log.store)
        if missing := self.stack.workload.missing(leader.replica.store) or left:
            return missing
        for name in self.stack.members:
            raft = nodes[name].replica.raft if name in nodes else None
            if raft is None or raft.rejoining or raft.applied_index != leader.replica.raft.commit_index:
                return Phrase(f"{name} does not catch up", who=name)
        return ""

    def _common_store(self) -> JobStore:
        """Return the store, which must be the same at all members."""
        members = self.stack.members
        stores = [self.stack.nodes[name].replica.store for name in members]
        if len({store.digest() for store in stores}) > 1:
            problem = f"the stores of {listed(members)} differ after the same entries"
            raise Violation("replicas are equal [C5]", problem, who=members)
        for name in members:
            self.stack.processes[name].on_io()
        require_invariants(members[0], stores[0])
        return stores[0]
