"""Etcd's notation of entries, messages, configurations, progress and states."""

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import Final

from quorker_core.raft import messages as m
from quorker_core.raft.confchange import ChangeKind, ChangeStep, Configuration, decode_change
from quorker_core.raft.effects import Role
from quorker_core.raft.messages import ConfState, Entry, EntryKind, HardState, NodeId, SnapshotMeta
from quorker_core.raft.progress import FollowerProgress, ProgressState
from tests.support.transcript.parser import TranscriptError

STEP_LETTERS: Final = {
    ChangeKind.ADD_VOTER: "v",
    ChangeKind.ADD_LEARNER: "l",
    ChangeKind.REMOVE: "r",
    ChangeKind.UPDATE: "u",
}
STEP_KINDS: Final = {letter: kind for kind, letter in STEP_LETTERS.items()}
ENTRY_KINDS: Final = {
    EntryKind.NORMAL: "EntryNormal",
    EntryKind.CONFIG: "EntryConfChange",
    EntryKind.CONFIG_V2: "EntryConfChangeV2",
}
ESCAPES: Final = {ord("\n"): "\\n", ord("\t"): "\\t", ord("\r"): "\\r", ord('"'): '\\"', ord("\\"): "\\\\"}


def parse_steps(text: str) -> tuple[ChangeStep, ...]:
    """`v1 l2 r3 u4`: make 1 a voter, 2 a learner, remove 3, update 4."""
    return tuple(_parse_step(word) for word in text.split())


def _parse_step(word: str) -> ChangeStep:
    kind, number = STEP_KINDS.get(word[0]), word[1:]
    if kind is None or not number.isdecimal():
        raise TranscriptError(f"not a configuration step: {word}")
    return ChangeStep(kind, int(number))


def format_steps(steps: Sequence[ChangeStep]) -> str:
    """The inverse of `parse_steps`."""
    return " ".join(f"{STEP_LETTERS[step.kind]}{step.node_id}" for step in steps)


def format_configuration(config: Configuration) -> str:
    """`voters=(1 2 3)&&(1 2) learners=(4) learners_next=(5) autoleave`, without what is empty."""
    voters = _format_ids(config.voters.incoming)
    parts = [
        f"voters={voters}&&{_format_ids(config.voters.outgoing)}" if config.is_joint else f"voters={voters}"
    ]
    if config.learners:
        parts.append(f"learners={_format_ids(config.learners)}")
    if config.learners_next:
        parts.append(f"learners_next={_format_ids(config.learners_next)}")
    if config.auto_leave:
        parts.append("autoleave")
    return " ".join(parts)


def _format_ids(ids: Iterable[NodeId]) -> str:
    return "(" + " ".join(f"{node_id:x}" for node_id in ids) + ")"


def format_progress(known: FollowerProgress) -> str:
    """`StateProbe match=0 next=1`, then what is unusual about this follower."""
    parts = [format_state(known.state), f"match={known.match_index}", f"next={known.next_index}"]
    if known.is_learner:
        parts.append("learner")
    if known.is_paused:
        parts.append("paused")
    if known.pending_snapshot:
        parts.append(f"pendingSnap={known.pending_snapshot}")
    if not known.recent_active:
        parts.append("inactive")
    if waiting := len(known.inflight):
        parts.append(f"inflight={waiting}" + ("[full]" if known.inflight.is_full else ""))
    return " ".join(parts)


def format_progress_map(progress: Mapping[NodeId, FollowerProgress]) -> str:
    """One line per follower, by id."""
    return "".join(f"{node_id}: {format_progress(progress[node_id])}\n" for node_id in sorted(progress))


def format_hard_state(hard_state: HardState) -> str:
    """`Term:1 Vote:2 Commit:3`, without a vote that was not given."""
    vote = f" Vote:{hard_state.voted_for}" if hard_state.voted_for else ""
    return f"Term:{hard_state.term}{vote} Commit:{hard_state.commit_index}"


