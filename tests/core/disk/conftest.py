"""A member's storage on a file system that loses unsynced writes, with small segments and an
oracle."""

from collections.abc import Callable
from typing import TypeAlias

import pytest

from quorker_core.disk.identity import Identity
from quorker_core.disk.storage import LogStorage, StorageSettings
from quorker_core.raft.messages import ConfState, SnapshotMeta
from quorker_sim.disks.crash_states import ForgetfulFileSystem
from tests.core.disk.witness import Witness

Opener: TypeAlias = Callable[[ForgetfulFileSystem], LogStorage]


@pytest.fixture(scope="session")
def identity() -> Identity:
    return Identity(b"the cluster's id", 1, b"the directory id")


@pytest.fixture(scope="session")
def settings() -> StorageSettings:
    return StorageSettings(segment_bytes=2048, reserve_bytes=0, level=1, supports=1)


@pytest.fixture(scope="session")
def opener(identity: Identity, settings: StorageSettings) -> Opener:
    """Opens the storage of this member on any file system."""
    return lambda fs: LogStorage(fs, identity, settings)


@pytest.fixture
def first_snapshot() -> SnapshotMeta:
    return SnapshotMeta(1, 1, ConfState((1, 2, 3)))


@pytest.fixture
def fs() -> ForgetfulFileSystem:
    return ForgetfulFileSystem()


@pytest.fixture
def witness(fs: ForgetfulFileSystem, opener: Opener, first_snapshot: SnapshotMeta) -> Witness:
    """Return a member of a new cluster, with an oracle that knows what its disk must hold."""
    witness = Witness(opener(fs))
    witness.bootstrap(first_snapshot)
    return witness
