"""After damage, a member of a larger cluster rejoins with an empty log and no vote, and keeps all
files."""

from collections.abc import Callable, Iterator
from dataclasses import replace

import pytest

from quorker_core.disk.filesystem import SECTOR_BYTES, GuardedFileSystem
from quorker_core.disk.identity import IDENT, Identity
from quorker_core.disk.set_aside import surviving_hard_state
from quorker_core.disk.state_slots import Slot
from quorker_core.disk.storage import LogStorage, StorageSettings
from quorker_core.disk.storage_open import Trust
from quorker_core.errors import CorruptionError, IdentityMismatch
from quorker_core.raft.effects import Persist
from quorker_core.raft.messages import ConfState, DataLoss, Entry, HardState, SnapshotMeta
from quorker_sim.disks.crash_states import ForgetfulFileSystem
from tests.core.disk.witness import Witness

pytestmark = pytest.mark.slow

SEGMENT = 1024
IDENTITY = Identity(b"the cluster's id", 1, b"the directory id")
OTHERS_HELP, REJOIN = Trust(others_help=True), Trust(others_help=True, rejoin=True)
Image = dict[str, bytes | None]


def opened(fs: ForgetfulFileSystem, trust: Trust = OTHERS_HELP, identity: Identity = IDENTITY) -> LogStorage:
    return LogStorage(fs, identity, StorageSettings(SEGMENT, 0), trust=trust)


def written(end: Callable[[LogStorage], None] = LogStorage.close) -> Image:
    """A directory with several segments and two snapshots, whose member voted for 3 in term 5."""
    fs = ForgetfulFileSystem()
    witness = Witness(opened(fs))
    witness.bootstrap(SnapshotMeta(1, 1, ConfState((1, 2, 3))))
    for number in range(14):
        witness.append(2, bytes([number]) * 60)
    witness.save(SnapshotMeta(5, 2, ConfState((1, 2, 3))), [b"state at five"])
    witness.save(SnapshotMeta(9, 2, ConfState((1, 2, 3))), [b"state at nine"])
    witness.storage.compact(6)
    for number in range(6):
        witness.append(2, bytes([number]) * 60)
    witness.write(Persist(0, HardState(5, 3, 9)))
    end(witness.storage)
    return dict(fs.image())


def segments(image: Image) -> list[str]:
    return sorted(path for path in image if path.endswith(".wal"))


def snapshots(image: Image) -> list[str]:
    return sorted(path for path in image if path.endswith(".snap"))


def flipped(image: Image, path: str, offset: int) -> Image:
    content = bytearray(image[path] or b"")
    content[offset] ^= 1
    return {**image, path: bytes(content)}


def kept(before: Image, after: Image) -> bool:
    """Every log and snapshot file is still there, byte for byte, under its name or a new one."""
    there = [content for content in after.values() if content is not None]
    return all(before[path] in there for path in (*segments(before), *snapshots(before)))


def assert_begun_anew(image: Image, forgotten: DataLoss, promised: tuple[int, int]) -> ForgetfulFileSystem:
    fs = ForgetfulFileSystem(image)
    with opened_and_closed(fs) as storage:
        state = storage.durable.hard_state
        assert state.forgotten is forgotten
        assert (state.term, state.voted_for) == promised
        assert (storage.durable.entries, storage.durable.snapshot) == ((), SnapshotMeta())
        assert not storage.fresh, "nobody may begin a cluster with it"
        assert any("damaged at byte" in note and "were renamed to" in note for note in storage.notes)
    assert kept(image, dict(fs.image()))
    return fs


class opened_and_closed:  # noqa: N801  # used like a function
    def __init__(self, fs: ForgetfulFileSystem, trust: Trust = OTHERS_HELP) -> None:
        self._storage = opened(fs, trust)

    def __enter__(self) -> LogStorage:
        return self._storage

    def __exit__(self, *_: object) -> None:
        self._storage.close()


# Detection, and what is still known of term and vote


