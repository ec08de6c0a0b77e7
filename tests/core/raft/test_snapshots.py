"""Snapshots on both sides: offered, delivered, given up, taken over, refused, and compaction."""

import pytest

from quorker_core.raft.core import Raft
from quorker_core.raft.effects import Apply, InstallState, Persist, Role, Truncated
from quorker_core.raft.invariants import check_state
from quorker_core.raft.messages import (
    AppendEntries,
    AppendResponse,
    ConfState,
    Entry,
    InstallSnapshot,
    SnapshotMeta,
)
from quorker_core.raft.progress import ProgressState
from tests.support.raft_members import (
    VOTERS,
    Cluster,
    accept,
    append,
    beat,
    beat_back,
    compact,
    entries_of,
    flush,
    heard,
    leader,
    member,
    of_kind,
    reject,
    said,
    settled_leader,
)

SNAPSHOT = SnapshotMeta(9, 2, ConfState(VOTERS))


def offer(raft: Raft, snapshot: SnapshotMeta = SNAPSHOT, term: int = 2) -> None:
    raft.step(InstallSnapshot(2, 1, term, snapshot, session=4))


def behind() -> Raft:
    """A leader whose log begins after what member 3 would need."""
    raft = settled_leader()
    raft.peer_unreachable(3)
    for number in range(5):
        raft.propose([b"%d" % number], number)
        flush(raft)
        accept(raft, 2, raft.last_index)
        flush(raft)
    compact(raft, keep_from=raft.last_index)
    raft.progress[3].match_index = 0
    raft.progress[3].start_probe(0)
    return raft


# The leader


def test_snapshot_is_offered_in_place_of_entries_that_are_gone() -> None:
    raft = behind()
    beat_back(raft, 3)
    (sent,) = heard(raft, InstallSnapshot)
    assert sent == InstallSnapshot(1, 3, 2, raft.snapshot, raft.progress[3].session)
    known = raft.progress[3]
    assert (known.state, known.pending_snapshot) == (ProgressState.SNAPSHOT, raft.snapshot.index)


def test_nothing_else_is_sent_while_a_snapshot_is_on_its_way() -> None:
    raft = behind()
    beat_back(raft, 3)
    flush(raft)
    raft.propose([b"x"], 1)
    beat_back(raft, 3)
    assert [message.to for message in said(raft) if isinstance(message, AppendEntries)] == [2]


def test_inactive_member_is_sent_no_snapshot() -> None:
    raft = behind()
    raft.progress[3].recent_active = False
    raft.propose([b"x"], 1)
    assert heard(raft, InstallSnapshot) == []


def test_acknowledgement_of_a_snapshot_resumes_replication() -> None:
    raft = behind()
    beat_back(raft, 3)
    flush(raft)
    raft.propose([b"x"], 1)
    flush(raft)
    accept(raft, 3, raft.snapshot.index)
    known = raft.progress[3]
    assert known.state is ProgressState.REPLICATE
    (sent,) = [message for message in heard(raft, AppendEntries) if message.to == 3]
    assert (sent.previous_index, len(sent.entries)) == (raft.snapshot.index, 1)


def test_acknowledged_index_from_which_the_leaders_log_continues_ends_the_snapshot_state() -> None:
    raft = behind()
    beat_back(raft, 3)
    flush(raft)
    accept(raft, 3, raft.first_index - 1)  # an index before the snapshot that we offered
    assert raft.progress[3].state is ProgressState.REPLICATE


def test_acknowledgement_of_a_compacted_index_keeps_the_follower_in_snapshot_state() -> None:
    raft = behind()
    beat_back(raft, 3)
    flush(raft)
    accept(raft, 3, 2)
    assert raft.progress[3].state is ProgressState.SNAPSHOT


