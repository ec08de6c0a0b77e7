"""Runs the cluster of the playground, and records what the visitor does.

A session is its setup and a list of actions. The simulator is deterministic, so rewinding runs the
same session again, and a link needs to hold nothing else.
"""

import math
from collections.abc import Callable, Generator, Iterable
from contextlib import ExitStack, contextmanager
from dataclasses import replace
from typing import Final, NamedTuple

from quorker_core.errors import InvalidInput
from quorker_sim.cases.case import Case, by_time
from quorker_sim.cases.devices import DiskKnobs, NetworkKnobs
from quorker_sim.cluster.cases.knobs import JobsKnobs, RaftKnobs
from quorker_sim.cluster.cases.sizes import resized
from quorker_sim.cluster.cases.subjects import JobsOnCore, OnStack
from quorker_sim.cluster.stories.narration.sentences import Narration
from quorker_sim.experiments.playground.controls import SENTENCES, Controls
from quorker_sim.experiments.playground.picture import ends_of, picture_of
from quorker_sim.runner.any_case import build, on_core
from quorker_sim.scenario_files.formats import check_case
from quorker_sim.stories.story import Story
from quorker_sim.stories.trace import Trace
from quorker_sim.verification.mutants.catalogue import mutant_named
from quorker_sim.verification.mutants.mutant import planted
from quorker_sim.world.units import MS, SECOND
from quorker_sim.world.violation import Violation, violation_of

SESSION_MS: Final = 300_000
EVENTS_MAX: Final = 200_000
"""A session ends after this much simulated time or this many events, which all stay in memory."""
ACTIONS_MAX: Final = 1_000
TICKS_PER_ELECTION: Final = 100
RECOVERY_ELECTIONS: Final = 10
NO_STACK_ENGINE: Final = "The browser cannot run the stack engine; for real = true, use `quorker sim run`"


def slow_cluster(seed: int, members: int) -> Case[JobsOnCore]:
    """Return a cluster whose messages, timers and jobs are slow enough to watch. Each member has
    one worker in its process."""
    return Case(
        JobsOnCore(
            voters=members,
            raft=RaftKnobs(election_ms=3_000, heartbeat_ms=1_000),
            jobs=JobsKnobs(
                members,
                members,
                ttl_ms=12_000,
                retransmit_ms=3_000,
                stuck_ms=60_000,
                work_ms=5_000,
                reliable=True,
            ),
        ),
        seed=seed,
        chaos_ns=SESSION_MS * MS,
        calm_ns=600 * SECOND,
        events_max=10_000_000,
        network=NetworkKnobs(latency="constant", median_ns=300 * MS),
        disk=DiskKnobs(latency="constant", median_ns=100 * MS),
    )


class VisitorAction(NamedTuple):
    """Describes what the visitor did at one time. `SENTENCES` lists the verbs."""

    at_ms: int
    verb: str
    member: int = 0
    peer: int = 0


