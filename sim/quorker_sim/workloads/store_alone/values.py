"""Draws a value for any field of a command or argument of a query: from the store's state, from a
small pool by the field's name, or else by its type.

Most rules decide something only if commands meet at one name. So in many seeds a field tends to
keep the name that it had last.

A new field needs an entry here only if neither its name nor its type says which values make sense.
"""

from abc import ABC, abstractmethod
from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import fields
from types import NoneType
from typing import Final, Literal, get_args, get_origin

from quorker_core.jobs.capacity import CLUSTER_KEYS, LEAST_RETENTION, SETTINGS_KEY
from quorker_core.jobs.commands import catalogue as c
from quorker_core.jobs.commands.bounds import ALL_TENANTS, UNTIL_START
from quorker_core.jobs.debounce.merging import ordered_key_of
from quorker_core.jobs.records.finished import Record
from quorker_core.jobs.records.lifecycle import STATES
from quorker_core.jobs.records.limits import StoreLimits, range_of
from quorker_core.jobs.records.ordered import OrderedIds
from quorker_core.jobs.records.sessions import Lease
from quorker_core.jobs.storage_api.keyed import EVICTABLE_FIELD
from quorker_core.jobs.storage_api.notes import RANDOM_ID
from quorker_core.jobs.store import JobStore
from quorker_core.packing import Decoded
from quorker_sim.cluster.cases import operations
from quorker_sim.oracles.schedules import PERIODS_MS
from quorker_sim.scenario_files.case_codec import TypeHint
from quorker_sim.workloads.store_alone.declarations import alternatives
from quorker_sim.world.randomness import Stream, key

DURABLE: Final = "durable"  # the name of a task
QUEUES: Final = (*operations.QUEUES, "third")
NAMES: Final = ("a", "a", "b", "c")
KEYS: Final = ("one", "one", "two")
TASKS: Final = ("task", "task", "report", DURABLE)
WORKERS: Final = ("c1", "c2", "c3")
SCHEDULES: Final = ("tick", "tock")
DURATIONS_MS: Final = (0, 1, 10, 50, 50, 300, 300, 1_000)
POOLS: Final[Mapping[str, Sequence[object]]] = {
    "NewJob.priority": (-1, 1),
    "NewJob.unique_ms": (UNTIL_START, UNTIL_START, 50, 300, 5_000),
    "NewJob.retry.attempts": (0, 1, 2),
    "NewJob.start.key": (*KEYS, "two/1", "two/2"),
    "OpenSession.name": WORKERS,
    "OpenSession.ttl_ms": (1_000, 3_000, 60_000),
    "SetServerPaused.name": WORKERS,
    "SetRetention.scope": ("queue", "task"),
    "SetRetention.name": (*QUEUES, *TASKS),
    "SetRule.concurrency": (0, 1, 1, 2),
    "SetRule.weight": (0, 2, 3, 10),
    "SetRule.waiting_max": (0, 1, 2, 5),
    "ConfigureHistory.memory_jobs": (0, 0, 2, 10),
    "ExpireHash.expire_in_ms": (*DURATIONS_MS, 10**6, 10**9, 10**9),
    "delta": (-1, 1, 2),
    "max_bytes": (0, 1 << 20, 1 << 20, 1 << 20),
    "SetServerPaused.paused": (True, False),
    "paused": (True, False, False),
    "task": (*TASKS, *TASKS, c.PLACEHOLDER_TASK),
    "tasks": (*TASKS, c.PLACEHOLDER_TASK),
    "queue": (*QUEUES, *QUEUES[:2]),
    "queues": QUEUES,
    "key": KEYS,
    "keys": KEYS,
    "unique_key": KEYS,
    "resource": ("owned", "leased 0"),
    "recurring_id": SCHEDULES,
    "id": SCHEDULES,
    "every_ms": (100, 300, 1_000),
    "rate_ms": (20, 100),
    "state": (*STATES, "Own"),
    "dropped": (0, 3),
    "keep_from": (-1, 0, 1, 3),
    "keep_to": (-1, 0, 1, 3),
    # arguments of queries
    "count": (0, 1, 2, 20),
    "start": (0, 1, 3),
    "first": (-1, 0, 0, 2),
    "last": (-1, 0, 1, 9),
    "count_by": ("state", "task", "queue", "tag", "error"),
    "search_jobs.task": (*TASKS, "t*", "*a*", "re?ort", "*x*t", "*"),
    "args_hold": (b"1", b"2"),
}
"""Maps `Record.field` or `field` to the values that the field can get. For a field that is a tuple,
these are the values of its items."""
WIDE_POOLS: Final[Mapping[str, Sequence[object]]] = {
    "NewJob.start.key": ("one", *(f"two/{number}" for number in range(6))),
    "NewJob.start.tenant": tuple("abcdef"),
    "recurring_id": (*SCHEDULES, "tack", "tuck"),
    "delta": (-1, 1, 1 - 2**63, 2**63 - 1),
    "rate": (1, 3, 50),
}
"""Replaces some pools in runs with unusual values. Rules that work in pieces need more names than
a piece has."""
BY_TYPE: Final[Mapping[type, Sequence[object]]] = {
    bool: (False, True),
    int: (1, 1, 2, 3),
    float: (0.0, 1.0, 2.0),
}
LIMITS: Final[Mapping[str, Sequence[int]]] = {
    "max_jobs": (6, 12, 25, 60),
    "max_state_bytes": (8_000, 12_000, 30_000, 100_000),
    "reserve_percent": (100, 150),
    "history_max": (1, 3, 6),
    "piece": (1, 2, 5),
}
"""Has small values for the limits of the store. Others get a duration, or a number up to 3."""
MODELLED_LIMITS: Final = frozenset({
    "max_jobs", "reserve_percent", "max_lost_deliveries", "history_max", "succeeded_ttl_ms", "deleted_ttl_ms",
    "failed_ttl_ms", "timeout_grace_ms", "max_locks", "piece", "untaken_ms",
})  # fmt: skip
"""The reference model predicts the effects of only these limits."""
CRON_FIELDS: Final = (
    ("", "", "0", "*/20"), ("*", "0", "30", "*/15", "50-10"), ("*", "*", "*", "2", "2", "*/2", "22-3/2", "1-3", "?"),
    (*6 * "*", "?", "31", "L", "15W"), (*6 * "*", "2", "NOV-APR"), (*4 * "*", "?", "SUN", "FRI-MON"),
)  # fmt: skip
ODD_CRONS: Final = ("@hourly", "@never", "* *", "61 * * * *", "5-1/0 * * * *", "0 0 * MAY-NOW *")
ZONES: Final = ("UTC", "Europe/Berlin", "Europe/Berlin", "Europe/Berlin", "No/Where")
SPECIAL_HASHES: Final = ((SETTINGS_KEY, LEAST_RETENTION), (CLUSTER_KEYS[0], "1"))
NO_JOB: Final = "0NOSUCHJOB000"
RARELY_PPM: Final = 50_000
KEEPS_NAME_PPM: Final = (0, 0, 500_000, 850_000)  # Each seed gives each field one of these chances.