def test_follower_that_is_past_the_offered_snapshot_may_still_need_a_newer_snapshot() -> None:
    """Appends sent before the snapshot can take a follower past it. An invariant that forbade this
    made a healthy leader stop."""
    raft = behind()
    beat_back(raft, 3)
    flush(raft)
    offered = raft.progress[3].pending_snapshot
    for number in range(3):
        raft.propose([b"%d" % number], number)
        flush(raft)
        accept(raft, 2, raft.last_index)
    compact(raft, keep_from=raft.last_index)
    accept(raft, 3, offered + 1)
    known = raft.progress[3]
    assert (known.state, known.next_index) == (ProgressState.SNAPSHOT, offered + 2)
    assert check_state(raft) == []


@pytest.mark.parametrize("ok", [True, False])
def test_append_after_a_snapshot_report_waits_for_a_heartbeat(ok: bool) -> None:
    raft = behind()
    beat_back(raft, 3)
    flush(raft)
    raft.snapshot_status(3, ok)
    known = raft.progress[3]
    assert (known.state, known.is_paused) == (ProgressState.PROBE, True)
    assert known.next_index == (raft.snapshot.index + 1 if ok else 1)
    beat_back(raft, 3)
    assert [type(message) for message in said(raft)] == [AppendEntries if ok else InstallSnapshot]


def test_rejection_of_an_older_append_does_not_disturb_a_snapshot_on_its_way() -> None:
    raft = behind()
    beat_back(raft, 3)
    flush(raft)
    reject(raft, 3, raft.snapshot.index, 2, 1)
    known = raft.progress[3]
    assert (known.state, known.next_index) == (ProgressState.SNAPSHOT, raft.snapshot.index + 1)


def test_report_of_an_unknown_snapshot_changes_nothing() -> None:
    raft = settled_leader()
    raft.snapshot_status(2, ok=False)
    raft.snapshot_status(99, ok=True)
    member().snapshot_status(2, ok=True)
    assert raft.progress[2].state is ProgressState.REPLICATE


# The follower


def test_snapshot_is_written_then_installed_then_acknowledged() -> None:
    raft = member(term=2)
    offer(raft)
    effects = raft.drain()
    (persist,) = of_kind(effects, Persist)
    assert (persist.snapshot, persist.truncate_from, persist.must_sync) == (SNAPSHOT, None, True)
    assert [send.message for send in persist.then] == [AppendResponse(1, 2, 2, 9, commit_index=9, session=4)]
    assert of_kind(effects, InstallState) == []
    raft.persisted(persist.seq)
    assert of_kind(raft.drain(), InstallState) == [InstallState(SNAPSHOT)]


def test_entries_after_a_snapshot_are_applied_only_after_the_snapshot_is_installed() -> None:
    """A known bug: nothing is applied on top of a state that is not there."""
    raft = member(term=2)
    offer(raft)
    raft.step(AppendEntries(2, 1, 2, 9, 2, entries_of(2, 10, 2), 11))
    (persist,) = of_kind(raft.drain(), Persist)
    raft.persisted(persist.seq)
    effects = raft.drain()
    assert (of_kind(effects, InstallState), of_kind(effects, Apply)) == ([InstallState(SNAPSHOT)], [])
    raft.applied(9)
    assert [entry.index for apply in of_kind(raft.drain(), Apply) for entry in apply.entries] == [10, 11]


def test_member_that_installs_a_snapshot_does_not_campaign() -> None:
    """A known bug: a member must not campaign while it installs a snapshot."""
    raft = member(term=2)
    offer(raft)
    raft.drain()
    raft.forget_leader()
    raft.campaign()
    assert (raft.role, raft.next_deadline()) == (Role.FOLLOWER, None)


def test_older_snapshot_never_replaces_a_newer_log() -> None:
    """A known bug: a snapshot may have been delayed, or sent twice."""
    raft = member(term=2)
    offer(raft)
    flush(raft)
    append(raft, (9, 2), entries_of(2, 10, 2), commit=11)
    offer(raft)
    offer(raft, SnapshotMeta(4, 2, ConfState(VOTERS)))
    assert [answer.index for answer in heard(raft, AppendResponse)] == [11, 11]
    assert (raft.last_index, raft.applied_index) == (11, 11)


