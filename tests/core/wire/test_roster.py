"""The roster tells a restarted member from a duplicate and from a copied, wiped or restored
directory."""

from dataclasses import replace
from typing import Any

import pytest

from quorker_core.errors import MemberRemoved
from quorker_core.wire.handshake import Hello, PeerIdentity, Reason, cluster_id_of
from quorker_core.wire.requests import DiallerRole
from quorker_core.wire.roster import Roster

CLUSTER = cluster_id_of("prod")
LOCAL = PeerIdentity(CLUSTER, 1, b"1" * 16, 1, b"a" * 8)
TWO = PeerIdentity(CLUSTER, 2, b"2" * 16, 5, b"b" * 8)


@pytest.fixture
def alarms() -> list[str]:
    return []


@pytest.fixture
def roster(alarms: list[str]) -> Roster:
    roster = Roster(LOCAL, [1, 2, 3], alarms.append)
    assert roster.admit_member(TWO) is None
    return roster


@pytest.mark.parametrize(
    "party", [TWO, replace(TWO, incarnation=6, instance=b"c" * 8)], ids=["dialled again", "restarted"]
)
def test_restarted_member_is_admitted(roster: Roster, party: PeerIdentity, alarms: list[str]) -> None:
    assert roster.admit_member(party) is None
    assert not alarms


@pytest.mark.parametrize(
    ("party", "reason", "words"),
    [
        (replace(TWO, dir_uuid=b"x" * 16, incarnation=9), Reason.DUPLICATE_NODE, "two members share one id"),
        (replace(TWO, incarnation=4, instance=b"c" * 8), Reason.ROLLED_BACK, "older copy"),
        (replace(TWO, instance=b"c" * 8), Reason.DUPLICATE_NODE, "directory was copied"),
        (replace(TWO, node_id=1), Reason.DUPLICATE_NODE, "is node 1 itself"),
    ],
)
def test_members_with_a_wrong_identity_are_refused_with_an_alarm(
    roster: Roster, party: PeerIdentity, reason: Reason, words: str, alarms: list[str]
) -> None:
    refusal = roster.admit_member(party)
    assert refusal is not None
    assert refusal.reason is reason
    assert words in refusal.detail
    assert roster.admit_member(party) is not None, "it asks again and again"
    assert len(alarms) == 1
    assert words in alarms[0]
    assert roster.admit_member(TWO) is None, "the first one is not forgotten for it"


def test_unknown_members_are_refused_without_an_alarm(roster: Roster, alarms: list[str]) -> None:
    refusal = roster.admit_member(replace(TWO, node_id=4))
    assert refusal is not None
    assert refusal.reason is Reason.UNKNOWN_MEMBER
    assert not alarms


def test_any_id_is_admitted_while_members_are_unknown() -> None:
    assert Roster(LOCAL, None).admit_member(TWO) is None


def test_identity_from_the_log_is_used_for_members_that_never_connected() -> None:
    roster = Roster(LOCAL, [1, 2])
    roster.recall = {2: replace(TWO, instance=b"")}.get
    refusal = roster.admit_member(replace(TWO, dir_uuid=b"x" * 16, incarnation=1))
    assert refusal is not None
    assert refusal.reason is Reason.DUPLICATE_NODE
    assert roster.admit_member(TWO) is None


def test_identity_of_a_former_member_is_forgotten(roster: Roster) -> None:
    roster.set_members([1, 3])
    refusal = roster.admit_member(TWO)
    assert refusal is not None
    assert refusal.reason is Reason.UNKNOWN_MEMBER
    roster.set_members([1, 2, 3])
    assert roster.admit_member(replace(TWO, dir_uuid=b"x" * 16)) is None


def test_incarnation_of_a_connected_member_overrides_an_older_one_from_the_log() -> None:
    roster = Roster(LOCAL, [1, 2])
    roster.remember(replace(TWO, instance=b""))
    assert roster.admit_member(replace(TWO, dir_uuid=b"x" * 16)) is not None
    assert roster.admit_member(TWO) is None
    roster.remember(replace(TWO, incarnation=3, instance=b""))
    assert roster.admit_member(replace(TWO, instance=b"c" * 8)) is not None


@pytest.mark.parametrize("role", [DiallerRole.CLIENT, DiallerRole.OBSERVER])
def test_clients_are_admitted_without_a_check_for_duplicate_identities(
    roster: Roster, role: DiallerRole
) -> None:
    assert roster.admit(Hello(role, PeerIdentity(), b"n" * 32)) is None


