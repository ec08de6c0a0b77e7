"""Decides which scenarios can run on real processes
(`quorker_jepsen_like.real.run`), and why the others cannot. The runner and
`quorker sim ls --all` both use this rule.

Each key that a scenario sets is honoured, named in a warning, or refused. Refusal is the default,
so a key that is added to the simulator can never be dropped silently. Values that the author has
not written are never named.
"""

import shlex
from collections.abc import Iterator, Sequence
from dataclasses import is_dataclass
from typing import Any, Final, cast

from quorker_core.errors import InvalidInput
from quorker_sim.cases.case import Case
from quorker_sim.cases.fault_table import On, kinds_on
from quorker_sim.cases.faults import Fault, FaultKind
from quorker_sim.cluster.cases.deployments.faults import OF_DATA, OF_RATES, members_at
from quorker_sim.cluster.cases.deployments.safeguards import DRIFT_MAX_PPM
from quorker_sim.cluster.cases.operations import Op, OpKind
from quorker_sim.cluster.cases.subjects import Deployment
from quorker_sim.cluster.files.case_keys import CaseKeys
from quorker_sim.scenario_files.case_codec import slots_of
from quorker_sim.scenario_files.heading import Heading, Seeds
from quorker_sim.scenario_files.scenario import Scenario

F = FaultKind
K = OpKind
FAULTS: Final = frozenset(kinds_on(On.PROCESSES))
OPS: Final = {
    K.PROPOSE: "count",
    K.READ: "",
    K.ENQUEUE: "queue priority timeout delay unique key asks_existed jitter patience poison",
    K.LOCK: "resource wait hold",
    K.DELETE: "job",
    K.REQUEUE: "job",
    K.READ_LINEAR: "",
    K.BRIEF: "draw",
    K.BATCH: "draw",
    K.JOIN: "draw",
    K.CALL_OFF: "job",
    K.RECUR: "name act interval cron misfire grace",
    K.OFFER: "",
    K.FETCH: "",
    K.CANCEL_FETCH: "for",
    K.CANCEL_LOCK: "resource after",
    K.STRANGE: "draw",
    **dict.fromkeys((K.ADD_VOTER, K.ADD_MEMBER, K.ADD_LEARNER, K.REMOVE), ""),
}
"""Lists the operations that real processes perform, each with the keys that they read."""

NEEDS_CLUSTER: Final = "write a file with [cluster] instead, whose words `quorker sim keys` lists"
_ON_TCP: Final = "TCP does not lose, repeat or reorder single messages"
_IN_THE_CORE: Final = "nothing outside a member can time its snapshots or slow its state machine"
REASONS: Final[dict[str, str]] = {
    "traps": "real members have no crash points between their steps",
    **dict.fromkeys(
        ("raft.pre_vote", "raft.check_quorum"), "real members always use pre-vote and check-quorum"
    ),
    "raft.max_append_bytes": "real members send many entries in one message",
    **dict.fromkeys(("network.loss", "network.duplicate", "network.late", F.FILTER), _ON_TCP),
    **dict.fromkeys((F.SNAPSHOT, F.SLOW_APPLIER), _IN_THE_CORE),
    F.CAMPAIGN: "nothing outside a member can make its election timer run out",
    K.SWAP: "real clusters change one member at a time",
    **dict.fromkeys(
        ("timing", "jobs.timing", "jobs.grace", F.CLIENT_ISOLATE, K.INCREMENT, K.READ_LOCAL), NEEDS_CLUSTER
    ),
    **dict.fromkeys(("ops.lock.wait_for", "ops.read-linear.counter"), NEEDS_CLUSTER),
    **{f"ops.fetch.{key}": NEEDS_CLUSTER for key in ("wait_for", "work", "renew", "then")},
    "simulation": "your own simulation needs the simulator's clients, hosts and oracles",
}
"""Says why real processes refuse these keys, faults and operations."""
NOT_BUILT: Final = "the runner does not support this"


def _keys(table: str, names: str) -> list[str]:
    return [f"{table}.{name}" if table else name for name in names.split()]


HONOURED: Final = frozenset(
    [
        *_keys("", "name description seed voters spares chaos clocks plan ops"),
        *_keys("raft", "election heartbeat"),  # all times are scaled to the real timeouts
        *_keys("disk", "files segment_bytes"),
        *_keys("machine", "snapshot_every keep_entries"),
        *_keys("jobs", "clients colocated work max_lost_deliveries"),
        "jobs.reliable",  # real jobs always take exactly `work`, and then succeed
        *(
            key
            for kind in FAULTS
            for key in _keys(f"plan.{kind}", "at kind for target node amount peer client")
        ),
        *(key for kind, names in OPS.items() for key in _keys(f"ops.{kind}", f"at kind node {names}")),
    ]
)
LEFT_OUT: Final = frozenset(
    [
        *_keys("", "seeds.count sometimes expect.oracle expect.mutant calm events_max"),
        *_keys("", "thorough steady prompt real restores ops.read-linear.draw"),
        *_keys("network", "latency median late_max in_order queue_bytes wire_bytes"),
        *_keys("disk", "latency median grouped_max reserve_bytes"),
        *_keys("machine", "apply chunk_bytes keep_bytes snapshot_bytes spaced_snapshots"),
        *_keys("machine", "snapshot_failure batch_bytes pending_bytes"),
        *_keys("sizes", "unpacked_jobs option_sets bucket_rows chunk_items reseal_every joined_bytes"),
        *_keys("sizes", "segment_items segment_chars snapshot_rows sync_bytes session_window group_commands"),
        *_keys("sizes", "group_bytes overtaking_commands slots_per_step digests unconfirmed_reads"),
        *_keys("sizes", "ended_sessions log_marks entry_work"),
        *_keys("jobs", "visitors ttl retransmit stuck slots piece rounds history_max invisibility"),
        *_keys("jobs", "pending_groups supports upgrades_to serves_from max_jobs least_retention"),
        *_keys("jobs", "max_locks durable_jobs max_bytes compare_entries expire_all"),
    ]
)
"""Real processes ignore these scenario keys. Saved files can have them, so they cause a warning
instead of a refusal. Do not add keys here."""


