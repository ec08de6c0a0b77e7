"""Tells what a stuck cluster keeps trying: the messages that its processes repeat until the end,
and the lines that they log again and again. Each sort gets one sentence. If the leader has stopped
trying, the last entries or snapshot that it has sent to a member are told instead."""

from collections import defaultdict
from collections.abc import Sequence
from typing import Final

from quorker_core.raft.messages import InstallSnapshot
from quorker_sim.cluster.stories.narration.process_steps import step_of
from quorker_sim.cluster.stories.narration.sentences import Sentence
from quorker_sim.stories.events import NEMESIS, EventKind, StoryEvent, Trait
from quorker_sim.stories.explain import HEARTBEATS
from quorker_sim.stories.story import Story
from quorker_sim.stories.violation_subjects import REPEATS_MAX
from quorker_sim.world.phrases import format_instant
from quorker_sim.world.text import Tag, Text, fill, lane, without

REPLICATION: Final = ("AppendEntries", "InstallSnapshot")
UNTOLD: Final = (None, "SnapshotChunk", "SnapshotEnd")  # These are only parts of a message.


def is_news(event: StoryEvent) -> bool:
    """Return False for heartbeats, and for the start of the run."""
    return event.at_ns > 0 and event.details.get("message") not in HEARTBEATS


def attempts(story: Story, lanes: set[str]) -> list[Sentence]:
    """Return the attempts since the last fault that concern these lanes, the most telling last."""
    lanes = lanes | {story.facts.homes.get(each, each) for each in lanes}
    calm = max((each.number for each in story.events if each.lane == NEMESIS), default=1)
    alike = defaultdict[tuple[str, ...], list[StoryEvent]](list)
    for event in filter(is_news, story.events[calm:]):
        if (sort := _sort_of(event)) and not lanes.isdisjoint([event.lane, *event.values(Tag.LANE)]):
            alike[sort].append(event)
    halfway_ns = (story[calm].at_ns + story.events[-1].at_ns) // 2
    lasting = [each for each in alike.values() if len(each) > REPEATS_MAX and each[-1].at_ns >= halfway_ns]
    sentences = [_sentence(story, events) for events in sorted(lasting, key=_rank)]
    if (last := _last_replication(story)) and last.at_ns < halfway_ns:
        sentence = step_of(story, last)
        sentences.append(
            sentence._replace(
                text=fill(
                    "{} After that, nobody sends {} entries or a snapshot.", sentence.text, lane(last.peer)
                )
            )
        )
    return sentences


def _last_replication(story: Story) -> StoryEvent | None:
    """Return the last message with entries or a snapshot, if one member is behind."""
    behind = {name for kind, name in story.subjects or () if kind == "who"}
    sent = (each for each in reversed(story.events) if each.kind is EventKind.SEND and {each.peer} == behind)
    return next((each for each in sent if each.details.get("message") in REPLICATION), None)


def _sort_of(event: StoryEvent) -> tuple[str, ...] | None:
    """Return what an event has in common with its repetitions, or None if it is no attempt."""
    if Trait.LOGGED in event.traits:
        return event.lane, without(event.tagged_text, Tag.NUMBER, Tag.TIME, Tag.ENTRY, Tag.TERM)
    name = event.details.get("message")
    return (
        (event.lane, event.peer, str(name)) if event.kind is EventKind.SEND and name not in UNTOLD else None
    )


def _rank(events: Sequence[StoryEvent]) -> tuple[bool, bool, int]:
    """Snapshots are rare, and logs say why something fails. Frequent messages are routine."""
    return isinstance(events[0].body, InstallSnapshot), Trait.LOGGED in events[0].traits, -len(events)


def _sentence(story: Story, events: Sequence[StoryEvent]) -> Sentence:
    first = events[0]
    last = events[-1]
    sentence = step_of(story, last)
    installs = (each for each in story.events[first.number :] if Trait.SNAPSHOT in each.traits)
    if isinstance(last.body, InstallSnapshot) and all(each.lane != last.peer for each in installs):
        words = "{} sends a snapshot to {} again, which has installed none of them."
        sentence = sentence._replace(text=fill(words, lane(last.lane), lane(last.peer)))
    count = Text(f" ({len(events)} times since {format_instant(first.at_ns)})", tag=Tag.COUNT)
    return sentence._replace(text=Text(sentence.text, count))