def format_snapshot(snapshot: SnapshotMeta) -> str:
    """`Index:5 Term:1 ConfState:Voters:[1 2] VotersOutgoing:[] ...`."""
    return f"Index:{snapshot.index} Term:{snapshot.term} ConfState:{_format_conf_state(snapshot.conf_state)}"


def _format_conf_state(conf_state: ConfState) -> str:
    sets = (
        ("Voters", conf_state.voters),
        ("VotersOutgoing", conf_state.voters_outgoing),
        ("Learners", conf_state.learners),
        ("LearnersNext", conf_state.learners_next),
    )
    listed = " ".join(f"{name}:[{' '.join(map(str, ids))}]" for name, ids in sets)
    return f"{listed} AutoLeave:{format_flag(conf_state.auto_leave)}"


def format_entry(entry: Entry) -> str:
    """`1/5 EntryNormal "data"` or `1/5 EntryConfChangeV2 v2 l3`: term, index, kind, content."""
    if entry.kind is EntryKind.NORMAL:
        content = quote(entry.data)
    else:
        content = format_steps(decode_change(entry.data, entry.kind).changes)
    return f"{entry.term}/{entry.index} {ENTRY_KINDS[entry.kind]} {content}".rstrip(" ")


def format_entries(entries: Sequence[Entry]) -> str:
    """One line per entry."""
    return "".join(f"{format_entry(entry)}\n" for entry in entries)


def format_state(state: Role | ProgressState) -> str:
    """`StatePreCandidate`."""
    return "State" + state.name.title().replace("_", "")


def format_flag(value: bool) -> str:
    return "true" if value else "false"


def quote(data: bytes) -> str:
    """The bytes between double quotes; what is not printable ASCII is escaped."""
    return '"' + "".join(ESCAPES.get(byte) or _shown(byte) for byte in data) + '"'


def _shown(byte: int) -> str:
    return chr(byte) if 0x20 <= byte < 0x7F else f"\\x{byte:02x}"


def indented(text: str) -> str:
    """Each line, two columns further to the right."""
    return "".join(f"  {line}\n" for line in text.splitlines())


@dataclass(frozen=True, slots=True)
class Wire:
    """A message in etcd's flat form. `sender`, `to`: node ids in hexadecimal, or a local thread."""

    sender: str
    to: str
    kind: str
    term: int = 0
    log_term: int = 0
    index: int = 0
    rejected: bool = False
    hint: int = 0
    commit: int = 0
    vote: int = 0
    entries: tuple[Entry, ...] = ()
    snapshot: SnapshotMeta | None = None
    responses: tuple[Wire, ...] = ()


def format_wire(wire: Wire, indent: str = "") -> str:
    """`1->2 MsgApp Term:1 Log:1/10 Commit:10 Entries:[...]`, without a final line break."""
    parts = [
        f"{indent}{wire.sender}->{wire.to} {wire.kind} Term:{wire.term} Log:{wire.log_term}/{wire.index}"
    ]
    if wire.rejected:
        parts.append(f" Rejected (Hint: {wire.hint})")
    if wire.commit:
        parts.append(f" Commit:{wire.commit}")
    if wire.vote:
        parts.append(f" Vote:{wire.vote}")
    parts.append(_format_entries(wire.entries, indent))
    if wire.snapshot is not None:
        parts.append(f"\n{indent}  Snapshot: {format_snapshot(wire.snapshot)}")
    if wire.responses:
        nested = "".join("\n" + format_wire(response, indent + "  ") for response in wire.responses)
        parts.append(f" Responses:[{nested}\n{indent}]")
    return "".join(parts)


def _format_entries(entries: tuple[Entry, ...], indent: str) -> str:
    if len(entries) <= 1:
        return "".join(f" Entries:[{format_entry(entry)}]" for entry in entries)
    listed = "".join(f"\n{indent}  {format_entry(entry)}" for entry in entries)
    return f" Entries:[{listed}\n{indent}]"


