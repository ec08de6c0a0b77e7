"""Finds the events that a violation is about.

quorker's own oracles name their subjects as data, and so does each event. A user's oracle gives
only a text, so the values that it quotes are looked for. If the violation of a user's protocol
names nothing, the last steps of its hosts stand in.
"""

from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from itertools import pairwise
from typing import Final

from quorker_sim.stories.events import LOG, EventKind, StoryEvent, Trait
from quorker_sim.stories.foreign_text import pattern_for
from quorker_sim.stories.story import Story
from quorker_sim.stories.words import Replied
from quorker_sim.world.process_ids import ProcessId
from quorker_sim.world.text import Tag, tagged_parts
from quorker_sim.world.violation import Reference

OF_STORE: Final = frozenset({"job", "token", "lock", "session", "call", "key"})  # kinds of subjects
READING: Final = ("query", "answer", "ForwardRead", "ReadResponse")  # messages
REPEATS_MAX: Final = 3  # a message that a process sends or receives more often is like a heartbeat


def only(subjects: Iterable[Reference], *kinds: str) -> set[Reference]:
    return {each for each in subjects if each[0] in kinds}


def events_about(story: Story, number: int) -> list[int]:
    """Return the earlier events that concern the same things as event `number`, in order."""
    if story.subjects is None or story[number].kind is not EventKind.VIOLATION:
        return _named_by(story, number) or _last_steps(story, number)
    of_members = events_of_members(story, number, story.subjects)
    found = {*story.key_events, *of_members, *_events_of_store(story, number, story.subjects)}
    return sorted(found) or _life_of_cause(story, number)


def _events_of_store(story: Story, number: int, subjects: frozenset[Reference]) -> list[int]:
    """Return the events before event `number` that concern these things of the job store. A session
    counts only if there is nothing else, because its other commands would hide the rest."""
    things = only(subjects, *(OF_STORE - {"session"})) or only(subjects, "session")
    things |= {(Tag.NUMBER, value) for _, value in only(things, "token", "session")}  # in answers
    return [each.number for each in story.events[: number - 1] if things & each.about] if things else []


def events_of_members(story: Story, number: int, subjects: frozenset[Reference]) -> list[int]:
    """Return the events before event `number` that concern these entries, terms, files and reads.
    How an entry was replicated does not matter if the job store is concerned."""
    earlier = story.events[: number - 1]
    lane = story[number].lane
    found = set[int]()
    is_of_store = lane == LOG or any(kind in OF_STORE for kind, _ in subjects)
    for kind, value in subjects:
        if kind == "entry" and not is_of_store:
            found.update(_life_of_entry(earlier, int(value)))
        elif kind == "term":
            found.update(
                each.number for each in earlier if each.details.get("term") == value and _elects(each)
            )
        elif kind == "file":
            found.update(_life_of_files(earlier, str(value)))
        elif kind == "read":
            found.update([each.number for each in earlier if each.lane == value and _reads(each)][-4:])
    if any(kind in ("entry", "term") for kind, _ in subjects) and not is_of_store:
        changes = [each for each in earlier if (each.kind, each.lane) == (EventKind.CONFIG, lane)]
        found.update([later.number for each, later in pairwise(changes) if each.text != later.text][-2:])
    return sorted(found)


def _reads(event: StoryEvent) -> bool:
    is_read = event.kind is EventKind.READ or Trait.READ in event.traits
    return is_read or event.details.get("message") in READING


def _life_of_files(events: Sequence[StoryEvent], member: str) -> list[int]:
    """Return a member's last writes, and what has happened to its files and its process."""
    own = [each for each in events if each.lane in (member, f"d{ProcessId(member).number}")]
    writes = [each for each in own if each.kind in (EventKind.PERSIST, EventKind.DURABLE)]
    kinds = (EventKind.NOTE, EventKind.DISK_FAILED, EventKind.SNAPSHOT, EventKind.CRASH, EventKind.START)
    rare = [each for each in own if each.kind in kinds and Trait.ENTRY not in each.traits]
    rare = [each for each in rare if each.at_ns or each.kind is not EventKind.START]
    return [each.number for each in (*writes[-4:], *rare[-8:])]


def _named_by(story: Story, number: int) -> list[int]:
    event = story[number]
    earlier = story.events[: number - 1]
    found = {*_events_of_store(story, number, event.about)}
    if quoted := pattern_for(event.tagged_text):
        found.update(each.number for each in earlier if quoted.search(each.text))
    return sorted(found) or events_of_members(story, number, event.about) or _life_of_cause(story, number)


