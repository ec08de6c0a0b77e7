"""Collects the metrics of a member, client or worker, and at the leader those of the queues and
jobs of the cluster.

Only the leader exports the metrics of jobs. If all members did, every sum would count each job
several times, and a follower that is cut off would show old jobs forever. A former leader keeps
exporting its counters.

The member goes on working during a long scrape, so its samples are not all from the same instant.
"""

from collections import Counter
from collections.abc import Iterator, Sequence

from quorker.telemetry import metrics as m
from quorker.telemetry.messaging import WorkerCounts, consumed_samples, sent_samples
from quorker.telemetry.metrics import Sample
from quorker_core.counts import LABELS_MAX, OTHER
from quorker_core.jobs.queries.monitoring import waiting_since_wt
from quorker_core.jobs.records.lifecycle import STATES
from quorker_core.jobs.tables import Tables
from quorker_core.member.clocks import clock_differences
from quorker_core.member.findings import KINDS
from quorker_core.member.job_counts import JobCounts
from quorker_core.member.last_backup import last_backup_in
from quorker_core.raft.messages import NOBODY
from quorker_core.version import VERSION
from quorker_transport.client.client import Client
from quorker_transport.clock import wall_ms
from quorker_transport.member.node import Node
from quorker_transport.network.tls import Tls

ALARMS = {"contradiction": "members_disagree", "rejoining": "member_rejoining", "low_disk": "disk_full"}
"""Maps each label value of the metric `quorker_member_alarm` to the code of the health finding that
raises this alarm."""
CODES_WITH_SUBJECT = (
    "queue_late", "queue_paused", "store_nearly_full", "store_full", "member_behind", "clock_skew",
    "task_keeps_failing",
)  # fmt: skip
"""For health findings with these codes, the subject (such as a queue or a member) is exported as a
metric label. The subjects of other findings, such as limit keys, are made from the arguments of
jobs, and must not become labels."""
REFUSALS = {
    "too many unauthenticated": "too_many",
    "ConnectionRefused": "refused",
    "ProtocolError": "protocol",
}
"""Maps the listener's name for each kind of refused connection to its label value in the
metrics."""

PROCESS_ENDS = ("died", "timeout", "stopped", "renewed", "idle")
"""These are the reasons why a worker process ends. Each reason is exported from the start, because
Prometheus sees no increase in a counter's first sample."""


def member_samples(node: Node) -> Iterator[Sample | None]:
    yield from _raft(node)
    yield from _machine(node)
    yield from _findings(node)
    yield from counted_samples(node.replica.job_counts)
    yield from sent_samples(node.own.sent)
    if node.is_leader:
        yield from queue_samples(node.replica.store)
        yield from _store(node.replica.store, node.job_history.counts_now().states)


def _raft(node: Node) -> Iterator[Sample]:
    raft = node.replica.raft
    yield Sample(m.HAS_LEADER, raft.leader != NOBODY)
    yield Sample(m.IS_LEADER, node.is_leader)
    yield Sample(m.CONNECTED, raft.leader != NOBODY)
    yield Sample(m.LEADER_CHANGES, node.replica.leader_changes)
    yield Sample(m.COMMIT, node.driver.commit_timer.seconds)
    yield Sample(m.APPLY_LAG, max(0, raft.commit_index - node.replica.store_index))
    for peer in node.membership.members:
        if peer != node.node_id:
            yield Sample(m.PEER_CONNECTED, node.is_connected(peer), (str(peer),))
    differences = clock_differences(node.replica.store)
    for peer, entries in node.member.lacks.items():
        yield Sample(m.FOLLOWER_LAG, entries, (str(peer),))
        yield Sample(m.CLOCK_DIFFERENCE, abs(differences.get(peer, 0)) / 1000, (str(peer),))


def _machine(node: Node) -> Iterator[Sample]:
    yield Sample(m.BUILD, 1, (VERSION, str(node.replica.store.level)))
    yield Sample(m.FSYNC, node.driver.writer.fsync_seconds)
    yield Sample(m.SNAPSHOT, node.snapshots.save_seconds)
    yield from _certificates(node.tls)
    yield Sample(m.DISK_FREE, node.disk.free_bytes)
    yield Sample(m.CONNECTIONS, node.listener.counts.peers + node.listener.counts.clients)
    for event, reason in REFUSALS.items():
        yield Sample(m.REFUSED, node.listener.events[event], (reason,))


