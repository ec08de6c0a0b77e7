"""Stores all sets, lists, hashes, counters and announced servers, and their rows in a snapshot.

Rows are sorted by (kind, key). A long key is cut into segments by its content alone, so that the
same state always gives the same rows.
"""

from collections.abc import Callable, Iterable, Iterator, Sequence
from itertools import pairwise
from math import isnan
from typing import Any, Final, NamedTuple, TypeAlias, cast

from quorker_core.jobs.kernel.job_table import Jobs
from quorker_core.jobs.kernel.queue_table import Queue, QueueTable
from quorker_core.jobs.kernel.session_table import Leases, Sessions
from quorker_core.jobs.listings import Listings
from quorker_core.jobs.records.ordered import OrderedRows
from quorker_core.jobs.records.sessions import Lease
from quorker_core.jobs.records.table import SEGMENT_ITEMS, FrozenRows, RowReaders, Table
from quorker_core.jobs.storage_api.keyed import (
    COUNTER_MAX,
    COUNTER_MIN,
    KIND_COUNTER,
    KIND_HASH,
    KIND_LIST,
    KIND_SERVER,
    KIND_SET,
    Counters,
    ExpiryIndex,
    Hashes,
    HashRow,
    ListRow,
    Lists,
    SetRow,
    Sets,
    UsedBytes,
)
from quorker_core.packing import Decoded

COLLECTION_ROW: Final = 8
EXPIRY_BYTES: Final = 300


class Collections(Table):
    """Holds the sets, lists, hashes, counters and announced servers of the storage API."""

    def __init__(self) -> None:
        self._expiry = ExpiryIndex()
        self._usage = UsedBytes()
        self._restored_rows: list[object] = []
        self.sets = Sets(self._expiry, self._usage)
        self.lists = Lists(self._expiry, self._usage)
        self.hashes = Hashes(self._expiry, self._usage)
        self.counters = Counters(self._expiry, self._usage)
        self.servers = Servers(self._usage)
        self._by_kind: tuple[Any, ...] = (self.sets, self.lists, self.hashes, self.counters)

    def size(self) -> int:
        """Return an estimate of the memory in use, a function of the content alone."""
        return self._usage.bytes + EXPIRY_BYTES * self._expiry.rows.size

    def next_expiry(self) -> int | None:
        """Return the earliest expiry (ms of log time), or None."""
        return self._expiry.next_due()

    def due(self, lt: int, limit: int) -> list[tuple[int, str]]:
        """Return up to `limit` (kind, key) whose expiry is <= `lt`, earliest first."""
        return self._expiry.due(lt, limit)

    def expire_due(self, lt: int, limit: int) -> int:
        """Delete up to `limit` keys that have expired at log time `lt`, and return how many."""
        gone = self._expiry.due(lt, limit)
        for kind, key in gone:
            self._by_kind[kind].drop(key)
        return len(gone)

    def view(self) -> CollectionsView:
        """Return a copy for a snapshot. The cost depends on the number of keys, not their
        contents."""
        return CollectionsView(
            self.sets.freeze(),
            self.lists.freeze(),
            self.hashes.freeze(),
            self.counters.freeze(),
            self.servers.freeze(),
            self._expiry.freeze(),
        )

    def freeze(self) -> FrozenRows:
        view = self.view()
        return lambda: ((COLLECTION_ROW, *row) for row in view.rows())

    def readers(self) -> RowReaders:
        return {COLLECTION_ROW: self._read}

    def _read(self, *fields: object) -> None:
        self._restored_rows.append(fields)

    def finish_restore(self) -> None:
        self.load(self._restored_rows)
        self._restored_rows.clear()

    def load(self, rows: Iterable[object]) -> None:
        """Add the rows of a `CollectionsView`. Raises ValueError if they are damaged."""
        for each in read_rows(rows):
            if each.kind == KIND_SERVER:
                self.servers.announce(each.content)
            else:
                self._by_kind[each.kind].load(each.key, each.content, each.expires_lt)


SERVER_BYTES: Final = 500
QUEUE_NAME_BYTES: Final = 120


class ServerRow(NamedTuple):
    """Describes a worker that has announced itself through the storage API, which calls it a
    server. `*_wt` are ms since the epoch, and `heartbeat_lt` is ms of log time."""

    server_id: str
    worker_count: int
    queues: tuple[str, ...]
    started_wt: int
    heartbeat_lt: int
    heartbeat_wt: int


