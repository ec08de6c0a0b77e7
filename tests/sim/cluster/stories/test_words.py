"""The words of stories for messages, writes and commands. No entry can make them raise."""

from typing import Any

import msgpack  # type: ignore[import-untyped]  # no stubs are published
import pytest

from quorker_core.jobs.commands.catalogue import CompleteJob, KeepAlive, encode
from quorker_core.jobs.commands.new_job import JobGrant
from quorker_core.jobs.commands.outcome import Cancellation, LockGrant, Notice
from quorker_core.member.divergence import Contradicted
from quorker_core.raft.effects import Persist, Send
from quorker_core.raft.messages import (
    AppendEntries,
    AppendResponse,
    ConfState,
    Entry,
    EntryKind,
    HardState,
    Heartbeat,
    RequestVote,
    SnapshotMeta,
)
from quorker_sim.cluster.stories.words import (
    asks,
    describe_write,
    format_configuration,
    format_entries,
    format_group,
    format_message,
    format_notice,
    format_record,
    line_message,
    message_details,
)
from quorker_sim.stories.foreign_text import recognized
from quorker_sim.world.text import Tag, values_in

_codec: Any = msgpack


def group(session: int, *commands: tuple[int, Any]) -> bytes:
    packed: bytes = _codec.packb((session, 0, commands))
    return packed


REPORT = group(7, (4, encode(CompleteJob("j1", 5, b""))), (5, encode(KeepAlive())))


def batch(*groups: bytes) -> bytes:
    packed: bytes = _codec.packb((100, 200, groups))
    return packed


def test_description_of_a_command_group_names_its_session_and_commands() -> None:
    assert format_group(REPORT) == "session 7: CompleteJob 4 for job j1 with token 5, KeepAlive 5"
    assert format_group(group(0, (99, encode(KeepAlive())))) == "a new session: KeepAlive 99"
    assert format_group(group(0, (0, encode(KeepAlive())))) == "the leader: KeepAlive 0"
    assert format_group(group(1, *[(n, encode(KeepAlive())) for n in range(6)])).endswith(" and 2 more")


@pytest.mark.parametrize(
    "data",
    [b"", b"\xff", b"\xc1", b"\x93", _codec.packb(3), _codec.packb([1, 2]), _codec.packb([1, 2, [[3, []]]])],
)
def test_describing_malformed_entries_raises_no_error(data: bytes) -> None:
    assert format_group(data).endswith(f"{len(data)} bytes")
    assert isinstance(format_entries([Entry(1, 1, data), Entry(1, 2, batch(data))]), str)
    assert asks("on_submit", (None, data)) in ([], [(1, 3)])


def test_description_of_a_log_entry_names_its_commands() -> None:
    entries = [Entry(2, 5), Entry(2, 6, batch(REPORT)), Entry(2, 7, b"", EntryKind.CONFIG)]
    assert (
        format_entries(entries)
        == "entries 5..7 (6: session 7: CompleteJob 4 for job j1 with token 5, KeepAlive 5, 7: members)"
    )
    assert format_entries([]) == "no entries"


def test_messages_are_described_in_sentences() -> None:
    append = AppendEntries(1, 2, 3, 4, 3, (Entry(3, 5),), 4)
    assert format_message(append) == "AppendEntries of term 3: entries 5 after 4 of term 3, commit 4"
    assert format_message(AppendResponse(2, 1, 3, 5)) == "AppendResponse of term 3: has it to 5"
    assert format_message(AppendResponse(2, 1, 3, 5, True, 2, 1)).endswith("no match at 5, try 2 of term 1")
    assert "would you vote for me" in format_message(RequestVote(1, 2, 3, 4, 2, pre_vote=True))
    assert message_details(append) == {"message": "AppendEntries", "term": 3}
    assert message_details(AppendEntries(1, 2, 3, 4, 3, (), 4))["message"] == "AppendEntries (empty)"


def test_description_of_a_write_counts_the_messages_that_wait_for_it() -> None:
    beat = Send(2, Heartbeat(1, 2, 3, 4))
    record = Persist(9, HardState(3, 1, 4), 5, (Entry(3, 5),), SnapshotMeta(4, 2), then=(beat,))
    assert describe_write(record).text == (
        "write 9: cut from 5, snapshot to 4, entries 5, term 3, vote for n1, commit 4; it holds back 1 message"
    )
    assert describe_write(Persist(9)).text == "write 9: nothing"


def test_notices_to_clients_have_descriptions() -> None:
    grant = JobGrant("j1", 5, "default", "task", b"", 1, 0, 0, 1)
    assert format_notice(Notice(1, "job", grant)) == "job j1 is yours with token 5"
    assert format_notice(Notice(1, "lock", LockGrant("a", 6, 1))) == "lock a is yours with token 6"
    assert (
        format_notice(Notice(1, "cancel", Cancellation(5, "j1", "deleted")))
        == "job j1 with token 5 is cancelled: deleted"
    )
    assert format_notice(Notice(1, "session_closed", "expired")) == "the session ends: expired"
    message, details = line_message("c1", "on_reply", (1, 2, (1, "stale_token", "")))
    assert (message.words, details) == (
        "reply: refused, stale_token to 2 of session 1",
        {"message": "reply"},
    )
    assert line_message("c1", "on_something_new", ())[1] == {"message": "on_something_new"}


def test_records_and_sequences_are_described_without_pythons_notation() -> None:
    assert format_record(HardState(3, 1)) == "HardState with term 3, voted_for 1"
    assert format_record((b"job 1", b"\x00\xbb")) == "'job 1' and 0x00bb"
    assert format_record(Contradicted(9, ())).startswith("members differ in their state at index 9")
    assert format_record([(1, "a"), (), None]) == "[1 and a], [an empty list] and nothing"
    assert format_record(SnapshotMeta(4, 2, ConfState((1, 2)))).endswith("conf_state (voters 1 and 2)")


def test_names_of_members_and_clients_are_extracted_from_a_text() -> None:
    named = recognized("n3 sends to n1, c2 and n3; on2 and n are none")
    assert values_in(named, Tag.LANE) == ["n3", "n1", "c2"]
    assert format_configuration(ConfState((1, 2), (3,), (1,))) == "voters 1 2, learners 3, old voters 1"
