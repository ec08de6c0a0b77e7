"""What the disks of a run must lead to after a power cut."""

from quorker_core.jobs.commands.batch import encode_entry, encode_group
from quorker_core.jobs.commands.catalogue import EnqueueJobs, NewJob, encode
from quorker_core.raft.messages import ConfState, Entry, HardState, SnapshotMeta
from quorker_sim.disks.record_disk import DurableLog
from quorker_sim.workloads.jobs_on_core.run import recovered


def disk(*terms: int) -> DurableLog:
    """Entries from index 2 on, each with a job."""
    job = encode_entry(1, 1, [encode_group(0, 0, [(0, encode(EnqueueJobs((NewJob("t"),))))])])
    log = DurableLog(HardState(), SnapshotMeta(1, 1, ConfState((1,))), b"")
    log.entries.extend(Entry(term, index, job) for index, term in enumerate(terms, start=2))
    return log


def test_store_rebuilt_from_a_complete_log_has_all_jobs() -> None:
    store = recovered(disk(1, 2, 2, 2), 4, term=2)
    assert store is not None
    assert len(store.jobs) == 3


def test_log_of_a_deposed_leader_is_not_complete_however_long_it_is() -> None:
    assert recovered(disk(1, 1, 1, 1), 4, term=2) is None
    assert recovered(disk(1, 2), 4, term=2) is None
