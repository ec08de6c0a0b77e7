"""Gives a case the settings of real members, and then lowers a random selection of their limits.

A run writes kilobytes where a real member writes megabytes. With real limits, the code that handles
a full window, chunk or store would never run.
"""

from dataclasses import replace
from typing import Final

from quorker_core.member.config import APPLY_BYTES, INFLIGHT_BYTES, KEEP_BYTES
from quorker_core.raft.config import RaftConfig
from quorker_sim.cases.case import Case
from quorker_sim.cases.fields import FieldValues
from quorker_sim.cluster.cases.knobs import MachineKnobs, RaftKnobs, SizeKnobs
from quorker_sim.cluster.cases.operations import OpKind
from quorker_sim.cluster.cases.subjects import BareRaft, JobsOnCore, OnCore, WithClients
from quorker_sim.cluster.cases.variants import with_jobs
from quorker_sim.world.randomness import Stream

# The share of runs without a job store that get the slow checks that members act in time.
PROMPT_PPM: Final = 150_000
PROMPT_JOBS_PPM: Final = 500_000
# The share of runs without drawn jobs that compare the store after each entry. That takes much of a
# run's time, and the store's fuzzer does it in every run. The reference model judges all replies.
COMPARED_PPM: Final = 250_000
SHARES_PPM: Final = (0, 300_000, 600_000, 900_000)  # of the limits that one seed lowers
SMALL: Final[dict[type, dict[str, tuple[int, int]]]] = {
    RaftKnobs: {"max_inflight_bytes": (100, 4_000), "max_apply_bytes": (50, 2_000)},
    MachineKnobs: {
        "snapshot_bytes": (1_000, 16_000),
        "batch_bytes": (20, 1_000),
        "pending_bytes": (125, 8_000),
    },
    SizeKnobs: {
        "unpacked_jobs": (1, 15),
        "option_sets": (1, 7),
        "bucket_rows": (2, 7),
        "chunk_items": (2, 15),
        "reseal_every": (1, 3),
        "joined_bytes": (100, 1_000),
        "segment_items": (1, 7),
        "segment_chars": (1, 63),
        "snapshot_rows": (1, 3),
        "sync_bytes": (500, 2_000),
        "session_window": (8, 31),
        "group_commands": (2, 7),
        "group_bytes": (200, 2_000),
        "overtaking_commands": (1, 3),
        "slots_per_step": (1, 7),
        "digests": (2, 31),
        "unconfirmed_reads": (1, 3),
        "ended_sessions": (1, 3),
        "log_marks": (4, 15),
        "entry_work": (4, 63),
        "caught_up_entries": (1, 7),
        "slow_write_ms": (1, 7),
        "slow_disk_ms": (16, 255),
        "slow_window_ms": (250, 999),
        "reclaim_after_ms": (10, 159),
        "reclaim_bytes": (1, 2_000),
    },
}
"""Lists the limits that a seed may lower, each with the range from which its new value is drawn."""


def with_settings(case: Case[BareRaft]) -> Case[BareRaft]:
    """Return the case with the settings that its seed draws, and with the optional checks."""
    draw = Stream(case.seed, "settings")
    return _with_raft_settings(case, draw, draw.choice(SHARES_PPM), PROMPT_PPM)


def _with_raft_settings[S: OnCore](case: Case[S], draw: Stream, share_ppm: int, prompt_ppm: int) -> Case[S]:
    raft = _lowered(_real_raft(case.subject.raft, draw), draw, share_ppm)
    raft = replace(raft, max_append_bytes=min(raft.max_append_bytes, raft.max_inflight_bytes))
    return case.with_subject(
        replace(case.subject, raft=raft, prompt=Stream(case.seed, "promptness").chance(prompt_ppm))
    )


def with_store_settings(case: Case[JobsOnCore], *, may_fill_store: bool) -> Case[JobsOnCore]:
    """Like `with_settings`, for members with a job store."""
    draw = Stream(case.seed, "settings")
    share_ppm = draw.choice(SHARES_PPM)
    case = _with_raft_settings(case, draw, share_ppm, PROMPT_JOBS_PPM)
    machine = replace(
        case.subject.machine,
        keep_bytes=case.subject.machine.keep_bytes or KEEP_BYTES,
        spaced_snapshots=draw.chance(500_000),
        snapshot_failure_ppm=draw.choice((0, 0, 200_000, 600_000)),
    )
    case = case.with_subject(
        replace(
            case.subject,
            machine=_lowered(machine, draw, share_ppm // 2),
            sizes=_lowered(case.subject.sizes, draw, share_ppm),
        )
    )
    if may_fill_store and draw.chance(60_000) and not case.subject.jobs.durable_jobs:
        return with_jobs(compared(case), max_bytes=draw.between(6_000, 16_000))
    return (
        compared(case)
        if draw.chance(COMPARED_PPM) or any(op.kind is OpKind.JOBS for op in case.subject.ops)
        else case
    )


def compared[S: WithClients](case: Case[S]) -> Case[S]:
    """Return the case with all checks of the job store."""
    return with_jobs(case, compare_entries=True, expire_all=True)


def small_sizes(seed: int) -> SizeKnobs:
    """Return the sizes for a job store that runs alone."""
    draw = Stream(seed, "sizes")
    return _lowered(SizeKnobs(), draw, draw.choice((0, 500_000, 900_000)))


def _real_raft(knobs: RaftKnobs, draw: Stream) -> RaftKnobs:
    """Return the settings with the values of real members, except those that the seed lowered."""
    real = RaftConfig(node_id=1)
    usual = RaftKnobs()
    is_lowered = knobs.max_uncommitted_bytes < usual.max_uncommitted_bytes
    return replace(
        knobs,
        lazy_commit=draw.chance(800_000),
        announce_ms=draw.choice((0, 0, 5, 25)),
        max_inflight_messages=min(knobs.max_inflight_messages, real.max_inflight_messages),
        max_uncommitted_bytes=(knobs if is_lowered else real).max_uncommitted_bytes,
        max_inflight_bytes=INFLIGHT_BYTES,
        max_apply_bytes=APPLY_BYTES,
    )


def _lowered[KnobsT: (RaftKnobs, MachineKnobs, SizeKnobs)](
    knobs: KnobsT, draw: Stream, share_ppm: int
) -> KnobsT:
    ranges = SMALL[type(knobs)]
    small: FieldValues = {name: draw.log_uniform(*ranges[name]) for name in ranges if draw.chance(share_ppm)}
    return replace(knobs, **small)
