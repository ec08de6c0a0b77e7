"""Finds the periods of a run in which the cluster had no leader that could commit.

A leader that is cut off still calls itself the leader, so roles do not show these periods. The
commits do: an outage ends with a commit, or with the story, and since the commit before that, the
leader has crashed, frozen or stepped down, or another member has been elected. The outage begins
with the first such event, or with the last fault between that commit and that event. An idle
cluster commits nothing, so an earlier fault may have done no harm.
"""

from collections.abc import Iterator
from typing import Final

from quorker_sim.cluster.stories.facts import facts_of
from quorker_sim.stories.events import EventKind
from quorker_sim.stories.spans import concerns_members
from quorker_sim.stories.story import Story

type Period = tuple[int, int]
UNSEATING: Final = (EventKind.CRASH, EventKind.PAUSE, EventKind.ROLE)


def outages(story: Story) -> Iterator[Period]:
    """Yield the start and the end of each outage."""
    commits_ns = {each.at_ns for each in facts_of(story).committed}
    leader = ""
    began_ns: int | None = None
    is_unseated = False
    for event in story.events:
        is_election = event.kind is EventKind.ROLE and event.details["role"] == "leader"
        is_loss = event.kind in UNSEATING and event.lane == leader and not is_election
        if not is_unseated and event.kind is EventKind.FAULT and concerns_members(event):
            began_ns = event.at_ns
        if is_loss or (is_election and event.lane != leader):
            is_unseated = True
        if is_election:
            leader = event.lane
        if is_unseated and began_ns is None:
            began_ns = event.at_ns
        if event.kind is EventKind.COMMIT and event.lane == leader and event.at_ns in commits_ns:
            if is_unseated and began_ns is not None:
                yield began_ns, event.at_ns
            began_ns = None
            is_unseated = False
    if is_unseated and began_ns is not None:
        yield began_ns, story.events[-1].at_ns