class StateValues(ABC):
    """Draws values with the stream `draw`, which the caller replaces for each move.

    `job_id` and `lease` are the subject of the current command. `disk` is the history, by job id.
    `wt` is the wall time of the next entry. `is_repeated` is true within a series of commands.
    If `is_unusual` is set, some values are extreme, and some options lack those that they need.
    """

    def __init__(self, store: JobStore, seed: int, *, has_model: bool) -> None:
        self.store = store
        self.draw = Stream(seed, "values")
        self.has_model = has_model
        self.is_repeated = self.is_unusual = False
        self._seed = seed
        self._last_names: dict[str, tuple[object, int]] = {}  # by field, with the chance to be kept
        self.wt = 0
        self.disk: dict[str, Record] = {}
        self.job_id = NO_JOB
        self.lease: Lease | None = None
        self.length = 1  # the usual length of the tuples of the current record
        self._count = 0
        self.sources: dict[object, Callable[[], object]] = {
            "job_id": lambda: self.job_id,
            "job_ids": self.any_job_id,
            "parent_id": self.reference,
            "states": self._state,
            "expected_states": self._state,
            "batch_id": self.batch_id,
            "borrower_id": self._limited_job_id,
            "token": self._token,
            "tokens": lambda: self.pick([*self.store.leases], 1),
            "session": self.session_id,
            "session_ids": self.session_id,
            "from_step": lambda: self.pick(
                [*store.steps.of(self.job_id).records], "none" if self.is_rare() else ""
            ),
            # The reference model numbers jobs differently from the store.
            "CancelBatch.after": lambda: 0 if has_model else self.draw.below(store.order),
            "SetRule.name": lambda: self.draw.choice((ALL_TENANTS, *NAMES, *KEYS)),
            "CreateJob.job_id": self._new_job_id,
            "awaited_id": self.reference,
            "ticket": self._token,
            "search_jobs.after": lambda: (
                self.draw.choice(("created", "changed")),
                self.draw.below(store.order),
            ),
            "above": lambda: self.draw.below(store.order),
            "below": lambda: self.draw.below(2 * store.order),
            "cron": self._cron,
            "zone": lambda: "UTC" if has_model else self.draw.choice(ZONES),
            bytes: self.unique_bytes,
        }
        """Maps `Record.field`, `field` or a type to a function that draws such a value."""

    def number(self) -> int:
        """Return a number that was not used before, by which the oracles can tell values apart."""
        self._count += 1
        return self._count

    def unique_bytes(self) -> bytes:
        """Return a new value, which is rarely large."""
        return (b"%d" % self.number()).ljust(self.draw.log_uniform(100, 60_000) if self.is_rare() else 0)

    def pick[T](self, items: Sequence[T], otherwise: T) -> T:
        return self.draw.choice(items) if items else otherwise

    def is_rare(self) -> bool:
        return self.draw.chance(RARELY_PPM)

    def of(self, owner: str, name: str, hint: TypeHint, default: object = None) -> Decoded:
        """Return a value for the field `name` of a record or query, if possible not `default`."""
        draw = self.draw
        last = name.rpartition(".")[2]
        hint = draw.choice(alternatives(hint))
        origin: object = get_origin(hint)
        if origin is tuple and f"{owner}.{name}" not in self.sources:
            return tuple(self._item(owner, name, each) for each in self._item_types(get_args(hint)))
        for field in (f"{owner}.{name}", last):
            if field in self.sources:
                return self.sources[field]()
            if self.is_unusual and field in WIDE_POOLS:
                return self._from_pool(last, WIDE_POOLS[field])
            if field in POOLS:
                return self._from_pool(last, POOLS[field])
        if hint in self.sources:
            return self.sources[hint]()
        if last.endswith("_id"):
            return self.any_job_id()
        if last.endswith("_ms"):
            return draw.choice(DURATIONS_MS)
        if last.endswith(("_wt", "_from", "_until")):
            return self.wt + draw.choice((-1, 1, 1, 1)) * draw.choice(DURATIONS_MS)
        if hint is str:
            return self._from_pool(last, NAMES)
        pool = get_args(hint) if origin is Literal else BY_TYPE.get(hint)
        return draw.choice([each for each in pool if each != default] or pool) if pool else self.record(hint)

    def _from_pool(self, field: str, pool: Sequence[object]) -> object:
        """Draw from the pool. A name is often the last one of this field or its plural."""
        value = self.draw.choice(pool)
        field = field.removesuffix("s")
        if not isinstance(value, str):
            return value
        last, keeps_ppm = self._last_names.get(field) or (value, KEEPS_NAME_PPM[key(self._seed, field) % 4])
        is_kept = last in pool and self.draw.chance(KEEPS_NAME_PPM[-1] if self.is_repeated else keeps_ppm)
        self._last_names[field] = last if is_kept else value, keeps_ppm
        return self._last_names[field][0]

    @abstractmethod
    def record[T](self, record_type: type[T]) -> T:
        """Return a command, or a record inside a command."""

    def _item_types(self, types: Sequence[TypeHint]) -> Sequence[TypeHint]:
        """Return the type of each item of a tuple. The tuples of one record usually have the same
        length, because some of them must."""
        if types[-1] is not ...:
            return types
        return [types[0]] * (self.draw.choice((0, 1, 4, 12)) if self.is_rare() else self.length)

    def _item(self, owner: str, name: str, hint: TypeHint) -> object:
        is_optional = NoneType in get_args(hint)
        return None if is_optional and self.draw.chance(200_000) else self.of(owner, name, hint)

    # ------------------------------------------------------------------ from the state

    def any_job_id(self) -> str:
        """Return a job of a random state or table, so that rare jobs get as many commands as common
        ones. Likely choices are the job of the previous command, and jobs at a delicate moment:
        those that have just ended, and those that are due or expire next."""
        store = self.store
        if self.draw.chance(300_000):
            return self.job_id
        if self.is_rare():
            return self.draw.choice([*self.relatives(), NO_JOB])
        tables: list[Collection[str] | OrderedIds] = [
            *store.index.states.values(),
            store.steps,
            store.start_by,
            store.index.fetched,
            store.api_notes,
            self.disk,
            store.jobs,
            store.outcome.finished,
            [rows.head[-1] for rows in (store.index.schedule, store.index.retention) if rows.head],
            [*filter(store.jobs.__contains__, store.continuations.children)],
        ]
        table = self.pick([each for each in tables if len(each)], [NO_JOB])
        return self.draw.choice([*table.values()] if isinstance(table, OrderedIds) else [*table])

    def random_job_id(self) -> str:
        return f"{self.draw.below(1 << 48):032x}"

    def _new_job_id(self) -> str:
        """Return the id for a `CreateJob`. From level 9 on, jobs with random ids move to the
        history, and no caller uses such an id twice."""
        if not self.store.at_level.follows_api_jobs:
            return self.draw.choice(("", "", "own", self.job_id))
        random_id = self.random_job_id()
        return self.draw.choice(
            ("", random_id, "own", random_id if RANDOM_ID.fullmatch(self.job_id) else self.job_id)
        )

    def relatives(self) -> list[str]:
        """Return the jobs that the subject waits for, has created, or holds back."""
        store = self.store
        job = self.store.jobs.get(self.job_id)
        named = [each for record in store.steps.of(self.job_id).records.values() for each in record.jobs]
        named += store.continuations.children.get(self.job_id, ())
        if job is not None:
            named += [job.spec.parent_id, *store.ordered_keys.get(ordered_key_of(job.spec), ())]
        return [each for each in named if each in store.jobs and each != self.job_id]

    def _state(self) -> str:
        """Return a state, usually that of the subject."""
        state = self.store.jobs.state_of(self.job_id)
        return state if state and self.draw.chance(600_000) else self.draw.choice(STATES)

    def batch_id(self) -> str:
        pending: list[str] = [batch.id for batch in self.store.batches.values() if batch.pending]
        known = pending if pending and self.draw.below(4) else [*self.store.batches]
        return self.pick(known, NO_JOB)

    def reference(self) -> str:
        """Return a job or a batch for which a job can wait."""
        if self.store.batches and self.draw.chance(300_000):
            return c.BATCH_REFERENCE + self.batch_id()
        return self.pick(self.relatives() if self.draw.chance(200_000) else (), self.any_job_id())

    def session_id(self) -> int:
        return 1 if self.is_rare() else self.pick([*self.store.sessions], 1)

    def _cron(self) -> str:
        """Return a cron expression. Runs with the model get those that their oracle knows."""
        if self.has_model or self.draw.chance(300_000):
            return self.draw.choice([*PERIODS_MS])
        parts = " ".join(map(self.draw.choice, CRON_FIELDS)).strip()
        return self.draw.choice(ODD_CRONS) if self.draw.chance(200_000) else parts

    def _limited_job_id(self) -> str:
        waiting = [row[-1] for queue in self.store.queues.values() for row in queue.limited_rows]
        return self.any_job_id() if self.is_rare() else self.pick(waiting, self.job_id)

    def _token(self) -> int:
        """Return the token of the subject, or else that of any lock, waiter or lease."""
        if self.lease is not None:
            return self.lease.token
        locks = [n for lock in self.store.locks.values() for n in (lock.token, lock.ticket, *lock.waiters)]
        tokens: list[int] = [*self.store.leases, *locks]
        return self.pick(tokens, 1)

    def limits(self) -> tuple[int | None, ...]:
        """Return the values of a `SetLimits` command that makes some limits small."""
        names = [each.name for each in fields(StoreLimits)][: len(self.store.limits.values())]
        share_ppm = self.draw.choice((100_000, 300_000))
        # Many rules work in pieces, so that limit is lowered more often.
        chances = (share_ppm + 300_000 if name == "piece" else share_ppm for name in names)
        return tuple(
            self._limit(name) if self.draw.chance(ppm) else None
            for name, ppm in zip(names, chances, strict=True)
        )

    def _limit(self, name: str) -> int | None:
        if self.has_model and name not in MODELLED_LIMITS:
            return None
        pool = LIMITS.get(name, DURATIONS_MS if name.endswith("_ms") else (1, 2, 3))
        used = {"max_jobs": len(self.store.jobs), "max_state_bytes": self.store.state_bytes}.get(name)
        if used and self.store.jobs and self.draw.below(2):  # The store is just full, or nearly so.
            pool = [used * percent // 100 for percent in (70, 100, 110, 130)]
        return max(range_of(name)[0], self.draw.choice(pool))

    def special_hash(self) -> c.SetRangeInHash:
        """Return a command that sets a hash which has a meaning for the store."""
        hash_key, name = self.draw.choice(SPECIAL_HASHES[:1] if self.has_model else SPECIAL_HASHES)
        is_wrong = self.is_rare() and not self.has_model
        value = "many" if is_wrong else str(self.draw.choice(DURATIONS_MS))
        return c.SetRangeInHash(hash_key, ((name, value),))

    def stored_result(self, size: int = 0) -> tuple[c.StorageCall, ...]:
        """Return the calls that store a result of `size` bytes, which a full store may evict."""
        hash_key = self.draw.choice((*KEYS, *NAMES))
        ms = self.draw.choice((1_000, 10**6, 10**6))
        lifetime = "long" if self.is_rare() else str(ms)
        fields = ("value", "a" * size), (EVICTABLE_FIELD, lifetime)
        return c.SetRangeInHash(hash_key, fields), c.ExpireHash(hash_key, ms)
