"""Chooses the steps of a user's protocol that explain an event.

The simulator does not know what the messages mean, and the cause often lies long before the
violation. But it sees which steps change something: a host writes to its disk, or says something
that it has not said before. Heartbeats and retries do neither, and they are most of a run.
"""

from collections.abc import Callable, Container, Iterator, Sequence
from itertools import pairwise
from math import ceil

from quorker_sim.stories.arrivals import sending_of
from quorker_sim.stories.event_steps import Step
from quorker_sim.stories.events import EventKind, StoryEvent

K = EventKind


def telling_steps(
    steps: Sequence[Step],
    limit: int,
    *,
    keys: Container[int],
    direct: Container[int],
    disruptions: Container[int],
) -> list[int]:
    """Return the numbers of the last step and of others, at most `limit` in all. Each group below
    gets up to its share of the lines, for its latest steps."""

    def having(test: Callable[[StoryEvent], bool], among: Sequence[Step] = steps) -> list[Step]:
        return [step for step in among if any(map(test, step))]

    held = {event.number for step in steps for event in step if "held" in event.details}
    of_hosts = [step for step in steps if step[0].process.is_member and step[0].kind is not K.START]
    writing = having(lambda event: event.kind is K.PERSIST, of_hosts)
    calls = having(lambda event: "call" in event.details)
    news = [*_news(of_hosts)]
    kept = {steps[-1][0].number}
    for group, share in (
        (having(lambda event: event.number in keys), 1 / 4),
        (having(lambda event: event.number in direct, of_hosts), 1 / 10),
        (having(lambda event: event.number in disruptions), 1 / 3),
        (having(lambda event: event.number in held or sending_of(event) in held), 1 / 8),
        (calls, 1 / 5),
        ([*_around_crashes(steps, writing)], 1 / 5),
        (having(lambda event: event.kind is K.DELIVER, writing), 1 / 3),
        (news, 1),
        (having(lambda event: event.number in disruptions or "call" in event.details), 1),
        (writing, 1),
        (having(lambda event: event.kind is K.OPERATION), 1),
        ([*_first_arrivals(of_hosts)], 1),
    ):
        latest = [step[0].number for step in reversed(group) if step[0].number not in kept]
        kept.update(latest[: min(ceil(limit * share), limit - len(kept))])
    return sorted(kept)


def _around_crashes(steps: Sequence[Step], writing: Sequence[Step]) -> Iterator[Step]:
    """Yield a host's last write before each crash and its first write afterwards, which show what
    it has forgotten."""
    for crash in (step[0] for step in steps if step[0].kind is K.CRASH):
        own = (step for step in writing if step[0].lane == crash.lane)
        for before, after in pairwise(own):
            if before[0].number < crash.number < after[0].number:
                yield from (before, after)


def _news(steps: Sequence[Step]) -> Iterator[Step]:
    """Yield the steps in which a host gets a message out that it has not got out before."""
    said: set[tuple[str, str]] = set()
    for step in steps:
        sends = (each for each in step if each.kind is K.SEND and "lost" not in each.details)
        if new := {(each.lane, each.words) for each in sends} - said:
            said |= new
            yield step


def _first_arrivals(steps: Sequence[Step]) -> Iterator[Step]:
    """Yield the steps in which a host hears something new. It may change only its memory."""
    heard: set[tuple[str, str]] = set()
    for step in steps:
        if step[0].kind is K.DELIVER and (message := (step[0].lane, step[0].text)) not in heard:
            heard.add(message)
            yield step
