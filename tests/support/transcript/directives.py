"""Runs transcripts: each directive drives a small cluster of Raft members and prints the result.

The language is that of etcd's interaction tests. `TranscriptRunner.do_add_nodes` runs `add-nodes`,
and so on. Directives that only feed the core of one node are in the table `INPUTS`.
"""

from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import replace
from typing import Final

from quorker_core.raft.confchange import ConfigChange, Transition
from quorker_core.raft.config import RaftConfig
from quorker_core.raft.core import Raft
from quorker_core.raft.effects import Role
from quorker_core.raft.messages import ConfState, EntryKind, InstallSnapshot, NodeId, SnapshotMeta
from tests.support.transcript.format import (
    format_entries,
    format_message,
    format_progress_map,
    format_state,
    format_wire,
    format_wires,
    indented,
    parse_steps,
)
from tests.support.transcript.node import (
    APPEND_THREAD,
    APPLY_THREAD,
    Envelope,
    LocalResponse,
    TranscriptNode,
    envelope_wire,
)
from tests.support.transcript.parser import Argument, Directive, Transcript, TranscriptError

ELECTION_TICKS: Final = 3
HEARTBEAT_TICKS: Final = 1
ROUNDS_MAX: Final = 1000
UNLIMITED: Final = (1 << 31) - 1
SNAPSHOT_TERM: Final = 1
QUIET: Final = "none"
LOG_LEVELS: Final = ("debug", "info", "warn", "error", "fatal", QUIET)
LOG_WORDS: Final = tuple(f"{level.upper()} " for level in LOG_LEVELS[:-1])
READ_MODES: Final = {"safe": False, "lease-based": True}
THREADS: Final = {"append": APPEND_THREAD, "apply": APPLY_THREAD}


class DirectiveFailed(Exception):
    """A node refused a directive. The error's text is part of the directive's output."""


def structural(text: str) -> list[str]:
    """The lines without log lines, which every implementation words for itself."""
    lines = [line.rstrip() for line in text.splitlines()]
    return [line for line in lines if line and not line.lstrip().startswith(LOG_WORDS)] or ["ok"]


def run_transcript(transcript: Transcript, *, as_etcd: bool = False) -> Iterator[tuple[Directive, str]]:
    """Each directive with its output, in order. Raises TranscriptError if one cannot be run.

    `as_etcd`: with our deliberate `DEVIATIONS` switched off.
    """
    runner = TranscriptRunner(as_etcd=as_etcd)
    for directive in transcript.directives:
        yield directive, runner.run(directive)


