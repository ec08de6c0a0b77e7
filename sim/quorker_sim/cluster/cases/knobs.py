"""Defines the settings of quorker's members, job store and clients in a run."""

from dataclasses import dataclass

from quorker_core.jobs.commands.bounds import FIRST_LEVEL
from quorker_core.jobs.levels import NEWEST, OLDEST_SERVED
from quorker_sim.cases.fields import HOUR_MS, MANY, chance, one_of, within
from quorker_sim.world.process_ids import ProcessId
from quorker_sim.world.units import SECOND


@dataclass(frozen=True, slots=True)
class RaftKnobs:
    """The configuration of the members' Raft core."""

    election_ms: int = within(60, 2, 60_000)
    heartbeat_ms: int = within(12, 1, 30_000)
    pre_vote: bool = True
    check_quorum: bool = True
    max_append_bytes: int = within(1 << 20, 0, 8 << 20)
    max_inflight_messages: int = within(256, 1, MANY)
    max_uncommitted_bytes: int = within(1 << 24, 1, 1 << 30)
    forwarding: bool = True  # followers forward proposals to the leader
    lazy_commit: bool = False  # as in real members, a new commit index waits for entries or for `announce`
    announce_ms: int = within(0, 0, 1_000)  # after this time, a lazy leader sends a new commit index
    max_inflight_bytes: int = within(8 << 20, 1, 1 << 30)  # sent to one follower and not acknowledged
    max_apply_bytes: int = within(4 << 20, 1, 1 << 30)  # the size of the entries applied at once


@dataclass(frozen=True, slots=True)
class MachineKnobs:
    """The settings of the replicated state machine in a simulated run."""

    snapshot_every: int = within(0, 0, MANY)  # applied entries between two snapshots; 0: never
    keep_entries: int = within(0, 0, MANY)  # entries before a snapshot that stay in the log
    apply_ns: int = within(0, 0, SECOND)
    chunk_bytes: int = within(1 << 16, 1, MANY)  # a job store writes and reads snapshots in such chunks
    keep_bytes: int = within(0, 0, 1 << 30)  # a job store's log in memory; 0: all since the snapshot
    snapshot_bytes: int = within(16 << 20, 1, 1 << 30)  # a job store saves a snapshot after this much log
    spaced_snapshots: bool = False  # a job store also waits for as much log as its last snapshot had bytes
    snapshot_failure_ppm: int = chance()  # the chance that a snapshot fails during the chaos
    batch_bytes: int = within(1 << 20, 1, 8 << 20)  # of the commands in one entry of a job store
    pending_bytes: int = within(16 << 20, 1, 16 << 20)  # of commands waiting at the leader during the chaos


@dataclass(frozen=True, slots=True)
class SizeKnobs:
    """Smaller values for size constants of the core. With 0, a constant keeps its real value."""

    unpacked_jobs: int = within(0, 0, MANY)  # changed jobs before the store packs them as bytes
    option_sets: int = within(0, 0, MANY)  # sets of options that packed jobs share
    bucket_rows: int = within(0, 0, MANY)  # rows in one bucket of a sorted index; at least 2
    chunk_items: int = within(0, 0, MANY)  # items in one chunk of a queue or of the packed jobs
    reseal_every: int = within(0, 0, MANY)  # changed items before their chunk is made compact again
    joined_bytes: int = within(0, 0, MANY)  # the size of a chunk that is stored as one object
    segment_items: int = within(0, 0, MANY)  # items in one row of a snapshot
    segment_chars: int = within(0, 0, MANY)  # characters of a collection in one row of a snapshot
    snapshot_rows: int = within(0, 0, MANY)  # snapshot rows that are encoded at once
    sync_bytes: int = within(0, 0, MANY)  # bytes of a snapshot file between two fsyncs
    session_window: int = within(0, 0, MANY)  # unanswered commands of a session
    group_commands: int = within(0, 0, MANY)  # the most commands that a session sends together
    group_bytes: int = within(0, 0, MANY)  # the most bytes that a session sends together
    overtaking_commands: int = within(0, 0, MANY)  # urgent commands that a refused session sends together
    slots_per_step: int = within(0, 0, MANY)  # missed slots of a recurring job that fire together
    digests: int = within(0, 0, MANY)  # digests of past entries that a member keeps for comparisons
    unconfirmed_reads: int = within(0, 0, MANY)  # reads that a member tracks to know the age of its state
    ended_sessions: int = within(0, 0, MANY)  # ended sessions whose routes a leader remembers
    log_marks: int = within(0, 0, MANY)  # log kept for a follower, in quarters of machine.keep_bytes; min 4
    entry_work: int = within(0, 0, MANY)  # jobs that the commands of one log entry change; a command counts 2
    caught_up_entries: int = within(0, 0, MANY)  # entries that a learner may lack when it gets its vote
    slow_write_ms: int = within(0, 0, MANY)  # a write that takes this long is slow
    slow_disk_ms: int = within(0, 0, MANY)  # a leader with this much time in slow writes hands over
    slow_window_ms: int = within(0, 0, MANY)  # how long a slow write counts
    reclaim_after_ms: int = within(0, 0, MANY)  # a leader with a full disk waits this long to free space
    reclaim_bytes: int = within(0, 0, MANY)  # the least space that is worth freeing