def test_hello_is_admitted_from_a_known_member_and_refused_from_an_unknown_id(roster: Roster) -> None:
    assert roster.admit(Hello(DiallerRole.PEER, TWO, b"n" * 32)) is None
    assert roster.admit(Hello(DiallerRole.PEER, replace(TWO, node_id=9), b"n" * 32)) is not None


@pytest.mark.parametrize(
    "change",
    [{"dir_uuid": b"x" * 16, "incarnation": 1}, {"incarnation": 4}, {}],
    ids=["wiped", "put back", "copied"],
)
def test_rejoined_member_replaces_its_former_process(
    roster: Roster, change: dict[str, Any], alarms: list[str]
) -> None:
    again = replace(TWO, instance=b"c" * 8, rejoins=True, **change)
    assert roster.admit_member(again) is None
    assert len(alarms) == 1
    assert "rejoins and was accepted although" in alarms[0]
    assert roster.admit_member(TWO) is not None, "the former directory is the mistake now"
    assert roster.admit_member(replace(again, rejoins=False)) is None, "it has its say again"


WIPED = replace(TWO, dir_uuid=b"x" * 16, incarnation=1, instance=b"c" * 8)
PUT_BACK = replace(TWO, incarnation=3, instance=b"c" * 8)


@pytest.mark.parametrize(
    ("rejoined", "connecting", "is_admitted"),
    [
        (WIPED, WIPED, True),
        (WIPED, replace(WIPED, incarnation=2, instance=b"d" * 8), True),
        (WIPED, replace(WIPED, instance=b"d" * 8), False),
        (WIPED, replace(WIPED, dir_uuid=b"y" * 16), False),
        (PUT_BACK, PUT_BACK, True),
        (PUT_BACK, replace(PUT_BACK, incarnation=4, instance=b"d" * 8), False),
    ],
    ids=["wiped", "then restarted", "then copied", "wiped again", "put back", "put back again"],
)
def test_restarted_member_remembers_which_members_have_rejoined(
    roster: Roster, rejoined: PeerIdentity, connecting: PeerIdentity, is_admitted: bool
) -> None:
    restarted = Roster(LOCAL, [1, 2, 3])
    restarted.recall = lambda _: replace(TWO, instance=b"")
    roster.on_rejoined = lambda parties: restarted.rejoined.update({each.node_id: each for each in parties})
    assert roster.admit_member(replace(rejoined, rejoins=True)) is None
    assert (restarted.admit_member(connecting) is None) is is_admitted


def test_rejoining_member_is_refused_if_its_id_is_unknown_or_is_the_local_id(roster: Roster) -> None:
    assert roster.admit_member(replace(TWO, node_id=4, rejoins=True)) is not None
    assert roster.admit_member(replace(TWO, node_id=1, rejoins=True)) is not None


def test_identity_in_the_replicated_state_is_read_again_before_a_member_is_refused() -> None:
    """The replicated state has the new directory of the member by now."""
    roster = Roster(LOCAL, [1, 2])
    roster.remember(replace(TWO, instance=b""))
    new = replace(TWO, dir_uuid=b"x" * 16, incarnation=1, instance=b"c" * 8)
    assert roster.admit_member(new) is not None
    roster.recall = {2: replace(new, instance=b"")}.get
    assert roster.admit_member(new) is None
    assert roster.admit_member(TWO) is not None, "whoever was seen is known better than what is said"


def test_member_that_joined_meanwhile_is_admitted(roster: Roster) -> None:
    news: list[tuple[int, str, int]] = []
    roster.on_change = lambda node, address, as_of: news.append((node, address, as_of))
    roster.as_of = lambda: 50
    hello = Hello(DiallerRole.PEER, replace(TWO, node_id=4), b"n" * 32, address="10.0.0.4:7701")
    for since in (0, 50):
        refusal = roster.admit(replace(hello, member_since=since))
        assert refusal is not None
        assert refusal.reason is Reason.UNKNOWN_MEMBER
    assert not news
    assert roster.admit(replace(hello, member_since=51)) is None
    assert news == [(4, "10.0.0.4:7701", 51)]


