"""Backup files, and the first state of a restored cluster."""

import pytest

from quorker_core.disk.snapshot_files import BLOCK_HEADER_BYTES
from quorker_core.errors import ConfigurationError, CorruptionError, InvalidInput
from quorker_core.jobs.capacity import ADDRESSES_KEY, MEMBERS_KEY
from quorker_core.jobs.commands.catalogue import (
    EnqueueJobs,
    FetchJobs,
    OpenSession,
    SetRangeInHash,
)
from quorker_core.jobs.commands.new_job import NewJob
from quorker_core.jobs.kernel.state import EPOCH_MAX
from quorker_core.jobs.levels import LEVELS, NEWEST
from quorker_core.jobs.store import JobStore
from quorker_core.member.backup import (
    MAGIC,
    Backup,
    BackupEncoder,
    Origin,
    apply_log_tail,
    log_tail_chunks,
    read_backup,
)
from quorker_core.member.restore import Position, begin_anew, first_position
from quorker_core.raft.messages import LEVEL, Entry
from quorker_sim.oracles.store_invariants import check_store
from tests.support.drawn_logs import busy_store
from tests.support.lone_store import LoneStore

pytestmark = pytest.mark.slow

ORIGIN = Origin("shop", 1_700_000_000_000)
FIRST = Position(epoch=7, log_index=1000)


def backup_of(store, chunk_bytes=4096):
    encoder = BackupEncoder(ORIGIN)
    chunks = map(encoder.chunk, store.snapshot().chunks(chunk_bytes))
    return b"".join([encoder.header, *chunks, encoder.footer()])


def restored(data):
    origin, store = read_backup(lambda size, offset: data[offset : offset + size], "b")
    assert origin == ORIGIN
    return store


def test_restored_backup_has_the_same_digest():
    store = busy_store()
    assert restored(backup_of(store)).digest() == store.digest()


def test_truncated_or_changed_backup_is_refused_with_the_damaged_byte():
    data = backup_of(JobStore())
    for at in range(len(MAGIC), len(data)):
        with pytest.raises(CorruptionError, match="b is damaged at byte"):
            restored(data[:at])
        with pytest.raises(CorruptionError, match="b is damaged at byte"):
            restored(data[:at] + bytes([data[at] ^ 1]) + data[at + 1 :])


def test_error_names_the_damaged_block():
    data = backup_of(busy_store())
    first = len(BackupEncoder(ORIGIN).header)
    second = first + BLOCK_HEADER_BYTES + 4096
    with pytest.raises(CorruptionError) as caught:
        restored(data[: second + 100] + b"?" + data[second + 101 :])
    assert caught.value.offset == second


def test_bytes_after_the_footer_are_refused():
    with pytest.raises(CorruptionError, match="has data after its footer"):
        restored(backup_of(JobStore()) + b"\0")


def test_other_files_are_refused():
    with pytest.raises(InvalidInput, match="is not a backup"):
        restored(b"PK\x03\x04 and more")
    with pytest.raises(ConfigurationError, match="newer version"):
        restored(MAGIC[:6] + b"\x04\n")


def test_restored_state_depends_only_on_the_backup_and_the_log_position():
    data = backup_of(busy_store())
    stores = [restored(data) for _ in range(3)]
    for store in stores:
        begin_anew(store, FIRST)
        check_store(store)
    assert len({store.digest() for store in stores}) == 1
    assert JobStore.restore(stores[0].snapshot().chunks()).digest() == stores[0].digest()


def test_sessions_and_members_of_the_old_cluster_are_removed():
    lone = LoneStore(careful=False)
    store = lone.store = busy_store()
    for key in (ADDRESSES_KEY, MEMBERS_KEY):
        lone.do(SetRangeInHash(key, (("1", "x"),)))
    assert store.sessions
    begin_anew(store, FIRST)
    assert not store.sessions
    assert not [lock for lock in store.locks.values() if lock.session and not lock.expires_lt]
    assert not store.collections.hashes.entries(ADDRESSES_KEY)
    assert not store.collections.hashes.entries(MEMBERS_KEY)


def test_running_jobs_are_requeued():
    lone = LoneStore()
    session = lone.do(OpenSession("worker", 60_000))
    (job_id,) = lone.do(EnqueueJobs((NewJob("send"),)), session)
    lone.do(FetchJobs(("default",), 1), session)
    assert lone.store.jobs[job_id].state == "Processing"
    begin_anew(lone.store, FIRST)
    job = lone.store.jobs[job_id]
    assert (job.state, job.lost) == ("Enqueued", 1)
    assert "restore" in job.current.reason


def test_tokens_and_job_ids_after_a_restore_exceed_all_that_the_old_cluster_issued():
    lone = LoneStore()
    session = lone.do(OpenSession("a", 60_000))
    backup = backup_of(lone.store)
    for _ in range(5):  # after the backup
        last = lone.do(OpenSession("late", 60_000))
        (last_id,) = lone.do(EnqueueJobs((NewJob("late"),)), session)
    lone.store, lone.twin = restored(backup), restored(backup)
    begin_anew(lone.store, FIRST)
    begin_anew(lone.twin, FIRST)
    session = lone.do(OpenSession("b", 60_000))
    assert session > last
    assert lone.do(EnqueueJobs((NewJob("new"),)), session)[0] > last_id


@pytest.mark.parametrize("epoch", [0, 3, EPOCH_MAX + 1])
def test_epoch_must_exceed_that_of_the_backup(epoch):
    store = JobStore(epoch=3)
    with pytest.raises(InvalidInput, match=f"give 4 to {EPOCH_MAX}"):
        first_position(store, 0, 0, epoch)


def test_restored_empty_store_starts_at_log_index_3():
    """A snapshot at index 1 counts as empty, and the other members begin at index 2."""
    store = JobStore()
    begin_anew(store, first_position(store, 0, 0))
    assert (store.applied_index, store.epoch) == (3, 32)


def test_file_that_ends_within_its_first_bytes_is_no_backup():
    with pytest.raises(InvalidInput, match="is not a backup"):
        restored(MAGIC[:-1])


def test_log_tail_is_refused_if_it_is_cut_off_or_needs_a_newer_version():
    (tail,) = log_tail_chunks([Entry(1, 2, bytes([NEWEST + 1]), LEVEL)])
    for size in range(1, len(tail)):
        with pytest.raises(CorruptionError, match="cut off"):
            apply_log_tail(JobStore(), [tail[:size]], "b")
    with pytest.raises(ConfigurationError, match=f"needs level {NEWEST + 1}"):
        apply_log_tail(JobStore(), [tail], "b")


def test_backup_lacks_its_history_only_if_the_cluster_had_one_that_it_leaves_out():
    choices = ((None, 0), (None, 5), (iter(()), 5))
    assert [Backup(ORIGIN, JobStore(), *each).lacks_history for each in choices] == [False, True, False]


def test_backup_of_the_last_epoch_cannot_be_restored():
    with pytest.raises(InvalidInput, match="has reached the last epoch"):
        first_position(JobStore(epoch=EPOCH_MAX), ORIGIN.made_wt, ORIGIN.made_wt)


def test_backup_of_a_later_level_is_not_called_damaged(monkeypatch):
    data = backup_of(JobStore(level=NEWEST))
    monkeypatch.delitem(LEVELS, NEWEST)
    with pytest.raises(
        CorruptionError, match=f"needs a newer version of quorker.* has level {NEWEST}"
    ) as caught:
        restored(data)
    assert "damaged" not in str(caught.value)
