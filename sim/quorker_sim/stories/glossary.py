"""Explains the names and phrases of an explanation, but only those that it uses."""

import re
from collections.abc import Iterator, Sequence
from string import digits
from typing import Final

from quorker_sim.stories.events import LOG, NEMESIS, EventKind, StoryEvent

LANES: Final = {
    "n": "is a member",
    "d": "is a member's disk",
    "c": "is a client",
    LOG: "is the replicated state",
    NEMESIS: "injects faults",
}
PHRASES: Final = {
    r"would (you )?vote": '"Would vote" is a pre-vote, which binds nobody.',
    "old voters": "While there are old voters, they and the new voters each need a majority.",
    r"session \d+: \w+ \d": "The number after a command is its position in its session.",
    r"the leader: \w+ 0": "The leader itself appends commands such as ReleaseDue, which starts due jobs.",
    r"start \(.*key": "Jobs with the same key share a limit on how many run at once, or a rate.",
    "unless renewed": "Each answered command renews a session. Its leases end with it.",
    "lease may have ended": (
        "A worker trusts a lease for less than its time to live, counted from when it sent its last renewal."
    ),
}


def glossary(events: Sequence[StoryEvent], *, of_hosts: bool = False) -> Iterator[str]:
    """Yield the lines that a reader of these events needs. The last event is the explained one."""
    lanes = sorted((event.lane for event in events), reverse=True)
    firsts = {lane.rstrip(digits): lane for lane in lanes}
    meanings = {**LANES, "n": "is a host"} if of_hosts else LANES
    if known := [f"{firsts[sort]} {meaning}" for sort, meaning in meanings.items() if sort in firsts]:
        yield f"{', '.join(known)}."
    texts = "\n".join(event.text for event in events)
    yield from (meaning for phrase, meaning in PHRASES.items() if re.search(phrase, texts))
    crashes = [event for event in events if event.kind is EventKind.CRASH and event.at_ns == events[-1].at_ns]
    if len(crashes) > 1 and any(event.kind is EventKind.PHASE for event in events):
        yield "Every run ends with a power cut, to check what the disks hold."
