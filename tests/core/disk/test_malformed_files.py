"""Files whose contents are wrong although their checksums are right, and leftovers of crashes."""

from dataclasses import replace
from zlib import crc32

import pytest

from quorker_core.disk import wal
from quorker_core.disk.filesystem import GuardedFileSystem
from quorker_core.disk.identity import IDENT, decode_identity, encode_identity
from quorker_core.disk.set_aside import surviving_hard_state
from quorker_core.disk.snapshot_files import (
    HEADER_BYTES,
    SnapshotEncoder,
    SnapshotRecord,
    decode_snapshot_record,
    encode_snapshot_record,
    read_blocks,
    read_snapshot,
)
from quorker_core.disk.state_slots import SLOT_NAMES, decode_slot, encode_slot
from quorker_core.disk.storage_open import TORN_KEPT, Trust
from quorker_core.disk.wal import Truncate
from quorker_core.errors import ConfigurationError, CorruptionError
from quorker_core.raft.effects import Persist
from quorker_core.raft.messages import DataLoss, Entry, HardState, SnapshotMeta
from quorker_sim.disks.crash_states import ForgetfulFileSystem
from tests.core.disk.test_recovery import NOTHING_KNOWN, OWNER, Segment, indexes, recovered, sealed
from tests.core.disk.test_set_aside import REJOIN, flipped, opened, segments, voted

META = SnapshotMeta(5, 1)
RECORD = encode_snapshot_record(SnapshotRecord(META, 0, bytes(32)))
MAGIC, FORMAT = 0, 8  # the offsets of these fields in every header


def changed(header: bytes, offset: int, value: int = 7) -> bytes:
    """Return a header with another byte, and with the checksum that fits it."""
    body = header[:offset] + bytes([value]) + header[offset + 1 : -4]
    return body + crc32(body).to_bytes(4, "little")


def begun() -> Segment:
    segment = Segment.begin()
    segment.add(Entry(1, 1, b"one"), last_index=1)
    return segment


# Headers


@pytest.mark.parametrize(("offset", "error"), [(MAGIC, CorruptionError), (FORMAT, ConfigurationError)])
def test_identity_and_segment_of_another_program_or_format_are_refused(offset, error) -> None:
    with pytest.raises(error):
        decode_identity(changed(encode_identity(OWNER), offset), IDENT)
    with pytest.raises(error):
        wal.decode_segment_header(changed(Segment.begin().data, offset), OWNER, "x.wal")


@pytest.mark.parametrize("offset", [MAGIC, FORMAT, 10], ids=["magic", "format", "kind of loss"])
def test_state_slot_with_an_unknown_value_is_not_read(offset) -> None:
    assert decode_slot(changed(encode_slot(NOTHING_KNOWN, OWNER.dir_uuid), offset), None) is None


@pytest.mark.parametrize(
    ("offsets", "words"),
    [((FORMAT,), "has format 7"), *((each, "its name says") for each in ([MAGIC, FORMAT], [16], [32]))],
    ids=["format", "magic", "index", "cluster"],
)
def test_snapshot_with_a_foreign_header_is_refused(offsets, words) -> None:
    encoder = SnapshotEncoder(META, OWNER.cluster_id)
    header = encoder.header
    for offset in offsets:
        header = changed(header, offset)
    with pytest.raises((CorruptionError, ConfigurationError), match=words):
        next(read_snapshot(lambda size, at: header[at : at + size], "x", OWNER.cluster_id, encoder.record()))


# Blocks and records


@pytest.mark.parametrize("offset", [4, 5, 8], ids=["kind", "zeros", "sequence"])
def test_snapshot_block_with_a_wrong_field_is_corruption(offset) -> None:
    block = changed(SnapshotEncoder(META, OWNER.cluster_id).chunk(b""), offset)
    with pytest.raises(CorruptionError, match="block 0 is damaged"):
        next(read_blocks(lambda size, at: block[at - HEADER_BYTES :][:size], "x", HEADER_BYTES, 0))


@pytest.mark.parametrize("data", [RECORD + bytes(8), RECORD[:-4] + b"\2\0\0\0"], ids=["size", "flag"])
def test_malformed_snapshot_record_is_not_read(data) -> None:
    assert decode_snapshot_record(RECORD)
    assert decode_snapshot_record(data) is None


def test_record_that_is_longer_than_its_file_has_no_payload() -> None:
    header = wal.RecordHeader(8, wal.ENTRY, 1, 0, 1, 1, crc32(b"cut"), 0)
    assert wal.payload_of(bytes(wal.RECORD_HEADER_BYTES) + b"cut", 0, header, 0) is None


