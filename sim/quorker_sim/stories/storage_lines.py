"""Marks and folds the lines of a job server on the storage API.

The lines about the jobs that a violation names are marked, and have the full ids, like the
violation. Only an id that occurs in the run counts, so nothing is guessed about the user's check.

A server polls all the time, and faults interrupt it too often for `repeated_lines`. But the store
knows which calls change nothing: reads, empty commits, and a lock that guards only those. Such a
line is folded into its host's last equal one. An old read can be the cause of a wrong commit, so
the last reads before a commit stay, unless the violation is about other jobs.
"""

from collections import defaultdict
from collections.abc import Iterable, Sequence

from quorker_sim.stories.events import EventKind, Note, StoryEvent, Trait
from quorker_sim.stories.foreign_text import TIMESTAMP
from quorker_sim.world.text import Tag, Text, rewritten, without
from quorker_sim.world.violation import Reference


def _of_api(events: Iterable[StoryEvent]) -> list[StoryEvent]:
    return [each for each in events if Trait.STORAGE in each.traits]


def known_jobs(events: Sequence[StoryEvent]) -> set[Reference]:
    """Return the jobs that the lines of the storage API name."""
    return {(Tag.JOB.value, job) for each in _of_api(events) for job in each.values(Tag.JOB)}


def marked_jobs(events: Sequence[StoryEvent]) -> list[str]:
    """Return the jobs of the storage API that the violation names."""
    known = known_jobs(events)
    named = (job for each in events if each.kind is EventKind.VIOLATION for job in each.values(Tag.JOB))
    return [str(job) for job in dict.fromkeys(named) if (Tag.JOB, job) in known]


def is_about(event: StoryEvent, jobs: Sequence[str]) -> bool:
    return any((Tag.JOB, job) in event.about for job in jobs)


def name_in_full(events: Sequence[StoryEvent]) -> None:
    """Replace the short ids of the marked jobs."""
    jobs = marked_jobs(events)

    def name(part: Text) -> str | None:
        is_short = part and part.tag is Tag.JOB and part.value in jobs
        return Text(f"job {part.value}", tag=Tag.JOB, value=part.value) if is_short else None

    for event in _of_api(events):
        if isinstance(event.data, Note):
            event.describe(event.data._replace(words=rewritten(event.words, name)))


def storage_polls(events: Sequence[StoryEvent], first: int) -> dict[int, int]:
    """Map the number of each needless poll from event `first` on to the line that it repeats."""
    jobs = marked_jobs(events)
    hosts = defaultdict[str, list[StoryEvent]](list)
    for event in _of_api(events):
        if event.number >= first:
            hosts[event.lane].append(event)
    return {number: shown for lines in hosts.values() for number, shown in _polls_of(lines, jobs).items()}


def _polls_of(lines: Sequence[StoryEvent], jobs: Sequence[str]) -> dict[int, int]:
    """Fold the lines of one host. A lock is shown if any line is shown while the host holds it."""
    needed = _reads_before_commits(lines, jobs)
    needed |= _locks_around(lines, {each.number for each in lines} - {*_repeats(lines, needed)})
    return _repeats(lines, needed)


def _question(line: StoryEvent) -> str:
    """Return what a read asks, without the current time, or else the whole line."""
    for request in line.values(Tag.REQUEST):
        return TIMESTAMP.sub("", str(request))
    return line.text


def _repeats(lines: Sequence[StoryEvent], needed: set[int]) -> dict[int, int]:
    found = dict[int, int]()
    shown = dict[str, StoryEvent]()  # by question
    for line in (each for each in lines if Trait.POLL in each.traits):
        last = shown.get(_question(line))
        if last and line.number not in needed and _answer(last) == _answer(line):
            found[line.number] = last.number
        else:
            shown[_question(line)] = line
    return found


def _answer(line: StoryEvent) -> str:
    """Unlike in a question, a time in an answer is data."""
    return str(without(line.tagged_text, Tag.REQUEST))


def _reads_before_commits(lines: Sequence[StoryEvent], jobs: Sequence[str]) -> set[int]:
    """Return the last read of each question before each commit that matters."""
    needed = set[int]()
    reads = dict[str, int]()
    for line in lines:
        if Trait.READ in line.traits:
            reads[_question(line)] = line.number
        elif Trait.COMMIT in line.traits and (is_about(line, jobs) or not jobs):
            needed.update(reads.values())
    return needed


def _locks_around(lines: Sequence[StoryEvent], shown: set[int]) -> set[int]:
    """Return the lines of each use of a lock during which a line is shown, or that never ends."""
    needed = set[int]()
    starts = dict[str, int]()  # by lock, the position at which the host has asked for it
    for position, line in enumerate(lines):
        lock = line.text_in("lock")
        if "releases" in line.details:
            use = lines[starts.pop(lock, position) : position + 1]
            if any(each.number in shown for each in use):
                needed.update(each.number for each in use if each.text_in("lock") == lock)
        elif lock:
            starts.setdefault(lock, position)
    for lock, start in starts.items():
        needed.update(each.number for each in lines[start:] if each.text_in("lock") == lock)
    return needed
