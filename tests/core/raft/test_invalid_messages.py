"""Invalid messages of peers: none raises or changes committed entries, and nonsense is ignored."""

from collections.abc import Callable
from random import Random

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from quorker_core.raft.core import TERM_JUMP_MAX, Raft
from quorker_core.raft.effects import Fatal, Persist, Role
from quorker_core.raft.invariants import check_state
from quorker_core.raft.messages import (
    AppendEntries,
    AppendResponse,
    ConfState,
    Entry,
    EntryKind,
    ForwardProposal,
    ForwardRead,
    ForwardTransfer,
    Heartbeat,
    HeartbeatResponse,
    InstallSnapshot,
    Message,
    ReadResponse,
    RejoinRequest,
    RejoinResponse,
    RequestVote,
    SnapshotMeta,
    TimeoutNow,
    VoteResponse,
)
from tests.support.raft_members import (
    VOTERS,
    append,
    beat,
    candidate,
    entries_of,
    flush,
    heard,
    leader,
    member,
    of_kind,
    said,
    settled_leader,
)


def invariants_broken(raft: Raft) -> list[str]:
    return [effect.invariant for effect in of_kind(flush(raft), Fatal)]


@pytest.mark.parametrize(
    "message",
    [
        RequestVote(2, 3, 5, 99, 99),  # to somebody else
        RequestVote(1, 1, 5, 99, 99),  # from ourselves
        RequestVote(0, 1, 5, 99, 99),  # from nobody
        RequestVote(2, 1, 2 + TERM_JUMP_MAX + 1, 99, 99),  # an impossibly high term
        RequestVote(2, 1, -1, 99, 99),
    ],
)
def test_misaddressed_message_or_absurd_term_is_dropped(message: Message) -> None:
    raft = member(term=2)
    raft.step(message)
    assert (said(raft), raft.term) == ([], 2)


def test_largest_allowed_jump_of_terms_is_accepted() -> None:
    raft = member(term=2)
    raft.step(RequestVote(2, 1, 2 + TERM_JUMP_MAX, 99, 99))
    assert raft.term == 2 + TERM_JUMP_MAX


def test_responses_of_non_members_are_dropped() -> None:
    raft = settled_leader()
    raft.step(AppendResponse(9, 1, 50, 99))
    raft.step(HeartbeatResponse(9, 1, 50))
    raft.step(VoteResponse(9, 1, 50, granted=False))
    assert (raft.role, raft.term) == (Role.LEADER, 2)


def test_leader_outside_the_known_configuration_is_followed() -> None:
    """A new member knows nobody, also not the leader that sends it the log."""
    raft = member(conf_state=ConfState())
    assert append(raft, (1, 1), entries_of(2, 2, 1), term=2, leader_id=9).index == 2


def test_append_below_the_commit_index_truncates_no_entries() -> None:
    raft = member([2, 2], term=3, commit=3)
    flush(raft)
    assert append(raft, (1, 1), [Entry(3, 2), Entry(3, 3)]).index == 3
    assert [raft.log.term_at(index) for index in (2, 3)] == [2, 2]


def test_leader_that_lacks_a_committed_entry_is_fatal() -> None:
    """Otherwise the follower would reject every append forever, without a log line. Only a broken
    guarantee can cause this, so the member stops."""
    raft = member([2, 2], term=3, commit=3)
    raft.step(AppendEntries(2, 1, 3, 3, 3, (Entry(3, 4),), 0))
    assert invariants_broken(raft) == ["committed entries never change"]


def test_conflict_below_the_commit_index_is_fatal() -> None:
    """An answer confirms all entries up to its index. Answered like an old message, this append
    would count the member for entries that it does not have."""
    raft = member([2, 2, 2], term=3, commit=4)
    raft.step(AppendEntries(2, 1, 3, 3, 3, (Entry(3, 4),), 0))
    assert invariants_broken(raft) == ["committed entries never change"]


def test_truncating_a_committed_entry_is_fatal() -> None:
    """No append can cause this, as appends follow the commit index: it would be our own bug."""
    raft = member([2, 2], term=3, commit=3)
    assert not raft.truncate_log(3)
    assert invariants_broken(raft) == ["committed entries never change"]
    assert raft.log.term_at(3) == 2


def test_two_leaders_in_one_term_are_fatal() -> None:
    raft = member(term=2)
    beat(raft)
    beat(raft, leader_id=3)
    assert invariants_broken(raft) == ["one leader per term"]
    raft = settled_leader()
    beat(raft, leader_id=3)
    assert invariants_broken(raft) == ["one leader per term"]


def test_heartbeat_that_commits_an_entry_which_the_follower_lost_is_fatal() -> None:
    """A heartbeat names only acknowledged entries, so our disk has lost one, and a single voter
    cannot recover it."""
    raft = member([2, 2], term=2, conf_state=ConfState((1, 2)))
    beat(raft, commit=4)
    assert invariants_broken(raft) == ["acknowledged entries stay"]