class Servers:
    """Holds the workers that have announced themselves through the storage API, by id. Rows are
    immutable and replaced on change."""

    __slots__ = ("_ids", "_rows", "_usage")

    def __init__(self, usage: UsedBytes) -> None:
        self._rows: dict[str, ServerRow] = {}
        self._ids: OrderedRows[tuple[str]] = OrderedRows()
        self._usage = usage

    def __len__(self) -> int:
        return len(self._rows)

    def __iter__(self) -> Iterator[ServerRow]:
        """Yield the announced workers in order of id."""
        return iter(self.page(0, len(self)))

    def page(self, start: int, stop: int) -> list[ServerRow]:
        """Return the workers of rank `start` (inclusive) to `stop` (exclusive), in order of id."""
        return [self._rows[server_id] for (server_id,) in self._ids.page(start, stop)]

    def get(self, server_id: str) -> ServerRow | None:
        return self._rows.get(server_id)

    def announce(self, row: ServerRow) -> None:
        """Register a worker, replacing any earlier registration with its id."""
        self.remove(row.server_id)
        self._rows[row.server_id] = row
        self._ids.add((row.server_id,))
        self._usage.bytes += _weight(row)

    def heartbeat(self, server_id: str, lt: int, wt: int) -> bool:
        """Record a worker's heartbeat, and return whether the worker is registered. The stored
        times never move backwards."""
        row = self._rows.get(server_id)
        if row is None:
            return False
        self._rows[server_id] = row._replace(
            heartbeat_lt=max(row.heartbeat_lt, lt), heartbeat_wt=max(row.heartbeat_wt, wt)
        )
        return True

    def remove(self, server_id: str) -> bool:
        row = self._rows.pop(server_id, None)
        if row is None:
            return False
        self._ids.remove((server_id,))
        self._usage.bytes -= _weight(row)
        return True

    def remove_timed_out(self, cutoff_lt: int) -> int:
        """Remove the workers whose last heartbeat was before `cutoff_lt`, and return how many."""
        gone = [row.server_id for row in self._rows.values() if row.heartbeat_lt < cutoff_lt]
        for server_id in gone:
            self.remove(server_id)
        return len(gone)

    def freeze(self) -> dict[str, ServerRow]:
        """Return a copy of the announced workers by id, for a snapshot."""
        return self._rows.copy()


def _weight(row: ServerRow) -> int:
    return SERVER_BYTES + len(row.server_id) + QUEUE_NAME_BYTES * len(row.queues)


SEGMENT_CHARS: Final = 32 * 1024

Row: TypeAlias = tuple[int, str, int | None, Decoded]
"""A snapshot row is (kind, key, expiry, content). The expiry is in ms of log time, or None. The
content is a segment of the key's items, a counter's value, or a worker's fields."""


class CollectionsView(NamedTuple):
    """Holds a point-in-time copy of all collections, which later changes do not affect."""

    sets: dict[str, SetRow]
    lists: dict[str, ListRow]
    hashes: dict[str, HashRow]
    counters: dict[str, int]
    servers: dict[str, ServerRow]
    expiries: dict[tuple[int, str], int]

    def rows(self) -> Iterator[Row]:
        """Yield every row in canonical order."""
        for key in sorted(self.sets):
            ordered = ((value, score) for score, value in self.sets[key].order)
            yield from self._segments(KIND_SET, key, ordered, _pair_chars)
        for key in sorted(self.lists):
            yield from self._segments(KIND_LIST, key, self.lists[key].items, len)
        for key in sorted(self.hashes):
            fields = sorted(self.hashes[key].fields.items())
            yield from self._segments(KIND_HASH, key, fields, _pair_chars)
        for key in sorted(self.counters):
            yield KIND_COUNTER, key, self.expiries.get((KIND_COUNTER, key)), self.counters[key]
        for key in sorted(self.servers):
            yield KIND_SERVER, key, None, self.servers[key][1:]

    def _segments[ItemT](
        self, kind: int, key: str, items: Iterable[ItemT], chars: Callable[[ItemT], int]
    ) -> Iterator[Row]:
        expires = self.expiries.get((kind, key))
        segment: list[ItemT] = []
        size = 0
        for item in items:
            segment.append(item)
            size += chars(item)
            if len(segment) == SEGMENT_ITEMS or size >= SEGMENT_CHARS:
                yield kind, key, expires, segment
                segment = []
                size = 0
        if segment:
            yield kind, key, expires, segment


def _pair_chars(pair: tuple[str, object]) -> int:
    name, value = pair
    return len(name) + (len(value) if isinstance(value, str) else 0)


class LoadedKey(NamedTuple):
    """Holds one key of a collection, reassembled from its rows in a snapshot."""

    kind: int
    key: str
    expires_lt: int | None
    content: Any  # SetRow | ListRow | HashRow | int | ServerRow


