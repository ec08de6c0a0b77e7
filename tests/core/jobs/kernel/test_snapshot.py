"""Snapshots: canonical bytes, restored exactly or refused as a whole."""

from collections.abc import Iterable, Iterator
from dataclasses import replace
from hashlib import sha256
from itertools import islice

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from quorker_core.errors import CorruptionError
from quorker_core.jobs.commands.catalogue import (
    AddToSet,
    DeleteJob,
    EnqueueJobs,
    IncrementCounter,
    SetRangeInHash,
)
from quorker_core.jobs.commands.new_job import NewJob
from quorker_core.jobs.kernel import job_table as jobs
from quorker_core.jobs.kernel import queue_table as queues
from quorker_core.jobs.kernel import session_table as sessions
from quorker_core.jobs.kernel import snapshot
from quorker_core.jobs.kernel.snapshot import FOOTER_BYTES, BadSnapshot
from quorker_core.jobs.levels import LEVELS, NEWEST
from quorker_core.jobs.locks.table import LOCK_ROW
from quorker_core.jobs.options.tables import UNIQUE_KEY_ROW
from quorker_core.jobs.records.limits import StoreLimits
from quorker_core.jobs.schedules import table as recurring
from quorker_core.jobs.storage_api import table as collections
from quorker_core.jobs.store import JobStore
from quorker_sim.workloads.store_alone.traffic import apply_item
from tests.support.drawn_logs import busy_store, drawn_log, drawn_store
from tests.support.lone_store import LoneStore

pytestmark = pytest.mark.slow


def cut(data: bytes, size: int) -> Iterator[bytes]:
    return (data[at : at + size] for at in range(0, len(data), size))


def whole(store: JobStore) -> bytes:
    return b"".join(store.snapshot().chunks())


def test_example_store_of_these_tests_has_every_kind_of_snapshot_row() -> None:
    assert {row[0] for row in busy_store().snapshot().rows()} >= {
        queues.QUEUE_ROW, queues.ENTRIES_ROW, jobs.PACKED_JOB_ROW, UNIQUE_KEY_ROW, sessions.SESSION_ROW,
        sessions.LEASE_ROW, LOCK_ROW, recurring.RECURRING_ROW, collections.COLLECTION_ROW,
    }  # fmt: skip


def test_restored_store_gives_the_same_bytes() -> None:
    store = busy_store()
    restored = JobStore.restore(store.snapshot().chunks())
    assert whole(restored) == whole(store)
    assert restored.state_bytes == store.state_bytes
    assert (restored.applied_index, restored.lt, restored.wt) == (store.applied_index, store.lt, store.wt)


def test_empty_store_can_be_restored() -> None:
    assert whole(JobStore.restore(JobStore(level=NEWEST).snapshot().chunks())) == whole(
        JobStore(level=NEWEST)
    )


@pytest.mark.parametrize("limit", [1, 2, 44, 45, 1000, 65536, 10**9])
def test_chunks_have_the_given_size_and_join_to_the_same_bytes(limit: int) -> None:
    store = busy_store()
    chunks = list(store.snapshot().chunks(limit))
    assert all(len(chunk) == limit for chunk in chunks[:-1])
    assert 0 < len(chunks[-1]) <= limit
    assert b"".join(chunks) == whole(store)


@settings(deadline=None, max_examples=20)
@given(st.lists(st.integers(1, 3000), min_size=1, max_size=8))
def test_snapshot_can_be_read_in_chunks_of_any_size(sizes: list[int]) -> None:
    data = whole(busy_store())
    chunks: list[bytes] = []
    at = 0
    while at < len(data):
        size = sizes[len(chunks) % len(sizes)]
        chunks.append(data[at : at + size])
        at += size
    assert whole(JobStore.restore(chunks)) == data


def test_snapshot_does_not_change_with_the_store() -> None:
    store = JobStore(level=NEWEST)
    log = drawn_log(7, store)
    assert len([*islice(log, 40)]) == 40
    before = whole(store)
    view = store.snapshot()
    chunks = view.chunks(100)
    begun = [next(chunks)]
    assert [*log]
    assert b"".join([*begun, *chunks]) == before
    assert view.digest() != store.digest()


