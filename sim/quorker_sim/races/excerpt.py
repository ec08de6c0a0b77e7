"""Cuts the story of a trial down to the statements that a reader needs."""

from collections.abc import Collection, Iterator, Sequence
from typing import Final

from quorker_sim.cases.faults import FaultKind, Step
from quorker_sim.harness.summary import harmless
from quorker_sim.races.footprints import joined
from quorker_sim.races.oracle import RaceVerdict
from quorker_sim.races.plan import Disturbance, Origin
from quorker_sim.races.serial import order_words
from quorker_sim.races.statements import SqlStep
from quorker_sim.races.tally import Finding, ReportLine
from quorker_sim.races.trials import Trial
from quorker_sim.simulation.saved_races import Topic
from quorker_sim.stories.events import StoryEvent, Trait
from quorker_sim.world.text import Tag, Text, rewritten

STEPS_MAX: Final = 14
INSERT_END_CHARS: Final = 60
BACKGROUND: Final = "background"


def finding_of(
    topic: Topic,
    disturbance: Disturbance,
    trial: Trial,
    verdict: RaceVerdict,
    events: Sequence[StoryEvent],
    background: Collection[Origin],
) -> Finding:
    struck = trial.struck
    names = _names_of(trial)
    assert struck is not None
    owners = dict(_owners(trial, names, background))
    texts = _texts(trial, events)
    relevant = _relevant(trial, owners, texts, is_pair=len(topic) > 1)
    shown = _most_telling(relevant, struck, verdict, texts)
    rows = [(event.number, 0, _line(owners, step, event)) for step in shown for event in texts[step]]
    act, how = _disturbance_words(disturbance.kind, struck, names)
    rows.append((struck.event, 1, ReportLine(owners[struck], act, is_fault=True)))
    story = [line for _, _, line in sorted(rows)]
    if omitted := len(relevant) - len(shown):
        story.append(ReportLine("", f"({omitted} more not shown)"))
    answers = [f"{name}: {call.answer}" for name, call in zip(names, trial.calls, strict=True)]
    nearest = order_words(verdict.order)
    cause = (struck.origin, *dict.fromkeys(step.origin for step in texts if _has_failed(texts[step])))
    return Finding(topic, cause, how, answers, nearest, verdict.differences, trial.errors, story)


def _line(owners: dict[SqlStep, str], step: SqlStep, event: StoryEvent) -> ReportLine:
    """An UPDATE keeps its length, because any of its values may be the stale one."""
    callers = {each.session: who for each, who in owners.items() if each.event < event.number}

    def shown(part: Text) -> str | None:
        if part.tag is Tag.CONNECTION:
            return callers.get((event.lane, str(part.value)))
        is_long_insert = part.upper().startswith("INSERT") and len(part) > 2 * INSERT_END_CHARS
        return f"{part[:INSERT_END_CHARS]}…{part[-INSERT_END_CHARS:]}" if is_long_insert else None

    return ReportLine(owners[step], str(rewritten(event.words, shown)), harmless(step.line))


def _names_of(trial: Trial) -> list[str]:
    names = [call.name for call in trial.calls]
    return (
        names if len({*names}) == len(names) else [f"{name} {number}" for number, name in enumerate(names, 1)]
    )


def _disturbance_words(kind: FaultKind, struck: SqlStep, names: Sequence[str]) -> tuple[str, str]:
    """Return the words for the story, and those for the heading."""
    if kind is FaultKind.HOLD:
        what = "commit" if struck.spot.step is Step.BEFORE_COMMIT else "statement"
        other = names[1] if len(names) > 1 else "background work"
        return "is held", f"{other} runs while {names[0]} is held before its {what} at {struck.line}"
    act = f"{struck.spot.host} {'crashes after' if kind is FaultKind.CRASH else 'loses the reply to'} the commit"
    return act, f"{act} at {struck.line}"


def _owners(
    trial: Trial, names: Sequence[str], background: Collection[Origin]
) -> Iterator[tuple[SqlStep, str]]:
    """Yield each step with its call. While both calls run, the step's session decides."""
    by_session: dict[tuple[str, str], str] = {}
    for step in trial.steps:
        calls = zip(names, trial.calls, strict=True)
        running = [name for name, call in calls if call.covers(step) and step.origin not in background]
        if len(names) > 1 and trial.calls[1].began_ns < step.at_ns < trial.released_ns:  # The first is held.
            running = [name for name in running if name != names[0]]
        if len(running) < 2:
            by_session[step.session] = running[-1] if running else BACKGROUND
        yield step, by_session.get(step.session, step.session[1])


def _texts(trial: Trial, events: Sequence[StoryEvent]) -> dict[SqlStep, list[StoryEvent]]:
    """Return the events of each statement: its waits, and its result."""
    return {step: [*_events_of(step, events)] for step in trial.steps if not step.has_committed}


def _events_of(step: SqlStep, events: Sequence[StoryEvent]) -> Iterator[StoryEvent]:
    for event in (events[at] for at in range(step.event, len(events))):
        if (event.lane, event.details.get("session")) != step.session:
            continue
        if not event.traits & (Trait.BEGIN | Trait.NOTIFICATION):
            yield event
            if Trait.WAIT not in event.traits:
                return


def _has_failed(events: Sequence[StoryEvent]) -> bool:
    return any(Trait.ERROR in event.traits for event in events)


def _relevant(
    trial: Trial, owners: dict[SqlStep, str], texts: dict[SqlStep, list[StoryEvent]], *, is_pair: bool
) -> list[SqlStep]:
    """Return the statements that conflict with another call, or the writes of a single call."""
    if not is_pair:
        return [step for step in texts if step.footprint.written]
    others = {
        name: joined(step.footprint for step in trial.steps if owners[step] != name)
        for name in {*owners.values()}
    }
    return [
        step for step in texts if step is trial.struck or step.footprint.conflicts_with(others[owners[step]])
    ]


def _most_telling(
    steps: list[SqlStep], struck: SqlStep, verdict: RaceVerdict, texts: dict[SqlStep, list[StoryEvent]]
) -> list[SqlStep]:
    """Prefer errors and waits, then the tables that differ, then writes, then what is near the
    disturbance. A read that repeats an earlier one with the same result comes last."""
    firsts = {(step.session, *(each.text for each in texts[step])): step for step in reversed(steps)}
    news = {*firsts.values()}
    tables = {
        word for place in verdict.differences for word in place.lower().split(".")
    } | struck.footprint.written

    def rank(step: SqlStep) -> tuple[bool, bool, bool, bool, int]:
        is_key = step is struck or len(texts[step]) > 1 or _has_failed(texts[step])
        used, written = step.footprint
        is_early_read = step.event <= struck.event and not written
        return (
            not is_key,
            not (written or step in news),
            tables.isdisjoint(written or used),
            not (written or is_early_read),
            abs(step.event - struck.event),
        )

    return sorted(steps, key=rank)[:STEPS_MAX]
