"""Decides which scenarios of the simulator real processes can run, and how much longer they take.

Each key that a scenario sets is honoured, named in a warning, or refused. Refusal is the default,
so a key that is added to the simulator can never be dropped silently.
"""

from __future__ import annotations

import math
from collections.abc import Iterator
from dataclasses import dataclass, is_dataclass
from typing import Any, Final, cast

from quorker_core.errors import InvalidInput
from quorker_sim.cases.case import Case, Fault, FaultKind, Op, OpKind
from quorker_sim.cases.data import slots_of
from quorker_sim.cases.scenario import Heading, Scenario, Seeds
from quorker_sim.faults.network import PARTITIONS
from quorker_transport.member.config import TIMINGS

CHAOS_SECONDS_MAX: Final = 10.0
FAULTS: Final = frozenset(
    {
        FaultKind.CRASH,
        FaultKind.POWER_CUT,
        FaultKind.PAUSE,
        *PARTITIONS,
        FaultKind.FLAPPING,
        FaultKind.CLOG,
        FaultKind.SWIZZLE,
        FaultKind.CONNECTION_RESET,
        FaultKind.LINE_RESET,
        FaultKind.LINE_STALL,
        FaultKind.CLIENT_CRASH,
    }
)
OPS: Final = {
    OpKind.PROPOSE: "count",
    OpKind.READ: "",
    OpKind.ENQUEUE: "queue priority timeout delay unique key asks_existed jitter patience",
    OpKind.LOCK: "resource wait hold",
    OpKind.DELETE: "job",
    OpKind.REQUEUE: "job",
    OpKind.READ_LINEAR: "",
}
"""Lists the operations that `clients.py` performs, each with the keys that it reads."""


def _keys(table: str, names: str) -> list[str]:
    return [f"{table}.{name}" if table else name for name in names.split()]


HONOURED: Final = frozenset(
    [
        *_keys("", "name description seed voters chaos plan ops"),
        *_keys("raft", "election heartbeat"),  # all times are scaled to the real timeouts
        *_keys("jobs", "clients colocated work"),
        *(key for kind in FAULTS for key in _keys(f"plan.{kind}", "at kind for target node amount peer")),
        *(key for kind, names in OPS.items() for key in _keys(f"ops.{kind}", f"at kind node {names}")),
    ]
)
LEFT_OUT: Final = frozenset(
    [
        *_keys("", "seeds.count sometimes expect.oracle expect.mutant calm events_max"),
        *_keys("", "thorough steady prompt real restores ops.enqueue.poison ops.read-linear.draw"),
        *_keys("network", "latency median late_max in_order queue_bytes wire_bytes"),
        *_keys("disk", "latency median grouped_max segment_bytes reserve_bytes"),
        *_keys("machine", "keep_entries apply chunk_bytes keep_bytes snapshot_bytes spaced_snapshots"),
        *_keys("machine", "snapshot_failure batch_bytes pending_bytes"),
        *_keys("sizes", "unpacked_jobs option_sets bucket_rows chunk_items reseal_every joined_bytes"),
        *_keys("sizes", "segment_items segment_chars snapshot_rows sync_bytes session_window group_commands"),
        *_keys("sizes", "group_bytes overtaking_commands slots_per_step digests unconfirmed_reads"),
        *_keys("sizes", "ended_sessions log_marks entry_work"),
        *_keys("jobs", "visitors ttl retransmit stuck slots piece rounds history_max invisibility"),
        *_keys("jobs", "pending_groups max_lost_deliveries supports upgrades_to max_jobs least_retention"),
        *_keys("jobs", "max_locks durable_jobs max_bytes compare_entries expire_all"),
    ]
)
"""Real processes ignore these scenario keys. Released versions accept them, so they cause a warning
instead of a refusal. Do not add keys here."""


@dataclass(frozen=True, slots=True)
class TimeScale:
    """Converts the times of a case to real seconds, multiplying them by `stretch`."""

    stretch: float

    def seconds(self, ns: int) -> float:
        return ns * self.stretch / 1e9

    def ms(self, ms: int) -> int:
        return math.ceil(ms * self.stretch)


def pace_of(case: Case, chaos_seconds_max: float = CHAOS_SECONDS_MAX) -> TimeScale:
    """Return the time scale at which a real run lasts as many election timeouts as the simulated
    one. The scale is lowered if the faults would last over `chaos_seconds_max`."""
    wanted = TIMINGS["fast"].election_ms / case.raft.election_ms
    return TimeScale(min(wanted, chaos_seconds_max * 1e9 / case.chaos_ns))


def require_possible(scenario: Scenario) -> None:
    """Raises `InvalidInput`, which names everything in the scenario that real processes cannot
    do."""
    case, keys = scenario.case, keys_of(scenario)
    faults = [fault.kind for fault in case.plan if fault.kind not in FAULTS]
    ops = [op.kind for op in case.ops if op.kind not in OPS]
    of_these = (*(f"plan.{kind}." for kind in faults), *(f"ops.{kind}." for kind in ops))
    problems = [
        *(f"the fault {kind}" for kind in faults),
        *(f"the operation {kind}" for kind in ops),
        *(
            f"the key {key}"
            for key in keys
            if key not in HONOURED | LEFT_OUT and not key.startswith(of_these)
        ),
    ]
    if problems:
        raise InvalidInput(
            f"{scenario.name}: real processes cannot do this: {'; '.join(dict.fromkeys(problems))}. "
            f"Run it in the simulator: quorker sim run {scenario.name}"
        )


def left_out(scenario: Scenario) -> list[str]:
    """Return the keys of the scenario that real processes accept, but do not act on."""
    return [key for key in keys_of(scenario) if key in LEFT_OUT]


def keys_of(scenario: Scenario) -> list[str]:
    """Return the keys whose values differ from the defaults, such as `jobs.slots` or
    `ops.lock.wait`."""
    seeds = Seeds(count=scenario.seeds)
    heading = Heading(scenario.name, scenario.description, scenario.sometimes, seeds, scenario.expect)
    return list(dict.fromkeys([*_changed(heading, ""), *_changed(scenario.case, "")]))


def _changed(record: Any, table: str) -> Iterator[str]:
    for slot in slots_of(record.__class__):
        key, value = table + slot.key, getattr(record, slot.attribute)
        if is_dataclass(value):
            yield from _changed(value, f"{key}.")
        elif value != slot.default:
            yield key
            items = cast("tuple[object, ...]", value) if isinstance(value, tuple) else ()
            for item in items:
                yield from _changed(item, f"{key}.{item.kind}.") if isinstance(item, Fault | Op) else ()
