"""Writes and reads the snapshot rows that say which tenant is served next, and which tenants and
limit keys still use an outdated rule.

A tenant has a `TurnLane` only while one of its jobs may start, which depends on queue entries, jobs
and leases. So this table is restored after those tables have rebuilt the lanes, and then sets the
virtual time of each lane's last turn.
"""

from collections.abc import Iterator
from itertools import chain
from typing import Any, Final

from quorker_core.jobs.commands.bounds import ALL_TENANTS
from quorker_core.jobs.records.table import FrozenRows, Row, RowReaders, Table, segments
from quorker_core.jobs.tenants.commands import RULE_KIND
from quorker_core.jobs.tenants.queues import FairQueues
from quorker_core.jobs.tenants.rule_table import Rule, RunRules
from quorker_core.jobs.tenants.turns import Party, Turns
from quorker_core.packing import Decoded

OUTDATED_RULE_ROW: Final = 134
TURNS_ROW: Final = 135


class TurnRows(Table):
    """Saves in snapshots whose turn it is among the tenants of each queue and limit key. This is a
    separate table because it can only be restored after the leases."""

    def __init__(self, queues: FairQueues, rules: RunRules) -> None:
        self._queues = queues
        self._rules = rules

    def freeze(self) -> FrozenRows:
        queues = self._queues
        outdated = sorted(self._outdated()) if self._rules.sweeps else []
        limited = (queues.limiters.by_key[key].queues[name] for name, key in sorted(queues.limiters.shared))
        # The order of tenants within a limit key decides which job the key offers to its queue, so
        # the rows of limit keys come before the rows of queues.
        used: list[Turns[Any]] = [each.turns for each in limited if each.turns]
        used += [queue.turns for queue in queues.values() if queue.turns.now]
        copies = [
            (
                (*each.place, each.now, each.outside_served),
                {party: lane.served for party, lane in each.lanes.items()},
            )
            for each in used
        ]
        return lambda: chain(outdated, (row for head, served in copies for row in _rows(head, served)))

    def _outdated(self) -> Iterator[Row]:
        for key, limiter in self._queues.limiters.by_key.items():
            if limiter.rule != self._rules.effective("limit", key):
                yield OUTDATED_RULE_ROW, "limit", key, *limiter.rule
        for name, tenant in self._queues.tenants.by_name.items():
            if tenant.rule != self._rules.effective("tenant", name):
                yield OUTDATED_RULE_ROW, "tenant", name, *tenant.rule

    def readers(self) -> RowReaders:
        return {OUTDATED_RULE_ROW: self._read_outdated, TURNS_ROW: self._read_turns}

    def _read_outdated(self, kind: RULE_KIND, name: str, *settings: Decoded) -> None:
        limiters = self._queues.limiters
        if kind == "tenant":
            self._queues.set_tenant_rule(self._queues.tenants.of(name), Rule(*settings))
        else:
            limiters.by_key[name].rule = Rule(*settings)
            limiters.offer_all(limiters.by_key[name])

    def _read_turns(self, name: str, key: str, now: int, outside_served: int, lanes: Row) -> None:
        limiters = self._queues.limiters
        turns = limiters.turns_within(limiters.by_key[key].queues[name]) if key else self._queues[name].turns
        turns.now = now
        turns.outside_served = outside_served
        for party, served in lanes:
            turns.set_served(party, served)
        if key:
            limiters.offer_all(limiters.by_key[key])

    def finish_restore(self) -> None:
        """Add the tenants that have a rule but no jobs."""
        for (name,) in self._rules.names["tenant"]:
            if name != ALL_TENANTS:
                self._queues.tenants.of(name)


def _rows(head: Row, served: dict[Party, int]) -> list[Row]:
    return [(TURNS_ROW, *head, part) for part in [*segments(sorted(served.items()))] or [()]]
