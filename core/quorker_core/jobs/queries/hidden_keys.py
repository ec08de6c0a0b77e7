"""Decides whether the unique key or the limit key of a job may be shown.

A key can contain a hidden argument, and only the code of the task knows whether it does. So a job
with hidden arguments hides its keys too, unless its header `HIDDEN_HEADER` has the word that
clears that key. This also covers jobs of earlier releases, and keys that a function has made.
"""

from collections.abc import Collection, Iterable
from typing import Final

from quorker_core.jobs.commands.new_job import HIDDEN_HEADER
from quorker_core.jobs.tenants.rule_table import GROUP_END

MASK: Final = "<hidden>"
SHOWS_UNIQUE: Final = "+unique"
SHOWS_LIMIT: Final = "+limit"


def hidden_words(headers: Iterable[tuple[str, str]]) -> list[str]:
    """Return the words of a job's header `HIDDEN_HEADER`."""
    return dict(headers).get(HIDDEN_HEADER, "").split()


def shown_unique_key(key: str, words: Collection[str]) -> str:
    """Return what pages, commands and logs show of the unique key of a job with these words."""
    return MASK if key and words and SHOWS_UNIQUE not in words else key


def hides_limit_key(key: str, words: Collection[str]) -> bool:
    return GROUP_END in key and bool(words) and SHOWS_LIMIT not in words


def shown_limit_key(key: str, is_hidden: bool) -> str:
    """Return what pages, commands and logs show of a limit key. Its group is always shown."""
    return group_of(key) + GROUP_END + MASK if is_hidden else key


def group_of(key: str) -> str:
    return key.partition(GROUP_END)[0]