def test_removed_member_gets_the_reason_without_an_alarm(roster: Roster, alarms: list[str]) -> None:
    roster.set_members([1, 3], removed={2})
    roster.as_of = lambda: 50
    refusal = roster.admit(Hello(DiallerRole.PEER, TWO, b"n" * 32, member_since=1))
    assert refusal is not None
    assert refusal.reason is Reason.REMOVED_MEMBER
    assert refusal.detail == "node 2 was removed from this cluster; its members are [1, 3]"
    assert isinstance(refusal.to_error("node 1"), MemberRemoved)
    assert not alarms


def test_member_that_needs_a_newer_version_is_refused_with_one_alarm(
    roster: Roster, alarms: list[str]
) -> None:
    newer = replace(TWO, incarnation=6, instance=b"c" * 8, state_machine=4, supports=4)
    for _ in range(3):
        refusal = roster.admit_member(newer)
        assert refusal is not None
        assert refusal.reason is Reason.STATE_MACHINE
        assert refusal.detail == (
            "the cluster is at level 4, and node 1 supports level 0: install quorker 0.2.0 or newer on node 1. "
            "Its data is kept"
        )
    assert len(alarms) == 1
    assert roster.admit_member(TWO) is None, "it was started again as it was before, which is no older copy"
    assert roster.admit_member(newer) is not None
    assert len(alarms) == 2


def test_member_is_admitted_only_if_it_supports_the_level_of_the_cluster(roster: Roster) -> None:
    newer = replace(TWO, supports=5)
    assert roster.admit_member(newer) is None
    roster.local = replace(roster.local, state_machine=4, supports=4)
    assert roster.admit_member(newer) is None
    refusal = roster.admit_member(replace(TWO, supports=3))
    assert refusal is not None
    assert "install quorker 0.2.0 or newer on node 2" in refusal.detail


@pytest.mark.parametrize("node", [2, 4], ids=["member", "joined meanwhile"])
def test_address_of_a_member_refused_for_its_format_level_is_ignored(roster: Roster, node: int) -> None:
    roster.on_change = lambda node, address, as_of: pytest.fail(
        f"{node, address, as_of} must not be believed"
    )
    party = replace(TWO, node_id=node, state_machine=1)
    refusal = roster.admit(
        Hello(DiallerRole.PEER, party, b"n" * 32, address="10.0.0.4:7701", member_since=51)
    )
    assert refusal is not None
    assert refusal.reason is Reason.STATE_MACHINE


def test_removed_member_with_an_old_version_is_refused_as_removed(roster: Roster) -> None:
    roster.set_members([1, 3], removed={2})
    refusal = roster.admit_member(replace(TWO, state_machine=1))
    assert refusal is not None
    assert refusal.reason is Reason.REMOVED_MEMBER


def test_member_of_a_second_cluster_cannot_announce_its_address() -> None:
    roster, changes = Roster(replace(LOCAL, cluster_identity="a"), [1, 2]), []
    roster.on_change = lambda *change: changes.append(change)
    hello = Hello(DiallerRole.PEER, replace(TWO, cluster_identity="b"), member_since=9)
    assert (roster.admit(hello).reason, changes) == (Reason.WRONG_CLUSTER, [])


def test_rejoined_member_that_the_log_does_not_name_is_admitted() -> None:
    roster = Roster(LOCAL, [1, 2])
    roster.rejoined[2] = replace(TWO, rejoins=True)
    assert roster.admit_member(TWO) is None


def test_later_incarnation_from_the_log_replaces_an_earlier_one() -> None:
    roster = Roster(LOCAL, [1, 2])
    for incarnation in (1, 3, 2):
        roster.remember(replace(TWO, incarnation=incarnation))
    assert roster.admit_member(replace(TWO, incarnation=2)).reason is Reason.ROLLED_BACK


def test_copy_that_only_dials_in_does_not_displace_the_member(roster: Roster) -> None:
    copy, restarted = (replace(TWO, incarnation=6, instance=each * 8) for each in (b"c", b"d"))
    assert roster.admit(Hello(DiallerRole.PEER, copy)) is None
    assert roster.admit_member(TWO) is None
    assert roster.admit_member(restarted) is None
    assert roster.admit(Hello(DiallerRole.PEER, copy)).reason is Reason.DUPLICATE_NODE


def test_process_is_a_rival_only_while_another_one_is_connected_at_the_address(roster: Roster) -> None:
    other = replace(TWO, incarnation=6, instance=b"c" * 8)
    assert not roster.is_rival(other)
    roster.answering = {2: TWO}.get
    assert [roster.is_rival(each) for each in (other, TWO, replace(other, rejoins=True))] == [
        True,
        False,
        False,
    ]