def test_damage_in_an_older_segment_keeps_term_and_vote() -> None:
    image = written()
    assert len(segments(image)) > 2
    assert_begun_anew(flipped(image, segments(image)[0], 300), DataLoss.ENTRIES, (5, 3))


def test_damage_after_a_clean_stop_keeps_term_and_vote() -> None:
    image = written()
    assert_begun_anew(flipped(image, segments(image)[-1], 200), DataLoss.ENTRIES, (5, 3))


def test_damage_that_may_hide_a_vote_marks_the_vote_as_lost() -> None:
    """The member was killed before a seal, so no state slot has the vote that follows the
    damage."""

    def killed(storage: LogStorage) -> None:
        storage.write([Persist(0, HardState(7, 1, 9))])
        storage.write([Persist(0, HardState(8, 2, 9))])
        storage.write([Persist(0, entries=(Entry(8, storage.last_index + 1, b"y"),))])

    image = written(killed)
    content = image[segments(image)[-1]] or b""
    used = len(content.rstrip(b"\0"))
    state = opened(ForgetfulFileSystem(flipped(image, segments(image)[-1], used - 300))).hard_state
    assert state.forgotten is DataLoss.HARD_STATE
    assert state.term < 8, "what it says may be old"


def voted() -> Image:
    """A log of one sector with a vote in term 7 that no slot has."""
    fs = ForgetfulFileSystem()
    storage = opened(fs)
    storage.bootstrap(SnapshotMeta(1, 1, ConfState((1, 2, 3))))
    storage.write([Persist(0, HardState(7, 2, 1))])
    image = dict(fs.image())
    (path,) = segments(image)
    assert len((image[path] or b"").rstrip(b"\0")) <= SECTOR_BYTES
    return image


def lost_from(image: Image, from_byte: int) -> ForgetfulFileSystem:
    """Return the image with the rest of the log's first sector zeroed."""
    (path,) = segments(image)
    content = image[path] or b""
    lost = content[:from_byte] + bytes(SECTOR_BYTES - from_byte) + content[SECTOR_BYTES:]
    return ForgetfulFileSystem({**image, path: lost})


def test_vote_is_marked_as_lost_if_a_lost_sector_may_have_held_a_later_vote() -> None:
    """The lost sector held records that a slot proves, and a later vote that is stored nowhere
    else. The zeros after them prove nothing, because the vote would be zeros too."""
    image = voted()
    for from_byte in range(0, 400, 8):  # start of the last record that a slot proves
        state = opened(lost_from(image, from_byte)).hard_state
        assert (state.term, state.forgotten) == (1, DataLoss.HARD_STATE), from_byte


def test_zeros_inside_the_last_record_do_not_prove_that_no_vote_followed() -> None:
    """The header of that record survived, the rest and the term behind it did not. Zeros prove that
    nothing followed only if they begin behind a whole record."""
    image = voted()
    known = Slot(9, 1, HardState(1, 0, 1), 2, 1, 1, 400)  # as if the file had been closed there

    def forgotten(fs: ForgetfulFileSystem) -> DataLoss:
        return surviving_hard_state(GuardedFileSystem(fs), IDENTITY, known).forgotten

    assert forgotten(ForgetfulFileSystem(image)) is DataLoss.ENTRIES
    for from_byte in range(360, 400, 8):
        assert forgotten(lost_from(image, from_byte)) is DataLoss.HARD_STATE, from_byte


def test_vote_is_marked_as_lost_if_the_segment_was_cut_where_a_later_vote_began() -> None:
    image = voted()
    (path,) = segments(image)
    content = image[path] or b""
    for size in range(len(content.rstrip(b"\0"))):
        state = opened(ForgetfulFileSystem({**image, path: content[:size]})).hard_state
        assert (state.term, state.forgotten) == (1, DataLoss.HARD_STATE), size


def test_missing_newest_segment_makes_the_vote_uncertain() -> None:
    image = written()
    del image[segments(image)[-1]]
    fs = ForgetfulFileSystem(image)
    assert opened(fs).hard_state.forgotten is DataLoss.HARD_STATE