class TranscriptRunner:
    """One run of a transcript, from an empty cluster on. `nodes` are numbered from 1.

    `in_flight`: messages between them, in the order of sending. Each directive returns its output.
    """

    def __init__(self, *, as_etcd: bool = False) -> None:
        self.nodes: list[TranscriptNode] = []
        self.in_flight: list[Envelope] = []
        self._as_etcd = as_etcd
        self._log_level = LOG_LEVELS[0]

    def run(self, directive: Directive) -> str:
        """The output of the directive, `ok` if empty. A quiet transcript prints only refusals."""
        refusal = output = ""
        try:
            output = self._printed(directive)
        except DirectiveFailed as error:
            refusal = str(error)
        except (TranscriptError, AssertionError) as error:
            raise TranscriptError(f"line {directive.line}: {directive.head}: {error}") from error
        output = ("" if self._log_level == QUIET else output) + refusal
        return output if output.endswith("\n") else (output or "ok") + "\n"

    def _printed(self, directive: Directive) -> str:
        if directive.name in INPUTS:
            feed = INPUTS[directive.name]
            sender = directive.get("from")
            node = self.node(sender.integers()[0] if sender else directive.integer(0))
            return _refuse_if(node.ask(lambda raft: feed(raft, directive)))
        name = "do_" + directive.name.replace("-", "_")
        command: Callable[[Directive], str] | None = getattr(self, name, None)
        if command is None:
            raise TranscriptError("there is no such directive")
        return command(directive)

    def node(self, node_id: NodeId) -> TranscriptNode:
        if not 1 <= node_id <= len(self.nodes):
            raise TranscriptError(f"there is no node {node_id}")
        return self.nodes[node_id - 1]

    # Members and what they know

    def do_add_nodes(self, directive: Directive) -> str:
        """New members that have applied a snapshot, or that know nothing if it is empty."""
        config = replace(stub_config(), early_vote_requests=self._as_etcd)
        members: dict[str, tuple[NodeId, ...]] = {"voters": (), "learners": ()}
        index, asynchronous = 0, False
        for argument in directive.named():
            if argument.key in members:
                members[argument.key] = argument.integers()
            elif argument.key == "index":
                (index,) = argument.integers()
            elif argument.key == "async-storage-writes":
                asynchronous = argument.flag()
            else:
                config = with_option(config, argument)
        base = starting_snapshot(index, members["voters"], members["learners"])
        for _ in range(directive.integer(0)):
            own = replace(config, node_id=len(self.nodes) + 1, apply_unstable=not asynchronous)
            self.nodes.append(TranscriptNode(own, base, asynchronous=asynchronous))
        return ""

    def do_compact(self, directive: Directive) -> str:
        self.node(directive.integer(0)).forget_log(directive.integer(1))
        return self.do_raft_log(directive)

    def do_raft_log(self, directive: Directive) -> str:
        """What is on the node's disk."""
        disk = self.node(directive.integer(0)).disk
        if not disk.entries:
            return f"log is empty: first index={disk.first}, last index={disk.last}"
        return format_entries(disk.entries)

    def do_raft_state(self, _directive: Directive) -> str:
        return "".join(_format_state(node) for node in self.nodes)

    def do_status(self, directive: Directive) -> str:
        """Print what a leader knows about the members. Other roles print nothing."""
        raft = self.node(directive.integer(0)).raft
        return format_progress_map(raft.progress) if raft.role is Role.LEADER else ""

    def do_log_level(self, directive: Directive) -> str:
        self._log_level = _log_level(directive.positionals()[0])
        return ""

    # Work and messages

    def do_tick_election(self, directive: Directive) -> str:
        return self._tick(directive, ELECTION_TICKS)

    def do_tick_heartbeat(self, directive: Directive) -> str:
        return self._tick(directive, HEARTBEAT_TICKS)

    def _tick(self, directive: Directive, count: int) -> str:
        for _ in range(count):
            self.node(directive.integer(0)).ask(lambda raft: raft.tick(raft.now + 1))
        return ""

    def do_stabilize(self, directive: Directive) -> str:
        """Handle Readies, deliver messages and run the threads until nothing is left to do."""
        chosen = [self.node(node_id) for node_id in _node_ids(directive)] or self.nodes
        printed: list[str] = []
        while done := "".join(self._round(chosen)):
            printed.append(done)
            if len(printed) > ROUNDS_MAX:
                raise TranscriptError(f"not stable after {ROUNDS_MAX} rounds")
        level = directive.get("log-level")
        return "" if level and _log_level(level.one()) == QUIET else "".join(printed)

    def _round(self, chosen: Sequence[TranscriptNode]) -> Iterator[str]:
        for node in chosen:
            if node.has_ready():
                yield f"> {node.node_id} handling Ready\n" + indented(self._handle_ready(node.node_id))
        for node in chosen:
            if delivered := self._deliver(node.node_id, None):
                yield f"> {node.node_id} receiving messages\n" + indented(delivered)
        for name, thread in THREADS.items():
            for node in chosen:
                if node.work[thread]:
                    yield f"> {node.node_id} processing {name} thread\n"
                while node.work[thread]:
                    yield indented(self._process(node.node_id, name))

    def do_process_ready(self, directive: Directive) -> str:
        return _of_each(directive, "handling Ready", self._handle_ready)

    def do_process_append_thread(self, directive: Directive) -> str:
        return self._process_thread(directive, "append")

    def do_process_apply_thread(self, directive: Directive) -> str:
        return self._process_thread(directive, "apply")

    def _process_thread(self, directive: Directive, name: str) -> str:
        return _of_each(directive, f"processing {name} thread", lambda node_id: self._process(node_id, name))

    def _handle_ready(self, node_id: NodeId) -> str:
        printed, sent = self.node(node_id).handle_ready()
        self.in_flight += sent
        return printed

    def _process(self, node_id: NodeId, name: str) -> str:
        node = self.node(node_id)
        if not node.work[THREADS[name]]:
            return f"no {name} work to perform"
        work = node.process(THREADS[name])
        self.in_flight += work.responses
        return f"Processing:\n{format_wire(work.wire)}\nResponses:\n{format_wires(map(envelope_wire, work.responses))}"

    def do_deliver_msgs(self, directive: Directive) -> str:
        """Deliver to each named node. `drop=` loses messages of peers only."""
        wanted = directive.get("type")
        kind = wanted.one() if wanted else None
        printed: list[str] = []
        for argument in directive.arguments:
            if not argument.values:
                printed.append(self._deliver(int(argument.key), kind))
            for node_id in argument.integers() if argument.key == "drop" else ():
                lost = self._take(node_id, kind, with_local=False)
                printed += [f"dropped: {format_wire(envelope_wire(envelope))}\n" for envelope in lost]
        return "".join(printed) or "no messages\n"

    def _deliver(self, node_id: NodeId, kind: str | None) -> str:
        printed: list[str] = []
        for envelope in self._take(node_id, kind):
            error = self.node(node_id).receive(envelope)
            printed.append(f"{format_wire(envelope_wire(envelope))}\n" + (f"{error}\n" if error else ""))
        return "".join(printed)

    def _take(self, node_id: NodeId, kind: str | None, *, with_local: bool = True) -> list[Envelope]:
        """Remove and return the messages in flight to a node, or only those of one kind."""
        taken = [
            envelope
            for envelope in self.in_flight
            if envelope.to == node_id
            and kind in (None, envelope_wire(envelope).kind)
            and (with_local or not isinstance(envelope, LocalResponse))
        ]
        self.in_flight = [envelope for envelope in self.in_flight if envelope not in taken]
        return taken

    def do_send_snapshot(self, directive: Directive) -> str:
        """Send the latest snapshot of a node, whether or not its Raft core wants to."""
        node, to = self.node(directive.integer(0)), directive.integer(1)
        known = node.raft.progress.get(to)
        session = known.session if known is not None else 0
        message = InstallSnapshot(node.node_id, to, node.raft.term, node.latest_snapshot, session)
        self.in_flight.append(message)
        return format_message(message)


