"""Leads a deployment through its run: the start, the lines of the file, and the final checks.

The story begins at time zero, when the cluster is healthy, and ends with the work. The final checks
then end all faults and test the recovery. Their events are dropped, unless they find a violation.
"""

import math
from collections import Counter
from collections.abc import Callable, Generator, Iterator, Mapping
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import Final

import trio

from quorker.application import App
from quorker.values.payload import call_values
from quorker_sim.cases.case import Case
from quorker_sim.cases.fields import HOUR_MS
from quorker_sim.cluster.cases.deployments.faults import RENEWALS, planned_ns, usual_delays
from quorker_sim.cluster.cases.deployments.rules import Rule
from quorker_sim.cluster.cases.deployments.vocabulary import CALL_WORDS, OF_TASKS
from quorker_sim.cluster.cases.subjects import Deployment, OnStack
from quorker_sim.cluster.stories.facts import facts_of
from quorker_sim.cluster.stories.narration.tasks import wall_words
from quorker_sim.deployment.declarations import Caller, Declarations, built_in_app, directly, without_sentry
from quorker_sim.deployment.ending import Ending
from quorker_sim.deployment.faults import PlannedFault
from quorker_sim.deployment.jobs import ScenarioWorkload
from quorker_sim.deployment.leadership import Leadership
from quorker_sim.deployment.premises import DURABILITY, RECOVERY, Premises
from quorker_sim.deployment.rules import rule_words, rules_of, unused
from quorker_sim.deployment.unplanned import UnplannedEvents
from quorker_sim.deployment.users_app import GuardedApp
from quorker_sim.deployment.worker_processes import simulated_watchdog_clock
from quorker_sim.oracles.removed_safeguards import removed
from quorker_sim.stack_engine.disk_contents import surviving_index
from quorker_sim.stack_engine.oracles.callers import checked_sessions
from quorker_sim.stack_engine.oracles.jobs import LOST
from quorker_sim.stack_engine.phases import PhasedRun
from quorker_sim.stack_engine.run_settings import RunSettings
from quorker_sim.stories.calls import CallRecord
from quorker_sim.stories.events import RUN, EventKind
from quorker_sim.stories.trace import Trace
from quorker_sim.world.phrases import listed
from quorker_sim.world.process_ids import ProcessId, member_id
from quorker_sim.world.randomness import MILLION
from quorker_sim.world.text import fill, lane
from quorker_sim.world.units import MS, SECOND
from quorker_sim.world.violation import Violation
from quorker_transport.member.config import NodeConfig

POLL_SECONDS: Final = 0.1
START_POLL_SECONDS: Final = 0.01
GOLDEN: Final = 0.618034
"""Its multiples spread evenly. They choose how long ago the leases were renewed at time zero, and
so also when the next heartbeat is due. With seed 0, as on real processes, they are new. They also
choose how long the operator needs to reach the leader."""
OPERATOR_LAG_SECONDS: Final = 0.1  # at most
SPACE_SCALE: Final = 128
"""A deployment allocates this many times less space in advance, because its files are in memory. A
log file still holds about a thousand entries, and the next one only begins earlier."""
DECLARING_MS: Final = 50  # Workers store their schedules this long before time zero.
SETTLE_SECONDS: Final = 0.25  # for the members to learn the last commit, and to measure each other


def in_words_of_file(call: CallRecord) -> None:
    """Rename a call of a deployment."""
    call.kind = CALL_WORDS.get(call.kind, call.kind)


def _arguments_in(packed: bytes) -> dict[str, object]:
    args, kwargs = call_values({"args": packed, "args_size": len(packed)})
    return {"args": args, "kwargs": kwargs}