def test_snapshot_replaces_a_suffix_that_contradicts_it() -> None:
    """A known bug: an entry at the snapshot's index, of another term, must not stay."""
    raft = member([1] * 12, term=2)
    beat(raft, commit=3)
    flush(raft)
    offer(raft)
    effects = flush(raft)
    assert of_kind(effects, Truncated) == [Truncated(4, 13)]
    assert [persist.truncate_from for persist in of_kind(effects, Persist)] == [4]
    assert (raft.first_index, raft.last_index, raft.log.last_term) == (10, 9, 2)


def test_snapshot_of_entries_that_are_already_in_the_log_only_commits_them() -> None:
    raft = member([2] * 10, term=2)
    offer(raft)
    effects = flush(raft)
    assert of_kind(effects, InstallState) == []
    assert (raft.first_index, raft.last_index, raft.commit_index) == (2, 11, 9)


@pytest.mark.parametrize("commit", [1, 9])
def test_answer_to_an_unused_snapshot_does_not_acknowledge_the_entries_after_it(commit: int) -> None:
    """The leader of term 3 may have other entries there, and would count them as replicated."""
    raft = member([2] * 10, term=3, commit=commit)
    offer(raft, term=3)
    assert [answer.index for answer in heard(raft, AppendResponse)] == [9]


def test_second_snapshot_that_arrives_while_the_first_is_written_is_installed() -> None:
    """A known bug: the second comes while the first is being written."""
    raft = member(term=2)
    offer(raft)
    first = raft.drain()
    newer = SnapshotMeta(20, 2, ConfState((1, 2, 3, 4)))
    offer(raft, newer)
    second = raft.drain()
    for effects in (first, second):
        (persist,) = of_kind(effects, Persist)
        raft.persisted(persist.seq)
    assert of_kind(flush(raft), InstallState) == [InstallState(newer)]
    assert (raft.applied_index, raft.conf_state.voters) == (20, (1, 2, 3, 4))


def test_apply_in_progress_may_finish_after_a_snapshot_arrives() -> None:
    raft = member(term=2)
    raft.step(AppendEntries(2, 1, 2, 1, 1, entries_of(2, 2, 2), 3))
    (persist,) = of_kind(raft.drain(), Persist)
    raft.persisted(persist.seq)
    assert len(of_kind(raft.drain(), Apply)) == 1
    offer(raft)
    effects = raft.drain()
    raft.applied(3)
    assert raft.applied_meta is None  # the state machine's position is unknown until the snapshot is loaded
    raft.persisted(of_kind(effects, Persist)[0].seq)
    flush(raft)
    assert raft.applied_meta == SNAPSHOT


def test_member_adopts_the_configuration_of_an_installed_snapshot() -> None:
    """A known bug: a member must adopt the configuration of an installed snapshot."""
    raft = member(term=2)
    offer(raft, SnapshotMeta(9, 2, ConfState((1, 2, 4), learners=(5,))))
    flush(raft)
    assert raft.conf_state == ConfState((1, 2, 4), learners=(5,))


def test_snapshot_that_does_not_name_its_receiver_is_installed() -> None:
    """The leader may have no newer snapshot. The entry that adds the receiver follows it."""
    raft = member(term=2, conf_state=ConfState())
    offer(raft, SnapshotMeta(9, 2, ConfState((2, 3))))
    flush(raft)
    assert (raft.applied_index, raft.conf_state.voters) == (9, (2, 3))


@pytest.mark.parametrize(
    "snapshot",
    [
        SnapshotMeta(9, 3, ConfState(VOTERS)),  # of a term after the leader's
        SnapshotMeta(9, 2, ConfState(VOTERS, learners=(1,))),  # member 1 is both a voter and a learner
        SnapshotMeta(9, 2, ConfState((), learners=(1,))),  # nobody votes
    ],
)
def test_malformed_snapshot_changes_nothing(snapshot: SnapshotMeta) -> None:
    raft = member(term=2)
    offer(raft, snapshot)
    effects = flush(raft)
    assert of_kind(effects, InstallState) == []
    assert (raft.last_index, raft.commit_index) == (1, 1)


# Compaction