def _config_change(directive: Directive) -> ConfigChange:
    version, transition = directive.get("v1"), directive.get("transition")
    return ConfigChange(
        parse_steps(directive.input),
        Transition[transition.one().upper()] if transition else Transition.AUTO,
        entry_kind=EntryKind.CONFIG if version and version.flag() else EntryKind.CONFIG_V2,
    )


INPUTS: Final[Mapping[str, Callable[[Raft, Directive], object]]] = {
    "campaign": lambda raft, _: raft.campaign(),
    "forget-leader": lambda raft, _: raft.forget_leader(),
    "propose": lambda raft, directive: raft.propose([directive.positionals()[1].encode()], context=1),
    "propose-conf-change": lambda raft, directive: raft.propose_config(_config_change(directive), context=1),
    "report-unreachable": lambda raft, directive: raft.peer_unreachable(directive.integer(1)),
    "set-randomized-election-timeout": lambda raft, directive: raft.set_randomized_election_timeout(
        directive.required("timeout").integers()[0]
    ),
    "transfer-leadership": lambda raft, directive: raft.transfer(directive.required("to").integers()[0]),
}
"""What the core of one node receives: the first argument names the node, or `from=`."""


def stub_config() -> RaftConfig:
    """The default of members in a transcript: no limits, every option off."""
    return RaftConfig(
        node_id=1,
        election_timeout=ELECTION_TICKS,
        heartbeat_interval=HEARTBEAT_TICKS,
        pre_vote=False,
        check_quorum=False,
        max_append_bytes=UNLIMITED,
        max_inflight_messages=UNLIMITED,
        max_inflight_bytes=0,
        max_uncommitted_bytes=0,
        max_committed_bytes_per_apply=0,
        step_down_on_removal=False,
        join_appends=False,
        persist_commit=True,
    )


def with_option(config: RaftConfig, argument: Argument) -> RaftConfig:
    """The configuration with one option of `add-nodes`."""
    match argument.key:
        case "inflight":
            return replace(config, max_inflight_messages=argument.integers()[0])
        case "prevote":
            return replace(config, pre_vote=argument.flag())
        case "checkquorum":
            return replace(config, check_quorum=argument.flag())
        case "max-committed-size-per-ready":
            return replace(config, max_committed_bytes_per_apply=argument.integers()[0])
        case "disable-conf-change-validation":
            return replace(config, disable_config_validation=argument.flag())
        case "read-only":
            return replace(config, lease_reads=READ_MODES[argument.one()])
        case "step-down-on-removal":
            return replace(config, step_down_on_removal=argument.flag())
        case "content":
            return config  # what the state machine holds is never shown
        case unknown:
            raise TranscriptError(f"add-nodes has no option {unknown}")


def starting_snapshot(index: int, voters: tuple[NodeId, ...], learners: tuple[NodeId, ...]) -> SnapshotMeta:
    """What the new members have applied: nothing, or everything up to `index`."""
    if not index and not voters and not learners:
        return SnapshotMeta()
    if index <= 1:
        raise DirectiveFailed("index must be specified as > 1 due to bootstrap")
    return SnapshotMeta(index, SNAPSHOT_TERM, ConfState(tuple(sorted(voters)), tuple(sorted(learners))))


def _node_ids(directive: Directive) -> tuple[NodeId, ...]:
    return tuple(int(key) for key in directive.positionals())


def _of_each(directive: Directive, title: str, process: Callable[[NodeId], str]) -> str:
    """Return what `process` prints for each node, under a title if there are several nodes."""
    node_ids = _node_ids(directive)
    if len(node_ids) == 1:
        return process(node_ids[0])
    return "".join(f"> {node_id} {title}\n{indented(process(node_id))}" for node_id in node_ids)


def _format_state(node: TranscriptNode) -> str:
    raft = node.raft
    voters = raft.conf_state.voters + raft.conf_state.voters_outgoing
    voting = "(Voter)" if node.node_id in voters else "(Non-Voter)"
    return f"{node.node_id}: {format_state(raft.role)} {voting} Term:{raft.term} Lead:{raft.leader}\n"


def _log_level(name: str) -> str:
    if name.lower() not in LOG_LEVELS:
        raise DirectiveFailed(f"log levels must be either of {' '.join(LOG_LEVELS)}")
    return name.lower()


def _refuse_if(error: str) -> str:
    if error:
        raise DirectiveFailed(error)
    return ""
