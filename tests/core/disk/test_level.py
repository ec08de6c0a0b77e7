"""A directory stores the level that it needs: versions that do not support it refuse it
unchanged."""

import pytest

from quorker_core.disk.identity import Identity
from quorker_core.disk.storage import LogStorage, StorageSettings
from quorker_core.disk.storage_open import Trust, describe_storage
from quorker_core.errors import EXIT_USAGE, ConfigurationError
from quorker_core.raft.effects import Persist
from quorker_core.raft.messages import Entry, HardState
from quorker_sim.disks.crash_states import ForgetfulFileSystem, Image
from tests.core.disk.witness import Witness

IDENTITY = Identity(b"the cluster's id", 1, b"the directory id")
NEW_ENTRY = b"only the newer one understands this"
TRUST = [Trust(), Trust(others_help=True), Trust(rejoin=True)]


def opened(image: Image, supports: int, trust: Trust | None = None) -> LogStorage:
    settings = StorageSettings(2048, 0, level=1, supports=supports)
    return LogStorage(ForgetfulFileSystem(image), IDENTITY, settings, trust=trust)


def newer_version(fs: ForgetfulFileSystem) -> LogStorage:
    """The directory of `fs` after a start of a version that supports level 4."""
    return LogStorage(fs, IDENTITY, StorageSettings(2048, 0, level=1, supports=4))


def raise_level(storage: LogStorage) -> None:
    storage.need_level(4)
    storage.write([Persist(1, HardState(2, 1, 1), entries=(Entry(2, storage.last_index + 1, NEW_ENTRY),))])


@pytest.mark.parametrize("trust", TRUST, ids=["alone", "others help", "rejoins"])
def test_data_of_a_newer_version_is_refused_unchanged(
    fs: ForgetfulFileSystem, witness: Witness, trust: Trust
) -> None:
    witness.storage.close()
    newer = newer_version(fs)
    raise_level(newer)
    newer.close()
    there = fs.image()
    refusing = ForgetfulFileSystem(there)
    with pytest.raises(
        ConfigurationError, match=r"at level 4, .* install quorker 0\.2\.0 or newer"
    ) as caught:
        LogStorage(refusing, IDENTITY, StorageSettings(2048, 0, level=1, supports=3), trust=trust)
    assert caught.value.exit_code == EXIT_USAGE
    assert refusing.image() == there
    assert "level 4" in "\n".join(describe_storage(refusing))
    assert opened(there, 5).durable.entries[-1].data == NEW_ENTRY, "a still newer one reads it"


def test_older_version_can_open_the_data_until_the_format_level_is_raised(
    fs: ForgetfulFileSystem, witness: Witness
) -> None:
    witness.append(1, b"two")
    witness.storage.close()
    newer = newer_version(fs)
    newer.write([Persist(1, HardState(2, 1, 1), entries=(Entry(2, 3, b"three"),))])
    newer.close()
    assert opened(fs.image(), 1).last_index == 3


def test_no_crash_lets_an_older_version_read_entries_of_a_newer_format_level(
    fs: ForgetfulFileSystem, witness: Witness
) -> None:
    """The level is durable before the first entry that needs it."""
    witness.append(1, b"two")
    witness.storage.close()
    newer = newer_version(fs)
    outcomes: set[str] = set()

    def crash() -> None:
        for image in (fs.image(), *fs.crash_images(50)):
            try:
                found = opened(image, 3).durable.entries
            except ConfigurationError:
                outcomes.add("refused")
            else:
                assert all(entry.data != NEW_ENTRY for entry in found)
                outcomes.add("opened")

    fs.after_change = crash
    raise_level(newer)
    assert outcomes == {"opened", "refused"}
