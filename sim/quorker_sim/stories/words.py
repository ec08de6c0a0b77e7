"""Describes messages, records and commands in plain words, for stories."""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, fields, is_dataclass
from enum import Enum
from typing import Any, Final, TypeAlias, cast

from quorker_core import packing
from quorker_core.jobs.commands.bounds import BadCommand
from quorker_core.jobs.commands.catalogue import COMMANDS, decode
from quorker_core.jobs.commands.new_job import JobGrant
from quorker_core.jobs.commands.outcome import Cancellation, LockGrant, Notice
from quorker_core.member.state_machine import MachineCommand, unpack_value
from quorker_core.packing import Decoded, UserValue, unpackb
from quorker_core.raft import messages as m
from quorker_core.raft.confchange import ChangeKind, ConfigChange
from quorker_core.raft.effects import Persist
from quorker_sim.world.phrases import counted, listed

COMMANDS_SHOWN: Final = 4
ENTRIES_SHOWN: Final = 3
VALUE_CHARS_MAX: Final = 120
_ADDRESS: Final = re.compile(r" at 0x[0-9a-f]+")
_LANE: Final = re.compile(r"\b[nc]\d+\b")
_SUBJECT: Final = re.compile(r"(?:the \w+ of )?([nc]\d+)\b")
_CHANGES: Final = {
    ChangeKind.ADD_VOTER: "add n{} as a voter",
    ChangeKind.REMOVE: "remove n{}",
    ChangeKind.UPDATE: "update n{}",
    ChangeKind.ADD_LEARNER: "add n{} as a learner",
}
_COMMANDS: Final[dict[int, str]] = {number: each.__name__ for number, each in COMMANDS.items()}


@dataclass(frozen=True, slots=True)
class Forwarded:
    """Holds a group of commands on its way to the leader."""

    origin: m.NodeId
    group: bytes


@dataclass(frozen=True, slots=True)
class Foreign:
    """Holds a message between the hosts of another protocol (see `quorker_sim.Hosts`)."""

    said: object


@dataclass(frozen=True, slots=True)
class Request:
    """Carries a call of `SimulatedClient.ask`."""

    number: int
    value: UserValue


@dataclass(frozen=True, slots=True)
class Reply:
    """Carries a host's answer to the request `number`."""

    number: int
    value: UserValue


def lanes_named(text: str) -> list[str]:
    """Return the members and clients that a text names."""
    return list(dict.fromkeys(_LANE.findall(text)))


def subject_of(text: str) -> str:
    """Return the member or client that is the subject of a sentence, or ""."""
    found = _SUBJECT.match(text)
    return found[1] if found else ""


def span(first: int, last: int) -> str:
    return str(first) if first == last else f"{first}..{last}"


def record_words(value: object) -> str:
    """Describe one of quorker's own records or sequences, without Python's notation. Fields that
    are empty or have their default value are left out."""
    if isinstance(value, Enum):
        return value.name.lower()
    if _is_record(value):
        if "__str__" in vars(value.__class__):  # It has words of its own.
            return str(value)
        return f"{value.__class__.__name__} with {fields_words(value)}"
    if isinstance(value, dict):
        pairs = cast("dict[object, object]", value).items()
        return listed([f"{_item_words(key)} {_item_words(each)}" for key, each in pairs])
    if isinstance(value, set | frozenset):
        return listed(sorted(map(_item_words, cast("set[object]", value)))) if value else "nothing"
    if isinstance(value, tuple | list):
        items = [_item_words(each) for each in cast("Sequence[object]", value)]
        return listed(items) if items else "an empty list"
    if isinstance(value, bytes):
        text = value[:VALUE_CHARS_MAX].decode("latin-1")
        return (
            repr(text)
            if text.isascii() and text.isprintable()
            else f"0x{value[: VALUE_CHARS_MAX // 2].hex()}"
        )
    return "nothing" if value is None or value == "" else str(value)


def _item_words(item: object) -> str:
    """Describe a part of a value, in brackets if it has parts itself."""
    words = record_words(item)
    return f"[{words}]" if isinstance(item, tuple | list | dict) or is_dataclass(item) else words


