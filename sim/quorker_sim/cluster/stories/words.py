"""Describes quorker's messages, records and commands in plain words, for stories."""

from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, fields, is_dataclass
from enum import Enum
from functools import lru_cache
from typing import Any, Final, NamedTuple, TypeAlias, cast

from quorker_core import packing
from quorker_core.jobs.commands.bounds import BadCommand
from quorker_core.jobs.commands.catalogue import COMMANDS, decode
from quorker_core.jobs.commands.new_job import JobGrant
from quorker_core.jobs.commands.outcome import Cancellation, LockGrant, Notice
from quorker_core.member.state_machine import MachineCommand, unpack_value
from quorker_core.packing import Decoded, unpackb
from quorker_core.raft import messages as m
from quorker_core.raft.confchange import ChangeKind, ConfigChange
from quorker_core.raft.effects import Persist
from quorker_sim.cluster.cases.operations import Op, OpKind
from quorker_sim.stories.events import NO_TRAIT, Message, Note, Trait, things_in
from quorker_sim.stories.foreign_text import recognized
from quorker_sim.stories.words import VALUE_CHARS_MAX, Replied, format_value, shortened
from quorker_sim.world.phrases import counted, listed
from quorker_sim.world.text import (
    Tag,
    Text,
    aside,
    fill,
    hidden,
    job,
    job_id,
    joined,
    lock,
    member,
    part_for,
    session,
    tagged,
    token,
    values_in,
)
from quorker_sim.world.violation import Reference, call_of

ENTRIES_SHOWN: Final = 3
GROUPS_CACHED: Final = 256  # Each is told in several messages and writes.
NO_OPTIONS: Final = "no options"
OF_JOBS: Final = ("state", "job")  # the queries that take the id of a job
_CHANGES: Final = {
    ChangeKind.ADD_VOTER: "add {} as a voter",
    ChangeKind.REMOVE: "remove {}",
    ChangeKind.UPDATE: "update {}",
    ChangeKind.ADD_LEARNER: "add {} as a learner",
}
_NAMES: Final = ("key", "queue", "queues", "tenant", "name", "recurring_id")  # ends of fields' names
_IDS: Final = {"job_id": Tag.JOB, "session": Tag.SESSION, "session_ids": Tag.SESSION}
_COMMANDS: Final[dict[int, str]] = {number: each.__name__ for number, each in COMMANDS.items()}


@dataclass(frozen=True, slots=True)
class Forwarded:
    """Holds a group of commands on its way to the leader."""

    origin: m.NodeId
    group: bytes


class Call(NamedTuple):
    """Names a command that a client sends, and the things that it is about."""

    seq: int
    name: str
    about: frozenset[Reference]


class Submitted(NamedTuple):
    """Is the body of a client's message with commands."""

    session: int
    calls: list[Call]


class Refused(NamedTuple):
    """Is the body of a member's message that it has not taken these commands."""

    seqs: Sequence[int]


def format_record(value: object) -> str:
    """Describe one of quorker's own records or sequences, without Python's notation. Fields that
    are empty or have their default value are left out."""
    if isinstance(value, Enum):
        return value.name.lower()
    if _is_record(value):
        if "__str__" in vars(value.__class__):  # It has words of its own.
            return recognized(str(value))
        return fill("{} with {}", value.__class__.__name__, format_fields(value))
    if isinstance(value, dict):
        pairs = cast("dict[object, object]", value).items()
        return listed([fill("{} {}", _format_item(key), _format_item(each)) for key, each in pairs])
    if isinstance(value, set | frozenset):
        return listed(sorted(map(_format_item, cast("set[object]", value)))) if value else "nothing"
    if isinstance(value, tuple | list):
        items = [_format_item(each) for each in cast("Sequence[object]", value)]
        return listed(items) if items else "an empty list"
    if isinstance(value, bytes):
        text = value[:VALUE_CHARS_MAX].decode("latin-1")
        return (
            repr(text)
            if text.isascii() and text.isprintable()
            else f"0x{value[: VALUE_CHARS_MAX // 2].hex()}"
        )
    if value is None or value == "":
        return "nothing"
    return recognized(str(value)) if isinstance(value, str) else part_for(value)  # as in "batch#ID"


def _format_item(item: object) -> str:
    """Describe a part of a value, in brackets if it has parts itself."""
    words = format_record(item)
    return fill("[{}]", words) if isinstance(item, tuple | list | dict) or is_dataclass(item) else words


