"""Looks for a serial order that explains a disturbed trial.

Two calls may end as they do in either order. A call that is refused with a status 4xx, and has no
effect, is a clean loser. An interrupted call must be done, or else fail and have no effect.

A comparison with few repetitions is strict, because it has seen few values vary. So further serial
trials run only while a trial is unexplained.
"""

from collections.abc import Callable, Collection, Iterator, Sequence
from dataclasses import dataclass, field
from itertools import permutations
from typing import Final, NamedTuple, TypeAlias

from quorker_sim.races.accept import accepting
from quorker_sim.races.background import Script
from quorker_sim.races.comparison import Change, Changes, Differences, differences, row_of, varying_places
from quorker_sim.races.plan import Disturbance, Plan
from quorker_sim.races.serial import LATER_NS, SerialRuns
from quorker_sim.races.statements import SqlStep
from quorker_sim.races.tally import Tally
from quorker_sim.races.timetable import Timetable
from quorker_sim.races.trials import MadeCall, Trial, Trials
from quorker_sim.simulation.saved_races import Topic

Hosts: TypeAlias = tuple[str, ...]
Variants: TypeAlias = dict[tuple[Topic, Hosts], list[Trial]]
VARIANT_REPETITIONS: Final = 2


class RaceVerdict(NamedTuple):
    order: Topic  # the nearest
    differences: Differences  # without those that are accepted
    losers: list[MadeCall]


class _Match(NamedTuple):
    """Assigns the calls of a trial to those of a serial order."""

    order: Topic
    repetitions: Sequence[Trial]
    winners: Sequence[MadeCall]
    losers: list[MadeCall]


