"""What a leader knows of a follower: probing, pipelining, snapshots, and the in-flight window."""

from itertools import permutations

import pytest

from quorker_core.raft.progress import (
    PROBE,
    REPLICATE,
    SNAPSHOT,
    FollowerProgress,
    InflightWindow,
    ProgressState,
    ProgressTemplate,
    committed,
    quorum_active,
)
from quorker_core.raft.quorum import JointVoters


def progress(
    match: int = 0, next_index: int = 1, *, max_messages: int = 256, max_bytes: int = 0
) -> FollowerProgress:
    return FollowerProgress(next_index, InflightWindow(max_messages, max_bytes), match_index=match)


def replicating(match: int, *, max_messages: int = 256, max_bytes: int = 0) -> FollowerProgress:
    known = progress(match, match + 1, max_messages=max_messages, max_bytes=max_bytes)
    known.start_pipeline()
    return known


def test_inflight_window_is_full_at_its_maximum_number_of_messages() -> None:
    window = InflightWindow(2)
    window.add(5, 10)
    assert not window.is_full
    window.add(6, 10)
    assert window.is_full
    window.free_to(5)
    assert not window.is_full
    assert (len(window), window.bytes) == (1, 10)


def test_window_accepts_one_append_beyond_its_byte_limit_and_is_then_full() -> None:
    window = InflightWindow(100, 20)
    window.add(1, 19)
    assert not window.is_full
    window.add(2, 1000)
    assert window.is_full
    window.free_to(2)
    assert (len(window), window.bytes, window.is_full) == (0, 0, False)


def test_inflight_window_frees_only_acknowledged_messages() -> None:
    window = InflightWindow(10)
    for index in (3, 6, 9):
        window.add(index, 1)
    window.free_to(2)
    assert len(window) == 3
    window.free_to(8)
    assert len(window) == 1


def test_inflight_window_refuses_overflow_and_indexes_that_do_not_rise() -> None:
    window = InflightWindow(1)
    window.add(1, 1)
    with pytest.raises(AssertionError, match="past the in-flight limit"):
        window.add(2, 1)
    other = InflightWindow(5)
    other.add(7, 1)
    with pytest.raises(AssertionError, match="must rise"):
        other.add(7, 1)


def position(known: FollowerProgress) -> tuple[ProgressState, int, int, int]:
    return known.state, known.match_index, known.next_index, known.flight


def test_follower_goes_through_every_state_and_back_to_the_pipeline() -> None:
    known = progress(0, 81)
    known.on_append_sent(2, 10, commit_index=78)
    assert (known.is_paused, position(known)) == (True, (PROBE, 0, 81, 0))
    assert known.on_rejected(80, hint=30)
    assert (known.is_paused, position(known), known.sent_commit) == (False, (PROBE, 0, 31, 0), 30)
    known.on_snapshot_sent(60)
    assert (known.is_paused, position(known), known.sent_commit) == (True, (SNAPSHOT, 0, 61, 0), 60)
    assert known.on_accepted(30, flight=0, first_index=55)
    assert position(known) == (SNAPSHOT, 30, 61, 0)
    assert known.on_accepted(54, flight=0, first_index=55)
    assert (known.is_paused, position(known), known.pending_snapshot) == (False, (REPLICATE, 54, 55, 1), 0)
    known.on_append_sent(20, 10, commit_index=78)
    known.on_unreachable()
    assert (position(known), len(known.inflight), known.sent_commit) == ((PROBE, 54, 55, 2), 0, 54)
    assert not known.on_accepted(54, flight=1, first_index=55)
    assert known.on_accepted(54, flight=2, first_index=55)
    assert position(known) == (REPLICATE, 54, 55, 2)


@pytest.mark.parametrize(("has_arrived", "next_index"), [(True, 61), (False, 31)])
def test_probe_after_a_snapshot_waits_and_starts_where_the_follower_should_be(
    has_arrived: bool, next_index: int
) -> None:
    known = replicating(30)
    known.on_snapshot_sent(60)
    known.on_snapshot_ended(has_arrived)
    assert (known.is_paused, position(known), known.pending_snapshot) == (True, (PROBE, 30, next_index, 1), 0)


