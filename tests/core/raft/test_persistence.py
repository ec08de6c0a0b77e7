"""The numbered writes: what is durable when, and which messages wait for a write."""

from random import Random

import pytest

from quorker_core.raft.config import RaftConfig
from quorker_core.raft.core import Raft
from quorker_core.raft.effects import Apply, Effect, Fatal, Persist, Role, Send, Truncated
from quorker_core.raft.messages import (
    AppendEntries,
    AppendResponse,
    ConfState,
    Entry,
    HardState,
    Heartbeat,
    RequestVote,
    SnapshotMeta,
    VoteResponse,
)
from quorker_core.raft.persistence import PersistenceLane
from quorker_sim.disks.record_disk import DurableLog
from tests.support.raft_members import (
    BASE,
    TIMEOUT,
    Cluster,
    Member,
    accept,
    append,
    beat,
    candidate,
    entries_of,
    flush,
    leader,
    member,
    messages,
    of_kind,
    settled_leader,
)


def receive(
    raft: Raft, term: int, previous: tuple[int, int], entries: tuple[Entry, ...]
) -> tuple[Effect, ...]:
    """Let member 2 append as the leader of `term`, and return the effects without performing
    them."""
    raft.step(AppendEntries(2 if term % 2 else 3, 1, term, *previous, entries, 1))
    return raft.drain()


def only_persist(effects: tuple[Effect, ...]) -> Persist:
    (persist,) = of_kind(effects, Persist)
    return persist


def test_writes_are_numbered_from_one_without_gaps() -> None:
    raft = member(term=2)
    numbers = [only_persist(receive(raft, 3, (1, 1), entries_of(3, 2, count))).seq for count in (1, 2, 3)]
    assert numbers == [1, 2, 3]


def test_entries_proposed_between_two_drain_calls_share_one_write() -> None:
    raft = settled_leader()
    for number in range(3):
        raft.propose([b"%d" % number], number)
    assert [entry.data for entry in only_persist(raft.drain()).entries] == [b"0", b"1", b"2"]


def test_write_does_not_repeat_the_entries_of_an_earlier_write() -> None:
    raft = settled_leader()
    raft.propose([b"a"], 1)
    raft.drain()
    raft.propose([b"b"], 2)
    assert [entry.data for entry in only_persist(raft.drain()).entries] == [b"b"]


def test_confirming_a_write_also_confirms_all_earlier_writes() -> None:
    raft = member(term=2)
    for count in (1, 2, 3):
        receive(raft, 3, (1, 1), entries_of(3, 2, count))
    raft.persisted(2)
    assert raft.stable_index == 3
    raft.persisted(3)
    assert raft.stable_index == 4


def test_append_is_acknowledged_only_after_its_entries_are_written() -> None:
    effects = receive(member(term=2), 3, (1, 1), entries_of(3, 2, 2))
    assert messages(effects) == []
    assert [send.message for send in only_persist(effects).then] == [
        AppendResponse(1, 2, 3, 3, commit_index=1)
    ]


def test_rejection_of_an_append_is_sent_only_after_the_new_term_is_written() -> None:
    effects = receive(member(term=2), 3, (9, 3), ())
    assert messages(effects) == []
    (send,) = only_persist(effects).then
    assert isinstance(send.message, AppendResponse)
    assert send.message.rejected


def test_response_without_new_entries_is_sent_at_once() -> None:
    raft = member(term=3)
    beat(raft)
    flush(raft)
    effects = receive(raft, 3, (1, 1), ())
    assert of_kind(effects, Persist) == []
    assert messages(effects) == [AppendResponse(1, 2, 3, 1, commit_index=1)]


def test_append_response_is_sent_only_after_all_earlier_writes_are_done() -> None:
    raft = member(term=3)
    receive(raft, 3, (1, 1), entries_of(3, 2, 1))
    persist = only_persist(receive(raft, 3, (2, 3), ()))
    assert (persist.seq, persist.entries, persist.hard_state, persist.must_sync) == (2, (), None, False)
    assert [send.message for send in persist.then] == [AppendResponse(1, 2, 3, 2, commit_index=1)]


def test_heartbeats_are_answered_at_once() -> None:
    raft = member(term=3)
    receive(raft, 3, (1, 1), entries_of(3, 2, 1))
    raft.step(Heartbeat(2, 1, 3, 1))
    assert len(messages(raft.drain())) == 1


def test_vote_is_sent_only_after_it_is_written() -> None:
    raft = member()
    raft.step(RequestVote(2, 1, 2, 1, 1))
    effects = raft.drain()
    assert messages(effects) == []
    persist = only_persist(effects)
    assert persist.hard_state == HardState(2, 2, 1)
    assert [send.message for send in persist.then] == [VoteResponse(1, 2, 2, granted=True)]


def test_vote_requests_wait_for_the_candidates_own_vote() -> None:
    """A known bug: else an old grant could be counted for a log that lost its unwritten end in a
    crash."""
    raft = member()
    raft.campaign()
    effects = raft.drain()
    assert messages(effects) == []
    persist = only_persist(effects)
    assert persist.hard_state == HardState(2, 1, 1)
    assert [type(send.message) for send in persist.then] == [RequestVote, RequestVote]