@pytest.mark.parametrize("records", [0, 1], ids=["start", "count"])
def test_commit_record_that_does_not_fit_its_batch_is_corruption(records) -> None:
    segment = begun()
    segment.raw(wal.COMMIT, 1, wal.COMMIT_PAYLOAD.pack(records, 1, 1, 1, 0))
    with pytest.raises(CorruptionError, match="does not fit the batch"):
        recovered(segment.named())


@pytest.mark.parametrize("is_inside", [False, True], ids=["of the next batch", "inside a batch"])
def test_seal_record_in_the_wrong_place_is_corruption(is_inside) -> None:
    segment = begun()
    if is_inside:
        segment.raw(wal.TRUNCATE, 1, b"")
        segment.seal()
        segment.batch += 1
        segment.add(last_index=0)
    else:
        segment.raw(wal.SEAL, 1, RECORD)
    with pytest.raises(CorruptionError):
        recovered(segment.named())


def test_record_of_an_earlier_batch_does_not_prove_a_torn_write_durable() -> None:
    segment = begun()
    segment.data += b"garbage!"
    segment.seal()
    log = recovered(segment.named())
    assert (indexes(log), log.torn is not None) == ([1], True)


def test_truncate_record_behind_the_last_entry_removes_nothing() -> None:
    segment = begun()
    segment.add(Truncate(9), last_index=1)
    assert indexes(recovered(segment.named())) == [1]


def test_batch_number_in_a_state_slot_proves_the_batch_durable() -> None:
    segment = begun()
    segment.add(Entry(1, 2), last_index=2)
    assert recovered(segment.named(), slot=sealed(2)).tail is None


# Directories


def test_vote_is_marked_as_lost_if_the_log_is_behind_the_state_slot() -> None:
    slot = replace(NOTHING_KNOWN, hard_state=HardState(9, 3))
    found = surviving_hard_state(GuardedFileSystem(ForgetfulFileSystem(voted())), OWNER, slot)
    assert found == HardState(9, 3, 0, DataLoss.HARD_STATE)


def test_log_without_a_snapshot_needs_its_first_segment() -> None:
    fs = ForgetfulFileSystem()
    storage = opened(fs)
    for index in (1, 2):
        storage.write([Persist(0, entries=(Entry(0, index, bytes(500)),))])
    storage.compact(3)
    image = fs.image()
    assert len(opened(ForgetfulFileSystem(image)).durable.entries) == 2
    del image[segments(image)[0]]
    with pytest.raises(CorruptionError, match="begins with entry 2, no snapshot before"):
        opened(ForgetfulFileSystem(image), Trust())


def test_directory_without_an_identity_is_not_unused_if_a_state_slot_is_unreadable() -> None:
    with pytest.raises(CorruptionError, match="shows that this directory was in use"):
        opened(ForgetfulFileSystem({SLOT_NAMES[0]: b"garbage"}))


def test_directory_that_was_never_opened_is_created_again() -> None:
    slot = encode_slot(replace(NOTHING_KNOWN, incarnation=0), OWNER.dir_uuid)
    assert opened(ForgetfulFileSystem({SLOT_NAMES[0]: slot})).fresh


@pytest.mark.parametrize("name", [IDENT, SLOT_NAMES[1]])
def test_rejoin_keeps_the_files_that_an_earlier_rejoin_has_renamed(name) -> None:
    fs = ForgetfulFileSystem({**flipped(voted(), IDENT, 0), f"{name}.damaged-1": b"earlier"})
    opened(fs, REJOIN)
    assert fs.image()[f"{name}.damaged-1"] == b"earlier"
    assert f"{name}.damaged-2" in fs.image()


def test_temporary_identity_file_is_removed() -> None:
    fs = ForgetfulFileSystem({**voted(), "IDENT.tmp": b""})
    opened(fs)
    assert "IDENT.tmp" not in fs.image()


def test_only_the_newest_torn_writes_are_kept() -> None:
    image = voted()
    torn = flipped(image, segments(image)[0], 1000)
    path = opened(ForgetfulFileSystem(torn)).torn_path
    older = [f"wal/0-{number}.torn" for number in range(TORN_KEPT + 1)]
    fs = ForgetfulFileSystem({**torn, **dict.fromkeys([*older, path], b"older")})
    opened(fs)
    assert [each for each in fs.image() if each.endswith(".torn")] == [*older[3:], path]
    assert fs.image()[path] != b"older"
