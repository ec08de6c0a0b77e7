"""Damage to any bit, length or sector is detected, or loses no acknowledged and sealed data.

The oracle is a ledger of acknowledged data. Only an unsealed last batch may be lost.
"""

from collections.abc import Callable, Iterator
from dataclasses import dataclass
from itertools import combinations
from typing import Final

import pytest

from quorker_core.disk.filesystem import SECTOR_BYTES
from quorker_core.disk.identity import Identity
from quorker_core.disk.storage import LogStorage, StorageSettings
from quorker_core.errors import EXIT_CORRUPT, CorruptionError
from quorker_core.raft.effects import Persist
from quorker_core.raft.messages import ConfState, HardState, SnapshotMeta
from quorker_sim.disks.crash_states import ForgetfulFileSystem
from quorker_sim.disks.storage_ledger import StorageLedger, StoredData, held_by
from tests.core.disk.witness import Witness

pytestmark = pytest.mark.slow

Image = dict[str, bytes | None]
SEGMENT: Final = 1024
MEMBERS: Final = ConfState((1, 2, 3))
CORRUPT: Final = "corrupt"
Outcome = StoredData | str


@dataclass
class Case:
    """A directory left by a killed process. `versions` has the earlier contents of all files,
    oldest first."""

    image: Image
    acknowledged: StoredData
    before_last: StoredData  # without the last batch
    sealed: StoredData
    last_start: int  # where the last batch begins, in the newest segment
    last_end: int
    versions: list[Image]
    ledger: StorageLedger

    @property
    def segments(self) -> list[str]:
        return sorted(path for path in self.image if path.endswith(".wal"))

    def content(self, path: str) -> bytes:
        content = self.image[path]
        assert content is not None
        return content

    def with_file(self, path: str, content: bytes) -> Image:
        return {**self.image, path: content}

    def flipped(self, path: str) -> Iterator[tuple[int, Image]]:
        """Yield (byte offset, image with one bit flipped) for every bit of the file."""
        content = self.content(path)
        for bit in range(8 * len(content)):
            damaged = bytearray(content)
            damaged[bit // 8] ^= 1 << bit % 8
            yield bit // 8, self.with_file(path, bytes(damaged))


def reopened(fs: ForgetfulFileSystem) -> LogStorage:
    identity = Identity(b"the cluster's id", 1, b"the directory id")
    return LogStorage(fs, identity, StorageSettings(SEGMENT, 0))


def outcome(image: Image) -> Outcome:
    """The result of a restart. Corruption must name an existing file and change nothing."""
    fs = ForgetfulFileSystem(image)
    try:
        return held_by(reopened(fs))
    except CorruptionError as error:
        names_a_place = error.exit_code == EXIT_CORRUPT and error.path and error.offset >= 0
        return CORRUPT if names_a_place and fs.image() == image else "corrupt, and changed"


def build(script: Callable[[Witness], None], seal: bool = False) -> Case:
    """Run a script whose last `append` is the last batch."""
    fs = ForgetfulFileSystem()
    witness = Witness(reopened(fs))
    versions: list[Image] = []
    fs.after_change = lambda: versions.append(fs.image())
    witness.bootstrap(SnapshotMeta(1, 1, MEMBERS))
    script(witness)
    before = witness.acknowledged.held()
    start = witness.storage.log_bytes
    witness.append(2, b"the last batch", b"has two entries")
    end = witness.storage.log_bytes
    assert start // SEGMENT == end // SEGMENT, "the last batch began a segment of its own"
    if seal:
        witness.seal()
    acknowledged, sealed = witness.acknowledged.held(), witness.sealed.held()
    assert before is not None
    assert acknowledged is not None
    assert sealed is not None
    older = start - start % SEGMENT
    return Case(
        fs.image(), acknowledged, before, sealed, start - older, end - older, versions, witness.acknowledged
    )


def some_segments(witness: Witness) -> None:
    witness.write(Persist(0, HardState(2, 3, 1)))
    for number in range(7):
        witness.append(2, bytes([number]) * 60)
    witness.seal()
    witness.append(2, b"not sealed by itself")


def with_snapshots(witness: Witness) -> None:
    some_segments(witness)
    witness.save(SnapshotMeta(4, 2, MEMBERS), [b"state at four", b"!"])
    witness.append(2, b"between")
    witness.save(SnapshotMeta(6, 2, MEMBERS), [b"state at six"])
    witness.storage.compact(5)


@pytest.fixture(scope="module")
def case() -> Case:
    return build(some_segments)


@pytest.fixture(scope="module")
def snapshot_case() -> Case:
    return build(with_snapshots)


@pytest.fixture(scope="module")
def sealed_case() -> Case:
    return build(some_segments, seal=True)


def test_undamaged_directory_recovers_all_acknowledged_data(
    case: Case, snapshot_case: Case, sealed_case: Case
) -> None:
    assert outcome(case.image) == case.acknowledged
    assert outcome(snapshot_case.image) == snapshot_case.acknowledged
    assert outcome(sealed_case.image) == sealed_case.acknowledged


def test_flipped_bit_in_an_older_segment_is_reported_as_corruption(case: Case) -> None:
    """The bit may be in the header, in a record, or in the zeros after the records."""
    assert len(case.segments) > 1
    for path in case.segments[:-1]:
        assert {outcome(image) for _, image in case.flipped(path)} == {CORRUPT}


def test_flipped_bit_loses_at_most_the_last_written_batch(case: Case) -> None:
    """A flip before the last batch is corruption. A flip inside it drops the batch or is
    corruption. A flip after it loses nothing."""
    found: dict[str, set[Outcome]] = {"before": set(), "inside": set(), "behind": set()}
    for byte, image in case.flipped(case.segments[-1]):
        where = "before" if byte < case.last_start else "inside" if byte < case.last_end else "behind"
        found[where].add(outcome(image))
    assert found["before"] == {CORRUPT}
    assert case.before_last in found["inside"]
    assert found["inside"] <= {CORRUPT, case.before_last}
    assert found["behind"] == {case.acknowledged}


def test_flipped_bit_in_a_log_that_is_sealed_as_durable_is_reported_as_corruption(sealed_case: Case) -> None:
    """Damage to the seal itself counts too: it may have hit later records."""
    (*_, newest) = sealed_case.segments
    sealed_end = len(sealed_case.content(newest).rstrip(b"\0")) + 7 & -8
    assert sealed_end > sealed_case.last_end
    for byte, image in sealed_case.flipped(newest):
        assert outcome(image) == (CORRUPT if byte < sealed_end else sealed_case.acknowledged)


@pytest.mark.parametrize("name", ["STATE.0", "STATE.1"])
def test_flipped_bit_in_one_of_the_two_state_slots_loses_nothing(name: str, case: Case) -> None:
    assert {outcome(image) for _, image in case.flipped(name)} == {case.acknowledged}


def test_damaged_state_slot_never_makes_an_incarnation_number_repeat(case: Case) -> None:
    once = reopened(ForgetfulFileSystem(case.image)).identity.incarnation
    for name in ("STATE.0", "STATE.1"):
        again = reopened(ForgetfulFileSystem(case.with_file(name, bytes(512))))
        assert again.identity.incarnation == once
        assert any(name in note for note in again.notes)


def test_incarnation_is_written_to_both_state_slots_before_use(case: Case) -> None:
    fs = ForgetfulFileSystem(case.image)
    used = reopened(fs).identity.incarnation
    for name in ("STATE.0", "STATE.1"):
        again = reopened(ForgetfulFileSystem({**fs.image(), name: bytes(512)}))
        assert again.identity.incarnation > used


def test_damage_to_both_state_slots_is_reported_as_corruption(case: Case) -> None:
    both = {**case.image, "STATE.0": bytes(512), "STATE.1": b"short"}
    assert outcome(both) == CORRUPT


def test_flipped_bit_in_the_identity_file_is_reported_as_corruption(case: Case) -> None:
    assert {outcome(image) for _, image in case.flipped("IDENT")} == {CORRUPT}


def test_damaged_snapshot_is_replaced_by_the_older_one(snapshot_case: Case) -> None:
    older, newest = (path for path in sorted(snapshot_case.image) if path.endswith(".snap"))
    fallback = snapshot_case.ledger.held(SnapshotMeta(4, 2, MEMBERS))
    assert fallback is not None
    assert {outcome(image) for _, image in snapshot_case.flipped(newest)} == {fallback}
    assert {outcome(image) for _, image in snapshot_case.flipped(older)} == {snapshot_case.acknowledged}


def test_damage_to_both_snapshots_is_reported_as_corruption(snapshot_case: Case) -> None:
    damaged = {path: b"x" if path.endswith(".snap") else data for path, data in snapshot_case.image.items()}
    assert outcome(damaged) == CORRUPT


def test_damaged_snapshot_is_not_removed(snapshot_case: Case) -> None:
    """Nothing is deleted because it could not be read (NATS #7556)."""
    newest = max(path for path in snapshot_case.image if path.endswith(".snap"))
    fs = ForgetfulFileSystem(snapshot_case.with_file(newest, b"damaged"))
    storage = reopened(fs)
    assert fs.image()[newest] == b"damaged"
    assert any(newest in note for note in storage.notes)


def test_damaged_snapshot_does_not_count_as_the_second_copy_of_the_next_one(snapshot_case: Case) -> None:
    newest = max(path for path in snapshot_case.image if path.endswith(".snap"))
    storage = reopened(ForgetfulFileSystem(snapshot_case.with_file(newest, b"damaged")))
    Witness(storage).save(SnapshotMeta(8, 2, MEMBERS), [b"state at eight"])
    assert [each.meta.index for each in storage.snapshots[-2:]] == [4, 8]


def test_truncated_files_are_detected_or_harmless(case: Case, snapshot_case: Case) -> None:
    """Every file is shortened to every possible length."""
    for whole in (case, snapshot_case):
        fallback = whole.ledger.held(SnapshotMeta(4, 2, MEMBERS))
        for path in (path for path, content in whole.image.items() if content is not None):
            content = whole.content(path)
            found = {outcome(whole.with_file(path, content[:size])) for size in range(len(content))}
            if path.startswith("STATE"):
                assert found == {whole.acknowledged}
            elif path.endswith(".snap"):
                assert found <= {CORRUPT, fallback, whole.acknowledged}
            else:
                assert found == {CORRUPT}, path


def test_partly_written_last_batch_is_dropped_as_a_whole(case: Case, sealed_case: Case) -> None:
    """A segment is preallocated, so a torn write leaves zeros and the length as it was: only this
    batch goes, whole.

    Under a seal the same bytes are damage.
    """
    for whole, allowed in ((case, {case.before_last}), (sealed_case, {CORRUPT})):
        (*_, newest) = whole.segments
        content = whole.content(newest)
        torn = [
            content[:kept] + bytes(len(content) - kept) for kept in range(whole.last_start, whole.last_end)
        ]
        written = [image for image in torn if image[: whole.last_end] != content[: whole.last_end]]
        assert len(written) > len(b"the last batch")
        assert {outcome(whole.with_file(newest, image)) for image in written} == allowed


def test_zeroing_the_end_of_the_log_is_detected_or_loses_only_batches_not_sealed_as_durable(
    case: Case,
) -> None:
    """Zeros before the end that a slot names are damage. Later batches without a seal are lost
    unnoticed.

    They are in one sector with the last batch: the limit of D3.
    """
    newest = case.segments[-1]
    content = case.content(newest)
    found = {
        kept: outcome(case.with_file(newest, content[:kept] + bytes(len(content) - kept)))
        for kept in range(case.last_start)
    }
    assert CORRUPT in found.values()
    kept_less = [held for held in found.values() if held != CORRUPT]
    assert kept_less, "two batches without a seal"
    for held in kept_less:
        assert isinstance(held, StoredData)
        assert is_prefix_from_seal(held, case)


def test_outdated_sector_in_the_sealed_part_of_the_log_is_reported_as_corruption() -> None:
    """The sector also held the batch after the seal, so this must not be taken for a torn write."""
    fs = ForgetfulFileSystem()
    witness = Witness(reopened(fs))
    witness.bootstrap(SnapshotMeta(1, 1, MEMBERS))
    witness.seal()
    sealed_end = witness.storage.log_bytes
    witness.write(Persist(0, HardState(2, 3, 1)))
    image = fs.image()
    (newest,) = [path for path in image if path.endswith(".wal")]
    content = image[newest]
    assert content is not None
    end = -(-sealed_end // SECTOR_BYTES) * SECTOR_BYTES
    assert any(content[sealed_end:end]), "the batch behind the seal has begun in the same sector"
    stale = [content[:start] + bytes(end - start) + content[end:] for start in range(sealed_end)]
    damaged = [data for data in stale if data[:sealed_end] != content[:sealed_end]]
    assert len(damaged) > sealed_end - 8
    assert {outcome({**image, newest: data}) for data in damaged} == {CORRUPT}


def test_missing_files_are_detected_or_harmless(case: Case, snapshot_case: Case) -> None:
    for whole in (case, snapshot_case):
        fallback = whole.ledger.held(SnapshotMeta(4, 2, MEMBERS))
        for path in whole.image:
            found = outcome({name: data for name, data in whole.image.items() if not name.startswith(path)})
            if path.startswith("STATE"):
                assert found == whole.acknowledged
            elif path.endswith(".snap"):
                assert found in (CORRUPT, fallback, whole.acknowledged)
            elif not path.startswith("wal/") or path == whole.segments[0] or path == whole.segments[-1]:
                assert found == CORRUPT, path


def test_extra_bytes_at_the_end_of_a_file_are_reported_as_corruption(case: Case) -> None:
    for path in ("IDENT", *case.segments):
        assert outcome(case.with_file(path, case.content(path) + b"\0")) == CORRUPT


def sector_damage(case: Case) -> Iterator[Image]:
    """Every sector of every file: zeroed, as it was at any earlier time, or swapped with another of
    the same file."""
    for path in [path for path, content in case.image.items() if content is not None]:
        content = case.content(path)
        older = [version.get(path) or b"" for version in case.versions]
        starts = range(0, len(content), SECTOR_BYTES)
        for start in starts:
            for replacement in replacements(content, older, start):
                yield case.with_file(path, put(content, start, replacement))
        for first, second in combinations(starts, 2):
            one, two = (content[start : start + SECTOR_BYTES] for start in (first, second))
            yield case.with_file(path, put(put(content, first, two), second, one))


def replacements(content: bytes, older: list[bytes], start: int) -> list[bytes]:
    end = min(start + SECTOR_BYTES, len(content))
    candidates = {bytes(end - start), *(version[start:end] for version in older)}
    return sorted(candidate for candidate in candidates if len(candidate) == end - start)


def put(content: bytes, start: int, sector: bytes) -> bytes:
    return content[:start] + sector + content[start + len(sector) :]


def test_zeroed_reverted_or_swapped_sector_loses_no_sealed_data(
    case: Case, sealed_case: Case, snapshot_case: Case
) -> None:
    """Sealed data is never lost unnoticed, and only written data is read."""
    total = 0
    for whole in (case, sealed_case, snapshot_case):
        for image in sector_damage(whole):
            total += 1
            found = outcome(image)
            if isinstance(found, str):
                continue
            assert is_prefix_from_seal(found, whole), found
    assert total > 100


def is_prefix_from_seal(found: StoredData, case: Case) -> bool:
    """Return whether the log has at least what was sealed and at most what was acknowledged,
    whichever snapshot it starts from."""
    most, least = case.ledger.held(found.snapshot), case.sealed
    return (
        most is not None
        and found.entries == most.entries[: len(found.entries)]
        and found.snapshot.index + len(found.entries) >= least.snapshot.index + len(least.entries)
        and (found.term, found.voted_for, found.state) == (most.term, most.voted_for, most.state)
    )


def test_torn_bytes_are_saved_to_a_separate_file(case: Case) -> None:
    newest = case.segments[-1]
    content = bytearray(case.content(newest))
    content[case.last_end - 1] ^= 1
    fs = ForgetfulFileSystem(case.with_file(newest, bytes(content)))
    storage = reopened(fs)
    assert storage.torn_path is not None
    assert fs.image()[storage.torn_path] == bytes(content[case.last_start :]).rstrip(b"\0")
    assert fs.image()[newest] == bytes(content)  # the torn file is kept as evidence, not overwritten