@dataclass(slots=True)
class SerialOracle:
    """Judges the trials of one topic."""

    topic: Topic
    plan: Plan
    trials: Trials
    serial: SerialRuns
    tally: Tally
    disturbances: Sequence[Disturbance]
    hold_ns: int
    refusals: Collection[int]  # the statuses of a clean loser
    _slow: dict[Topic, list[Trial]] = field(default_factory=dict[Topic, list[Trial]])
    _variants: Variants = field(default_factory=Variants)

    def judge(self, trial: Trial, repetitions: int = 2) -> Script[RaceVerdict]:
        match, found = self._nearest(trial)
        for more in self._further_trials(trial, match.order, repetitions):
            if not found:
                break
            count = self.tally.trials
            yield from more
            if self.tally.trials > count:
                match, found = self._nearest(trial)
        if self.plan.accept:
            for place in self._differences(trial, match, lambda _: False):
                self.tally.accepted.update(accepting(self.plan.accept, self.topic, place))
        self.tally.varying |= varying_places([_outcome(each, each.calls) for each in match.repetitions])
        return RaceVerdict(match.order, found, match.losers)

    # ------------------------------------------------------------------ further serial trials

    def _further_trials(self, trial: Trial, nearest: Topic, repetitions: int) -> Iterator[Script[None]]:
        orders = [*dict.fromkeys([nearest, *(match.order for match in self._matches(trial))])]
        yield from (self.serial.repeat(order, 2) for order in orders)
        if len(self.topic) > 1:
            yield from (self._run_slowly(order) for order in orders if order and order not in self._slow)
            if any(self.serial.has_background(name) for name in self.topic):
                yield from (self._run_variant(order, ()) for order in orders if len(order) > 1)
        elif trial.restarted and trial.struck is not _last_commit(trial):
            yield from (self._run_variant(order, trial.restarted) for order in orders)
        yield self.serial.repeat(self._nearest(trial)[0].order, repetitions)

    def _run_slowly(self, order: Topic) -> Script[None]:
        """Let stored durations vary, because a hold makes them longer."""
        timetable = Timetable(
            self.serial.of[order][-1], {each.spot for each in self.disturbances}, self.hold_ns
        )
        trial = yield from self.trials.serial(order, LATER_NS // 2, delay_ns=timetable.delay_ns)
        self._slow[order] = [] if self.serial.disagreement(self.serial.of[order][0], trial) else [trial]

    def _run_variant(self, order: Topic, restarts: Hosts) -> Script[None]:
        """Allow what happens even without a disturbance: the second call may come before the
        background work of the first, and a program may write rows whenever it starts."""
        trials = self._variants.setdefault((order, restarts), [])
        while (number := len(trials)) < VARIANT_REPETITIONS:
            trial = yield from self.trials.serial(
                order, number * LATER_NS, is_hurried=True, restarts=restarts
            )
            trials.append(trial)

    # ------------------------------------------------------------------ comparing

    def _matches(self, trial: Trial) -> Iterator[_Match]:
        for order, winners, losers in self._assignments(trial.calls):
            yield _Match(order, [*self.serial.of[order], *self._slow.get(order, ())], winners, losers)
            if variants := self._variants.get((order, trial.restarted)):
                yield _Match(order, variants, winners, losers)

    def _assignments(
        self, calls: list[MadeCall]
    ) -> Iterator[tuple[Topic, Sequence[MadeCall], list[MadeCall]]]:
        if len(self.topic) == 1:  # After an interruption, only the rows are compared.
            yield self.topic, [], []
            if calls[-1].answer.has_failed and self.topic[0] not in self.plan.retried:
                yield (), [], []
            return
        for winners in (each for count in (2, 1, 0) for each in permutations(calls, count)):
            losers = [call for call in calls if call not in winners]
            if all(call.answer.has_failed for call in losers):
                yield tuple(call.name for call in winners), winners, losers

    def _nearest(self, trial: Trial) -> tuple[_Match, Differences]:
        compared = (
            (each, self._differences(trial, each, self._is_accepted)) for each in self._matches(trial)
        )
        return min(compared, key=lambda each: len(each[1]))

    def _differences(self, trial: Trial, match: _Match, is_ignored: Callable[[str], bool]) -> Differences:
        found = Differences()
        for call in (call for call in match.losers if call.answer.status not in self.refusals):
            found[str(call.answer)] = f"{call.name} ends with {call.answer}"
        for call, wanted in zip(match.winners, match.repetitions[0].calls, strict=False):
            if call.answer.status != wanted.answer.status:
                found[str(call.answer)] = f"{call.name} ends with {call.answer}, not {wanted.answer}"
            elif self._hides_server_error(call, wanted, match):
                found[f"status {call.last_status}"] = f"{call.name} gets a server error: {call.exchanges[-1]}"
        serial = [_outcome(each, each.calls[: len(match.winners)]) for each in match.repetitions]
        found = {place: words for place, words in found.items() if not is_ignored(place)}
        alone = [[each.changes for each in self.serial.of[name,]] for name in {*self.topic}]
        return found | differences(_outcome(trial, match.winners), serial, is_ignored, alone)

    def _hides_server_error(self, call: MadeCall, wanted: MadeCall, match: _Match) -> bool:
        """An error that shows in the call's result needs no second entry in `accept`."""
        if call.last_status < 500 or call.last_status in (wanted.last_status, *self.refusals):
            return False
        serial = [_results(each.calls) for each in match.repetitions]
        return not differences(
            _results(match.winners), serial, lambda place: not place.startswith(f"{call.name}()")
        )

    def _is_accepted(self, place: str) -> bool:
        return bool(accepting((*self.plan.accept, *self.trials.habits.restless), self.topic, place))


def _last_commit(trial: Trial) -> SqlStep | None:
    return next((step for step in reversed(trial.steps) if step.has_committed), None)


def _outcome(trial: Trial, calls: Sequence[MadeCall]) -> Changes:
    """Return the changes of a trial. What a function has returned counts as one more table."""
    return trial.changes | _results(calls)


def _results(calls: Sequence[MadeCall]) -> dict[str, Change]:
    results: dict[str, Change] = {}
    for call in (call for call in calls if call.answer.value is not None):
        results.setdefault(f"{call.name}()", Change([], [])).added.append(row_of(call.answer.value))
    return results
