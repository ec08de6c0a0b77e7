"""Matches the entries of `accept` with the places in which outcomes differ."""

import re
from functools import lru_cache

from quorker_sim.races.plan import title_of
from quorker_sim.simulation.saved_races import Topic


def entry_for(topic: Topic, place: str) -> str:
    return f"{title_of(topic)}: {place}"


@lru_cache(maxsize=16_384)
def accepting(entries: tuple[str, ...], topic: Topic, place: str) -> tuple[str, ...]:
    """Return the entries that accept a place. The entry of a table also covers its columns."""
    return tuple(entry for entry in entries if _accepts(entry, topic, place))


def _accepts(entry: str, topic: Topic, place: str) -> bool:
    pattern = ".*".join(map(re.escape, entry.split("*"))) + r"(\..*)?"
    titles = (
        [title_of(topic), " & ".join(sorted(topic, reverse=True))][: len(topic)]
        if topic and ": " in entry
        else []
    )
    texts = (place, *(f"{title}: {place}" for title in titles))
    return any(re.fullmatch(pattern, text, re.DOTALL) for text in texts)