def test_missing_newest_segment_is_noticed_if_it_began_with_a_batch_that_was_written_again() -> None:
    """The older segment still ends with that batch, which is the last one that a slot names."""
    fs = ForgetfulFileSystem(voted())
    opened(fs).write([Persist(0, HardState(8, 3, 1))])
    image = fs.image()
    del image[segments(image)[-1]]
    assert_begun_anew(image, DataLoss.HARD_STATE, (7, 2))


def test_directory_without_both_state_slots_is_refused_unchanged() -> None:
    image = {path: content for path, content in written().items() if not path.startswith("STATE")}
    fs = ForgetfulFileSystem({**image, "wal/ahead-1.tmp": b""})
    before = fs.image()
    with pytest.raises(CorruptionError, match="neither it nor"):
        opened(fs)
    assert fs.image() == before


def test_member_with_both_snapshots_damaged_loses_entries_but_keeps_its_vote() -> None:
    image = written()
    for path in snapshots(image)[-2:]:
        image = flipped(image, path, 70)
    assert_begun_anew(image, DataLoss.ENTRIES, (5, 3))


def test_one_damaged_snapshot_needs_no_rejoin() -> None:
    image = written()
    storage = opened(ForgetfulFileSystem(flipped(image, snapshots(image)[-1], 70)))
    assert storage.hard_state.forgotten is DataLoss.NOTHING
    assert storage.durable.snapshot.index == 5


@pytest.mark.parametrize("trust", [Trust(), None])
def test_damaged_single_member_refuses_to_start_and_changes_no_file(trust: Trust | None) -> None:
    image = flipped(written(), segments(written())[0], 300)
    fs = ForgetfulFileSystem(image)
    with pytest.raises(CorruptionError) as caught:
        LogStorage(fs, IDENTITY, StorageSettings(SEGMENT, 0), trust=trust)
    assert caught.value.path == segments(image)[0]
    assert dict(fs.image()) == image


def every_damage(image: Image) -> Iterator[Image]:
    for path in (*segments(image), *snapshots(image)):
        for offset in range(0, len(image[path] or b""), 37):
            yield flipped(image, path, offset)


def test_no_kind_of_damage_allows_a_second_vote_in_one_term() -> None:
    """The member starts unchanged, or without a vote until it has caught up."""
    image = written()
    for damaged in every_damage(image):
        fs = ForgetfulFileSystem(damaged)
        state = opened(fs).hard_state
        assert state.forgotten is DataLoss.HARD_STATE or (state.term, state.voted_for) == (5, 3)
        assert kept(damaged, dict(fs.image()))


def test_unreadable_identity_prevents_a_rejoin() -> None:
    for path in (IDENT, "STATE.0"):
        image = flipped(written(), path, 20)
        image = flipped(image, "STATE.1", 20) if path != IDENT else image
        with pytest.raises(CorruptionError):
            opened(ForgetfulFileSystem(image))


# The mark


def test_data_loss_flag_survives_restarts_and_a_damaged_state_slot() -> None:
    image = written()
    fs = assert_begun_anew(flipped(image, segments(image)[0], 300), DataLoss.ENTRIES, (5, 3))
    for slot in ("STATE.0", "STATE.1"):
        damaged = ForgetfulFileSystem(flipped(dict(fs.image()), slot, 40))
        assert opened(damaged).durable.hard_state == HardState(5, 3, 0, DataLoss.ENTRIES)


def test_write_can_set_and_clear_the_data_loss_flag() -> None:
    fs = ForgetfulFileSystem(written())
    storage = opened(fs)
    storage.write([Persist(1, HardState(5, 3, 9, DataLoss.HARD_STATE))])
    for slot in ("STATE.0", "STATE.1"):
        damaged = ForgetfulFileSystem(flipped(dict(fs.image()), slot, 40))
        assert opened(damaged).durable.hard_state.forgotten is DataLoss.HARD_STATE
    storage.write([Persist(2, HardState(5, 3, 9))])
    storage.close()
    assert opened(ForgetfulFileSystem(fs.image())).durable.hard_state == HardState(5, 3, 9)