def format_fields(record: Any) -> str:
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
    return joined(", ", (_format_field(name, value) for name, value in given)) or NO_OPTIONS


def _format_field(name: str, value: Any) -> str:
    """Describe a field. Its name says what its value stands for."""
    if _is_record(value):
        return fill("{} ({})", name, format_fields(value))
    if name in ("token", "batch_id") and value:
        return tagged(Tag.TOKEN if name == "token" else Tag.BATCH, value, f"{name} ")
    tag = {**_IDS, "key": Tag.KEY, "resource": Tag.LOCK}.get(
        name, Tag.NAME if name.endswith(_NAMES) else None
    )
    values = cast("Sequence[object]", value) if isinstance(value, tuple | list) else [value]
    named = [tagged(tag, each) for each in values if tag and each and isinstance(each, int | str)]
    if not named or len(named) < len(values):
        return fill("{} {}", name, format_record(cast("object", value)))
    return Text(aside(f"{name} ") if name in _IDS else f"{name} ", listed(named))


def jobs_in(value: object) -> list[str]:
    """Return the ids of the jobs in one of quorker's own records or sequences."""
    return [*map(str, values_in(format_record(value), Tag.JOB, Tag.BATCH))]


def keys_in(record: object) -> list[str]:
    """Return the keys, queues, tenants and names in a command or a new job."""
    return [*map(str, values_in(format_fields(record), Tag.KEY, Tag.NAME))]


def _is_record(value: object) -> bool:
    return is_dataclass(value) or hasattr(value, "_fields")


def format_configuration(conf_state: m.ConfState) -> str:
    parts = (
        ("voters", conf_state.voters),
        ("learners", conf_state.learners),
        ("old voters", conf_state.voters_outgoing),
        ("learners to be", conf_state.learners_next),
    )
    return (
        joined(", ", (fill("{} {}", name, joined(" ", members)) for name, members in parts if members))
        or "no voters"
    )


def format_change(change: ConfigChange) -> str:
    steps = [fill(_CHANGES[step.kind], member(step.node_id)) for step in change.changes]
    return listed(steps) if steps else "leave the joint configuration"


def asked_to(op: Op) -> Note:
    """Describe that a client is given an operation of the case."""
    is_read = op.kind in (OpKind.READ, OpKind.READ_LINEAR, OpKind.READ_LOCAL)
    return Note(f"is asked to {op.kind}", Trait.PLANNED | Trait.READ if is_read else Trait.PLANNED)


def format_entries(entries: Sequence[m.Entry]) -> str:
    if not entries:
        return "no entries"
    held = [words for entry in entries if (words := format_entry(entry))]
    first = entries[0].index
    last = entries[-1].index
    named = Text(fill("entries {}" if first == last else "entries {}..{}", first, last), tag=Tag.ENTRIES)
    return Text(named, aside(fill(" ({})", shortened(held, ENTRIES_SHOWN)))) if held else named


def format_entry(entry: m.Entry) -> str:
    """Describe the commands, format level or membership change in a log entry. Return "" if the
    entry is unreadable."""
    if entry.kind is m.LEVEL:
        return f"{entry.index}: level {entry.data[0]}"
    if entry.kind is not m.EntryKind.NORMAL:
        return f"{entry.index}: members"
    try:
        _, _, groups = unpackb(entry.data)
        return fill("{}: {}", entry.index, joined("; ", map(format_group, groups)))
    except packing.ERRORS:
        return ""  # the entry has no commands, like the first one of a term


def _append(message: m.AppendEntries) -> str:
    after = f" after {message.previous_index}"
    commit = aside(f", commit {message.commit_index}")
    return Text(format_entries(message.entries), after, _of_term(message.previous_term), commit)


def _of_term(term: int) -> str:
    return f" of term {term}" if term else aside(" of term 0")


def _append_response(message: m.AppendResponse) -> str:
    if message.rejected:
        return Text(f"has no match at {message.index}, try {message.hint_index}", _of_term(message.hint_term))
    return f"has it to {message.index}"


def _round(message: m.Heartbeat | m.HeartbeatResponse) -> str:
    return f", read round {message.read_round}" if message.read_round else ""


