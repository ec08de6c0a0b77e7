"""Tells a run in the lines that a failure prints.

The outline of a cluster has its faults, leaders, calls and decisions. If it is long, its middle
keeps only the faults.

The outline of hosts that have failed is the explanation of their violation, because a protocol
makes no sense without its messages.

The outline of programs has no such limit. Nothing in a run says which statement is at fault, and
shrinking removes the calls that do not matter. So it keeps all calls, faults and statements,
and leaves out only the start-up, `repeated_lines`, and the middle of a long series of minor lines.
A job server goes on with its other work after the faults. So if the violation names jobs, the
outline also leaves out what follows both the faults and the last change of these jobs.
`storage_lines` marks the lines about them.
"""

import re
from collections import defaultdict
from collections.abc import Callable, Iterator, Sequence
from itertools import groupby, pairwise
from typing import Final

from quorker_sim.stories.arrivals import sending_of, with_delay
from quorker_sim.stories.event_steps import folded, is_of_protocol, steps_of
from quorker_sim.stories.events import EventKind, StoryEvent, Trait
from quorker_sim.stories.explain import OUTLINE_MAX, explain, is_fault, outlined
from quorker_sim.stories.foreign_text import TIMESTAMP
from quorker_sim.stories.repeated_lines import PAUSE_NS, calls_opened, is_printed, repeats
from quorker_sim.stories.storage_lines import is_about, marked_jobs
from quorker_sim.stories.story import Story
from quorker_sim.stories.violation_subjects import only
from quorker_sim.world.phrases import counted, listed

K = EventKind
TRAFFIC: Final = frozenset({K.SEND, K.DELIVER, K.READ, K.PERSIST, K.DURABLE})
START_MAX: Final = 30  # statements
PRINTS_MAX: Final = 6  # in a row
ALIKE_PER_CALL: Final = 20  # A statement that recurs more often between the calls belongs to none of them.
VALUE: Final = re.compile(r"'[^']*'|\b[0-9a-f]{4,}\b|\d+")


def outline(story: Story, remedy: str = "") -> Iterator[str]:
    """Yield the short story. If it leaves out lines, it ends with `remedy`, the way to see all."""
    if story.is_of_hosts and any(event.kind is K.VIOLATION for event in story.events):
        yield from explain(story, all_faults=True)
        if remedy:
            yield _with_all_lines(remedy)
        return
    events = outlined(story)
    whole = len(steps_of(_all_events(story, events) if story.is_of_programs else events))
    jobs = marked_jobs(events)
    if story.is_of_programs:
        lines = _lines(story, _news(story, events))
        cut = _long_series(lines, len(story.calls)) | _aftermath(story, lines)
        cut -= {each.number for each in lines if is_about(each, jobs)}
    else:
        lines = _lines(story, events)
        cut = {each.number for each in _middle(lines, OUTLINE_MAX) if not is_fault(each)}
    yield from _legend(jobs)
    for is_cut, group in groupby(lines, lambda each: each.number in cut):
        texts = [_text(each, jobs) for each in group]
        yield from [f"{'':14}… {len(texts)} more"] if is_cut else texts
    if remedy and (missing := whole - len(lines) + len(cut)) > 0:
        yield f"{counted(missing, 'line is', 'lines are')} left out. {_with_all_lines(remedy)}"


def _with_all_lines(remedy: str) -> str:
    return f"To see all lines, {remedy}"


def full_outline(story: Story) -> Iterator[str]:
    """Yield all lines from which an outline chooses."""
    if is_of_protocol(story.events):
        yield from map(_text, folded(steps_of(story.events, of_protocol=True)))
        return
    events = outlined(story)
    jobs = marked_jobs(events)
    yield from _legend(jobs)
    for line in _lines(story, _all_events(story, events) if story.is_of_programs else events):
        yield _text(line, jobs)


def _legend(jobs: Sequence[str]) -> list[str]:
    return [f"* marks the lines about {listed([f'job {each}' for each in jobs])}."] if jobs else []


def _all_events(story: Story, events: Sequence[StoryEvent]) -> list[StoryEvent]:
    """Add banners, logs and the statements of libraries, but no packets."""
    numbers = {each.number for each in events}
    return [
        each
        for each in story.events
        if each.number in numbers
        or (each.kind is not K.SEND and each.details.keys() & {"outlined", "banner"})
    ]


def _lines(story: Story, events: Sequence[StoryEvent]) -> list[StoryEvent]:
    return folded(steps_of([with_delay(story, each) for each in events]))