def test_compaction_never_goes_beyond_the_snapshot() -> None:
    raft = member([2] * 10, term=2, commit=6)
    flush(raft)
    compact(raft, keep_from=99)
    assert (raft.first_index, raft.snapshot.index) == (7, 6)


def test_snapshot_beyond_the_applied_index_is_ignored() -> None:
    raft = member([2] * 10, term=2, commit=6)
    flush(raft)
    raft.snapshot_made(SnapshotMeta(8, 2, ConfState(VOTERS)), keep_from=9)
    raft.snapshot_made(SnapshotMeta(0, 0, ConfState(VOTERS)), keep_from=1)
    assert (raft.first_index, raft.snapshot.index) == (2, 1)


def test_newest_snapshot_is_the_one_that_is_offered() -> None:
    raft = behind()
    newest = compact(raft, keep_from=2)
    beat_back(raft, 3)
    assert [message.snapshot for message in heard(raft, InstallSnapshot)] == [newest]


def test_restarted_member_applies_only_the_entries_after_its_snapshot() -> None:
    cluster = Cluster(3)
    cluster.elect(1)
    for number in range(6):
        cluster[1].propose([b"%d" % number], number)
        cluster.settle()
        if number == 3:
            cluster.members[2].compact()
    cluster.members[2].restart()
    cluster.tick(2)
    assert cluster.members[2].data() == [b"4", b"5"]
    assert cluster[2].applied_index == cluster[1].applied_index


def test_leader_sends_entries_that_compaction_kept() -> None:
    raft = leader([2] * 5)
    accept(raft, 2, raft.last_index)
    flush(raft)
    compact(raft, keep_from=4)
    reject(raft, 3, raft.last_index - 1, 4, 2)
    assert [message.previous_index for message in heard(raft, AppendEntries) if message.to == 3][-1] == 4


def test_snapshot_is_not_offered_if_the_entries_after_it_were_trimmed() -> None:
    raft = behind()
    raft.propose([b"later"], 9)
    flush(raft)
    accept(raft, 2, raft.last_index)
    flush(raft)
    raft.snapshot_status(3, ok=False)
    raft.trim(raft.applied_index + 1)
    beat_back(raft, 3)
    assert (heard(raft, InstallSnapshot), raft.wants_snapshot) == ([], True)
    check_state(raft)
    compact(raft, raft.applied_index)
    beat_back(raft, 3)
    (offered,) = heard(raft, InstallSnapshot)
    assert (offered.snapshot.index, raft.wants_snapshot) == (raft.applied_index, False)


def test_only_applied_entries_are_trimmed() -> None:
    raft = settled_leader()
    raft.propose([b"new"], 1)
    raft.trim(raft.last_index + 1)
    assert raft.log.entry(raft.last_index) is not None


@pytest.mark.parametrize("reports", [(2, 9), (9,)])
def test_entries_replaced_by_a_snapshot_do_not_count_against_the_byte_limit_for_applying(reports) -> None:
    raft = member(term=2, max_committed_bytes_per_apply=100)

    def persisted():
        raft.persisted(of_kind(raft.drain(), Persist)[-1].seq)
        return raft.drain()

    raft.step(AppendEntries(2, 1, 2, 1, 1, (Entry(2, 2, bytes(100)),), 2))
    assert of_kind(persisted(), Apply)
    offer(raft)
    assert of_kind(persisted(), InstallState)
    for index in reports:
        raft.applied(index)
    following = (Entry(2, 10, b"x"),)
    raft.step(AppendEntries(2, 1, 2, 9, 2, following, 10))
    assert of_kind(persisted(), Apply) == [Apply(following)]


def test_own_snapshot_is_ignored_while_the_leaders_is_being_installed() -> None:
    raft = member()
    append(raft, (1, 1), entries_of(1, 2, 2), commit=3)
    own, received = raft.applied_meta, SnapshotMeta(9, 1, ConfState((1, 2, 3)))
    raft.step(InstallSnapshot(2, 1, 1, received))
    raft.snapshot_made(own, 4)
    assert (raft.snapshot, raft.first_index) == (received, 10)
