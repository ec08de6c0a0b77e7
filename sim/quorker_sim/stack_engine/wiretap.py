"""Decodes the bytes of a simulated connection, so that a story can show its messages."""

from contextlib import suppress
from typing import Any, Final, TypeAlias

from quorker_core import packing
from quorker_core.errors import ProtocolError
from quorker_core.jobs.commands.outcome import Cancellation, LockGrant, Notice
from quorker_core.wire import handshake, requests
from quorker_core.wire.frames import TAG_BYTES, FrameReader, WireLimits
from quorker_core.wire.grant_flow import NoticeReceiver
from quorker_core.wire.notices import GRANT_KINDS, grants_in
from quorker_core.wire.records import unpack
from quorker_sim.cluster.stories.words import (
    Forwarded,
    format_read,
    line_message,
    message_details,
    message_to,
)
from quorker_sim.stories.events import Message
from quorker_sim.stories.foreign_text import recognized
from quorker_sim.stories.words import format_value
from quorker_sim.world.text import fill

Description: TypeAlias = tuple[Message, dict[str, Any]]  # the data and the details of an event
_HANDSHAKE: Final = {
    handshake.HELLO: "hello",
    handshake.CHALLENGE: "challenge",
    handshake.PROOF: "proof",
    handshake.WELCOME: "welcome",
    handshake.REFUSED: "refused",
}


class Wiretap:
    """Reads one direction of a connection, to `peer`. What it cannot decode is described by its
    size."""

    def __init__(self, peer: str) -> None:
        self._peer = peer
        self._notices = NoticeReceiver()
        self._reader = FrameReader(WireLimits().frame_answer_bytes + TAG_BYTES)

    def describe(self, data: bytes) -> list[Description]:
        """Describe each message that `data` completes, or `data` itself if there is none."""
        try:
            frames = self._reader.feed(data)
        except ProtocolError:
            return [self._plain(f"{len(data)} unreadable bytes")]
        described = [each for kind, body in frames for each in self._frame(kind, body)]
        return described or [self._plain(f"{len(data)} bytes, a part of the next message")]

    def _plain(self, words: str, **details: str) -> Description:
        return Message(self._peer, words), details

    def _frame(self, kind: int, body: memoryview) -> list[Description]:
        if kind in _HANDSHAKE:
            return [self._plain(f"handshake: {_HANDSHAKE[kind]}", message="handshake")]
        payload = body[:-TAG_BYTES]  # every simulated cluster has a secret, so its frames have tags
        with suppress(ProtocolError, *packing.ERRORS):
            record = requests.decode(kind, payload)
            return [self._of_members(record)] if kind == requests.RAFT else self._record(record)
        return [self._plain(f"{len(payload)} bytes in a frame of kind {kind}")]

    def _of_members(self, message: object) -> Description:
        return message_to(self._peer, message), message_details(message)

    def _on_line(self, act: str, *arguments: object) -> Description:
        return line_message(self._peer, act, arguments)

    def _record(self, record: requests.WireRecord) -> list[Description]:
        match record:
            case requests.Propose():
                return [self._of_members(Forwarded(0, group)) for group in record.groups]
            case requests.SnapshotBegin():
                return [self._of_members(record.message)]
            case requests.Submit():
                return [self._on_line("on_submit", None, record.group)]
            case requests.Attach():
                return [self._on_line("on_attach", None, record.session)]
            case requests.Reply():
                return [self._reply(*each) for each in requests.unpack_replies(record.replies)]
            case requests.NoticeMessage() if record.kind != requests.IDENTITY_NOTICE:
                return self._notice(record)
            case requests.ProposeRefused():
                return [self._on_line("on_refused", record)]
            case requests.Query():
                asked = fill("{} {}", record.name, recognized(format_value(unpack(record.args))))
                words = fill("query: {}", format_read(asked, record.request, record.linearizable))
                return [self._plain(words, message="query")]
            case requests.Answer():
                return [self._on_line("on_answer", record.request, None, unpack(record.value, finite=False))]
            case _:
                return [self._plain(recognized(format_value(record)), message=type(record).__name__)]

    def _notice(self, message: requests.NoticeMessage) -> list[Description]:
        if (whole := self._notices.joined(message)) is None:
            return [self._plain(f"{len(message.payload)} bytes, a part of the next grant")]
        return [self._on_line("on_notice", notice) for notice in _notices_in(whole)]

    def _reply(self, session: int, seq: int, reply: list[Any]) -> Description:
        if not session and not reply[0]:
            return self._on_line("on_opened", seq, reply[1])
        return self._on_line("on_reply", session, seq, reply)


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
