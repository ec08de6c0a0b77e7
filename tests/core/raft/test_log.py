"""The log in memory: indexes, terms, limits, compaction."""

import pytest

from quorker_core.raft.log import ENTRY_OVERHEAD_BYTES, RaftLog, are_consecutive, payload_bytes
from quorker_core.raft.messages import ConfState, Entry, SnapshotMeta

TERMS = (1, 1, 4, 4, 5, 6)  # of the entries 11..16


def log() -> RaftLog:
    return RaftLog(10, 1, [Entry(term, index, b"x" * 10) for index, term in enumerate(TERMS, 11)])


def test_log_knows_its_first_and_last_index() -> None:
    assert (log().first_index, log().last_index, log().last_term) == (11, 16, 6)
    empty = RaftLog(10, 3)
    assert (empty.first_index, empty.last_index, empty.last_term) == (11, 10, 3)


@pytest.mark.parametrize(
    ("index", "term"), [(9, None), (10, 1), (11, 1), (13, 4), (16, 6), (17, None), (-1, None)]
)
def test_term_of_an_index_is_known_for_the_base_and_every_entry(index: int, term: int | None) -> None:
    assert log().term_at(index) == term


def test_entry_is_found_by_its_index() -> None:
    entry = log().entry(13)
    assert entry is not None
    assert (entry.index, entry.term) == (13, 4)
    assert log().entry(10) is log().entry(17) is None


def test_entries_returns_a_half_open_range() -> None:
    assert [entry.index for entry in log().entries(12, 14)] == [12, 13]
    assert log().entries(14, 14) == ()
    assert [entry.index for entry in log().entries(1, 12)] == [11]  # compacted entries are left out
    assert [entry.index for entry in log().entries(16, 99)] == [16]


@pytest.mark.parametrize(("fit", "count"), [(0, 1), (1, 1), (2, 2), (5, 5), (9, 6)])
def test_byte_limit_returns_as_many_entries_as_fit_but_at_least_one(fit: int, count: int) -> None:
    size = ENTRY_OVERHEAD_BYTES + 10
    assert len(log().entries(11, 17, max_bytes=fit * size)) == count
    assert len(log().entries(11, 17, max_bytes=fit * size + size - 1)) == count


@pytest.mark.parametrize(
    ("last_index", "last_term", "is_up_to_date"),
    [(16, 6, True), (17, 6, True), (15, 6, False), (11, 7, True), (99, 5, False)],
)
def test_up_to_date_check_compares_last_term_then_last_index(
    last_index: int, last_term: int, is_up_to_date: bool
) -> None:
    assert log().is_up_to_date(last_index, last_term) is is_up_to_date


@pytest.mark.parametrize(
    ("first", "terms", "held"),
    [(11, [1, 1, 4], 3), (15, [5, 6, 6], 2), (13, [4, 5], 1), (17, [6], 0), (11, [2], 0), (11, [], 0)],
)
def test_entries_are_missing_from_the_first_new_or_different_one(
    first: int, terms: list[int], held: int
) -> None:
    entries = [Entry(term, index) for index, term in enumerate(terms, first)]
    assert list(log().missing(entries)) == entries[held:]


@pytest.mark.parametrize(
    ("index", "term", "found"),
    [
        (16, 6, 16),
        (16, 5, 15),
        (16, 4, 14),
        (16, 3, 12),
        (16, 0, 9),  # all known entries have a later term, and nothing is known below the base
        (99, 4, 99),
        (0, 3, 0),
    ],
)
def test_search_for_a_possible_match_skips_whole_terms(index: int, term: int, found: int) -> None:
    assert log().last_possible_match(index, term) == found


def test_entries_can_be_appended_and_truncated() -> None:
    subject = log()
    subject.truncate_from(13)
    assert (subject.last_index, subject.last_term) == (12, 1)
    subject.append([Entry(7, 13), Entry(7, 14)])
    assert (subject.last_index, subject.last_term) == (14, 7)
    subject.truncate_from(11)
    assert (subject.first_index, subject.last_index, subject.last_term) == (11, 10, 1)


def test_gaps_are_refused() -> None:
    with pytest.raises(AssertionError):
        log().append([Entry(7, 18)])
    with pytest.raises(AssertionError):
        log().truncate_from(10)


def test_compaction_keeps_the_term_before_the_first_entry() -> None:
    subject = log()
    subject.compact(14)
    assert (subject.first_index, subject.last_index) == (14, 16)
    assert (subject.term_at(13), subject.term_at(12)) == (4, None)
    subject.compact(5)
    assert subject.first_index == 14
    subject.compact(99)
    assert (subject.first_index, subject.last_index, subject.last_term) == (17, 16, 6)


def test_log_restarts_empty_after_the_index_of_a_snapshot() -> None:
    subject = log()
    subject.restart_after(SnapshotMeta(40, 8, ConfState((1,))))
    assert (subject.first_index, subject.last_index, subject.last_term) == (41, 40, 8)


def test_payload_size_counts_only_the_data_of_entries() -> None:
    assert payload_bytes(log().entries(11, 14)) == 30
    assert payload_bytes([Entry(1, 1, b"abc")]) == 3
    assert payload_bytes([]) == payload_bytes([Entry(1, 1)]) == 0


@pytest.mark.parametrize(
    ("entries", "holds"),
    [
        ([], True),
        ([(3, 11), (3, 12), (5, 13)], True),
        ([(3, 12)], False),  # a gap
        ([(3, 11), (3, 11)], False),  # the same index twice
        ([(4, 11), (3, 12)], False),  # terms fall
        ([(1, 11)], False),  # a term below that of the preceding entry
        ([(6, 11)], False),  # after the leader's term
    ],
)
def test_entries_with_gaps_or_impossible_terms_are_detected(
    entries: list[tuple[int, int]], holds: bool
) -> None:
    found = [Entry(term, index) for term, index in entries]
    assert are_consecutive(found, previous_index=10, previous_term=2, term=5) is holds
