"""Runs and keeps the serial trials of one start, and stops a search that cannot trust them."""

from collections import defaultdict
from itertools import pairwise
from typing import Final

from quorker_core.errors import InvalidInput
from quorker_sim.races.accept import accepting
from quorker_sim.races.background import Script
from quorker_sim.races.comparison import UNCHANGED, Change
from quorker_sim.races.plan import Origin, Plan
from quorker_sim.races.state import JOBS
from quorker_sim.races.tally import Tally
from quorker_sim.races.trials import ChangedByRestart, FailsAlone, Trial, Trials
from quorker_sim.simulation.saved_races import Topic
from quorker_sim.world.units import MS

LATER_NS: Final = 1_117 * MS  # for each repetition; both the seconds and their fraction change
PROMPT_NS: Final = 10 * MS
REMEDY: Final = (
    "Races restores only PostgreSQL and Redis. Turn off throttles and caches that live in memory or in files, "
    "raise `settle` if background work comes late, or name a table with random rows in `accept`"
)
AFTER_RESTART: Final = (
    "If the restart ends the login of `setup`, give the application a fixed signing key, "
    "and keep its sessions in PostgreSQL or Redis"
)


def order_words(order: Topic) -> str:
    if len(order) > 1:
        return ", then ".join(order)
    return f"{order[0]} alone" if order else "nothing done"


class SerialRuns:
    """Holds the repetitions of each order. Its scripts raise `InvalidInput`."""

    def __init__(self, trials: Trials, plan: Plan, tally: Tally) -> None:
        self.of = defaultdict[Topic, list[Trial]](list, {(): [Trial()]})
        self._trials = trials
        self._plan = plan
        self._tally = tally

    def alone(self, name: str) -> Trial:
        """Return the second repetition of a call, because the first one also fills caches."""
        return self.of[name,][1]

    def has_background(self, name: str) -> bool:
        alone = self.alone(name)
        has_jobs = any(table.startswith(JOBS) for table in alone.changes)
        return has_jobs or any(step.has_committed and not alone.calls[0].covers(step) for step in alone.steps)

    def background_of(self, topic: Topic) -> set[Origin]:
        """Return the steps that come only after the answers, if these calls run alone."""
        steps = [(trial.calls[0], step) for trial in map(self.alone, topic) for step in trial.steps]
        return {step.origin for _, step in steps} - {step.origin for call, step in steps if call.covers(step)}

    def survey(self, name: str) -> Script[None]:
        """Run a call alone. If all its work ends promptly, later trials need not wait long. A
        worker that polls may be prompt by chance."""
        yield from self.repeat((name,), 1)
        self._trials.habits.tail_ns[name] = _tail_ns(self.of[name,][0])
        if _is_prompt(self.of[name,][0]) and not self._trials.habits.idle_steps:
            self._trials.habits.prompt.add(name)
        yield from self.repeat((name,), 2)
        first, second = map(_polls_of, self.of[name,])
        if shared := first & second:  # The call runs the same code as a poll.
            self._trials.habits.shared_steps.update((name, each) for each in shared)
            self.of[name,][1] = yield from self.checked((name,), LATER_NS)

    def repeat(self, order: Topic, count: int) -> Script[None]:
        """Run an order until it has `count` repetitions."""
        while order and (number := len(self.of[order])) < count:
            self.of[order].append((yield from self.checked(order, number * LATER_NS)))

    def checked(self, order: Topic, late_ns: int = 0) -> Script[Trial]:
        """Run an order, and stop unless the programs behave as before."""
        trial = yield from self._trials.serial(order, late_ns)
        if self._problem(order, trial) and self._trials.may_be_damaged:
            yield from self._trials.restart()
            trial = yield from self._trials.serial(order, late_ns)
        if not (problem := self._problem(order, trial)):
            return trial
        if not self.of[order[:1]]:
            raise FailsAlone(problem, order)
        if hosts := ", ".join(self._trials.restarted()):
            raise ChangedByRestart(f"after a restart of {hosts}, {problem}. {AFTER_RESTART}")
        raise InvalidInput(f"{problem}. {REMEDY}")

    def _problem(self, order: Topic, trial: Trial) -> str:
        first = trial.calls[0]
        alone = self.of[order[:1]]
        if not alone and first.answer.has_failed:
            details = "; ".join(filter(None, [f"{first.answer.detail:.250}", *trial.errors]))
            return (
                f"{first.name} fails even alone, with {first.answer}{f' ({details})' if details else ''}: "
                "correct the call, or let `setup` create what it needs"
            )
        words = self.disagreement((self.of[order] or alone or [trial])[0], trial)
        return words and f"the serial runs of {order_words(order)} disagree: {words}"

    def disagreement(self, before: Trial, now: Trial) -> str:
        """Return how two trials differ in their statuses or their numbers of rows, or ""."""
        for old, new in zip(before.calls, now.calls, strict=False):
            if old.answer.status != new.answer.status:
                return f"{old.name} ends first with {old.answer}, and later with {new.answer}"
        if len(before.calls) != len(now.calls):
            return ""
        for table in sorted({*before.changes, *now.changes}):
            first, later = (each.changes.get(table, UNCHANGED) for each in (before, now))
            if _size_words(first) != _size_words(later) and not self._may_differ(table, first, later):
                return f"{table} has first {_size_words(first)}, and later {_size_words(later)}"
        return ""

    def _may_differ(self, table: str, first: Change, later: Change) -> bool:
        entries = (*self._plan.accept, *self._trials.habits.restless)
        of_columns = [
            each for each in entries if each.startswith(f"{table}.") and first.growth == later.growth
        ]
        self._tally.accepted.update(found := accepting(entries, (), table) or of_columns)
        return bool(found)


def _size_words(change: Change) -> str:
    return f"{len(change.added)} new and {len(change.removed)} replaced or deleted rows"


def _polls_of(trial: Trial) -> set[Origin]:
    """Leave out the polls of other processes, such as a worker that the call wakes."""
    first = next((step for step in trial.steps if trial.calls[0].covers(step)), None)
    return {step.origin for step in trial.polls if first is None or step.process == first.process}


def _tail_ns(trial: Trial) -> int:
    [call] = trial.calls
    late = [step.at_ns - call.ended_ns for step in trial.steps if step.has_committed and call.covers(step)]
    return max((PROMPT_NS + 2 * each for each in late if each >= 0), default=0)


def _is_prompt(trial: Trial) -> bool:
    ended_ns = trial.calls[0].ended_ns
    times = [step.at_ns for step in trial.steps if step.has_committed and step.at_ns > ended_ns]
    return all(later - earlier <= PROMPT_NS for earlier, later in pairwise([ended_ns, *times]))