def read_rows(rows: Iterable[object]) -> Iterator[LoadedKey]:
    """Yield the keys that canonical rows describe, in order. Raises ValueError for damaged rows."""
    kind = -1
    key = ""
    expires_lt = None
    items: list[Decoded] = []
    for raw in rows:
        row_kind, row_key, row_expires, body = _checked(raw)
        if (row_kind, row_key) == (kind, key) and kind <= KIND_HASH:
            _require(row_expires == expires_lt, "segments disagree")
            items.extend(body)
            continue
        if items:
            yield LoadedKey(kind, key, expires_lt, _content(kind, items))
        _require((row_kind, row_key) > (kind, key), "rows out of order")
        kind = row_kind
        key = row_key
        expires_lt = row_expires
        items = []
        if kind <= KIND_HASH:
            items = list(body)
        else:
            yield LoadedKey(kind, key, expires_lt, _scalar(kind, key, body))
    if items:
        yield LoadedKey(kind, key, expires_lt, _content(kind, items))


def _checked(raw: object) -> Row:
    kind, key, expires_lt, body = _sequence(raw, 4, "a row has four fields")
    _require(type(kind) is int and KIND_SET <= kind <= KIND_SERVER and type(key) is str, "kind or key")
    _require(expires_lt is None or (type(expires_lt) is int and expires_lt >= 0), "expiry")
    if kind <= KIND_HASH:
        _require(0 < len(_sequence(body, None, "segment")) <= SEGMENT_ITEMS, "segment size")
    return kind, key, expires_lt, body


def _content(kind: int, items: list[Decoded]) -> SetRow | ListRow | HashRow:
    if kind == KIND_LIST:
        _require(all(type(item) is str for item in items), "list item")
        return ListRow.of(items)
    pairs = [_sequence(item, 2, "pair") for item in items]
    _require(all(type(name) is str for name, _ in pairs), "pair name")
    return _hash(pairs) if kind == KIND_HASH else _set(pairs)


def _hash(pairs: list[Decoded]) -> HashRow:
    _require(all(value is None or type(value) is str for _, value in pairs), "hash value")
    _require(all(low[0] < high[0] for low, high in pairwise(pairs)), "hash out of order")
    return HashRow.of(dict(pairs))


def _set(pairs: list[Sequence[Decoded]]) -> SetRow:
    _require(all(type(score) is float and not isnan(score) for _, score in pairs), "score")
    order: list[tuple[float, str]] = [(score, value) for value, score in pairs]
    _require(all(low < high for low, high in pairwise(order)), "set out of order")
    row = SetRow.of(order)
    _require(len(row.scores) == len(order), "value twice in a set")
    return row


def _scalar(kind: int, key: str, body: object) -> int | ServerRow:
    if kind == KIND_COUNTER:
        if type(body) is not int or not COUNTER_MIN <= body <= COUNTER_MAX:
            raise ValueError("collections: counter")
        return body
    workers, queues, *times = _sequence(body, 5, "server")
    _require(type(workers) is int and all(type(time) is int for time in times), "server numbers")
    names = _sequence(queues, None, "server queues")
    _require(all(type(queue) is str for queue in names), "server queue")
    return ServerRow(key, workers, tuple(names), *times)


def _sequence(raw: object, size: int | None, why: str) -> Sequence[Decoded]:
    _require(isinstance(raw, (list, tuple)), why)
    found = cast("Sequence[Decoded]", raw)
    _require(size is None or len(found) == size, why)
    return found


def _require(condition: bool, why: str) -> None:
    if not condition:
        raise ValueError(f"collections: {why}")


class RenewedLeases(Leases):
    """Extends the lease table with `fetched`: the tokens of the leases that storage API calls took,
    in the order of their last renewal."""

    def __init__(self, queues: QueueTable[Queue], jobs: Jobs, sessions: Sessions) -> None:
        super().__init__(queues, jobs, sessions)
        self.fetched: dict[int, None] = {}

    def follow_fetched(self, lease: Lease, change: int, listings: Listings) -> None:
        """Note that the lease of a storage API call has begun (1) or ended (-1). A job is not
        evicted while it has such a lease."""
        if change > 0:
            self.fetched[lease.token] = None
            listings.pin(lease.job_id, listings.fetched)
        else:
            del self.fetched[lease.token]
            listings.unpin(lease.job_id, listings.fetched)

    def renew(self, lease: Lease, lt: int) -> None:
        """Renew a fetched lease at log time `lt`, and move it to the end of `fetched`. Its
        `since_lt` never decreases."""
        token = lease.token
        of_queue = self._queues[lease.queue].fetched
        del self[token], self.fetched[token], of_queue[token]
        self[token] = lease._replace(since_lt=max(lease.since_lt, lt))
        self.fetched[token] = None
        of_queue[token] = lease.job_id

    def problems(self) -> Iterator[str]:
        yield from super().problems()
        since = [self[token].since_lt for token in self.fetched]
        if since != sorted(since):
            yield "fetched leases are out of order"