def _certificates(tls: Tls | None) -> Iterator[Sample]:
    if tls:
        for name, lifetime in tls.lifetimes.items():
            yield Sample(m.CERTIFICATE_EXPIRY, lifetime.ends_wt / 1000, (name,))


def _findings(node: Node) -> Iterator[Sample]:
    findings = node.findings(of_jobs=node.is_leader)
    counts = Counter(finding.code for finding in findings)
    for kind in KINDS.values():
        yield Sample(m.FINDINGS, counts[kind.code], (kind.code, kind.severity))
    for finding in findings:
        if finding.code in CODES_WITH_SUBJECT:
            yield Sample(m.FINDING_SUBJECTS, 1, finding.key)
    for alarm, code in ALARMS.items():
        yield Sample(m.ALARM, counts[code], (alarm,))


def counted_samples(counts: JobCounts) -> Iterator[Sample | None]:
    """Yield the counters of jobs. There is one for each combination of queue, task and outcome."""
    for queue, jobs in counts.enqueued.items():
        yield Sample(m.ENQUEUED, jobs, (queue,))
    for metric, counter in ((m.ENDED, counts.ended), (m.ATTEMPTS_FAILED, counts.failed)):
        for labels in [*counter]:
            yield Sample(metric, counter[labels], labels)
            yield None
    for queue, seconds in counts.waits.items():
        yield Sample(m.WAIT, seconds, (queue,))


def queue_samples(tables: Tables) -> Iterator[Sample | None]:
    """Yield the metrics of the queues. Queues beyond `LABELS_MAX` share one label."""
    names = [name for (name,) in tables.queues.names]
    for name in names[:LABELS_MAX]:
        yield from _queue_group(tables, name, [name])
    if others := names[LABELS_MAX:]:
        yield from _queue_group(tables, OTHER, others)


def _queue_group(tables: Tables, label: str, names: Sequence[str]) -> Iterator[Sample | None]:
    now_wt = since_wt = wall_ms()
    waiting = 0
    running = 0
    is_paused = False
    for name in names:
        yield None
        queue = tables.queues.get(name)
        if queue is not None:  # The queue may have been dropped during this scrape.
            since_wt = min(since_wt, waiting_since_wt(tables, queue) or now_wt)
            waiting += queue.length
            running += len(queue.fetched)
            is_paused |= queue.paused
    yield Sample(m.OLDEST_WAITING, (now_wt - since_wt) / 1000, (label,))
    yield Sample(m.WAITING, waiting, (label,))
    yield Sample(m.RUNNING, running, (label,))
    yield Sample(m.PAUSED, is_paused, (label,))


def _store(tables: Tables, on_disk: Counter[str]) -> Iterator[Sample]:
    for state in STATES:
        yield Sample(m.JOBS, tables.index.count(state) + on_disk[state], (state,))
    limits = tables.limits
    shares = {
        "jobs": len(tables.jobs) / limits.max_jobs,
        "bytes": tables.state_bytes / limits.max_state_bytes,
        "sessions": len(tables.sessions) / limits.max_sessions,
    }
    for limit, share in shares.items():
        yield Sample(m.STORE_USAGE, share, (limit,))
    yield Sample(m.LAST_BACKUP, last_backup_in(tables).made_wt / 1000)


# Clients and workers, also in a process that is not a member ------------------------------------


def client_samples(client: Client) -> Iterator[Sample]:
    yield Sample(m.CONNECTED, client.route.is_up)
    yield Sample(m.BUILD, 1, (VERSION, ""))
    yield from _certificates(client.tls)
    yield from sent_samples(client.driver.sent)


def worker_samples(counts: WorkerCounts, slots: int, busy: int) -> Iterator[Sample | None]:
    yield Sample(m.SLOTS, slots)
    yield Sample(m.BUSY_SLOTS, busy)
    for reason in PROCESS_ENDS:
        yield Sample(m.PROCESSES_ENDED, counts.processes_ended[reason], (reason,))
    for name, health in counts.outboxes.items():
        yield Sample(m.OUTBOX_OLDEST, health.oldest_seconds, (name,))
        yield Sample(m.OUTBOX_SET_ASIDE, health.set_aside, (name,))
        yield Sample(m.OUTBOX_CHECKED, health.checked_wt / 1000, (name,))
    yield from consumed_samples(counts)
