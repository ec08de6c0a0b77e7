"""Chooses the disturbances of each topic, and runs their trials in one start of the programs."""

from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from itertools import permutations
from typing import Final, NamedTuple

from quorker_sim.cases.faults import FaultKind, Step
from quorker_sim.programs.programs import ProgramRun
from quorker_sim.races.background import Script
from quorker_sim.races.early_answers import early_answer_of
from quorker_sim.races.excerpt import finding_of
from quorker_sim.races.footprints import Footprint, joined
from quorker_sim.races.oracle import SerialOracle
from quorker_sim.races.plan import Disturbance, Plan, title_of
from quorker_sim.races.serial import SerialRuns
from quorker_sim.races.statements import SqlStep, numbered, with_other_rows, without_long_loops
from quorker_sim.races.tally import Alone, Tally
from quorker_sim.races.trials import Habits, Trial, Trials
from quorker_sim.simulation.saved_races import Topic
from quorker_sim.world.units import MS

HOLD_MARGIN_NS: Final = 30 * MS
SHORT_TOPIC: Final = 10  # So many disturbances of a topic are tried even if the time is over.
# A program that chooses at random must not get a report by chance.
CONFIRMING_TRIALS = 2
CONFIRMING_REPETITIONS = 5
IN_MEMORY: Final = (
    "if the cause is a lock in memory or a server with one thread, "
    "they can still race between processes, so send the calls to two hosts"
)
IN_REDIS: Final = ". If it is a lock in Redis, test that with a Workload, because Races holds only SQL"


class Suspect(NamedTuple):
    topic: Topic
    disturbance: Disturbance
    places: frozenset[str]