def test_empty_probe_does_not_hold_back_entries() -> None:
    known = progress(30, 31)
    known.on_append_sent(0, 0, commit_index=30)
    assert not known.is_paused


def test_appends_are_sent_without_waiting_until_the_inflight_window_is_full() -> None:
    known = replicating(30, max_messages=2)
    known.on_append_sent(3, 10, commit_index=30)
    assert (known.next_index, known.is_paused) == (34, False)
    known.on_append_sent(1, 10, commit_index=30)
    assert (known.next_index, known.is_paused) == (35, True)
    assert known.on_accepted(33, flight=0, first_index=1)
    assert (known.next_index, known.is_paused, len(known.inflight)) == (35, False, 1)


def test_nothing_may_be_sent_while_a_snapshot_is_on_its_way() -> None:
    known = progress()
    known.on_snapshot_sent(60)
    with pytest.raises(AssertionError, match="waits for a snapshot"):
        known.on_append_sent(1, 1, commit_index=60)


@pytest.mark.parametrize("order", list(permutations((32, 34, 39))), ids=str)
def test_acknowledgements_give_the_same_position_in_any_order(order: tuple[int, ...]) -> None:
    known = replicating(30)
    known.on_append_sent(4, 10, commit_index=30)
    news = [known.on_accepted(index, flight=0, first_index=1) for index in order]
    assert news == [index == max(order[: count + 1]) for count, index in enumerate(order)]
    assert position(known) == (REPLICATE, 39, 40, 0)


def test_only_the_rejection_of_an_unacknowledged_index_ends_the_pipeline() -> None:
    known = replicating(30)
    known.on_append_sent(4, 10, commit_index=33)
    assert not known.on_rejected(30, hint=12)
    assert position(known) == (REPLICATE, 30, 35, 0)
    assert known.on_rejected(34, hint=12)
    assert (position(known), known.sent_commit) == ((PROBE, 30, 31, 1), 30)


def test_each_rejected_probe_moves_back_by_its_hint_but_stays_above_the_match_index() -> None:
    known, tried = progress(30, 81), []
    for hint in (99, 50, 12):
        rejected = known.next_index - 1
        assert known.on_rejected(rejected, hint)
        assert not known.on_rejected(rejected, hint)
        tried.append(known.next_index)
    assert tried == [80, 51, 31]


def test_commit_index_is_not_sent_again_unless_the_follower_can_commit_more() -> None:
    known = replicating(30)
    known.on_append_sent(2, 10, commit_index=30)
    assert (known.lacks_commit(30), known.lacks_commit(31)) == (False, True)
    known.on_append_sent(0, 0, commit_index=32)
    assert not known.lacks_commit(33)  # the follower has only the entries up to 32


def test_changing_the_learner_flag_copies_the_progress_record_and_leaves_the_original_unchanged() -> None:
    known = replicating(5)
    known.session = 9
    known.on_append_sent(2, 8, commit_index=4)
    twin = known.with_learner(True)
    assert (known.is_learner, twin.is_learner) == (False, True)
    for name in ("match_index", "next_index", "sent_commit", "state", "paused", "session", "inflight"):
        assert getattr(twin, name) == getattr(known, name)


def test_progress_of_a_new_member_starts_at_the_end_of_the_log_and_is_active() -> None:
    template = ProgressTemplate(last_index=7, max_inflight_messages=3, max_inflight_bytes=100, session=4)
    known = template.new(is_learner=True)
    assert (known.match_index, known.next_index, known.is_learner) == (0, 7, True)
    assert (known.recent_active, known.session) == (True, 4)
    assert (known.inflight.max_messages, known.inflight.max_bytes) == (3, 100)
    assert ProgressTemplate(0, 1).new().next_index == 1


def test_both_majorities_of_a_joint_configuration_are_needed() -> None:
    members = {node_id: progress(node_id * 10, 100) for node_id in (1, 2, 3, 4)}
    voters = JointVoters((2, 3, 4), (1, 2))
    assert committed(voters, members) == 10
    for node_id in (3, 4):
        members[node_id].recent_active = True
    assert not quorum_active(voters, members)
    for node_id in (1, 2):
        members[node_id].recent_active = True
    assert quorum_active(voters, members)
