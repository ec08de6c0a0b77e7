"""Decodes the bytes of a simulated connection, so that a story can show its messages."""

from __future__ import annotations

from contextlib import suppress
from typing import Any, Final, TypeAlias

from quorker_core import packing
from quorker_core.errors import ProtocolError
from quorker_core.jobs.commands.outcome import Cancellation, LockGrant, Notice
from quorker_core.wire import handshake, requests
from quorker_core.wire.frames import TAG_BYTES, FrameReader, WireLimits
from quorker_core.wire.notices import GRANT_KINDS, grants_in
from quorker_core.wire.records import unpack
from quorker_sim.stories.words import (
    Forwarded,
    line_words,
    message_details,
    message_words,
    read_words,
    value_words,
)

Description: TypeAlias = tuple[str, dict[str, Any]]  # the text and the details of an event
_HANDSHAKE: Final = {
    handshake.HELLO: "hello",
    handshake.CHALLENGE: "challenge",
    handshake.PROOF: "proof",
    handshake.WELCOME: "welcome",
    handshake.REFUSED: "refused",
}


class Wiretap:
    """Reads one direction of a connection. What it cannot decode is described by its size."""

    def __init__(self) -> None:
        self._reader = FrameReader(WireLimits().frame_answer_bytes + TAG_BYTES)

    def describe(self, data: bytes) -> list[Description]:
        """Describe each message that `data` completes, or `data` itself if there is none."""
        try:
            frames = self._reader.feed(data)
        except ProtocolError:
            return [(f"{len(data)} unreadable bytes", {})]
        described = [each for kind, body in frames for each in _describe_frame(kind, body)]
        return described or [(f"{len(data)} bytes, a part of the next message", {})]


def _describe_frame(kind: int, body: memoryview) -> list[Description]:
    if kind in _HANDSHAKE:
        return [(f"handshake: {_HANDSHAKE[kind]}", {"message": "handshake"})]
    payload = body[:-TAG_BYTES]  # every simulated cluster has a secret, so its frames have tags
    with suppress(ProtocolError, *packing.ERRORS):
        record = requests.decode(kind, payload)
        return [_describe_message(record)] if kind == requests.RAFT else _describe_record(record)
    return [(f"{len(payload)} bytes in a frame of kind {kind}", {})]


def _describe_message(message: object) -> Description:
    return message_words(message), message_details(message)


def _describe_record(record: requests.WireRecord) -> list[Description]:
    match record:
        case requests.Propose():
            return [_describe_message(Forwarded(0, group)) for group in record.groups]
        case requests.SnapshotBegin():
            return [_describe_message(record.message)]
        case requests.Submit():
            return [line_words("on_submit", (None, record.group))]
        case requests.Attach():
            return [line_words("on_attach", (None, record.session))]
        case requests.Reply():
            return [_describe_reply(*each) for each in requests.unpack_replies(record.replies)]
        case requests.NoticeMessage() if record.kind != requests.IDENTITY_NOTICE:
            return [line_words("on_notice", (notice,)) for notice in _notices_in(record)]
        case requests.ProposeRefused():
            return [line_words("on_refused", (record,))]
        case requests.Query():
            asked = f"{record.name} {value_words(unpack(record.args))}"
            return [
                (f"query: {read_words(asked, record.request, record.linearizable)}", {"message": "query"})
            ]
        case requests.Answer():
            return [line_words("on_answer", (record.request, None, unpack(record.value, finite=False)))]
        case _:
            return [(value_words(record), {"message": type(record).__name__})]


def _describe_reply(session: int, seq: int, reply: list[Any]) -> Description:
    if not session and not reply[0]:
        return line_words("on_opened", (seq, reply[1]))
    return line_words("on_reply", (session, seq, reply))


def _notices_in(record: requests.NoticeMessage) -> list[Notice]:
    payload = unpack(record.payload, finite=False)
    match record.kind:
        case kind if kind in GRANT_KINDS:
            return [Notice(record.session, "job", grant) for grant in grants_in(kind, payload)]
        case "lock":
            return [Notice(record.session, "lock", LockGrant(*payload))]
        case "cancel":
            return [Notice(record.session, "cancel", Cancellation(*payload))]
        case _:
            return [Notice(record.session, "session_closed", str(payload))]
