"""Messages that the members and clients of a simulated run do not send."""

from __future__ import annotations

from dataclasses import replace

import pytest

from quorker_core.errors import InvalidInput, ProtocolError
from quorker_core.wire.frames import FrameReader, FrameWriter, WireLimits
from quorker_core.wire.handshake import HELLO, PROOF, Dialler, Hello, Reason
from quorker_core.wire.records import group_names, pack, session_of
from quorker_core.wire.requests import DiallerRole, pack_arguments, unpack_replies
from quorker_core.wire.roster import Roster
from tests.core.wire.test_handshake import (
    HELLO_OF_ONE,
    ONE,
    TWO,
    Careless,
    accepting,
    hello_fields,
    let_in,
    refused,
)


def test_frames_have_no_tags_after_a_handshake_without_a_key() -> None:
    reader = FrameReader(10)
    reader.secure(100, None)
    assert reader.feed(FrameWriter(100).frame(1, bytes(50))) == [(1, bytes(50))]


def test_greeting_without_the_optional_fields_is_accepted() -> None:
    acceptor = accepting()
    acceptor.receive(HELLO, pack(hello_fields()[:12]))
    acceptor.receive(PROOF, pack([]))
    assert acceptor.established.remote == ONE


@pytest.mark.parametrize("other", [{"restore_epoch": 1}, {"first_index": 9}])
def test_dialling_member_refuses_a_member_of_another_restore(other) -> None:
    one, two = replace(ONE, first_index=5), replace(TWO, **other)
    careless = Careless(two, (), b"a" * 32, 42, let_in)
    assert refused(Dialler(replace(HELLO_OF_ONE, party=one)), careless).reason is Reason.WRONG_CLUSTER
    assert not one.can_share_log(two)


def test_member_of_a_second_cluster_cannot_announce_its_address() -> None:
    roster, changes = Roster(replace(ONE, cluster_identity="a"), [1, 2]), []
    roster.on_change = lambda *change: changes.append(change)
    hello = Hello(DiallerRole.PEER, replace(TWO, cluster_identity="b"), member_since=9)
    assert (roster.admit(hello).reason, changes) == (Reason.WRONG_CLUSTER, [])


def test_rejoined_member_that_the_log_does_not_name_is_admitted() -> None:
    roster = Roster(ONE, [1, 2])
    roster.rejoined[2] = replace(TWO, rejoins=True)
    assert roster.admit_member(TWO) is None


def test_later_incarnation_from_the_log_replaces_an_earlier_one() -> None:
    roster = Roster(ONE, [1, 2])
    for incarnation in (1, 3, 2):
        roster.remember(replace(TWO, incarnation=incarnation))
    assert roster.admit_member(replace(TWO, incarnation=2)).reason is Reason.ROLLED_BACK


@pytest.mark.parametrize(
    ("group", "session"),
    [(pack([300, 0, []]), 300), (b"\xdc\0\3\5\0\x90", 5)],
    ids=["small id", "long array"],
)
def test_session_is_read_from_any_encoding(group, session) -> None:
    assert session_of(group) == group_names(group)[0] == session


def test_group_that_ends_before_a_number_is_refused() -> None:
    with pytest.raises(ProtocolError, match="not a number"):
        group_names(b"\x93")


def test_reply_with_an_unknown_outcome_is_refused() -> None:
    with pytest.raises(ProtocolError, match="wrong shape"):
        unpack_replies(pack([[1, 1, [2, "no", "because"]]]))


def test_arguments_that_do_not_fit_a_frame_are_refused() -> None:
    with pytest.raises(InvalidInput, match="ask for less at once"):
        pack_arguments("job", {"id": "x" * WireLimits().frame_client_bytes})