def test_damage_does_not_reset_the_incarnation_number_or_the_directory_id() -> None:
    image = written()
    before = opened(ForgetfulFileSystem(image)).identity.incarnation
    after = opened(ForgetfulFileSystem(flipped(image, segments(image)[0], 300))).identity
    assert after.incarnation == before
    assert after.dir_uuid == IDENTITY.dir_uuid


def test_directory_recovers_from_damage_a_second_time() -> None:
    image = written()
    fs = assert_begun_anew(flipped(image, segments(image)[0], 300), DataLoss.ENTRIES, (5, 3))
    storage = opened(fs)
    meta = SnapshotMeta(9, 2, ConfState((1, 2, 3)))
    writer = storage.receive_snapshot(meta)
    writer.add(b"state at nine")
    writer.finish()
    storage.write(
        [Persist(1, replace(storage.hard_state, term=6), snapshot=meta, entries=(Entry(6, 10, b"x"),))]
    )
    storage.close()
    recovered = opened(ForgetfulFileSystem(fs.image())).durable
    assert (recovered.snapshot.index, len(recovered.entries)) == (9, 1)
    assert recovered.hard_state.forgotten is DataLoss.ENTRIES
    again = dict(fs.image())
    assert_begun_anew(flipped(again, segments(again)[-1], 300), DataLoss.ENTRIES, (6, 3))


def test_crash_while_damaged_files_are_set_aside_still_records_the_data_loss() -> None:
    image = written()
    damaged = flipped(image, segments(image)[0], 300)
    fs = ForgetfulFileSystem(damaged)
    states: list[Image] = []
    fs.after_change = lambda: states.append(dict(fs.image()))
    opened(fs)
    assert len(states) > 10
    for state in states:
        again = ForgetfulFileSystem(state)
        storage = opened(again)
        assert storage.hard_state.forgotten in (DataLoss.ENTRIES, DataLoss.HARD_STATE)
        if storage.hard_state.forgotten is DataLoss.ENTRIES:
            assert (storage.hard_state.term, storage.hard_state.voted_for) == (5, 3)
        assert kept(damaged, dict(again.image()))


# Restarts with --rejoin


def test_rejoining_with_a_wiped_directory_marks_the_vote_as_lost() -> None:
    storage = opened(ForgetfulFileSystem(), REJOIN)
    assert storage.durable.hard_state == HardState(forgotten=DataLoss.HARD_STATE)
    assert not storage.fresh


def test_rejoining_with_a_restored_directory_keeps_its_data_but_marks_the_vote_as_lost() -> None:
    fs = ForgetfulFileSystem(written())
    storage = opened(fs, REJOIN)
    assert storage.durable.hard_state == HardState(5, 3, 9, DataLoss.HARD_STATE)
    assert storage.durable.snapshot.index == 9


@pytest.mark.parametrize("lost", [(IDENT,), ("STATE.0", "STATE.1")])
def test_rejoin_renames_an_unreadable_identity_file_and_takes_a_new_directory_id(
    lost: tuple[str, ...],
) -> None:
    image = written()
    for path in lost:
        image = flipped(image, path, 20)
    fs = ForgetfulFileSystem(image)
    storage = opened(fs, REJOIN, replace(IDENTITY, dir_uuid=b"a new directory!"))
    assert storage.identity.dir_uuid == b"a new directory!"
    assert any("damaged at byte" in note and "were renamed to" in note for note in storage.notes)
    assert storage.durable.hard_state == HardState(forgotten=DataLoss.HARD_STATE)
    assert kept(image, dict(fs.image()))
    assert all(image[path] in fs.image().values() for path in lost)


def test_rejoin_with_another_nodes_directory_is_refused() -> None:
    with pytest.raises(IdentityMismatch):
        opened(ForgetfulFileSystem(written()), REJOIN, replace(IDENTITY, node_id=2))
