"""Checks bookkeeping whose mistakes change no reply, but waste memory, time or throughput.

* The size of a job, which the store updates step by step, is the sum of its parts.
* The store has maintenance to propose exactly when its next deadline has come.
* A leader pipelines its appends to each follower that has caught up, and counts their bytes.
"""

# pyright: reportPrivateUsage=false
from itertools import pairwise
from typing import Final

from quorker_core.jobs.commands.wire_form import Wire
from quorker_core.jobs.records.jobs import Job
from quorker_core.jobs.records.table import Weights
from quorker_core.jobs.store import JobStore
from quorker_core.raft.core import Raft
from quorker_core.raft.progress import REPLICATE
from quorker_sim.cluster.stories.words import format_record
from quorker_sim.stories.events import LOG
from quorker_sim.world.violation import Violation

LOOK_AHEAD_EVERY: Final = 8  # `check_deadline` checks future deadlines once in this many log entries


def check_size(job: Job, weights: Weights) -> None:
    """Check that a job's recorded size is the sum of its parts. `weights` must not have changed
    since the job was created."""
    spec = job.spec
    texts: list[object] = [
        spec.args,
        spec.unique_key,
        *spec.tags,
        job.result,
        spec.start and spec.start.tenant,
    ]
    texts += [text for pair in (*spec.headers, *job.parameters) for text in pair]
    for record in job.states:
        texts += [record.reason, *(value for _, value in record.data)]
    size = (
        weights.job
        + weights.state * len(job.states)
        + weights.header * len(spec.headers)
        + weights.tag * len(spec.tags)
        + weights.parameter * len(job.parameters)
        + (weights.link if spec.parent_id or spec.batch_id or spec.start else 0)
        + sum(len(text) for text in texts if isinstance(text, (str, bytes)))
    )
    if job.size != size:
        raise Violation(
            "store invariant",
            f"the store counts job {job.id} as {job.size} bytes, but its parts have {size} bytes",
            blames=LOG,
            job=job.id,
        )


def check_deadline(store: JobStore, commands: list[Wire]) -> None:
    """Check that a leader would neither sleep through due maintenance nor wake up when none is
    due. `commands` are due now."""
    lt, wt = store.next_due()
    if bool(commands) != ((lt is not None and lt <= store.lt) or (wt is not None and wt <= store.wt)):
        has, says = ("has", "sleep") if commands else ("has no", "wake up")
        raise Violation(
            "store invariant",
            f"the store {has} maintenance due, but its next deadline tells the leader to {says}",
            blames=LOG,
            entry=store.applied_index,
        )
    if commands or store.applied_index % LOOK_AHEAD_EVERY:
        return
    waits = [due - now for due, now in ((lt, store.lt), (wt, store.wt)) if due is not None]
    if waits and not store.due(store.lt + min(waits), store.wt + min(waits)):
        raise Violation(
            "store invariant",
            f"the store asks for maintenance in {min(waits)} ms, but nothing is due then",
            blames=LOG,
            entry=store.applied_index,
        )


def check_pipelining(leader: Raft, follower: int) -> None:
    """Check that the leader is ready to pipeline appends to a follower that has acknowledged
    everything. The follower must have received new entries since all faults ended."""
    known = leader.progress[follower]
    if known.match_index == leader.last_index and (known.state is not REPLICATE or len(known.inflight)):
        state = f"{known.state}, with {len(known.inflight)} appends in flight"
        raise Violation(
            "invariant",
            f"n{leader.node_id} is not ready to stream entries to n{follower}, which has acknowledged everything: its progress is {state}",
            entry=leader.last_index,
        )


def check_windows(raft: Raft) -> None:
    """Check the bytes that a leader counts as in flight against its log."""
    for follower, known in raft.progress.items():
        window = known.inflight
        if not (window._sent or window.bytes):
            continue
        counts = [(window.bytes, sum(size for _, size in window._sent))]
        counts += [
            (size, sum(len(entry.data) for entry in raft.log.entries(before + 1, last + 1)))
            for (before, _), (last, size) in pairwise(window._sent)
            if before >= raft.first_index
        ]
        if any(counted != sent for counted, sent in counts):
            raise Violation(
                "invariant",
                f"n{raft.node_id} miscounts the bytes in flight to n{follower} (counted and sent: {format_record(counts)})",
                entry=raft.last_index,
            )