@dataclass(frozen=True, slots=True)
class JobsKnobs:
    """Settings for a run in which the members have a job store, and clients enqueue and run
    jobs."""

    clients: int = within(3, 1, 16)
    colocated: int = 1  # clients 1 to this number run inside the member with the same number
    visitors: int = within(0, 0, 15)  # this many clients take no jobs, and close idle sessions
    ttl_ms: int = within(1_000, 1_000, HOUR_MS)  # the time to live of sessions
    retransmit_ms: int = within(150, 1, HOUR_MS)
    stuck_ms: int = within(400, 1, HOUR_MS)  # a client tries another member after this much silence
    slots: int = within(2, 1, 1_024)
    work_ms: int = within(60, 0, 600_000)  # a job takes up to four times this long
    reliable: bool = False  # jobs that start during `chaos` take exactly `work`, and all succeed
    piece: int = within(500, 1, 10_000)  # records that one entry of the log may change
    rounds: int = within(2, 1, 1_000)  # batches of commands in flight at the leader
    history_max: int = within(50, 1, 50)
    invisibility_ms: int = within(300_000, 1, 24 * HOUR_MS)
    pending_groups: int = within(0, 0, 1_000)  # groups of commands that may wait at the leader; 0: as usual
    max_lost_deliveries: int = within(10, 1, 1_000)  # a job that loses this many workers is quarantined
    supports: int = within(NEWEST, FIRST_LEVEL, NEWEST)  # highest level at the start; 3 in plans of upgrades
    upgrades_to: int = within(NEWEST, FIRST_LEVEL + 1, NEWEST)  # highest format level after `upgrade`
    serves_from: int = within(0, 0, NEWEST)  # a leader raises a lower level to this at once; 0: `supports`
    max_jobs: int = within(1_000_000, 1, 1_000_000)  # the most jobs in the store
    least_retention_ms: int = within(0, 0, HOUR_MS)  # how long a full store keeps ended jobs
    max_locks: int = within(100_000, 1, 100_000)  # like max_jobs, it applies only during the chaos
    durable_jobs: int = within(0, 0, 100)  # jobs with random steps; if above 0, `jobs` operations add more
    max_bytes: int = within(0, 0, 1 << 30)  # store size limit in the chaos; turns the model off; 0: as usual
    compare_entries: bool = False  # compare the touched records with the reference model after every entry
    expire_all: bool = False  # at the end, let every time to live pass in the store and the model
    timing: str = one_of("fast", "default")  # with `real`: the timing profile of the members
    endless_ppm: int = chance()  # with `real`: the share of tasks that work until they are stopped
    grace_ms: int = within(100, 0, HOUR_MS)  # with `real`: how long jobs may continue at a shutdown
    idle_ms: int = within(30_000, 1, HOUR_MS)  # with `real`: a client closes a session after this idle time
    audit: bool = True  # with `application`: at the end, check searches, results, histories and backups


@dataclass(frozen=True, slots=True)
class StoreKnobs:
    """Settings for a run in which one job store applies `[[moves]]`, without Raft or a network."""

    level: int = within(NEWEST, FIRST_LEVEL, NEWEST)  # the format level at the start
    model: bool = False  # compare with the reference model, and send only what the model knows
    small_caps: bool = False  # without the model: lower fixed caps, such as that of unread signals
    focus: str = ""  # a feature, such as tenants, whose options most jobs have


@dataclass(frozen=True, slots=True)
class TaskWork:
    """How long the jobs of a task take in a `[deployment]`."""

    task: str
    time_ms: int = within(0, 0, HOUR_MS)


@dataclass(frozen=True, slots=True)
class DeploymentKnobs:
    """Marks the saved run of a file with `[cluster]`. Its last client only makes calls."""

    leader: int = 1  # the member that leads at time zero
    app: str = ""  # the App whose declarations the jobs have, as MODULE:NAME
    folder: str = "."  # where the App is looked for first, relative to the scenario file
    work: tuple[TaskWork, ...] = ()
    clock_wt: int = 0  # the wall time at time zero, in milliseconds since 1970; 0: any
    until_ms: int = within(0, 0, HOUR_MS)  # when the story ends; 0: with its work
    without: tuple[str, ...] = ()  # the safeguards that are removed
    versions: tuple[str, ...] = ()  # the other Apps that its faults and operations name
    rules: tuple[str, ...] = ()  # for tenants and limits from time zero on, each as JSON


@dataclass(frozen=True, slots=True)
class RoundTrip:
    """The latency between two processes of a `[deployment]`, such as n1 and c2."""

    one: ProcessId
    other: ProcessId
    time_ns: int = within(0, 0, 10 * SECOND)


def lowest_served(jobs: JobsKnobs, supports: int) -> int:
    """Return the lowest level at which a member that `supports` this level takes commands."""
    return min(supports, jobs.serves_from or min(jobs.supports, OLDEST_SERVED))