def fields_words(record: Any) -> str:
    """Describe the fields of a record, and in parentheses those of the records in it."""
    if is_dataclass(record):
        defaults = {each.name: each.default for each in fields(record)}
    else:
        defaults = {name: record._field_defaults.get(name) for name in record._fields}
    given = [
        (name, value)
        for name, usual in defaults.items()
        if (value := getattr(record, name)) not in (usual, ())
    ]
    words = [
        f"{name} ({fields_words(each)})" if _is_record(each) else f"{name} {record_words(each)}"
        for name, each in given
    ]
    return ", ".join(words) or "no options"


def _is_record(value: object) -> bool:
    return is_dataclass(value) or hasattr(value, "_fields")


def value_words(value: object) -> str:
    """Return a user's value as a short text that is the same in every process."""
    text = _ADDRESS.sub("", repr(value))
    return text if len(text) <= VALUE_CHARS_MAX else f"{text[: VALUE_CHARS_MAX - 1]}…"


def conf_words(conf_state: m.ConfState) -> str:
    parts = (
        ("voters", conf_state.voters),
        ("learners", conf_state.learners),
        ("old voters", conf_state.voters_outgoing),
        ("learners to be", conf_state.learners_next),
    )
    return (
        ", ".join(f"{name} {' '.join(map(str, members))}" for name, members in parts if members)
        or "no voters"
    )


def change_words(change: ConfigChange) -> str:
    steps = [_CHANGES[step.kind].format(step.node_id) for step in change.changes]
    return listed(steps) if steps else "leave the joint configuration"


def entries_words(entries: Sequence[m.Entry]) -> str:
    if not entries:
        return "no entries"
    held = [words for entry in entries if (words := entry_words(entry))]
    named = f"entries {span(entries[0].index, entries[-1].index)}"
    return f"{named} ({shortened(held, ENTRIES_SHOWN)})" if held else named


def entry_words(entry: m.Entry) -> str:
    """Describe the commands, format level or membership change in a log entry. Return "" if the
    entry is unreadable."""
    if entry.kind is m.LEVEL:
        return f"{entry.index}: level {entry.data[0]}"
    if entry.kind is not m.EntryKind.NORMAL:
        return f"{entry.index}: members"
    try:
        _, _, groups = unpackb(entry.data)
        return f"{entry.index}: {'; '.join(group_words(group) for group in groups)}"
    except packing.ERRORS:
        return ""  # the entry has no commands, like the first one of a term


def _append(message: m.AppendEntries) -> str:
    after = f"after {message.previous_index} of term {message.previous_term}"
    return f"{entries_words(message.entries)} {after}, commit {message.commit_index}"


def _append_response(message: m.AppendResponse) -> str:
    if message.rejected:
        return f"has no match at {message.index}, try {message.hint_index} of term {message.hint_term}"
    return f"has it to {message.index}"


def _round(message: m.Heartbeat | m.HeartbeatResponse) -> str:
    return f", read round {message.read_round}" if message.read_round else ""


def _request_vote(message: m.RequestVote) -> str:
    asks = "would you vote for me" if message.pre_vote else "vote for me"
    return f"{asks}, my log ends at {message.last_index} of term {message.last_term}"


def _vote_response(message: m.VoteResponse) -> str:
    if message.pre_vote:
        return "would vote for you" if message.granted else "would not vote for you"
    return "votes for you" if message.granted else "does not vote for you"


Arguments: TypeAlias = tuple[Any, ...]
"""The arguments of a call between a client and a member. The call's name determines their types."""
_DESCRIPTIONS: Final[dict[type, Callable[[Any], str]]] = {
    m.AppendEntries: _append,
    m.AppendResponse: _append_response,
    m.Heartbeat: lambda message: f"commit {message.commit_index}{_round(message)}",
    m.HeartbeatResponse: lambda message: f"alive{_round(message)}",
    m.RequestVote: _request_vote,
    m.VoteResponse: _vote_response,
    m.InstallSnapshot: lambda message: f"to {message.snapshot.index} of term {message.snapshot.term}",
    m.TimeoutNow: lambda _: "campaign at once",
    m.ForwardTransfer: lambda message: f"leadership to n{message.target}",
    m.ForwardProposal: lambda message: f"{len(message.entries)} entries",
    m.ForwardRead: lambda message: f"read {message.context}",
    m.ReadResponse: lambda message: f"read {message.context} at {message.index}",
}


