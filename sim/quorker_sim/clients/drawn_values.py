"""Draws a value for any field of a command, by the field's name or else by its type.

Values come from a few small pools, so that jobs and commands often name the same tenant, key or
job. A new field needs an entry here only if its type does not say which values make sense.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import Any, Final, Literal, TypeAlias, get_args, get_origin

from quorker_core.jobs.commands.bounds import ALL_TENANTS, UNTIL_START
from quorker_core.jobs.records.lifecycle import STATES
from quorker_sim.cases.case import QUEUES
from quorker_sim.store.declarations import Field, alternatives, build, fields_of
from quorker_sim.world.randomness import Stream

Sources: TypeAlias = dict[object, Callable[[], Any]]
"""Maps the name or the type of a field to a function that draws a value of that type."""
DURABLE: Final = "durable"  # the name of a task
TENANTS: Final = ("a", "a", "b", "c")
LIMIT_KEYS: Final = ("a", "a", "b/1")
RULE_NAMES: Final = {"tenant": (ALL_TENANTS, ALL_TENANTS, *TENANTS), "limit": (*LIMIT_KEYS, "b", "a/1 0 1")}
SIGNALS: Final = ("left", "right")
POOLS: Final[Mapping[str, Sequence[object]]] = {
    "NewJob.queue": QUEUES[1:],
    "NewJob.priority": (-1, 1, 2),
    "NewJob.timeout_ms": (100, 1_000),
    "NewJob.unique_key": ("drawn 1", "drawn 2"),
    "NewJob.unique_ms": (UNTIL_START, UNTIL_START, 60, 300),
    "NewJob.retry.attempts": (0, 1, 3),
    "NewJob.retry.base_ms": (5, 20),
    "NewJob.start.key": LIMIT_KEYS,
    "NewJob.start.tenant": TENANTS,
    "NewJob.start.within_ms": (40, 300, 1_000, 5_000),
    "NewJob.start.rate_ms": (20, 60),
    "NewJob.start.burst": (2, 3),
    "CreateJob.args": (b"contract",),
    "SetRule.waiting_max": (0, 1, 2, 2, 3, 4, 6),
    "SetRule.rate_ms": (20, 60),
    "SetRetention.scope": ("queue", "task"),
    "SetRetention.name": (*QUEUES, "task", DURABLE),
    "SetServerPaused.name": ("c1", "c2", "c3"),
    "SignalJob.name": SIGNALS,
    "SignalJob.unique": ("key",),
    "task": ("task",),
    "queue": QUEUES,
    "queues": QUEUES,
    "key": ("one", "two"),
    "resource": ("owned", "leased 0"),
    "recurring_id": ("tick", "tock"),
    "server_id": ("server one", "server two"),
    "state": STATES,
    "states": STATES,
    "expected_states": STATES,
}
"""Maps `Record.field` or `field` to the values that the field can get. For a field that is a tuple,
these are the values of its items."""
_BY_TYPE: Final[Mapping[type, Sequence[object]]] = {
    bool: (False, True),
    int: (1, 1, 2, 3),
    float: (0.0, 1.0, 2.0),
    str: ("a", "b", "c"),
}
WAIT_MS_MAX: Final = 400


class Values:
    """Draws random values for the fields of one record. For values that depend on the run,
    `sources` has a function under the field's name or type."""

    def __init__(self, record_type: type, sources: Sources) -> None:
        self._owner = record_type.__name__
        self._sources = sources

    def of(self, field: Field, draw: Stream) -> object:
        """Return a value for the field. An optional field gets a value other than its default."""
        return self._of_type(field, draw.choice(field.types), draw)

    def _of_type(self, field: Field, hint: Any, draw: Stream) -> object:
        name, items = field.name, get_args(hint)
        if get_origin(hint) is tuple:
            items = items[:1] * draw.between(1, 3) if items[-1] is ... else items
            return tuple(self._of_type(field, draw.choice(alternatives(each)), draw) for each in items)
        if pool := POOLS.get(f"{self._owner}.{name}"):
            return draw.choice(pool)
        if source := self._sources.get(name) or self._sources.get(hint):
            return source()
        if name.endswith("_id") and name not in POOLS:
            return self._sources["any_job_id"]()
        if name.endswith("_ms"):
            return draw.log_uniform(10, WAIT_MS_MAX)
        if name.endswith("_wt"):
            return self._sources["now_wt"]() + draw.between(-50, 2 * WAIT_MS_MAX)
        pool = items if get_origin(hint) is Literal else POOLS.get(name) or _BY_TYPE.get(hint)
        if pool:
            return draw.choice([each for each in pool if each != field.default] or pool)
        options = [each.name for each in fields_of(hint) if draw.chance(300_000)]
        return build(hint, options, lambda each: Values(hint, self._sources).of(each, draw))
