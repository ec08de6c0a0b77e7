"""The bytes of a simulated connection are described as messages, however they are cut."""

import pytest

from quorker_core.jobs.commands.new_job import JobGrant
from quorker_core.jobs.commands.outcome import Notice
from quorker_core.wire import handshake, requests
from quorker_core.wire.frames import FrameWriter
from quorker_core.wire.notices import first_message
from quorker_core.wire.records import pack
from quorker_sim.stack_engine.wiretap import Wiretap


def stream_of(*frames):
    return FrameWriter(1 << 20, b"key").join(frames)


def texts(wiretap, data):
    return [message.words for message, _ in wiretap.describe(data)]


@pytest.mark.parametrize(
    ("record", "expected"),
    [
        (requests.NoticeMessage(7, "lock", pack(["till", 9, 1])), "notice: lock till is yours with token 9"),
        (
            requests.NoticeMessage(7, "cancel", pack([9, "a", "late"])),
            "notice: job a with token 9 is cancelled: late",
        ),
        (requests.NoticeMessage(7, "session_closed", pack("expired")), "notice: the session ends: expired"),
        (
            requests.Query(3, "job", pack({"id": "a"}), False, 0, 0),
            "query: job {'id': 'a'} as read 3, locally",
        ),
        (requests.Answer(3, 0, 0, pack([1, 2])), "answer: [1, 2] to read 3"),
        (requests.Cancel(3), "Cancel(request=3)"),
    ],
)
def test_message_is_described_when_its_last_byte_is_written(record, expected):
    data = stream_of(requests.encode(record))
    for cut in range(1, len(data)):
        wiretap = Wiretap("n1")
        assert texts(wiretap, data[:cut]) == [f"{cut} bytes, a part of the next message"]
        assert texts(wiretap, data[cut:] + data) == [expected, expected]


def test_grants_that_share_a_message_are_described_one_by_one():
    grants = [Notice(7, "job", JobGrant(name, 9, "default", "send", b"", 1, 0, 0, 1)) for name in "ab"]
    shared = requests.encode(first_message(grants)[0])
    single = [requests.encode(first_message([each])[0]) for each in grants]
    assert texts(Wiretap("n1"), stream_of(shared)) == texts(Wiretap("n1"), stream_of(*single))


def test_unreadable_frame_does_not_hide_the_next_ones():
    hello = FrameWriter(100).frame(handshake.HELLO, b"")
    bad_notice = requests.encode(requests.NoticeMessage(7, "lock", pack(1)))
    data = hello + stream_of((200, b"abc"), bad_notice, requests.encode(requests.Attach(7)))
    assert texts(Wiretap("n1"), data) == [
        "handshake: hello",
        "3 bytes in a frame of kind 200",
        "10 bytes in a frame of kind 51",
        "attach: session 7",
    ]


def test_encrypted_stream_is_described_by_its_size():
    wiretap, tls_record = Wiretap("n1"), b"\x16\x03\x01\x02\x00" + bytes(range(95))
    assert texts(wiretap, tls_record) == texts(wiretap, tls_record) == ["100 unreadable bytes"]
