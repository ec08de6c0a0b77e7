"""The notation of transcripts where the vectors do not show it."""

import pytest

from quorker_core.raft.confchange import ChangeKind, ChangeStep, ConfigChange, encode_change
from quorker_core.raft.messages import (
    AppendResponse,
    Entry,
    EntryKind,
    ForwardProposal,
    ForwardRead,
    ForwardTransfer,
    ReadResponse,
)
from tests.support.transcript.format import format_entry, format_message, format_steps, parse_steps, quote
from tests.support.transcript.parser import TranscriptError


def test_membership_change_steps_survive_parsing_and_formatting() -> None:
    assert format_steps(parse_steps("v1 l22 r3 u4")) == "v1 l22 r3 u4"
    assert parse_steps(" ") == ()


@pytest.mark.parametrize("word", ["x1", "v", "v-1", "l1x"])
def test_invalid_step_is_refused(word: str) -> None:
    with pytest.raises(TranscriptError, match="not a configuration step"):
        parse_steps(word)


def test_entry_data_is_quoted_with_special_bytes_escaped() -> None:
    assert quote(b'a"\\\n\t\r\x00\xff') == r'"a\"\\\n\t\r\x00\xff"'


def test_entries_show_their_contents() -> None:
    change = ConfigChange((ChangeStep(ChangeKind.ADD_VOTER, 2),), entry_kind=EntryKind.CONFIG)
    assert format_entry(Entry(1, 4, b"x")) == '1/4 EntryNormal "x"'
    assert format_entry(Entry(1, 5, encode_change(change), EntryKind.CONFIG)) == "1/5 EntryConfChange v2"
    assert format_entry(Entry(2, 6, b"", EntryKind.CONFIG_V2)) == "2/6 EntryConfChangeV2"


def test_several_entries_are_listed_in_lines() -> None:
    text = format_message(ForwardProposal(2, 1, 0, (Entry(0, 0, b"a"), Entry(0, 0, b"b"))))
    assert text == '2->1 MsgProp Term:0 Log:0/0 Entries:[\n  0/0 EntryNormal "a"\n  0/0 EntryNormal "b"\n]'


def test_forwarded_transfers_and_reads_are_formatted_as_etcd_messages() -> None:
    assert format_message(ForwardTransfer(2, 1, 3, target=4)) == "4->1 MsgTransferLeader Term:3 Log:0/0"
    read = format_message(ForwardRead(2, 1, 0, context=7))
    assert read == '2->1 MsgReadIndex Term:0 Log:0/0 Entries:[0/0 EntryNormal "7"]'
    answer = format_message(ReadResponse(1, 2, 3, context=7, index=9))
    assert answer == '1->2 MsgReadIndexResp Term:3 Log:0/9 Entries:[0/0 EntryNormal "7"]'


def test_rejected_append_shows_its_hint() -> None:
    message = AppendResponse(2, 1, 3, 9, rejected=True, hint_index=5, hint_term=2)
    assert format_message(message) == "2->1 MsgAppResp Term:3 Log:2/9 Rejected (Hint: 5)"