def test_store_digest_equals_the_digest_in_the_snapshot_footer() -> None:
    store = busy_store()
    assert whole(store)[-32:] == store.digest() == store.snapshot().digest()


def test_caching_encoded_jobs_does_not_change_the_digest() -> None:
    store, uncached = JobStore(level=NEWEST), JobStore(level=NEWEST)
    for item in drawn_log(11, store):
        apply_item(uncached, item)
        assert store.digest() == whole(uncached)[-32:]


def test_snapshot_bytes_do_not_depend_on_the_order_of_changes() -> None:
    """The bytes of collections depend on their content, not on the order of changes."""
    one, other = LoneStore(careful=False), LoneStore(careful=False)
    one.entry(
        (0, AddToSet("s", "a", 1.0)), (0, AddToSet("s", "b", 2.0)), (0, SetRangeInHash("h", (("x", "1"),)))
    )
    other.entry(
        (0, SetRangeInHash("h", (("x", "1"),))), (0, AddToSet("s", "b", 2.0)), (0, AddToSet("s", "a", 1.0))
    )
    assert one.store.chain != other.store.chain, "only the chain tells which way it was"
    other.store.chain = one.store.chain
    assert one.store.digest() == other.store.digest()


# --- damage ---


def refused(chunks: Iterable[bytes]) -> str:
    with pytest.raises(BadSnapshot) as caught:
        JobStore.restore(chunks)
    assert isinstance(caught.value, CorruptionError)
    return str(caught.value)


def test_every_truncation_is_refused() -> None:
    data = whole(drawn_store(7, 25))
    for length in [
        *range(0, len(data), 37),
        len(data) - 1,
        len(data) - FOOTER_BYTES,
        len(data) - FOOTER_BYTES + 4,
    ]:
        refused(cut(data[:length], 500))


@settings(deadline=None, max_examples=150)
@given(st.data())
def test_every_flipped_byte_is_refused(data: st.DataObject) -> None:
    bytes_of = bytearray(whole(drawn_store(7, 25)))
    at = data.draw(st.integers(0, len(bytes_of) - 1))
    bytes_of[at] ^= data.draw(st.integers(1, 255))
    refused(cut(bytes(bytes_of), 700))


@settings(deadline=None, max_examples=100)
@given(st.binary(max_size=300))
def test_arbitrary_bytes_are_refused(data: bytes) -> None:
    refused([data])


def test_trailing_bytes_and_doubled_snapshots_are_refused() -> None:
    data = whole(drawn_store(7, 25))
    refused([data + b"\x00"])
    refused([data + data])
    refused([])


def resealed(body: bytes, rows: int) -> bytes:
    """A body with a matching footer."""
    return body + snapshot.END_MARK + rows.to_bytes(8, "big") + sha256(body).digest()


@pytest.mark.parametrize(("mark", "words"), [((2, 99), "it has level 99"), ((7, 9), "begins with (7, 9)")])
def test_unknown_level_is_refused_by_name(monkeypatch, mark, words):
    monkeypatch.setitem(LEVELS, NEWEST, replace(LEVELS[NEWEST], mark=mark))
    data = whole(JobStore(level=NEWEST))
    monkeypatch.undo()
    assert words in refused([data])


