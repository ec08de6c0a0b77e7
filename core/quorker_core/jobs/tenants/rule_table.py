"""Stores the rules that operators set at run time for tenants, limit keys and groups of keys.

Each tenant and limit key in use has a copy of its effective rule, which decides whether its jobs
may start. The rule of a group, or the default of all tenants, can affect too many copies for one
log entry, so a sweep updates them over several entries. Meanwhile, dispatch updates an outdated
copy before it starts a job.
"""

from itertools import chain
from typing import Final, NamedTuple

from quorker_core.jobs.commands.bounds import ALL_TENANTS
from quorker_core.jobs.commands.new_job import StartOptions
from quorker_core.jobs.records.ordered import OrderedRows
from quorker_core.jobs.records.table import FrozenRows, RowReaders, Table
from quorker_core.jobs.tenants.commands import RULE_KIND
from quorker_core.packing import Decoded

RULE_ROW: Final = 130
SWEEP_ROW: Final = 131
RULE_BYTES: Final = 400
GROUP_END: Final = "/"


class Rule(NamedTuple):
    """Holds the settings of `SetRule`. 0 and False mean that a setting is not set."""

    concurrency: int = 0
    weight: int = 0
    waiting_max: int = 0
    rate: int = 0
    rate_ms: int = 0
    burst: int = 0
    paused: bool = False

    @property
    def pace(self) -> tuple[int, int, int]:
        return self.rate, self.rate_ms, self.burst

    def applied_to(self, start: StartOptions) -> StartOptions:
        """Return the start options of a job with the limit and rate that this rule overrides."""
        if self.rate:
            start = start._replace(rate=self.rate, rate_ms=self.rate_ms, burst=self.burst)
        return start._replace(limit=self.concurrency) if self.concurrency else start


NO_RULE: Final = Rule()


class RunRules(dict[tuple[RULE_KIND, str], Rule], Table):
    """Holds the rules of tenants and limit keys, by kind and name. A sweep applies a changed rule
    to the tenants or keys that it covers, a chunk at a time. `sweeps` maps the kind and name prefix
    of each unfinished sweep to the next name that it will update."""

    def __init__(self) -> None:
        self.names: dict[RULE_KIND, OrderedRows[tuple[str]]] = {
            "tenant": OrderedRows(),
            "limit": OrderedRows(),
        }
        self.paused: OrderedRows[tuple[str]] = OrderedRows()
        self.sweeps: dict[tuple[RULE_KIND, str], str] = {}

    def put(self, kind: RULE_KIND, name: str, rule: Rule) -> None:
        """Store a rule, or remove it if it has no settings."""
        old = self.pop((kind, name), NO_RULE)
        if rule != NO_RULE:
            self[kind, name] = rule
        self.names[kind].toggle((name,), was=old != NO_RULE, now=rule != NO_RULE)
        self.paused.toggle((name,), was=old.paused, now=rule.paused)
        size = RULE_BYTES + len(name)
        if old != NO_RULE:
            self._bytes -= size
        if rule != NO_RULE:
            self._bytes += size

    def effective(self, kind: RULE_KIND, name: str) -> Rule:
        """Return the rule of a tenant or limit key. Unset values come from the default tenant `*`,
        or from the rule of the key's group."""
        if not self:
            return NO_RULE
        own = self.get((kind, name))
        wider = self.get((kind, ALL_TENANTS if kind == "tenant" else name.partition(GROUP_END)[0]))
        if own is None or wider is None:
            return own or wider or NO_RULE
        return Rule._make(first or second for first, second in zip(own, wider, strict=True))

    def freeze(self) -> FrozenRows:
        rules = self.copy()
        sweeps = [(SWEEP_ROW, *each) for each in self.sweeps.items()]
        return lambda: chain(((RULE_ROW, *name, *rule) for name, rule in rules.items()), sweeps)

    def readers(self) -> RowReaders:
        return {RULE_ROW: self._read, SWEEP_ROW: self.sweeps.__setitem__}

    def _read(self, kind: RULE_KIND, name: str, *settings: Decoded) -> None:
        self.put(kind, name, Rule(*settings))
