"""With `lazy_commit`, a commit index without entries is sent only when the driver asks."""

import pytest

from quorker_core.raft.confchange import ChangeKind, ChangeStep, ConfigChange
from quorker_core.raft.effects import Apply, Persist
from quorker_core.raft.messages import AppendEntries
from tests.support.raft_members import accept, flush, heard, settled_leader


@pytest.fixture
def raft():
    return settled_leader(lazy_commit=True)


def commit(raft, *peers):
    """Return (receiver, commit index) for each of the next messages."""
    flush(raft)
    for peer in peers:
        accept(raft, peer, raft.last_index)
    return told(raft)


def told(raft):
    return [(append.to, append.commit_index) for append in heard(raft, AppendEntries)]


def test_commit_index_is_not_sent_until_announce_commit_is_called(raft):
    raft.propose([b"one"], 1)
    assert commit(raft, 2, 3) == []
    for peer in (1, 3, 3, 9):
        raft.announce_commit(peer)
    assert told(raft) == [(3, raft.last_index)]
    raft.announce_commit(3)
    assert told(raft) == []


def test_next_entries_carry_the_commit_index(raft):
    raft.propose([b"one"], 1)
    commit(raft, 2)
    raft.propose([b"two"], 2)
    assert told(raft) == [(2, raft.last_index - 1), (3, raft.last_index - 1)]


def test_removed_member_gets_the_commit_index_of_its_removal_at_once(raft):
    raft.propose_config(ConfigChange((ChangeStep(ChangeKind.REMOVE, 3),)), 1)
    assert (3, raft.last_index) in commit(raft, 2)


def test_acknowledgement_of_an_already_committed_entry_causes_no_effects(raft):
    raft.propose([b"one"], 1)
    flush(raft)
    accept(raft, 2, raft.last_index)
    assert raft.needs_drain
    flush(raft)
    accept(raft, 3, raft.last_index)
    assert not raft.needs_drain


def test_drain_returns_an_urgent_write_before_the_entries_to_apply(raft):
    raft.propose([b"one"], 1)
    flush(raft)
    accept(raft, 2, raft.last_index)
    raft.propose([b"two"], 2)
    first, second = ({*map(type, raft.drain())} for _ in range(2))
    assert (first & {Persist, Apply}, second) == ({Persist}, {Apply})