def events_around(story: Story, numbers: Sequence[int]) -> list[int]:
    """Return what decides the fate of the jobs in these events: the start, the last renewal and the
    end of their sessions, and the decisions about jobs that share a key with them. The last of
    `numbers` is the event to explain."""
    events = [story[each] for each in numbers]
    earlier = story.events[: numbers[-1] - 1]
    sessions, keys = (
        {value for each in events for value in each.values(tag)} for tag in (Tag.SESSION, Tag.KEY)
    )
    decided = {each.number: _first_thing(each) for each in earlier if each.kind is EventKind.DECISION}
    rivals = {thing for each, thing in decided.items() if keys.intersection(story[each].values(Tag.KEY))}
    wanted = rivals | {(Tag.SESSION, each) for each in sessions}
    found = [each for each, thing in decided.items() if thing in wanted]
    if len(events[-1].values(Tag.TOKEN)) == 1 and events[-1].lane != LOG:  # It is about a holder's lease.
        replies = (
            each for each in earlier if each.kind is EventKind.DELIVER and isinstance(each.body, Replied)
        )
        last = {session: each.number for each in replies for session in each.values(Tag.SESSION)}
        found += [last[session] for session in sessions if session in last]
    return sorted(found)


def _first_thing(decision: StoryEvent) -> tuple[Tag | None, int | str] | None:
    """Return the job, lock or session about which the store decides."""
    return next(((part.tag, part.value) for part in tagged_parts(decision.tagged_text)), None)


def _life_of_cause(story: Story, number: int) -> list[int]:
    """Return the events of the job, or of the user's call, that has led to event `number`."""
    causes = [story[each] for each in story[number].causes]
    earlier = story.events[: number - 1]
    if jobs := [job for each in causes[:1] for job in each.values(Tag.JOB)]:
        return [event.number for event in earlier if (Tag.JOB, jobs[0]) in event.about]
    requests = next((each.values(Tag.REQUEST) for each in causes if "call" in each.details), None)
    calls = (event for event in earlier if "call" in event.details or event.lane == LOG)
    return [event.number for event in calls if event.values(Tag.REQUEST) == requests]


def _last_steps(story: Story, number: int) -> list[int]:
    """Return the last steps of the host that a violation of a user's protocol blames, or of every
    host if it blames none."""
    violation = story[number]
    earlier = story.events[: number - 1]
    if violation.kind is not EventKind.VIOLATION or any("term" in event.details for event in earlier):
        return []
    lanes = {violation.process} if violation.process.is_member else {event.process for event in earlier}
    by_host = ([event for event in earlier if event.lane == lane] for lane in lanes if lane.is_member)
    return sorted({each for events in by_host for each in _last_steps_of(events)})


def _last_steps_of(events: Sequence[StoryEvent]) -> list[int]:
    """Return a host's last message that is no heartbeat, the input on which it last changed a file,
    and what it wrote and sent in response to both."""
    received = [event for event in events if event.kind is EventKind.DELIVER]
    counts = Counter(event.text for event in received)
    news = [event.number for event in received if counts[event.text] <= REPEATS_MAX]
    written = [cause for event in events if event.kind is EventKind.PERSIST for cause in event.causes[:1]]
    inputs = {*news[-1:], *written[-1:]}
    acts = (event for event in events if event.kind in (EventKind.PERSIST, EventKind.SEND))
    return [*inputs, *(event.number for event in acts if inputs.intersection(event.causes[:1]))]


def _elects(event: StoryEvent) -> bool:
    if event.kind in (EventKind.SEND, EventKind.PERSIST):
        return "votes_for" in event.details
    return event.kind is EventKind.ROLE and event.details["role"] in ("candidate", "leader")


def _life_of_entry(events: Sequence[StoryEvent], index: int) -> Iterator[int]:
    """Yield the events in which members write, acknowledge or drop the entry at `index`, and the
    one in which it is committed."""
    unconfirmed = set[str]()
    writers = set[str]()
    is_committed = False
    for event in events:
        first, last, cut, holds = (event.number_in(name) for name in ("first", "last", "cut", "holds"))
        if event.kind is EventKind.PERSIST and (
            first <= index <= last
            or (0 < cut <= index and (event.lane in writers or "seq" not in event.details))
        ):
            writers.add(event.lane)
            unconfirmed.add(str(event.process.number))
            yield event.number
        elif event.kind is EventKind.SEND and holds >= index and str(event.process.number) in unconfirmed:
            unconfirmed.remove(str(event.process.number))
            yield event.number
        elif event.kind is EventKind.COMMIT and last >= index and not is_committed:
            is_committed = True
            yield event.number