def _text(line: StoryEvent, marked: Sequence[str] = ()) -> str:
    text = f"{line.at_ns / 1e6:9.1f} ms  {line.lane:<7} {line.text}{line.details.get('again', '')}"
    return f"*{text.removeprefix(' ')}" if is_about(line, marked) else text


def _middle(lines: Sequence[StoryEvent], kept: int) -> Sequence[StoryEvent]:
    return lines[kept // 3 : kept // 3 - kept]


# ---------------------------------------------------------------------- programs


def _news(story: Story, events: Sequence[StoryEvent]) -> list[StoryEvent]:
    """Leave out the start-up and the repeated polls. A poll says how often it recurs."""
    first = _first_event(story)
    early = _racing_start([each for each in events if each.number < first])
    found = repeats(events, first)
    times = defaultdict[int, list[StoryEvent]](list)
    for number, shown in found.items():
        times[shown].append(story[number])
    return [
        _with_count(each, times[each.number]) if each.number in times else each
        for each in events
        if (each.number >= first or each.number in early or not _is_routine(each))
        and each.number not in found
        and sending_of(each) not in found
    ]


def _racing_start(events: Sequence[StoryEvent]) -> set[int]:
    """Return the statements of a short start-up in which several sessions commit."""
    statements = [each for each in events if "session" in each.details]
    writers = {str(each.details["session"]) for each in statements if Trait.COMMIT in each.traits}
    return {each.number for each in statements if len(writers) > 1 and len(statements) <= START_MAX}


def _first_event(story: Story) -> int:
    """Return the first call, or an earlier fault. Return 0 if no call precedes the end of the
    faults: then the programs have failed at their start, or work on their own."""
    fault = 0
    for event in story.events:
        if "call" in event.details:
            return fault or event.number
        if event.kind is K.PHASE:
            break
        if not fault and is_fault(event):
            fault = event.number
    return 0


def _with_count(poll: StoryEvent, others: Sequence[StoryEvent]) -> StoryEvent:
    stamps = {tuple(found[0] for found in TIMESTAMP.finditer(each.text)) for each in (poll, *others)}
    until = f"until {max(each.at_ns for each in others) / 1e6:.1f} ms"
    remark = ", with other timestamps" if len(stamps) > 1 else ""
    again = f"  (and {counted(len(others), 'more time')} {until}{remark})"
    return poll.changed(details={**poll.details, "again": again})


def _is_statement(event: StoryEvent) -> bool:
    return Trait.STATEMENT in event.traits or "words" in event.details


def _is_routine(event: StoryEvent) -> bool:
    return event.kind in TRAFFIC or _is_statement(event) or is_printed(event)


def _loops(lines: Sequence[StoryEvent], calls: int) -> set[int]:
    """Return the statements that a timer repeats with other values while no call is open."""
    alike = defaultdict[str, list[StoryEvent]](list)
    open_calls = 0
    for line in lines:
        open_calls += calls_opened(line)
        if _is_statement(line) and not open_calls:
            alike[VALUE.sub("", line.text)].append(line)
    return {
        line.number
        for each in alike.values()
        if sum(b.at_ns - a.at_ns >= PAUSE_NS for a, b in pairwise(each)) >= ALIKE_PER_CALL * calls
        for line in each
    }


def _aftermath(story: Story, lines: Sequence[StoryEvent]) -> set[int]:
    """Return the statements that follow both the faults and the last one about the jobs of
    the violation, which may have been long ago."""
    jobs = only((thing for each in lines if each.kind is K.VIOLATION for thing in each.about), "job")
    statements = [each for each in lines if Trait.STATEMENT in each.traits and "session" in each.details]
    about = [each.number for each in statements if jobs & each.about and Trait.READ not in each.traits]
    calm = [each.number for each in lines if each.kind is K.PHASE]
    if not (about and calm):
        return set()
    last = max(about[-1], calm[0])
    return {each.number for each in statements if each.number > last}


def _long_series(lines: Sequence[StoryEvent], calls: int) -> set[int]:
    """Return the middle of each long series of printed lines, and of each much longer series of
    messages, writes and loops. In a run without calls, that includes all statements."""
    loops = _loops(lines, calls)

    def is_minor(line: StoryEvent) -> bool:
        return line.number in loops if _is_statement(line) else _is_routine(line)

    def middles(test: Callable[[StoryEvent], bool], kept: int) -> set[int]:
        series = ([*group] for is_match, group in groupby(lines, test) if is_match)
        return {line.number for each in series for line in _middle(each, kept)}

    return middles(is_printed, PRINTS_MAX) | middles(is_minor, OUTLINE_MAX)