def format_wires(wires: Iterable[Wire]) -> str:
    """Format the messages, one on each line."""
    return "".join(format_wire(wire) + "\n" for wire in wires)


def format_message(message: m.Message) -> str:
    return format_wire(wire_of(message))


def wire_of(message: m.Message) -> Wire:
    """The flat form, without what etcd does not have, such as sessions."""
    sender, to, term = f"{message.sender:x}", f"{message.to:x}", message.term
    match message:
        case m.AppendEntries(previous_term=log_term, previous_index=index, entries=entries):
            commit = message.commit_index
            return Wire(sender, to, "MsgApp", term, log_term, index, commit=commit, entries=entries)
        case m.AppendResponse(index=index, rejected=rejected, hint_index=hint, hint_term=log_term):
            return Wire(sender, to, "MsgAppResp", term, log_term, index, rejected, hint)
        case m.Heartbeat(commit_index=commit):
            return Wire(sender, to, "MsgHeartbeat", term, commit=commit)
        case m.HeartbeatResponse():
            return Wire(sender, to, "MsgHeartbeatResp", term)
        case m.RequestVote(last_index=index, last_term=log_term, pre_vote=pre_vote):
            return Wire(sender, to, "MsgPreVote" if pre_vote else "MsgVote", term, log_term, index)
        case m.VoteResponse(granted=granted, pre_vote=pre_vote):
            kind = "MsgPreVoteResp" if pre_vote else "MsgVoteResp"
            return Wire(sender, to, kind, term, rejected=not granted)
        case m.InstallSnapshot(snapshot=snapshot):
            return Wire(sender, to, "MsgSnap", term, snapshot=snapshot)
        case m.TimeoutNow():
            return Wire(sender, to, "MsgTimeoutNow", term)
        case m.ForwardTransfer(target=target):  # etcd passes it on in the name of the target
            return Wire(f"{target:x}", to, "MsgTransferLeader", term)
        case m.ForwardProposal(entries=entries):
            return Wire(sender, to, "MsgProp", term, entries=entries)
        case m.ForwardRead(context=context):
            return Wire(sender, to, "MsgReadIndex", term, entries=_context_entry(context))
        case m.ReadResponse(context=context, index=index):
            return Wire(sender, to, "MsgReadIndexResp", term, 0, index, entries=_context_entry(context))
        case m.RejoinRequest() | m.RejoinResponse():
            raise AssertionError(f"no transcript has a member that rejoins: {message}")


def _context_entry(context: int) -> tuple[Entry]:
    return (Entry(0, 0, str(context).encode()),)


@dataclass(frozen=True, slots=True)
class SoftState:
    leader: NodeId
    role: Role


@dataclass(frozen=True, slots=True)
class Ready:
    """What a driver has to do now, except for messages. `soft` and `hard_state` are None if
    unchanged."""

    soft: SoftState | None
    hard_state: HardState | None
    must_sync: bool
    entries: tuple[Entry, ...]
    snapshot: SnapshotMeta | None
    committed: tuple[Entry, ...]


def format_ready(ready: Ready, messages: Sequence[Wire]) -> str:
    """Everything a Ready holds, part by part; `<empty Ready>` if that is nothing."""
    parts: list[str] = []
    if ready.soft is not None:
        parts.append(f"Lead:{ready.soft.leader} State:{format_state(ready.soft.role)}\n")
    if ready.hard_state is not None:
        parts.append(f"HardState {format_hard_state(ready.hard_state)}\n")
    if ready.entries:
        parts.append(f"Entries:\n{format_entries(ready.entries)}")
    if ready.snapshot is not None:
        parts.append(f"Snapshot {format_snapshot(ready.snapshot)}\n")
    if ready.committed:
        parts.append(f"CommittedEntries:\n{format_entries(ready.committed)}")
    if messages:
        parts.append("Messages:\n" + format_wires(messages))
    if not parts:
        return "<empty Ready>"
    return f"Ready MustSync={format_flag(ready.must_sync)}:\n" + "".join(parts)