def _request_vote(message: m.RequestVote) -> str:
    asks = "would you vote for me" if message.pre_vote else "vote for me"
    return fill("{}, my log ends at {}{}", asks, message.last_index, _of_term(message.last_term))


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
    m.InstallSnapshot: lambda message: fill(
        "to {}{}", message.snapshot.index, _of_term(message.snapshot.term)
    ),
    m.TimeoutNow: lambda _: "campaign at once",
    m.ForwardTransfer: lambda message: fill("leadership to {}", member(message.target)),
    m.ForwardProposal: lambda message: f"{len(message.entries)} entries",
    m.ForwardRead: lambda message: f"read {message.context}",
    m.ReadResponse: lambda message: f"read {message.context} at {message.index}",
}


def format_message(message: Any) -> str:
    """Describe a message between members."""
    kind = message.__class__
    describe = _DESCRIPTIONS.get(kind)
    if describe is not None:
        return Text(kind.__name__, _of_term(message.term), ": ", describe(message))
    group = getattr(message, "group", None)
    return fill("{}: {}", kind.__name__, format_group(group)) if isinstance(group, bytes) else kind.__name__


def message_to(peer: str, message: object) -> Message:
    """Return the data of the event in which a member sends a message."""
    return Message(peer, format_message(message), message)


def message_details(message: object) -> dict[str, Any]:
    """Return the properties by which the diagram filters and colors a message."""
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


@lru_cache(maxsize=GROUPS_CACHED)
def format_group(group: bytes) -> str:
    """Describe a group by its session and commands."""
    try:
        owner, _, commands = unpackb(group, strict_map_key=False)
        named = [Text(format_command(seq, wire), _call(owner, seq)) for seq, wire in commands]
    except (*packing.ERRORS, IndexError):
        return f"{len(group)} bytes"  # a malformed group
    if not owner:
        return fill("{}: {}", _of_no_session(commands), shortened(named))
    return Text(Text(session(owner), ": ", tag=Tag.SENDER), shortened(named))


def _call(owner: int, seq: int) -> str:
    return hidden(Tag.CALL, call_of(owner, seq))


def format_command(seq: int, wire: Sequence[Decoded]) -> str:
    if wire[0] == MachineCommand.OP:
        return f"command {seq} {format_value(unpack_value(wire[1]))}"
    return fill("{} {}{}", _COMMANDS.get(wire[0], "command"), seq, _format_object(wire))


def _format_object(wire: Decoded) -> str:
    """Return words such as " for job J with token T", or "" if the command names neither."""
    try:
        command = decode(wire)
    except BadCommand:
        return ""
    fields = (("job_id", " for ", job), ("resource", " for ", lock), ("token", " with ", token))
    return Text(
        *(Text(word, named(value)) for name, word, named in fields if (value := getattr(command, name, "")))
    )


def _submitted(group: bytes) -> Submitted | None:
    """Return the commands of the job store in a client's group, unless the group is malformed."""
    try:
        owner, _, commands = unpackb(group, strict_map_key=False)
        known = ((seq, wire) for seq, wire in commands if wire[0] in _COMMANDS)
        return Submitted(
            owner, [Call(seq, _COMMANDS[wire[0]], things_in(_format_object(wire))) for seq, wire in known]
        )
    except (*packing.ERRORS, IndexError):
        return None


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


def describe_write(record: Persist) -> Note:
    """Describe what a write makes durable."""
    parts: list[str] = []
    if record.truncate_from is not None:
        parts.append(f"cut from {record.truncate_from}")
    if record.snapshot is not None:
        parts.append(f"snapshot to {record.snapshot.index}")
    if record.entries:
        parts.append(format_entries(record.entries))
    if record.hard_state is not None:
        state = record.hard_state
        vote = fill(", vote for {}", member(state.voted_for)) if state.voted_for else ""
        parts.append(fill("term {}{}{}", state.term, vote, aside(f", commit {state.commit_index}")))
    waiting = f"; it holds back {counted(len(record.then), 'message')}" if record.then else ""
    traits = NO_TRAIT if record.snapshot is None else Trait.SNAPSHOT
    return Note(Text(joined(", ", parts) or "nothing", aside(waiting)), traits, f"write {record.seq}: ")


def damaged_disk(how: str) -> Note:
    """Describe the damage of a disk. Its long numbers, as in the names of files, become data."""
    return Note(Text("has a damaged disk: ", recognized(how)), Trait.DAMAGE)


def format_reply(reply: Decoded) -> str:
    return "done" if not reply[0] else f"refused, {reply[1]}"


