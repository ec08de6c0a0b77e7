"""Says which keys, faults and operations the stack engine cannot run, and why."""

from collections.abc import Iterable, Iterator
from typing import Any, Final

from quorker_core.timing import election_range_ms
from quorker_sim.cases.fault_rules import HARMFUL
from quorker_sim.cases.fault_table import KINDS, On, kinds_on
from quorker_sim.cases.faults import FaultKind
from quorker_sim.cluster.cases.deployments.vocabulary import WORDS
from quorker_sim.cluster.cases.operations import OF_MEMBERSHIP, Op, OpKind
from quorker_sim.cluster.cases.subjects import OnStack
from quorker_sim.cluster.files.case_keys import CaseKeys
from quorker_sim.scenario_files.case_codec import slots_of

K = OpKind
F = FaultKind
LIKELY_OPS: Final = (K.ENQUEUE, K.SEND, K.SEND, K.READ_LOCAL, K.READ_LINEAR, K.READ_LINEAR)
FURTHER_OPS: Final = (
    K.LOCK, K.DELETE, K.REQUEUE, K.CLOSE, K.CHAIN, K.BRIEF, K.RESCHEDULE, K.EDIT, K.PAUSE_QUEUE, K.COLLECT,
    K.LEASED_LOCK, K.RECUR, K.BATCH, K.LIMITED, K.JOURNAL, K.DIVIDE, K.PAUSE_SERVER, K.MEDLEY, K.CANCEL_LOCK,
    K.ADMINISTER, K.TENANT, K.ORDERED, K.DEBOUNCE,
)  # fmt: skip
OPS: Final = (
    *LIKELY_OPS, *FURTHER_OPS, K.JOIN, K.CALL_OFF, K.SET_RULE, K.PULL, K.CANCEL_FETCH, K.CONTRACT, K.OFFER, K.FETCH,
    K.OWNED_LOCK, K.READ_JOB, K.STRANGE, K.SPREAD, K.MIX_UP, K.JOBS, K.COMMAND, K.INCREMENT,
)  # fmt: skip
OF_APPLICATIONS: Final = (K.USE, K.CLOSE)
REASONS: Final[dict[str, str]] = {
    F.FILTER: "TCP cannot lose one kind of message",
    F.HOLD: "it strikes only a simulation of Programs or Hosts",
    F.THREAD_PAUSE: "it strikes only a simulation of Programs",
    **dict.fromkeys({*FaultKind} - {*KINDS}, "only a file with [cluster] has this fault"),
    F.DISK_LOW: "its members measure their free space, which file-full lowers",
    **dict.fromkeys((F.SLOW_NODE, F.SLOW_APPLIER), "code in its event loop takes no time"),
    **dict.fromkeys(OPS, "the clients of an application only use their App"),
    "traps": "the real driver has no crash points",
    "dead_in_calm": "its recovery restarts every member",
    "durable_jobs": "only an `application` has durable tasks there",
}
OF_REAL_PROCESSES: Final = ("timing", "endless_ppm", "grace_ms", "idle_ms", "audit")
SETTINGS: Final[dict[str, tuple[str, ...]]] = {
    "raft": (),
    "sizes": (),
    "network": ("latency", "median_ns"),
    "disk": ("latency", "median_ns", "files", "segment_bytes", "reserve_bytes"),
    "machine": ("snapshot_every", "keep_entries", "snapshot_failure_ppm"),
    "jobs": (
        "clients",
        "colocated",
        "visitors",
        "ttl_ms",
        "slots",
        "work_ms",
        "reliable",
        "supports",
        "upgrades_to",
        "serves_from",
        "durable_jobs",
        "invisibility_ms",
        *OF_REAL_PROCESSES,
    ),
}
"""Lists, by section, the settings that the stack engine takes from the case. For all other
settings, real processes use their own values."""


def problems(keys: CaseKeys) -> Iterator[str]:
    """Yield what the stack engine cannot do in this case, each with its key, reason and remedy."""
    if keys.jobs is None:
        yield "real: real members have a job store; add [jobs]"
    elif keys.jobs.durable_jobs:
        yield _refusal("jobs.durable_jobs", "durable_jobs")
    yield from (_refusal(name, name) for name in ("traps", "dead_in_calm") if getattr(keys, name))
    if sum(fault.kind in HARMFUL for fault in keys.plan) > (keys.voters >= 3 or keys.deployment is not None):
        yield "plan: real members survive one wipe or other loss of data, in a cluster of three or more; leave the others out"
    if keys.jobs and keys.jobs.colocated and removes_members(keys.ops) and not keys.deployment:
        yield "jobs.colocated: a real client would end with its removed member; set it to 0"
    of_clients = OF_APPLICATIONS if keys.application else (*OPS, K.USE)
    ops = (*of_clients, *OF_MEMBERSHIP)
    faults = kinds_on(On.APP) + (kinds_on(On.PROGRAMS) if keys.simulation else ())
    faults += (*WORDS,) if keys.deployment else ()
    for name, kinds in (("plan", faults), ("ops", ops)):
        for number, item in enumerate(getattr(keys, name)):
            if item.kind not in kinds:
                yield _refusal(f"{name}[{number}].kind", item.kind)
    for key in unused_settings(keys):
        if key == "raft.election":
            shortest_ms, longest_ms = election_range_ms(profile := OnStack.like(keys).profile)
            yield (
                f"{key}: real members cannot use {keys.raft.election_ms}ms here; "
                f'with timing = "{profile}", give {shortest_ms}ms to {longest_ms}ms'
            )
        else:
            yield f"{key}: real processes and TCP do not have this setting; leave it out"


def _refusal(key: str, what: str) -> str:
    reason = REASONS.get(what, "only simulated processes can do that")
    return f"{key}: the stack engine cannot run {what}, because {reason}; leave it out, or run without `real`"


def unused_settings(keys: CaseKeys) -> Iterator[str]:
    """Yield the keys of the settings that this case changes, and that the stack engine lacks."""
    for section in SETTINGS:
        knobs = getattr(keys, section)
        usable = _usable(keys, section)
        if not knobs:
            continue
        for slot in slots_of(knobs.__class__):
            if getattr(knobs, slot.attribute) != getattr(usable, slot.attribute):
                yield f"{section}.{slot.key}"


def _usable(keys: CaseKeys, section: str) -> Any:
    knobs = getattr(keys, section)
    names = (
        ("election_ms",) if section == "raft" and OnStack.like(keys).takes_election_ms else SETTINGS[section]
    )
    names += ("max_lost_deliveries",) if section == "jobs" and keys.deployment else ()
    return knobs and knobs.__class__(**{name: getattr(knobs, name) for name in names})


def removes_members(ops: Iterable[Op]) -> bool:
    return any(op.kind in (K.REMOVE, K.SWAP) for op in ops)