def test_own_vote_counts_only_when_durable() -> None:
    raft = member()
    raft.campaign()
    persist = only_persist(raft.drain())
    raft.step(VoteResponse(2, 1, 2, granted=True))
    roles = [raft.role]
    raft.persisted(persist.seq)
    roles.append(raft.role)
    assert roles == [Role.CANDIDATE, Role.LEADER]


def test_own_vote_of_an_earlier_campaign_does_not_count() -> None:
    raft = member()
    raft.campaign()
    first = only_persist(raft.drain())
    raft.campaign()
    raft.persisted(first.seq)
    raft.step(VoteResponse(2, 1, raft.term, granted=True))
    assert raft.role is Role.CANDIDATE


def test_pre_vote_is_sent_without_waiting_for_a_write() -> None:
    raft = member(pre_vote=True)
    raft.campaign()
    effects = raft.drain()
    assert of_kind(effects, Persist) == []
    assert [type(message) for message in messages(effects)] == [RequestVote, RequestVote]


def test_leader_sends_before_it_writes() -> None:
    raft = settled_leader()
    raft.propose([b"x"], 1)
    kinds = [type(effect) for effect in raft.drain() if isinstance(effect, (Send, Persist))]
    assert kinds == [Send, Send, Persist]


def test_leader_counts_itself_only_when_durable() -> None:
    raft = settled_leader()
    raft.propose([b"x"], 1)
    persist = only_persist(raft.drain())
    accept(raft, 2, raft.last_index)
    before = raft.commit_index
    raft.persisted(persist.seq)
    assert (before, raft.commit_index) == (raft.last_index - 1, raft.last_index)


def test_leader_applies_a_committed_entry_only_after_its_own_write_is_durable() -> None:
    raft = settled_leader()
    raft.propose([b"x"], 1)
    persist = only_persist(raft.drain())
    accept(raft, 2, raft.last_index)
    accept(raft, 3, raft.last_index)
    assert raft.commit_index == raft.last_index
    assert of_kind(raft.drain(), Apply) == []
    raft.persisted(persist.seq)
    assert [len(apply.entries) for apply in of_kind(raft.drain(), Apply)] == [1]


def test_follower_applies_only_what_is_durable() -> None:
    raft = member(term=3)
    raft.step(AppendEntries(2, 1, 3, 1, 1, entries_of(3, 2, 2), 3))
    effects = raft.drain()
    assert (raft.commit_index, of_kind(effects, Apply)) == (3, [])
    raft.persisted(only_persist(effects).seq)
    assert of_kind(raft.drain(), Apply) == [Apply(entries_of(3, 2, 2))]


def test_commit_index_is_written_with_the_next_entries() -> None:
    raft = settled_leader()
    raft.propose([b"x"], 1)
    flush(raft)
    accept(raft, 2, raft.last_index)
    assert of_kind(flush(raft), Persist) == []
    raft.propose([b"y"], 2)
    assert only_persist(raft.drain()).hard_state == HardState(2, 1, raft.commit_index)


def test_persist_commit_writes_the_commit_index_without_fsync() -> None:
    raft = settled_leader(persist_commit=True)
    raft.propose([b"x"], 1)
    flush(raft)
    accept(raft, 2, raft.last_index)
    persist = only_persist(raft.drain())
    assert (persist.hard_state, persist.must_sync) == (HardState(2, 1, raft.commit_index), False)


def test_truncation_lowers_the_stable_index_at_once() -> None:
    raft = member([2, 2, 2], term=3)
    effects = receive(raft, 3, (2, 2), entries_of(3, 3, 1))
    assert raft.stable_index == 2
    assert of_kind(effects, Truncated) == [Truncated(3, 4)]
    persist = only_persist(effects)
    assert (persist.truncate_from, persist.entries) == (3, entries_of(3, 3, 1))


def test_entries_replaced_before_they_are_written_need_no_truncation_on_disk() -> None:
    raft = member(term=2)
    raft.step(AppendEntries(2, 1, 3, 1, 1, entries_of(3, 2, 3), 1))
    raft.step(AppendEntries(3, 1, 4, 1, 1, entries_of(4, 2, 1), 1))
    persist = only_persist(raft.drain())
    assert (persist.truncate_from, persist.entries) == (None, entries_of(4, 2, 1))


def test_late_acknowledgement_does_not_cover_truncated_entries() -> None:
    """A known bug: the late confirmation of an overwritten write proves nothing about its
    entries."""
    raft = member(term=2)
    receive(raft, 3, (1, 1), entries_of(3, 2, 3))
    receive(raft, 4, (2, 3), entries_of(4, 3, 1))
    raft.persisted(1)
    assert raft.stable_index == 2
    raft.persisted(2)
    assert raft.stable_index == 3