def format_result(reply: Decoded) -> str:
    """Describe a reply of the job store with its value."""
    if reply[0]:
        return f"the refusal {reply[1]}"
    return "a success" if reply[1] is None else fill("a success with the result {}", format_record(reply[1]))


def format_machine_reply(reply: Decoded) -> str:
    """Describe what a user's state machine has answered."""
    return format_reply(reply) if reply[0] else format_value(unpack_value(reply[1]))


def _format_query(query: Any) -> str:
    packed = getattr(query, "query", None)
    if packed is None:
        asked: str = fill("{} {}", query.name, asked_about(query.name, query.about))
    else:
        asked = format_value(unpack_value(packed))
    return format_read(asked, query.number, query.linearizable)


def asked_about(name: str, about: str) -> str:
    return job_id(about) if name in OF_JOBS else tagged(Tag.KEY, about)


def format_read(asked: str, number: int, linearizable: bool) -> str:
    return fill("{} as read {}{}", asked, number, "" if linearizable else ", locally")


def format_answer(name: str, about: str, value: Decoded) -> str:
    """Describe what a client of a scenario has read with the query `name`."""
    if name not in OF_JOBS:
        shown = Text(format_value(value), tag=Tag.VALUE)
        return fill("reads {} from the {} `{}`", shown, name, tagged(Tag.KEY, about))
    state = value and value["name" if name == "state" else "state"]
    return fill("reads that {} is {}" if state else "reads no state for {}", job(about), state)


def _format_packed_reply(reply: Decoded, otherwise: Callable[[Decoded], str]) -> str:
    """Describe a state machine's packed result, or any other reply as `otherwise` does."""
    match reply:
        case [0, bytes()]:
            with suppress(*packing.ERRORS):
                return format_machine_reply(reply)
        case _:
            pass
    return otherwise(reply)


def format_notice(notice: Notice) -> str:
    """Describe a notice that a member pushes to a client."""
    match notice.payload:
        case JobGrant() as grant:
            return fill("{} is yours with {}", job(grant.job_id), token(grant.token))
        case LockGrant(resource, number, _):
            return fill("{} is yours with {}", lock(resource), token(number))
        case Cancellation(number, cancelled, reason):
            return fill("{} with {} is cancelled: {}", job(cancelled), token(number), reason)
        case str() as reason:
            return f"the session ends: {reason}"


def _reply(owner: int, seq: int, reply: Decoded) -> tuple[str, object]:
    outcome = _format_packed_reply(reply, format_reply)
    words = fill("{} to {} of {}{}", outcome, seq, session(owner), _call(owner, seq))
    return words, Replied(owner, seq, outcome)


def _answer(number: int, reply: Decoded) -> tuple[str, object]:
    return fill("{} to read {}", recognized(_format_packed_reply(reply, format_value)), number), None


_ON_A_LINE: Final[Mapping[str, tuple[str, Callable[[Arguments], tuple[str, object]]]]] = {
    "on_submit": ("request", lambda given: (format_group(given[1]), _submitted(given[1]))),
    "on_attach": ("attach", lambda given: (session(given[1]), None)),
    "on_opened": ("opened", lambda given: (session(given[1]), None)),
    "on_reply": ("reply", lambda given: _reply(*given[:3])),
    "on_query": ("query", lambda given: (_format_query(given[1]), None)),
    "on_answer": ("answer", lambda given: _answer(given[0], given[2])),
    "on_notice": ("notice", lambda given: (format_notice(given[0]), given[0].payload)),
    "on_refused": (
        "refused",
        lambda given: (
            Text(shortened([*map(part_for, given[0].seqs)]), ", try again"),
            Refused(given[0].seqs),
        ),
    ),
    "on_route_changed": ("route changed", lambda _: ("there is another leader", None)),
}
"""Has the name of each call between a client and a member, and makes its words and its body."""


def line_message(peer: str, act: str, arguments: Arguments) -> tuple[Message, dict[str, Any]]:
    """Return the data and the details of the event in which a client or a member calls `peer`."""
    if act not in _ON_A_LINE:
        return Message(peer, f"{act}: "), {"message": act}
    name, describe = _ON_A_LINE[act]
    words, body = describe(arguments)
    label = aside("notice: ") if name == "notice" else f"{name}: "
    return Message(peer, Text(label, words), body), {"message": name}
