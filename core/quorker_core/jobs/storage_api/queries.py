"""Answers reads of sets, lists, hashes and counters, as Hangfire's storage API defines them.

Missing keys read as empty. Ranges are zero-based and inclusive. Expired keys are readable until a
command evicts them.
"""

from typing import Annotated, Final, TypeAlias

from quorker_core.jobs.commands import bounds
from quorker_core.jobs.commands.bounds import Key, Keys, Text
from quorker_core.jobs.queries.form import QueryError, query
from quorker_core.jobs.tables import Tables

NO_EXPIRY_MS: Final = -1
REPLY_CHARS_MAX: Final = 512 * 1024

Rank: TypeAlias = Annotated[int, bounds.whole("rank", -(2**63), bounds.INT64_MAX)]
Score: TypeAlias = Annotated[float, bounds.real("score")]
Limit: TypeAlias = Annotated[int, bounds.whole("limit", 1, bounds.INT64_MAX)]


def set_items(tables: Tables, key: Key) -> list[str]:
    """Return all values of a set, in order of score."""
    return set_range(tables, key, 0, bounds.INT64_MAX)


def set_range(tables: Tables, key: Key, first: Rank, last: Rank) -> list[str]:
    """Return the values of a set from rank `first` to `last` inclusive, sorted by score and
    value."""
    return [value for _, value in tables.collections.sets.page(key, max(first, 0), last + 1)]


def set_scores(tables: Tables, key: Key, first: Rank, last: Rank) -> list[tuple[str, float]]:
    """Return the (value, score) pairs of a set from rank `first` to `last` inclusive."""
    page = tables.collections.sets.page(key, max(first, 0), last + 1)
    return [(value, score) for score, value in page]


def set_lowest(tables: Tables, key: Key, low: Score, high: Score, limit: Limit) -> list[str]:
    """Return up to `limit` values with a score in [low, high], lowest first."""
    if low > high:
        raise QueryError("low: must not be above high")
    return tables.collections.sets.lowest(key, low, high, limit)


def set_count(tables: Tables, key: Key) -> int:
    return tables.collections.sets.size(key)


def set_count_limited(
    tables: Tables, keys: Keys, limit: Annotated[int, bounds.whole("limit", 0, bounds.INT64_MAX)]
) -> int:
    """Return the total number of values in these sets, but at most `limit`."""
    return tables.collections.sets.count(keys, limit)


def set_contains(tables: Tables, key: Key, value: Text) -> bool:
    return tables.collections.sets.contains(key, value)


def set_ttl(tables: Tables, key: Key) -> int:
    """Return the milliseconds until a set expires, or a negative number if it is missing or never
    expires."""
    return _ttl(tables, tables.collections.sets.expires_at(key))


def list_items(tables: Tables, key: Key) -> list[str]:
    """Return all items of a list, newest first."""
    return tables.collections.lists.page(key, 0, bounds.INT64_MAX)


def list_range(tables: Tables, key: Key, first: Rank, last: Rank) -> list[str]:
    """Return the items of a range of ranks, newest first. The range is clamped to the list."""
    return tables.collections.lists.page(key, max(first, 0), last + 1)


def list_count(tables: Tables, key: Key) -> int:
    return tables.collections.lists.size(key)


def list_ttl(tables: Tables, key: Key) -> int:
    """Return the milliseconds until a list expires, as `set_ttl` does for a set."""
    return _ttl(tables, tables.collections.lists.expires_at(key))


def hash_entries(tables: Tables, key: Key) -> dict[str, str | None] | None:
    """Return the fields of a hash with their values, or None if the hash does not exist."""
    return tables.collections.hashes.entries(key)


def many_hash_entries(tables: Tables, keys: Keys) -> list[dict[str, str | None] | None]:
    """Return `hash_entries` for each key. The list ends early once it is large, but has at least
    one item, so a caller continues with the remaining keys."""
    found: list[dict[str, str | None] | None] = []
    chars = 0
    for key in keys:
        found.append(entries := tables.collections.hashes.entries(key))
        if entries:
            chars += sum(len(name) + len(value or "") + 2 for name, value in entries.items())
        if chars >= REPLY_CHARS_MAX:
            break
    return found


def hash_value(
    tables: Tables, key: Key, field: Annotated[str, bounds.text("field", 0, bounds.KEY_CHARS_MAX)]
) -> str | None:
    return tables.collections.hashes.field(key, field)


def hash_count(tables: Tables, key: Key) -> int:
    return tables.collections.hashes.size(key)


def hash_ttl(tables: Tables, key: Key) -> int:
    """Return the milliseconds until a hash expires, as `set_ttl` does for a set."""
    return _ttl(tables, tables.collections.hashes.expires_at(key))


def counter(tables: Tables, key: Key) -> int:
    return tables.collections.counters.value(key)


def counter_ttl(tables: Tables, key: Key) -> int:
    """Return the milliseconds until a counter expires, as `set_ttl` does for a set."""
    return _ttl(tables, tables.collections.counters.expires_at(key))


def _ttl(tables: Tables, expires_lt: int | None) -> int:
    return NO_EXPIRY_MS if expires_lt is None else expires_lt - tables.lt


QUERIES: Final = {
    each.__name__: query(each)
    for each in (
        set_items, set_range, set_scores, set_lowest, set_count, set_count_limited, set_contains, set_ttl,
        list_items, list_range, list_count, list_ttl, hash_entries, hash_value, hash_count, hash_ttl, counter, counter_ttl,
        many_hash_entries,
    )
}  # fmt: skip