def test_entry_that_is_overwritten_and_written_again_is_stable_only_after_the_last_write() -> None:
    """The ABA race: (2, term 3) is written, replaced by (2, term 4) and written again in flight."""
    raft = member(term=2)
    receive(raft, 3, (1, 1), entries_of(3, 2, 1))
    receive(raft, 4, (1, 1), entries_of(4, 2, 1))
    persist = only_persist(receive(raft, 5, (1, 1), (*entries_of(3, 2, 1), *entries_of(5, 3, 1))))
    assert persist.truncate_from == 2
    stable: list[int] = []
    for seq in (1, 2, 3):
        raft.persisted(seq)
        stable.append(raft.stable_index)
    assert stable == [1, 1, 3]


def test_unsent_acknowledgement_of_truncated_entries_is_dropped() -> None:
    raft = member(term=2)
    raft.step(AppendEntries(2, 1, 3, 1, 1, entries_of(3, 2, 3), 1))
    raft.step(AppendEntries(3, 1, 4, 1, 1, entries_of(4, 2, 1), 1))
    answers = [send.message for send in only_persist(raft.drain()).then]
    assert answers == [AppendResponse(1, 3, 4, 2, commit_index=1)]


def test_snapshot_is_one_write_that_also_truncates_conflicting_entries() -> None:
    lane = PersistenceLane(5, HardState(2, 0, 3))
    snapshot = SnapshotMeta(9, 2, BASE.conf_state)
    lane.replace(snapshot, kept_to=3, last_index=5)
    assert (lane.stable, lane.next_unwritten) == (3, 10)
    raft = member([2, 2], term=2)
    raft.lane.replace(snapshot, kept_to=1, last_index=3)
    raft.log.restart_after(snapshot)
    persist = raft.lane.next_write(raft.log, HardState(2, 0, 9), persist_commit=False)
    assert persist is not None
    assert (persist.truncate_from, persist.snapshot, persist.entries) == (2, snapshot, ())
    assert persist.must_sync


def test_confirmation_of_an_unknown_write_is_fatal() -> None:
    raft = member()
    raft.persisted(1)
    assert [effect.invariant for effect in of_kind(raft.drain(), Fatal)] == [
        "the disk confirms what was written"
    ]


def test_new_leader_counts_only_its_durable_entries() -> None:
    raft = member(term=2, pre_vote=False)
    receive(raft, 3, (1, 1), entries_of(3, 2, 2))
    raft.forget_leader()
    raft.campaign()
    raft.drain()
    raft.persisted(2)
    raft.step(VoteResponse(2, 1, raft.term, granted=True))
    assert (raft.role, raft.progress[1].match_index) == (Role.LEADER, 3)


@pytest.mark.parametrize("seed", range(60))
def test_stable_entries_survive_any_crash(seed: int) -> None:
    """Whichever unconfirmed writes reached the disk, it matches the log up to stable_index."""
    rng = Random(seed)
    one = Member(RaftConfig(1, TIMEOUT), DurableLog(HardState(2, 0, 1), BASE, None))
    raft, term = one.raft, 2
    for _ in range(40):
        if rng.random() < 0.4:
            term += 1
        low = rng.randint(1, raft.last_index)
        entries = entries_of(term, low + 1, rng.randint(0, 3))
        raft.step(AppendEntries(2, 1, term, low, raft.log.term_at(low) or 0, entries, 1))
        if rng.random() < 0.7:
            one.drain()
        for _ in range(rng.randint(0, len(one.writes)) if rng.random() < 0.5 else 0):
            raft.persisted(one.write().seq)
        assert not list(one.check_durable())


def test_votes_and_terms_survive_a_crash_only_if_written() -> None:
    cluster = Cluster(3)
    cluster[1].campaign()
    cluster.deliver()
    cluster.perform(1)
    cluster.members[1].restart()
    assert (cluster[1].term, cluster[1].voted_for) == (1, 0)


def test_vote_that_becomes_durable_after_the_campaign_does_not_count() -> None:
    raft = candidate()
    raft.step(AppendEntries(2, 1, raft.term + 1, 1, 1, (), 1))
    flush(raft)
    assert raft.role is Role.FOLLOWER


def test_single_voter_leads_and_commits_alone() -> None:
    raft = leader(conf_state=ConfState((1,)))
    raft.propose([b"x"], 1)
    effects = raft.drain()
    assert raft.commit_index == 2
    raft.persisted(only_persist(effects).seq)
    assert raft.commit_index == raft.last_index


def test_append_response_names_the_last_durable_entry() -> None:
    raft = member(term=3)
    assert append(raft, (1, 1), entries_of(3, 2, 2)).index == 3
    assert raft.stable_index == 3


def test_unsent_rejection_is_kept_when_the_log_is_truncated() -> None:
    raft = member((2, 2), term=3)
    raft.step(AppendEntries(2, 1, 3, 5, 3, (), 1))
    raft.step(AppendEntries(2, 1, 3, 1, 1, entries_of(3, 2, 1), 1))
    answers = [send.message for send in only_persist(raft.drain()).then]
    assert [(each.index, each.rejected) for each in answers] == [(5, True), (2, False)]