def test_member_sends_nothing_after_a_broken_invariant() -> None:
    raft = member([2, 2], term=2, conf_state=ConfState((1, 2)))
    beat(raft, commit=4)
    flush(raft)
    raft.tick(1000)
    raft.step(RequestVote(2, 1, 5, 99, 99))
    raft.propose([b"x"], 1)
    assert (said(raft), raft.term, raft.next_deadline()) == ([], 2, None)


@pytest.mark.parametrize("index", [0, 5])
def test_applying_out_of_order_is_fatal(index: int) -> None:
    raft = member([2, 2], term=2, commit=3)
    raft.drain()
    raft.applied(index)
    assert invariants_broken(raft) == ["entries are applied in order"]


@pytest.mark.parametrize(
    "entries",
    [
        (Entry(2, 3),),  # a gap
        (Entry(2, 2), Entry(2, 2)),
        (Entry(3, 2),),  # from after the leader's term
        (Entry(2, 2), Entry(1, 3)),  # a term after the leader's
    ],
)
def test_malformed_appends_are_ignored(entries: tuple[Entry, ...]) -> None:
    raft = member(term=2)
    raft.step(AppendEntries(2, 1, 2, 1, 1, entries, 1))
    assert (heard(raft, AppendResponse), raft.last_index) == ([], 1)


def test_append_commits_nothing_beyond_its_last_entry() -> None:
    raft = member(term=2)
    append(raft, (1, 1), entries_of(2, 2, 1), commit=999)
    assert raft.commit_index == 2


NUMBER = st.one_of(st.integers(0, 12), st.integers(0, (1 << 63) - 1))
NODE = st.integers(0, 5)
FLAG = st.booleans()
SMALL = st.integers(0, 12)
IDS = st.lists(st.integers(0, 5), unique=True, max_size=4).map(lambda ids: tuple(sorted(ids)))
CONF = st.builds(ConfState, IDS, IDS, IDS, IDS, FLAG)
ENTRY = st.builds(Entry, SMALL, SMALL, st.binary(max_size=8), st.sampled_from(EntryKind))
ENTRIES = st.lists(ENTRY, max_size=4).map(tuple)
SNAPSHOTS = st.builds(SnapshotMeta, NUMBER, SMALL, CONF)
TO_US = st.just(1)
MESSAGES: st.SearchStrategy[Message] = st.one_of(
    st.builds(AppendEntries, NODE, TO_US, SMALL, NUMBER, SMALL, ENTRIES, NUMBER, SMALL),
    st.builds(AppendResponse, NODE, TO_US, SMALL, NUMBER, FLAG, NUMBER, SMALL, NUMBER, SMALL, SMALL),
    st.builds(Heartbeat, NODE, TO_US, SMALL, NUMBER, NUMBER, SMALL),
    st.builds(HeartbeatResponse, NODE, TO_US, SMALL, NUMBER, SMALL, SMALL),
    st.builds(RequestVote, NODE, TO_US, SMALL, NUMBER, SMALL, FLAG, FLAG),
    st.builds(VoteResponse, NODE, TO_US, SMALL, FLAG, FLAG, NUMBER, SMALL),
    st.builds(InstallSnapshot, NODE, TO_US, SMALL, SNAPSHOTS, SMALL),
    st.builds(TimeoutNow, NODE, TO_US, SMALL),
    st.builds(ForwardTransfer, NODE, TO_US, SMALL, NODE),
    st.builds(ForwardProposal, NODE, TO_US, SMALL, ENTRIES),
    st.builds(ForwardRead, NODE, TO_US, SMALL, NUMBER),
    st.builds(ReadResponse, NODE, TO_US, SMALL, NUMBER, NUMBER),
    st.builds(RejoinRequest, NODE, TO_US, SMALL, NUMBER, NUMBER),
    st.builds(RejoinResponse, NODE, TO_US, SMALL, NUMBER, NUMBER),
)


@pytest.mark.slow
@pytest.mark.parametrize("make", [member, candidate, leader, settled_leader])
@settings(max_examples=150, deadline=None, derandomize=True)
@given(st.lists(MESSAGES, max_size=12), st.integers(0, 1 << 30))
def test_no_message_raises_or_breaks_an_invariant(
    make: Callable[[list[int]], Raft], arriving: list[Message], seed: int
) -> None:
    raft = make([1, 2])
    rng = Random(seed)
    for message in arriving:
        raft.step(message)
        if rng.random() < 0.5:
            flush(raft)
        raft.tick(raft.now + rng.choice([0, 1, 30]))
        raft.propose([b"x"], 1)
        assert check_state(raft) == []
    flush(raft)
    assert check_state(raft) == []


def test_each_entry_is_written_once() -> None:
    raft = member(term=2)
    raft.step(AppendEntries(2, 1, 2, 1, 1, entries_of(2, 2, 1), 1))
    assert len(of_kind(raft.drain(), Persist)) == 1
    assert raft.drain() == ()


def test_member_starts_with_the_voters_of_its_snapshot() -> None:
    assert member().conf_state == ConfState(VOTERS)