class Playground:
    """Simulates a cluster whose time passes only on request.

    `case` replaces the usual cluster, and `mutant` names a bug to plant. `actions` are performed
    when their time comes. The first violation ends the session. Raises `InvalidInput`.

    If `work_max` is set, `seek` and `drop` stop after about that many events and ticks. The session
    then `is_behind` its `goal_ms`, and takes no action until `catch_up` has reached that time.
    """

    def __init__(
        self,
        seed: int = 1,
        members: int = 3,
        *,
        case: Case | None = None,
        mutant: str = "",
        actions: Iterable[VisitorAction] = (),
    ) -> None:
        case = case or slow_cluster(seed, members)
        check_case(case, "playground")
        if isinstance(case.subject, OnStack):
            raise InvalidInput(NO_STACK_ENGINE)
        self.case = on_core(case)
        self.mutant = mutant
        self.work_max = math.inf
        self.actions = list(actions)
        self.end_ms = min(SESSION_MS, self.case.chaos_ns // MS)
        self.tick_ms = max(1, self.case.subject.election_timeout_ms // TICKS_PER_ELECTION)
        self._start()

    def _start(self) -> None:
        self.now_ms = self.goal_ms = self._performed = 0
        self.story = Story()
        self.violation: Violation | None = None
        with self._running():
            self.cluster = build(self.case, Trace(self.story))
            self.controls = Controls(self.cluster)
            self.narration = Narration(self.case, self.story, self.controls.instants)
            self.cluster.start()
            self._perform_due()

    @property
    def is_over(self) -> bool:
        return self.violation is not None or self.now_ms >= self.end_ms or len(self.story.events) > EVENTS_MAX

    # ------------------------------------------------------------------ time

    def advance(self, ms: int, until: Callable[[], object] = lambda: False) -> None:
        """Let `ms` pass, or stop earlier at the first tick after which `until` is true."""
        end_ms = min(self.now_ms + ms, self.end_ms)
        with self._running():
            while self.now_ms < end_ms and not self.is_over:
                next_action = [action.at_ms for action in self.actions[self._performed :][:1]]
                self.now_ms = min(
                    end_ms, self.now_ms + self.tick_ms - self.now_ms % self.tick_ms, *next_action
                )
                self._run_to(self.now_ms * MS)
                self._perform_due()
                if not self.now_ms % self.tick_ms and until():
                    return

    def seek(self, at_ms: int) -> None:
        """Go to an earlier or later time. Later actions are kept until the visitor acts again."""
        if at_ms < self.now_ms:
            self._start()
        self.goal_ms = min(at_ms, self.end_ms)
        self.catch_up()

    @property
    def is_behind(self) -> bool:
        return self.now_ms < self.goal_ms and not self.is_over

    def catch_up(self) -> None:
        """Let time pass toward `goal_ms`."""
        limit = self._work() + self.work_max
        self.advance(self.goal_ms - self.now_ms, lambda: self._work() >= limit)

    def _work(self) -> int:
        return len(self.story.events) + self.now_ms // self.tick_ms

    def _run_to(self, at_ns: int) -> None:
        self.cluster.phase("chaos", at_ns - self.cluster.world.kernel.now)
        self.narration.follow()

    @contextmanager
    def _running(self) -> Generator[None]:
        """Plant the bug in this block, and make an error of the cluster the session's violation."""
        with resized(self.case.subject.sizes), ExitStack() as stack:
            if self.mutant:
                stack.enter_context(planted(mutant_named(self.mutant, "playground")))
            try:
                yield
            except Exception as error:  # noqa: BLE001  # reported as a violation
                self.violation = violation_of(error)
                self.narration.follow()
                self.narration.end_with(self.violation)

    # ------------------------------------------------------------------ actions

    def can(self, verb: str, member: int = 0, peer: int = 0) -> bool:
        """Return whether this action would have an effect now."""
        has_room = not self.is_over and not self.is_behind and self._performed < ACTIONS_MAX
        return has_room and bool(self.controls.effects(verb, member, peer))

    def act(self, verb: str, member: int = 0, peer: int = 0) -> None:
        """Perform an action now, if it is possible. It replaces the actions that were rewound."""
        if self.can(verb, member, peer):
            self.actions[self._performed :] = [VisitorAction(self.now_ms, verb, member, peer)]
            with self._running():
                self._perform_due()

    def enqueue(self, member: int) -> None:
        self.act("enqueue", member)

    def drop(self, number: int) -> int:
        """Lose the message in flight whose event has this number. Return the time from which the
        session differs.

        The network decides the fate of a message when it is sent. So the whole run is repeated,
        with the link cut at that instant. Other messages of that instant on the link are lost too.
        """
        sent = self.narration.in_flight[number]
        drop = VisitorAction(max(0, sent.at_ns // MS - 1), "drop", *ends_of(sent))
        self.repeat_with(sorted([*self.actions[: self._performed], drop], key=lambda action: action.at_ms))
        return drop.at_ms

    def repeat_with(self, actions: list[VisitorAction]) -> None:
        """Run the session again up to now, with other actions."""
        now_ms = self.now_ms
        self.actions = actions
        self._start()
        self.seek(now_ms)

    def can_drop(self, number: int) -> bool:
        sent = self.narration.in_flight.get(number)
        return sent is not None and "lost" not in sent.details and self.can("drop", *ends_of(sent))

    def _perform_due(self) -> None:
        while self._performed < len(self.actions) and self.actions[self._performed].at_ms <= self.now_ms:
            _, verb, member, peer = self.actions[self._performed]
            self._performed += 1
            if effects := self.controls.effects(verb, member, peer):
                self.narration.tell(SENTENCES[verb].format(member=member, peer=peer), "action")
                for effect in effects:
                    effect.function(*effect.arguments)
                self._run_to(self.controls.instants[-1])

    # ------------------------------------------------------------------ results

    def view(self) -> dict[str, object]:
        """Return what the page draws, as JSON data."""
        return picture_of(self.cluster, self.narration, self.can)

    def case_so_far(self) -> Case:
        """Return a case that repeats the session so far, and then checks the recovery."""
        end_ns = (self.now_ms + 1) * MS
        case = self.controls.case
        ops = by_time(op for op in case.subject.ops if op.at_ns < end_ns)
        plan = by_time(self.controls.plan_until(end_ns))
        return replace(
            case, subject=replace(case.subject, ops=ops), chaos_ns=end_ns + self._backlog_ms() * MS, plan=plan
        )

    def _backlog_ms(self) -> int:
        """Return enough time for a healed cluster to start all unfinished jobs. The simulator skips
        the work of a job that starts after `chaos`."""
        jobs = self.case.subject.jobs if isinstance(self.case.subject, JobsOnCore) else None
        unfinished = sum(row.state != "Succeeded" for row in self.narration.board.rows)
        if jobs is None or not jobs.reliable or not unfinished:
            return 0
        recovery_ms = RECOVERY_ELECTIONS * self.case.subject.election_timeout_ms + jobs.ttl_ms
        return recovery_ms + unfinished * jobs.work_ms
