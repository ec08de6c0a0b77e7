"""The order in which a node trusts addresses: replicated, configured, reported, saved."""

from pathlib import Path

import pytest

from quorker_core.member.membership_changes import MemberEntry, MemberTable
from quorker_transport.network.address_book import PEERS, AddressBook, MemberAddress, encode_addresses

TABLE = MemberTable(
    {
        1: MemberEntry("log:1", votes=True),
        2: MemberEntry("log:2", votes=True),
        3: MemberEntry("log:3", votes=False),
    }
)


def test_configured_address_is_used_until_the_log_has_an_address_for_that_member(tmp_path: Path) -> None:
    book = AddressBook(tmp_path, {2: "told:2", 4: "told:4"})
    book.learn(2, "heard:2", as_of=9)
    assert book.where(2, as_of=5) == "told:2"
    book.settle(TABLE)
    assert [book.where(node, as_of=9) for node in (2, 4, 5)] == ["log:2", "told:4", ""]
    assert [text.split(",")[0] for text in book.contradictions()] == ["the cluster knows node 2 at log:2"]


def test_address_sent_by_a_member_with_a_newer_log_is_used(tmp_path: Path) -> None:
    book = AddressBook(tmp_path, {})
    book.settle(TABLE)
    book.learn(2, "moved:2", as_of=9)
    assert [book.where(2, as_of) for as_of in (8, 9)] == ["moved:2", "log:2"]
    book.learn(6, "new:6", as_of=9)
    assert book.where(6, as_of=20) == "new:6"


def test_addresses_survive_a_restart(tmp_path: Path) -> None:
    book = AddressBook(tmp_path, {1: "told:1"})
    book.save({1: "told:1", 2: ""})
    assert AddressBook(tmp_path, {}).where(1, as_of=0) == "told:1"
    assert AddressBook(tmp_path, {1: "other:1"}).where(1, as_of=0) == "other:1", (
        "a hint gives way to a newer one"
    )
    book.settle(TABLE)
    book.save({node: place.address for node, place in TABLE.places.items()})
    again = AddressBook(tmp_path, {1: "other:1"})
    assert again.places == TABLE.places
    assert again.where(1, as_of=0) == "log:1", "what was agreed on does not"


@pytest.mark.parametrize(("voters", "help_"), [(1, False), (2, False), (3, True)])
def test_member_can_recover_from_the_other_voters_only_if_they_are_a_majority(
    tmp_path: Path, voters: int, help_: bool
) -> None:
    book = AddressBook(tmp_path, {})
    learner = {9: MemberEntry("h:9", votes=False)}
    book.settle(
        MemberTable({node: MemberEntry(f"h:{node}", votes=True) for node in range(1, voters + 1)} | learner)
    )
    assert book.others_help is help_


def test_damaged_address_file_is_ignored(tmp_path: Path) -> None:
    (tmp_path / PEERS).write_bytes(b"\xff\x00 1 log\n2 log voter h:2\n3 king voter h:3\nx log voter h:4\n")
    book = AddressBook(tmp_path, {})
    assert book.known == {2}
    assert book.where(2, as_of=0) == "h:2"


def test_options_count_the_voters_if_the_file_is_damaged(tmp_path):
    configured = {node: f"host{node}:7700" for node in (1, 2, 3)}
    two = encode_addresses({node: MemberAddress(configured[node], from_log=True) for node in (1, 2)})
    (tmp_path / PEERS).write_bytes(two)
    assert not AddressBook(tmp_path, configured).others_help
    (tmp_path / PEERS).write_bytes(two + b"3 log votes host3:7700\n")
    assert AddressBook(tmp_path, configured).others_help


def table_with(address: str) -> MemberTable:
    return MemberTable({**TABLE.places, 2: MemberEntry(address, votes=True)})


@pytest.mark.parametrize("updated", ["new:2", "other:2"])
def test_override_outlasts_older_log_entries_and_ends_with_an_update(tmp_path: Path, updated: str) -> None:
    book = AddressBook(tmp_path, {}, {2: "new:2"})
    for replayed in ("first:2", "new:2", "log:2"):
        book.settle(table_with(replayed))
    book.on_caught_up(TABLE.places)
    book.settle(TABLE)
    book.save({2: book.where(2, as_of=0)})
    assert (book.where(2, as_of=0), book.overrides) == ("new:2", {2: "new:2"})
    assert AddressBook(tmp_path, {}).where(2, as_of=0) == "log:2"
    for address in (updated, "log:2"):
        book.settle(table_with(address))
        assert (book.where(2, as_of=0), book.overrides) == (address, {})