class Explorer:
    """Adds to `tally` what it tries. Its scripts raise `InvalidInput`."""

    def __init__(self, run: ProgramRun, plan: Plan, tally: Tally, habits: Habits) -> None:
        self.run = run
        self._plan = plan
        self._tally = tally
        self._trials = Trials(run, plan, tally, habits)
        self._serial = SerialRuns(self._trials, plan, tally)
        self._has_redis = not all(each.has_transactions for each in run.stack.installation.services.values())

    def prepare(self, names: Iterable[str], on_new: Callable[[Alone], None] = lambda _: None) -> Script[None]:
        """Run the setup, and each of these calls alone."""
        yield from self._trials.prepare()
        self._doubt_setup()
        for name in dict.fromkeys(names):
            yield from self._serial.survey(name)
            self._doubt_call(name)
            if name not in self._tally.alone:
                trial = self._serial.alone(name)
                self._tally.alone[name] = Alone(
                    name, [*map(str, trial.calls[0].exchanges)], sorted(trial.changes)
                )
                on_new(self._tally.alone[name])

    def explore(self, topic: Topic, suspects: list[Suspect], is_over: Callable[[], bool]) -> Script[None]:
        """Try the disturbances of a topic. Add each suspect at once, so that no error loses it."""
        oracle = yield from self._oracle_of(topic)
        trials = list[Trial]()
        for number, disturbance in enumerate(oracle.disturbances):
            if number >= SHORT_TOPIC and is_over():
                self._tally.unfinished.append(topic)
                break
            trial = yield from self._disturbed(disturbance, oracle.hold_ns)
            if trial.struck is None:
                continue
            trials.append(trial)
            verdict = yield from oracle.judge(trial)
            if verdict.differences:
                suspects.append(Suspect(topic, disturbance, frozenset(verdict.differences)))
                continue
            for loser in verdict.losers:
                yield from self._serial.checked((loser.name,))  # A throttle refuses a single call too.
                self._tally.losers[f"{loser.name} with {loser.answer}"] += 1
        if len(topic) > 1 and trials:
            self._doubt_overlap(topic, trials)
        (self._tally.tried if oracle.disturbances else self._tally.skipped).append(topic)
        if any(each.topic == topic for each in suspects):
            self._tally.suspected += 1

    def confirm(self, suspect: Suspect) -> Script[None]:
        """Add a finding if the suspect's trial is unexplained each time. This needs a story."""
        topic, disturbance, _ = suspect
        story = self.run.world.trace.story
        assert story is not None
        oracle = yield from self._oracle_of(topic)
        if len(topic) > 1:  # The first overlap opens a second connection, so its timing is unusual.
            yield from self._disturbed(disturbance, oracle.hold_ns)
        for number in range(1, CONFIRMING_TRIALS + 1):
            trial = yield from self._disturbed(disturbance, oracle.hold_ns)
            end = len(story.events)
            verdict = yield from oracle.judge(trial, CONFIRMING_REPETITIONS)
            if trial.struck is None or not verdict.differences:
                return
            if number == CONFIRMING_TRIALS:
                background = self._serial.background_of(topic)
                self._tally.findings.append(
                    finding_of(topic, disturbance, trial, verdict, story.events[:end], background)
                )

    def _disturbed(self, disturbance: Disturbance, hold_ns: int) -> Script[Trial]:
        trial = yield from self._trials.disturbed(disturbance, hold_ns)
        if trial.struck is None:
            yield from self._serial.checked(disturbance.calls[:1])
            trial = yield from self._trials.disturbed(disturbance, hold_ns)
        if trial.struck is None:
            name = disturbance.calls[0]
            self._lack(
                f"{name} alone: varying statements",
                f"{name} does not always run the same statements, so some of its steps were not tried: "
                "turn off its caches and random choices",
            )
        else:
            self._tally.struck[str(disturbance.kind)] += 1
        if trial.restarted and len(trial.calls) > len(disturbance.calls):
            yield from self._serial.checked(disturbance.calls)  # The retry may have lost its login.
        return trial

    # ------------------------------------------------------------------ the disturbances

    def _oracle_of(self, topic: Topic) -> Script[SerialOracle]:
        orders = [*dict.fromkeys(permutations(topic))]
        disturbances = list[Disturbance]()
        if len(topic) == 1:
            disturbances += self._interruptions(topic[0])
        elif self._footprint(topic[0]).conflicts_with(self._footprint(topic[1])):
            for order in orders:
                yield from self._serial.repeat(order, 1)
            for order in orders:
                disturbances += self._holds(*order)
            if len(orders) == 1 and self._serial.has_background(topic[0]):
                # A call also races with its own job, and the job of a second call may repair that.
                commits = [each for each in disturbances if each.spot.step is Step.BEFORE_COMMIT]
                disturbances += [each._replace(calls=topic[:1]) for each in commits]
        calls = (call for order in orders for trial in self._serial.of[order] for call in trial.calls)
        hold_ns = HOLD_MARGIN_NS + 2 * max((call.ended_ns - call.began_ns for call in calls), default=0)
        hold_ns += max(self._trials.habits.tail_ns[name] for name in topic)
        refusals = {*range(400, 500), *self.run.stack.errors.expected_statuses}
        shared = self._plan, self._trials, self._serial, self._tally
        return SerialOracle(topic, *shared, disturbances, hold_ns, refusals)

    def _footprint(self, name: str) -> Footprint:
        return joined(step.footprint for trial in self._serial.of[name,] for step in trial.steps)

    def _holds(self, held: str, other: str) -> list[Disturbance]:
        """Return a hold before each statement or commit that conflicts with the other call."""
        alone = self._serial.alone(held)
        as_second = (step.footprint for step in self._steps_of_second(held, other))
        footprint = joined([self._footprint(other), *as_second])
        steps = [
            (step, nth)
            for step, nth in numbered(alone.steps)
            if alone.calls[0].covers(step)
            and not step.has_committed
            and step.footprint.conflicts_with(footprint)
        ]
        # In a loop, the few reads whose rows the other call changes must not be left out.
        changed = with_other_rows(alone.steps, self._steps_of_second(other, held))
        kept = without_long_loops([step for step, _ in steps])
        kept |= without_long_loops([step for step, _ in steps if step in changed])
        self._tally.loops.update(step.line for step, _ in steps if step not in kept)
        if len(steps) > 1 and held != other and not self._needs_first_hold(steps[0][0], other):
            del steps[0]
        return [
            Disturbance((held, other), FaultKind.HOLD, step.spot, nth) for step, nth in steps if step in kept
        ]

    def _steps_of_second(self, first: str, second: str) -> list[SqlStep]:
        both = self._serial.of[first, second][0]
        return [step for step in both.steps if step.at_ns >= both.calls[1].began_ns]

    def _needs_first_hold(self, first: SqlStep, other: str) -> bool:
        """A hold before the first conflict gives a serial order, unless the call has read Redis or
        taken a snapshot. A hold before the other call's COMMIT tries an old snapshot too, but a
        write in autocommit mode has no COMMIT."""
        steps = Counter(step.spot.step for step in self._serial.alone(other).steps if step.footprint.written)
        has_autocommit = steps[Step.AFTER_COMMIT] > steps[Step.BEFORE_COMMIT]
        return self._has_redis or (first.began_ns < first.at_ns and has_autocommit)

    def _interruptions(self, name: str) -> Iterator[Disturbance]:
        for step, nth in numbered(self._serial.alone(name).steps):
            if not step.has_committed or step.spot.host in self.run.timeline.steps.spared:
                continue
            yield Disturbance((name,), FaultKind.CONNECTION_RESET, step.spot, nth)
            if self._trials.habits.survives_restarts:
                yield Disturbance((name,), FaultKind.CRASH, step.spot, nth)

    # ------------------------------------------------------------------ what a pass does not show

    def _lack(self, place: str, text: str, topic: Topic = ()) -> None:
        self._tally.lack(self._plan.accept, place, text, topic)

    def _doubt_setup(self) -> None:
        if incident := self.run.stack.errors.incidents.first():
            self._tally.missing["setup"] = incident.text
        for place in self._trials.habits.restless:
            self._lack(place, f"{place} changes without any call, so it is not compared: turn that work off")

    def _doubt_call(self, name: str) -> None:
        alone = self._serial.alone(name)
        [call] = alone.calls
        self._tally.servers.update(
            step.spot.host for trial in self._serial.of[name,] for step in trial.steps[:1]
        )
        if self._serial.has_background(name):
            self._tally.with_background.add(name)
        if any(each.status >= 400 for each in call.exchanges):
            self._tally.with_error_status.add(name)
        if call.last_status >= 400:
            self._tally.idle.add(name)
            self._lack(
                f"{name} alone: status {call.last_status}",
                f"even when {name} runs alone, its last request fails ({call.exchanges[-1]}): "
                "check its login and its data",
            )
        elif not alone.changes and call.answer.value is None:
            self._tally.idle.add(name)
            self._lack(
                f"{name} alone: no change",
                f"{name} ends with {call.answer}, but changes no row: check its login and its data. If it only "
                "reads, call `raise_for_status()` and return what should be compared, such as `response.json()`",
            )
        self._doubt_errors(alone)
        if finding := early_answer_of(alone, self.run.stack.installation.workers_on):
            self._tally.early_answers[name] = finding

    def _doubt_errors(self, alone: Trial) -> None:
        """Serial runs define what is correct, so they must be free of errors."""
        [call] = alone.calls
        judge = self.run.stack.errors
        errors = [f"has the error {each}" for each in alone.errors if each in judge.undeclared]
        statuses = {each.status for each in call.exchanges[:-1]} - judge.expected_statuses
        errors += [f"answers with status {each}" for each in sorted(statuses) if each >= 500]
        for error in errors:
            self._tally.missing[f"{call.name} {error}"] = (
                f"even when {call.name} runs alone, a program {error}: correct that first. "
                "If it does that on purpose, name it in `expected_errors`"
            )

    def _doubt_overlap(self, topic: Topic, trials: Iterable[Trial]) -> None:
        for trial in (each for each in trials if len(each.calls) > 1):
            held = self._footprint(trial.calls[0].name)
            other = trial.calls[1]
            meanwhile = (step for step in trial.steps if other.began_ns < step.at_ns < trial.released_ns)
            if any(step.footprint.conflicts_with(held) for step in meanwhile):
                return
        cause = (IN_MEMORY + IN_REDIS) if self._has_redis else IN_MEMORY
        self._lack("no overlap", f"the statements of {title_of(topic)} never overlapped: {cause}", topic)

    def finish(self) -> None:
        evidence = self.run.timeline.cluster.evidence
        self._tally.warnings |= evidence.suspicions
        self._tally.missing |= evidence.gaps
        self._tally.missing |= {text: text for text in evidence.proofs.unmet()}
        self._tally.skipped_handlers |= evidence.skipped_handlers
        for place, text in (*self._trials.state.unrestored(), *self._trials.late_jobs()):
            self._lack(place, text)