def message_words(message: Any) -> str:
    """Describe a message between members."""
    kind = message.__class__
    describe = _DESCRIPTIONS.get(kind)
    if describe is not None:
        return f"{kind.__name__} of term {message.term}: {describe(message)}"
    if isinstance(message, Foreign):
        return _foreign_words(message.said)
    group = getattr(message, "group", None)
    return f"{kind.__name__}" + (f": {group_words(group)}" if isinstance(group, bytes) else "")


def _foreign_words(said: object) -> str:
    if isinstance(said, Request):
        return f"request {said.number}: {said.value!r}"
    if isinstance(said, Reply):
        return f"answer to request {said.number}: {said.value!r}"
    return repr(said)


def message_details(message: object) -> dict[str, Any]:
    """Return the properties by which the diagram filters and colors a message."""
    if isinstance(message, Foreign):
        return {"message": type(message.said).__name__}
    name = type(message).__name__
    if isinstance(message, m.AppendEntries) and not message.entries:
        name = "AppendEntries (empty)"
    details: dict[str, Any] = {"message": name}
    if (term := getattr(message, "term", None)) is not None:
        details["term"] = term
    if isinstance(message, m.VoteResponse) and message.granted and not message.pre_vote:
        details["votes_for"] = message.to
    if isinstance(message, m.AppendResponse) and not message.rejected:
        details["holds"] = message.index
    return details


def group_words(group: bytes) -> str:
    """Describe a group by its session and commands."""
    try:
        session, _, commands = unpackb(group, strict_map_key=False)
        named = [command_words(seq, wire) for seq, wire in commands]
    except (*packing.ERRORS, IndexError):
        return f"{len(group)} bytes"  # a malformed group
    whose = f"session {session}" if session else _of_no_session(commands)
    return f"{whose}: {shortened(named)}"


def command_words(seq: int, wire: Sequence[Decoded]) -> str:
    if wire[0] == MachineCommand.OP:
        return f"command {seq} {value_words(unpack_value(wire[1]))}"
    return f"{_COMMANDS.get(wire[0], 'command')} {seq}{_object_words(wire)}"


def _object_words(wire: Decoded) -> str:
    """Return words such as " for job J with token T", or "" if the command names neither."""
    try:
        command = decode(wire)
    except BadCommand:
        return ""
    names = {"job_id": " for job", "resource": " for lock", "token": " with token"}
    return "".join(
        f"{words} {value}" for name, words in names.items() if (value := getattr(command, name, ""))
    )


def _of_no_session(commands: Sequence[tuple[int, Decoded]]) -> str:
    """Describe commands without a session: the leader's maintenance, or a client that opens a
    session."""
    return "a new session" if any(seq for seq, _ in commands) else "the leader"


def asks(act: str, arguments: Arguments) -> list[tuple[int, int]]:
    """Return the session and sequence of each command that a client sends. Session 0 opens a
    session."""
    if act != "on_submit":
        return []
    try:
        session, _, commands = unpackb(arguments[1], strict_map_key=False)
        return [(session, seq) for seq, _ in commands]
    except packing.ERRORS:
        return []


def answered(act: str, arguments: Arguments) -> list[tuple[int, int]]:
    """Return the session and sequence of each command that a member answers."""
    if act == "on_opened":
        return [(0, arguments[0])]
    return [(arguments[0], arguments[1])] if act == "on_reply" else []


def shortened(names: Sequence[str], shown: int = COMMANDS_SHOWN) -> str:
    more = len(names) - shown
    return ", ".join(names[:shown]) + (f" and {more} more" if more > 0 else "")


