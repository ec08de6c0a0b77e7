"""Tells the breaches that a file has asked for, by removing a safeguard or breaking a premise."""

from collections.abc import Iterator

from quorker_sim.cases.report import Lesson, RunReport
from quorker_sim.cluster.cases.broken_guarantees import guarantee_of
from quorker_sim.cluster.cases.oracle_names import LOSSES, ORACLES
from quorker_sim.cluster.stories.narration.sentences import Narration, Sentence
from quorker_sim.stories.foreign_text import clause_of
from quorker_sim.stories.story import Story
from quorker_sim.world.phrases import listed
from quorker_sim.world.text import fill


def lesson_sentences(report: RunReport, story: Story) -> Iterator[Sentence]:
    """Yield the moment of each breach, for the timeline."""
    for lesson in report.lessons:
        if lesson.at_ns is not None:
            clause = clause_of(lesson.violation, story.chosen_names())
            yield Sentence(lesson.at_ns, fill("{}.   <- breaks {}", clause, _broken(lesson)), "bad")


def lesson_lines(report: RunReport, story: Story, narration: Narration) -> Iterator[str]:
    """Yield the part of the verdict that precedes the other guarantees."""
    for lesson in report.lessons:
        oracle = lesson.violation.oracle
        when = "" if lesson.at_ns is not None else "In the final checks, which end all faults, "
        yield narration.written(
            fill("As expected, {} is broken, because {}.", _broken(lesson), lesson.because)
        )
        clause = clause_of(lesson.violation, story.chosen_names())
        yield f"  {narration.written(fill('{}{}.', when, clause))}"
        yield f"  The guarantee: {ORACLES[oracle]}."
        yield f"  The harm: {LOSSES[oracle][0].lower()}{LOSSES[oracle][1:]}"
        if lesson.unchecked:
            yield f"  After this breach, the simulator cannot check {lesson.unchecked}."
    if (without := narration.subject.without) and not report.lessons:
        yield f"Nothing in this run needed {listed(without)}. Other faults or seeds may need it."


def _broken(lesson: Lesson) -> str:
    return guarantee_of(lesson.violation.oracle) or "a guarantee"