class DeploymentRun(PhasedRun):
    """Runs a case that has `deployment`. `on_answer` is called when its story ends."""

    def __init__(self, case: Case[Deployment], trace: Trace) -> None:
        super().__init__(case, trace)
        self._case = case
        self._knobs = case.subject.deployment
        self._set_clocks(before_ms=HOUR_MS)
        self.on_answer: Callable[[], None] = lambda: None
        self.world.hidden_ns = math.inf
        self._rewind: Callable[[], None] = lambda: None
        self._lines = trio.CancelScope()  # of the faults and calls of the file

    def settings_of(self, case: Case[OnStack]) -> RunSettings:
        usual = NodeConfig(data_dir=Path())
        names = ("segment_bytes", "reserve_bytes", "low_bytes")
        file_sizes = {name: getattr(usual, name) // SPACE_SCALE for name in names}
        subject = case.of(Deployment).subject
        return RunSettings(file_sizes=file_sizes, keeps_going=subject.keep_going, without=subject.without)

    def run(self) -> None:
        if self._knobs.app:
            guarded = GuardedApp(self._knobs, self.world)
            guarded.run(partial(self._run_with, caller=guarded.call))
        else:
            self._run_with({"": built_in_app()}, directly)

    def _run_with(self, apps: Mapping[str, App], caller: Caller) -> None:
        self._declarations = Declarations(apps, self._case, caller)
        if story := self.world.trace.story:
            facts_of(story).is_deployment = True
            if self._knobs.app:
                facts_of(story).arguments_in = _arguments_in
            facts_of(story).about_app = [*self._about_app()] if self._knobs.app else []
        clock = self.stack.computers[member_id(1)].clock
        with without_sentry(), removed(self._knobs.without, clock), simulated_watchdog_clock():
            super().run()
        if self._clients.refusal:
            raise self._clients.refusal
        if self.world.violation is None:
            self._rewind()
        if self.world.trace.story:
            facts_of(self.world.trace.story).about_app += unused(rules_of(self._case), self._clients.starts)
            for call in self.world.trace.story.calls:
                in_words_of_file(call)

    def _about_app(self) -> Iterator[str]:
        clock = wall_words(self._knobs.clock_wt, "%Y-%m-%d %H:%M:%S")
        yield f"Its jobs have the declarations of {self._knobs.app}, and no task runs. Time zero is {clock} UTC."
        yield from self._declarations.skipped()
        if rules := [rule_words(Rule.of(each)) for each in self._knobs.rules]:
            yield f"It begins with {listed(rules)}."

    @contextmanager
    def _workload(self) -> Generator[None]:
        self.stack.workload = self._clients = ScenarioWorkload(self.stack, self._declarations)
        with checked_sessions(self.stack):
            yield

    async def _phases(self) -> None:
        case = self.world.case
        faults = [PlannedFault(self.stack, fault, self._on_new_cluster) for fault in case.plan]
        self._watch_time()
        await self._start()
        self._before_jump(UnplannedEvents(self.stack, faults, self._clients.crashed).check)
        if {*self._knobs.without} & {"pre-vote", "check-quorum"}:
            self._before_jump(Leadership(self.stack).check)
        self._before_jump(Premises(self.stack).check)
        async with trio.open_nursery() as lines:
            self._lines = lines.cancel_scope
            for position, each in enumerate(faults):
                lines.start_soon(each.perform, each.fault.for_ns, position)
            await self._ask_all()
            self._answer(await self._ending())
        computers = self.stack.computers
        if lost := [lane(name) for name in self.stack.members if computers[name].cannot_rejoin]:
            because = fill("{} has lost its data, and too few members are left for it to rejoin", lost[0])
            self.world.leave_unchecked(RECOVERY, because)
            self._check_disks()
        elif not self.world.lessons.have_lost_the_model:
            await self._recover("the final checks end all faults")

    def _check_disks(self) -> None:
        """Without a recovery, only the disks can show that nothing was lost."""
        stack = self.stack
        surviving = surviving_index(stack)
        if any(each.has_lost_only_disk for each in stack.computers.values()):
            self.world.leave_unchecked(DURABILITY, "the only voting member has lost its data")
        elif surviving < stack.log.commit_index and not self.world.lessons.have_lost_the_model:
            problem = f"no member's disk has the committed entry {surviving + 1}"
            raise Violation(LOST, problem, entry=surviving + 1)

    def _on_new_cluster(self, member: ProcessId) -> None:
        """End the story, because the oracles cannot follow a second cluster."""
        self._answer(fill("{} begins a new, empty cluster, so the simulation stops", lane(member)))

    def _verdict(self, ending: Ending) -> str:
        try:
            return ending.verdict()
        except Violation as stuck:
            if not self.world.lessons.explain(stuck, self.world.run_ns()):
                raise
            return fill("the work cannot go on after that breach: {}", stuck.detail)

    async def _ending(self) -> str:
        """Wait for the end of the story, and return its words."""
        world = self.world
        if self._knobs.until_ms:
            await trio.sleep_until((world.origin_ns + self._knobs.until_ms * MS) / SECOND)
            return "the story ends, as `until` says"
        await trio.sleep_until((world.origin_ns + planned_ns(self._case)) / SECOND + POLL_SECONDS)
        ending = Ending(self.stack, self._clients, self._operator)
        while not (words := self._verdict(ending)):  # noqa: ASYNC110  # It has no event.
            await trio.sleep(POLL_SECONDS)
        return words

    # ------------------------------------------------------------------ before time zero

    def _set_clocks(self, before_ms: int, now_ms: int = 0) -> None:
        """Let all wall clocks show a time before the `clock` of the file, if it has one."""
        for computer in self.stack.computers.values() if self._knobs.clock_wt else ():
            computer.clock.epoch_ms = self._knobs.clock_wt - before_ms - now_ms

    async def _start(self) -> None:
        """Elect the leader, and connect the clients in the order of their numbers. The latencies
        begin only then, so that even a cluster with too slow links begins healthy."""
        world = self.world
        stack = self.stack
        case = self._case
        leader = member_id(self._knobs.leader)
        stack.start(*stack.members)
        await self._until(self._are_connected)
        if not stack.nodes[leader].is_leader:
            stack.nodes[leader].replica.campaign()
            stack.nodes[leader].wake()
        await self._until(lambda: stack.log.store.level == stack.knobs.supports)
        for number, name in enumerate(stack.processes_of_clients, 1):
            if stack.exists(name):
                stack.start(name)
                await self._until(partial(self._is_ready, number, leader))
        await self._set_rules()
        share = case.seed % MILLION * GOLDEN % 1
        self._operator.lag_seconds = share * OPERATOR_LAG_SECONDS
        await trio.sleep(SETTLE_SECONDS + share * stack.knobs.ttl_ms / 1000 / RENEWALS)
        await trio.sleep_until(math.ceil(world.now_ns() / MS) * MS / SECOND)
        if self._knobs.clock_wt:
            now_ms = world.now_ns() // MS
            self._set_clocks(DECLARING_MS, now_ms)
            self._clients.clocks_are_set.set()
            await trio.sleep_until((now_ms + DECLARING_MS) * MS / SECOND)
        world.delays = {link: (seconds, 0) for link, seconds in usual_delays(case).items()}
        world.origin_ns = world.hidden_ns = world.now_ns()
        self._operator.start()
        if (story := world.trace.story) is not None:
            story.start_events = len(story.events)
            story.client_lane = stack.processes_of_clients[-1]
        world.tell(RUN, EventKind.PHASE, fill("the cluster is healthy, and {} leads", lane(leader)))

    async def _set_rules(self) -> None:
        client = self._clients.clients[len(self.stack.processes_of_clients)]
        for rule in map(Rule.of, self._knobs.rules):
            client.set_rule(rule)
            await self._until(lambda: not client.open_calls)

    async def _until(self, is_true: Callable[[], bool]) -> None:
        while not is_true():
            if self.world.now_ns() > self.world.case.calm_ns:
                raise Violation("liveness", "the cluster does not start", who=self.stack.members)
            await trio.sleep(START_POLL_SECONDS)

    def _are_connected(self) -> bool:
        nodes = self.stack.nodes
        members = self.stack.members
        others = {name: {each.number for each in members if each != name} for name in members}
        return all(name in nodes and others[name] <= {*nodes[name].driver.connected} for name in members)

    def _is_ready(self, number: int, leader: str) -> bool:
        """Return whether a client is connected to the leader, and a worker has its slots."""
        client = self._clients.clients.get(number)
        holder = self.stack.leases.holders.get(number)
        if client is None or holder is None or not client.is_running or client.open_calls:
            return False
        session = self.stack.log.store.sessions.get(holder.session_id)
        process = holder.process
        is_placed = process.name.is_member or [each.other.process.name for each in process.sockets] == [
            leader
        ]
        return is_placed and (not client.takes_jobs or (session is not None and session.slots > 0))

    # ------------------------------------------------------------------ after the answer

    def _answer(self, words: str) -> None:
        """End the story, unless it has ended, and prepare the final checks."""
        if self.world.is_calm:
            return
        world = self.world
        stack = self.stack
        story = self.world.trace.story
        self._clients.skip_waiting_calls()
        world.tell(RUN, EventKind.PHASE, words)
        if story is not None:
            facts_of(story).surviving_index = surviving_index(stack)
        of_tasks = ((at, fault) for at, fault in enumerate(world.case.plan) if fault.kind in OF_TASKS)
        world.begun -= {at for at, fault in of_tasks if fault not in self._clients.felt}
        self.on_answer()
        self._lines.cancel()
        ended_ns = world.run_ns()
        sometimes = Counter(world.sometimes)
        committed = stack.committed
        rewind_story = story.bookmark() if story else lambda: None

        def rewind() -> None:
            world.ended_ns = ended_ns
            world.sometimes = sometimes
            stack.committed = committed
            rewind_story()

        self._rewind = rewind
        world.is_calm = True
        self._clients.story_has_ended.set()
        for number, client in self._clients.clients.items():
            # The recovery would wait for open calls. The client restarts as a worker, since there
            # may be no other.
            if client.open_calls or client.in_hand or not client.takes_jobs:
                world.struck.add(name := stack.processes_of_clients[number - 1])
                stack.processes[name].restart_seconds = 0
                stack.kill(name)

    async def _recover(self, text: str) -> None:
        self.world.delays = {}
        await super()._recover(text)

    def _recovery_ns(self) -> int:
        return self.world.case.calm_ns + 2 * self.stack.knobs.ttl_ms * MS