def persist_words(record: Persist) -> str:
    """Describe what a write makes durable."""
    parts: list[str] = []
    if record.truncate_from is not None:
        parts.append(f"cut from {record.truncate_from}")
    if record.snapshot is not None:
        parts.append(f"snapshot to {record.snapshot.index}")
    if record.entries:
        parts.append(entries_words(record.entries))
    if record.hard_state is not None:
        state = record.hard_state
        vote = f", vote for n{state.voted_for}" if state.voted_for else ""
        parts.append(f"term {state.term}{vote}, commit {state.commit_index}")
    waiting = f"; it holds back {counted(len(record.then), 'message')}" if record.then else ""
    return f"write {record.seq}: {', '.join(parts) or 'nothing'}{waiting}"


def reply_words(reply: Decoded) -> str:
    return "done" if not reply[0] else f"refused, {reply[1]}"


def result_words(reply: Decoded) -> str:
    """Describe a reply of the job store with its value."""
    if reply[0]:
        return f"the refusal {reply[1]}"
    return "a success" if reply[1] is None else f"a success with the result {record_words(reply[1])}"


def machine_reply_words(reply: Decoded) -> str:
    """Describe what a user's state machine has answered."""
    return reply_words(reply) if reply[0] else value_words(unpack_value(reply[1]))


def _query_words(query: Any) -> str:
    packed = getattr(query, "query", None)
    asked = f"{query.name} {query.about}" if packed is None else value_words(unpack_value(packed))
    return read_words(asked, query.number, query.linearizable)


def read_words(asked: str, number: int, linearizable: bool) -> str:
    return f"{asked} as read {number}{'' if linearizable else ', locally'}"


def answer_words(name: str, about: str, value: Decoded) -> str:
    """Describe what a client of a scenario has read with the query `name`."""
    if name not in ("state", "job"):
        return f"reads {value_words(value)} from the {name} `{about}`"
    state = value and value["name" if name == "state" else "state"]
    return f"reads that job {about} is {state}" if state else f"reads no state for job {about}"


def _packed_reply_words(reply: Decoded, otherwise: Callable[[Decoded], str]) -> str:
    """Describe a state machine's packed result, or any other reply as `otherwise` does."""
    match reply:
        case [0, bytes()]:
            with suppress(*packing.ERRORS):
                return machine_reply_words(reply)
        case _:
            pass
    return otherwise(reply)


def notice_words(notice: Notice) -> str:
    """Describe a notice that a member pushes to a client."""
    match notice.payload:
        case JobGrant() as grant:
            return f"job {grant.job_id} is yours with token {grant.token}"
        case LockGrant(resource, token, _):
            return f"lock {resource} is yours with token {token}"
        case Cancellation(token, job_id, reason):
            return f"job {job_id} with token {token} is cancelled: {reason}"
        case str() as reason:
            return f"the session ends: {reason}"


_ON_A_LINE: Final[Mapping[str, tuple[str, Callable[[Arguments], str]]]] = {
    "on_submit": ("request", lambda given: group_words(given[1])),
    "on_attach": ("attach", lambda given: f"session {given[1]}"),
    "on_opened": ("opened", lambda given: f"session {given[1]}"),
    "on_reply": (
        "reply",
        lambda given: f"{_packed_reply_words(given[2], reply_words)} to {given[1]} of session {given[0]}",
    ),
    "on_query": ("query", lambda given: _query_words(given[1])),
    "on_answer": ("answer", lambda given: f"{_packed_reply_words(given[2], value_words)} to read {given[0]}"),
    "on_notice": ("notice", lambda given: notice_words(given[0])),
    "on_refused": ("refused", lambda given: f"{shortened([str(seq) for seq in given[0].seqs])}, try again"),
    "on_route_changed": ("route changed", lambda _: "there is another leader"),
}


def line_words(act: str, arguments: Arguments) -> tuple[str, dict[str, Any]]:
    """Return the text and details of a call between a client and a member."""
    if act not in _ON_A_LINE:
        return f"{act}: ", {"message": act}
    name, words = _ON_A_LINE[act]
    return f"{name}: {words(arguments)}", {"message": name}