def obstacles(scenario: Scenario) -> dict[str, str]:
    """Return the parts of the scenario that real processes cannot do, each with the reason."""
    given = CaseKeys.of(scenario.case)
    if given.simulation:  # Its other keys belong to that simulation.
        return {"the key simulation": REASONS["simulation"]}
    if given.deployment:
        return dict(_of_deployment(scenario.case.of(Deployment)))
    if given.timing:  # A file with [cluster] has other words for all its parts.
        return {"the key timing": REASONS["timing"]}
    possible = {*FAULTS, *OPS, *HONOURED, *LEFT_OUT}
    faults = [fault.kind for fault in given.plan if fault.kind not in possible]
    ops = [op.kind for op in given.ops if op.kind not in possible]
    of_these = (*(f"plan.{kind}." for kind in faults), *(f"ops.{kind}." for kind in ops))
    keys = [key for key in keys_of(scenario) if key not in possible and not key.startswith(of_these)]
    parts: dict[str, Sequence[str]] = {"fault": faults, "operation": ops, "key": keys}
    return {f"the {what} {name}": REASONS.get(name, NOT_BUILT) for what in parts for name in parts[what]}


def _of_deployment(case: Case[Deployment]) -> Iterator[tuple[str, str]]:
    if case.subject.without:
        yield "the key without", "production code has no switch for its safeguards"
    for fault in case.plan:
        if fault.kind is F.LOSSY_LINK:
            yield "the fault lossy-link", "the proxies between the processes see TCP's bytes, and no packets"
        elif fault.kind in OF_RATES and abs(fault.amount) > DRIFT_MAX_PPM:
            yield (
                "a rate beyond 0.9 to 1.1",
                "the runner cannot tell the expected breach from a fault of quorker",
            )
        elif fault.kind in OF_DATA and members_at(case, fault.at_ns) < 3:
            yield "a lost or damaged disk among fewer than three members", "only a restore could follow"
        elif fault.kind is F.POWER_CUT and fault.amount:
            yield "the key torn", "the kernel keeps all that a killed process has written"


def require_possible(scenario: Scenario) -> None:
    """Raise `InvalidInput`, which names all that real processes cannot do in the scenario."""
    if found := obstacles(scenario):
        problems = "; ".join(f"{part} ({reason})" for part, reason in found.items())
        source = shlex.quote(scenario.source)
        remedy = f"quorker sim run {source}" if scenario.source else "quorker_sim.run(scenario)"
        raise InvalidInput(
            f"{scenario.name}: real processes cannot do this: {problems}. Run it in the simulator: {remedy}"
        )


def left_out(scenario: Scenario) -> list[str]:
    """Return the keys of the scenario that real processes accept, but do not act on."""
    is_deployment = isinstance(scenario.case.subject, Deployment)
    return [] if is_deployment else [key for key in keys_of(scenario) if key in LEFT_OUT]


def keys_of(scenario: Scenario) -> list[str]:
    """Return the written keys whose values differ from the defaults, such as `jobs.slots` or
    `ops.lock.wait`. `guarantees` and `[found]` only describe simulated runs, and do not count."""
    seeds = Seeds(count=scenario.seeds)
    heading = Heading(scenario.name, scenario.description, scenario.sometimes, seeds, scenario.expect)
    changed = dict.fromkeys([*_changed(heading, ""), *_changed(CaseKeys.of(scenario.case), "")])
    return [key for key in changed if _is_written(key, scenario.written)]


def _is_written(key: str, written: frozenset[str] | None) -> bool:
    """Return whether the author has set this key. An operation's `amount` sets all its keys."""
    is_encoded = key.startswith("ops.") and f"{key.rpartition('.')[0]}.amount" in (written or ())
    return written is None or key in written or is_encoded


def _changed(record: Any, table: str) -> Iterator[str]:
    for slot in slots_of(record.__class__):
        key = table + slot.key
        value = getattr(record, slot.attribute)
        if is_dataclass(value):
            yield from _changed(value, f"{key}.")
        elif value != slot.default:
            yield key
            items = cast("tuple[object, ...]", value) if isinstance(value, tuple) else ()
            for item in items:
                yield from _changed(item, f"{key}.{item.kind}.") if isinstance(item, Fault | Op) else ()
