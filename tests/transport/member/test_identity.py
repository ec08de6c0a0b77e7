"""Directories of members, read from a log whose commit index is still unknown."""

from pathlib import Path

import pytest

from quorker_core.disk.identity import Identity
from quorker_core.jobs.commands.batch import encode_entry, encode_group
from quorker_core.jobs.commands.catalogue import Command, SetRangeInHash, encode
from quorker_core.jobs.store import JobStore
from quorker_core.member.replica import Replica, ReplicaConfig
from quorker_core.raft.config import DurableState, RaftConfig
from quorker_core.raft.messages import ConfState, Entry, HardState, SnapshotMeta
from quorker_core.wire.handshake import PeerIdentity
from quorker_transport.member.identity import (
    MEMBERS_KEY,
    REJOINED,
    announced,
    announcement,
    last_announced,
    read_rejoined,
    save_rejoined,
)

CLUSTER = b"c" * 16
OLD, NEW = (
    Identity(CLUSTER, 3, directory * 16, incarnation) for directory, incarnation in ((b"o", 4), (b"n", 1))
)


def started(*entries: bytes) -> Replica:
    """A member of three with this log and an unknown commit index."""
    log = tuple(Entry(1, index, data) for index, data in enumerate(entries, 2))
    durable = DurableState(HardState(1), SnapshotMeta(1, 1, ConfState((1, 2, 3))), log)
    return Replica.start(ReplicaConfig(RaftConfig(1)), durable, JobStore(), 0, 0)


def entry(*commands: Command) -> bytes:
    return encode_entry(0, 0, [encode_group(7, 1, [(1, encode(each)) for each in commands])])


def test_latest_identity_that_a_member_announced_in_the_log_is_used() -> None:
    replica = started(entry(announcement(OLD)), b"", entry(announcement(NEW)))
    assert not announced(CLUSTER, replica.store)
    known = last_announced(CLUSTER, replica)
    assert {node: (party.dir_uuid, party.incarnation) for node, party in known.items()} == {3: (b"n" * 16, 1)}


@pytest.mark.parametrize(
    "data",
    [
        MEMBERS_KEY.encode(),
        entry(SetRangeInHash("another", ((MEMBERS_KEY, "x"),))),
        entry(SetRangeInHash(MEMBERS_KEY, (("3", "no directory:1"), ("III", "33" * 16 + ":1")))),
    ],
)
def test_entries_that_only_resemble_an_identity_announcement_are_ignored(data: bytes) -> None:
    assert not last_announced(CLUSTER, started(data))


def test_rejoined_members_are_read_back_without_malformed_lines(tmp_path: Path) -> None:
    parties = {node: PeerIdentity(CLUSTER, node, b"n" * 16, 7, b"i" * 8) for node in (2, 3)}
    assert read_rejoined(tmp_path, CLUSTER) == {}
    save_rejoined(tmp_path, parties.values())
    (tmp_path / REJOINED).write_bytes(b"\xff\x00\n4 abc 1 00\n" + (tmp_path / REJOINED).read_bytes())
    assert read_rejoined(tmp_path, CLUSTER) == parties


def test_failure_to_save_rejoined_members_is_only_logged(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    save_rejoined(tmp_path / "missing", [])
    assert "could not be saved" in caplog.text