def test_snapshot_in_another_format_is_refused(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(snapshot, "FORMAT", "something else")
    data = whole(JobStore(level=NEWEST))
    monkeypatch.undo()
    assert "does not begin" in refused([data])


def test_wrong_number_of_rows_is_refused() -> None:
    body = whole(JobStore(level=NEWEST))[:-FOOTER_BYTES]
    assert "rows" in refused([resealed(body, 99)])


def test_oversized_counts_are_refused_before_allocation() -> None:
    for huge in (
        b"\xdd\xff\xff\xff\xff",
        b"\xdb\xff\xff\xff\xff",
        b"\xc6\xff\xff\xff\xff",
        b"\xdf\xff\xff\xff\xff",
    ):
        refused([resealed(huge + b"x" * 100, 1)])


def test_invalid_rows_are_refused_despite_a_right_checksum() -> None:
    head = whole(JobStore(level=NEWEST))[: -FOOTER_BYTES - 4]
    assert head
    for row in (
        b"\x92\x63\x01",
        b"\x91\x03",
        b"\x01",
        b"\x90",
        b"\x92\x05\x01",
        b"\xa1x",
        b"\x92\x0a\x90\x91\x03",
    ):
        refused([resealed(head + row, 2)])


def test_refused_snapshot_does_not_change_the_live_store() -> None:
    store = busy_store()
    before = store.digest()
    refused([whole(store)[:-1]])
    assert store.digest() == before


# --- restored stores ---


def test_restored_store_continues_like_the_live_one() -> None:
    lone = LoneStore(careful=False)
    lone.worker(slots=2, name="a")
    lone.worker(slots=2, name="b")
    lone.enqueue(*[NewJob("t", priority=number % 3) for number in range(9)])
    lone.pass_time(1000)
    restored = JobStore.restore(lone.store.snapshot().chunks())
    for _ in range(5):
        lone.enqueue(NewJob("t", delay_ms=50))
        lone.pass_time(100)
    live = lone.store.applied_index
    assert live > restored.applied_index
    assert restored.next_due() != (None, None)


def test_limits_and_epoch_come_from_the_snapshot() -> None:
    lone = LoneStore(StoreLimits(max_jobs=5), epoch=2)
    restored = JobStore.restore(lone.store.snapshot().chunks(), StoreLimits(max_jobs=9))
    assert (restored.limits.max_jobs, restored.wanted, restored.epoch) == (5, StoreLimits(max_jobs=9), 2)


def test_current_state_of_a_restored_job_is_not_stored_twice_in_memory() -> None:
    """The text of an error is stored once, also if it belongs to the current state."""
    lone = LoneStore()
    (job_id,) = lone.enqueue()
    restored = lone.twin.jobs[job_id]
    assert restored.current is restored.states[-1]


def test_snapshot_does_not_see_later_changes_of_a_counter() -> None:
    lone = LoneStore(careful=False)
    lone.do(IncrementCounter("k", 1))
    view = lone.store.snapshot()
    lone.do(IncrementCounter("k", 1))
    restored = JobStore.restore(view.chunks())
    assert restored.collections.counters.value("k") == 1


def test_long_queue_keeps_its_order_after_a_restore() -> None:
    lone = LoneStore(careful=False)
    ids = lone.do(EnqueueJobs((NewJob("t"),) * 700))
    lone.do(EnqueueJobs((NewJob("t", priority=1),)))
    restored = JobStore.restore(lone.store.snapshot().chunks())
    queue = restored.queues["default"]
    assert [restored.queues.pop_next(queue) for _ in range(701)][1:] == list(ids)


def test_unresolved_continuations_keep_their_order_after_a_restore() -> None:
    lone = LoneStore(StoreLimits(piece=1), careful=False)
    for _ in range(3):
        parent, *_ = lone.enqueue(NewJob("p"), *[NewJob("c", parent_id="#0")] * 9)
        lone.do(DeleteJob(parent))
    restored = JobStore.restore(lone.store.snapshot().chunks())
    assert list(restored.unresolved) == list(lone.store.unresolved)
    assert len(restored.unresolved) == 3


def test_plain_job_that_never_ran_survives_a_snapshot_of_level_4() -> None:
    lone = LoneStore(level=4)
    (job_id,) = lone.enqueue()
    lone.do(DeleteJob(job_id))
    assert JobStore.restore([whole(lone.store)]).jobs[job_id] == lone.job(job_id)


def test_first_row_or_limit_of_the_wrong_type_is_refused() -> None:
    with pytest.raises(BadSnapshot, match="does not begin as a snapshot"):
        snapshot.read_head(5, LEVELS)
    with pytest.raises(ValueError, match="max_jobs must be from 1"):
        StoreLimits.from_values([True])
