"""Describes what the page draws of a cluster at one instant, as JSON data."""

from collections.abc import Callable
from functools import lru_cache
from itertools import combinations, takewhile
from typing import Any, Final, TypeAlias

from quorker_core.jobs.commands import catalogue as c
from quorker_core.raft.messages import NORMAL, AppendResponse, Entry, VoteResponse
from quorker_sim.cluster.stories.holders import commands_in
from quorker_sim.cluster.stories.narration.jobs import ShownJob
from quorker_sim.cluster.stories.narration.sentences import Narration
from quorker_sim.core_engine.members.driver import SimMember, leader_of
from quorker_sim.core_engine.phases import AnyPhases
from quorker_sim.experiments.playground.controls import SENTENCES
from quorker_sim.experiments.views import DOWN, NodeView, view_of
from quorker_sim.oracles.raft_checks import has_quorum
from quorker_sim.stories.events import StoryEvent
from quorker_sim.stories.names import Names
from quorker_sim.stories.words import shortened
from quorker_sim.workloads.jobs_on_core.node import ReplicaNode
from quorker_sim.world.clock import EPOCH_MS
from quorker_sim.world.process_ids import ProcessId
from quorker_sim.world.text import Tag, without
from quorker_sim.world.units import MS

Data: TypeAlias = dict[str, Any]
Can: TypeAlias = Callable[..., bool]

COLUMNS: Final = 16  # how many log entries are shown
ROWS: Final = 40  # how many jobs, events and messages are shown
MESSAGES: Final = {
    "Heartbeat": "heartbeat",
    "HeartbeatResponse": "heartbeat reply",
    "AppendEntries": "entries",
    "AppendEntries (empty)": "heartbeat",
    "AppendResponse": "entries reply",
    "InstallSnapshot": "entries",
    "RequestVote": "vote",
    "VoteResponse": "vote reply",
}


@lru_cache(maxsize=256)  # Successive redraws of the page mostly show the same entries.
def _commands_in(entry: Entry) -> list[c.Command]:
    return [command for _, _, command in commands_in(entry)]


def picture_of(cluster: AnyPhases, narration: Narration, can: Can) -> Data:
    now_ns = cluster.world.kernel.now
    network = cluster.world.network
    views = [view_of(member) for member in cluster.nodes.values()]
    first = max(2, max(view.last_index for view in views) - COLUMNS + 1)
    flights = list(narration.in_flight.values())[-ROWS:]
    committed = _committed_from(first, narration)
    rows = _shown_jobs(narration.board.rows)
    return {
        "headline": _headline(cluster, views),
        "members": [
            _member(cluster.nodes[view.id], view, now_ns)
            | {
                "log": [_cell(view, index, narration, committed) for index in range(first, first + COLUMNS)],
                "runs": _running(cluster.nodes[view.id], narration),
                "can": [verb for verb in SENTENCES if can(verb, view.id)],
            }
            for view in views
        ],
        "first_index": first,
        "links": [
            {
                "ends": ends,
                "is_up": network.is_up(*ends),
                "can": [verb for verb in ("cut", "heal") if can(verb, *ends)],
            }
            for ends in combinations(cluster.nodes, 2)
        ],
        "messages": [
            _message(event, now_ns, network.knobs.median_ns, narration.board.names) for event in flights
        ],
        "jobs": [_job(row, cluster, narration, views) for row in rows],
        "jobs_left_out": len(narration.board.rows) - len(rows),
        "events": [
            {"at_ns": sentence.at_ns, "text": narration.written(sentence.text), "tone": sentence.tone}
            for sentence in narration.sentences[-ROWS:]
        ],
    }


def _committed_from(first: int, narration: Narration) -> set[tuple[int, int]]:
    """Return the index and the term of each entry from `first` on that a leader has committed."""
    newest_first = (each.entry for each in reversed(narration.facts.committed))
    return {(each.index, each.term) for each in takewhile(lambda each: each.index >= first, newest_first)}


def _shown_jobs(rows: list[ShownJob]) -> list[ShownJob]:
    """Return the newest jobs, and every older job that is running."""
    return [row for row in rows[:-ROWS] if row.session] + rows[-ROWS:]


def _headline(cluster: AnyPhases, views: list[NodeView]) -> str:
    """Say whether a leader can commit, which needs a majority that it can reach."""
    leader = leader_of(cluster.nodes)
    network = cluster.world.network
    if leader is None or leader.raft is None:
        return "There is no leader, so nothing can be committed."
    able = {view.id for view in views if view.role != DOWN and not view.is_paused}
    able = {each for each in able if not cluster.nodes[each].disk.stalled and network.is_up(leader.id, each)}
    if leader.paused:
        return f"The leader, member {leader.id}, is frozen."
    if not has_quorum(leader.raft.conf_state, able.__contains__):
        return f"Member {leader.id} still leads, but has no working majority."
    return f"Member {leader.id} leads term {leader.raft.term}."


def _member(member: SimMember, view: NodeView, now_ns: int) -> Data:
    """Describe a member. `timer` is the share of its election timeout that is left."""
    raft = member.raft
    timer = 0.0
    if raft is not None and raft.leader != member.id and (deadline := raft.next_deadline()) is not None:
        now_ms = member.now_ms if member.paused else member.clock.monotonic_ms(now_ns)
        timer = min(1.0, max(0.0, (deadline - now_ms) / raft.randomized_election_timeout))
    return {
        "id": member.id,
        "role": "frozen" if view.is_paused else view.role,
        "term": view.term,
        "last_index": view.last_index,
        "state": _state(member, view),
        "timer": timer,
        "is_stalled": member.disk.stalled,
        "clock_error_ms": member.clock.wall_ms(now_ns) - EPOCH_MS - now_ns // MS,
    }


def _state(member: SimMember, view: NodeView) -> str:
    """Return Raft's variables of a member in words."""
    vote = f"Voted for member {view.voted_for}" if view.voted_for else "Has not voted"
    state = f"{vote} in term {view.term}. Knows of commits up to index {view.commit_index}."
    if member.raft is None or member.raft.leader != member.id or not member.raft.peers:
        return state
    matches = (f"member {peer} up to {member.raft.progress[peer].match_index}" for peer in member.raft.peers)
    return f"{state} Has replicated to {', '.join(matches)}."


def _running(member: SimMember, narration: Narration) -> list[str]:
    """Return the jobs that the member's worker believes it holds."""
    board = narration.board
    clients: list[Any] = member.colocated if isinstance(member, ReplicaNode) else []
    grants = [grant for client in clients for grant in client.in_hand]
    return [f"job {board.names.job(grant.job_id)}, token {board.token(grant.token)}" for grant in grants]


def _cell(view: NodeView, index: int, narration: Narration, committed: set[tuple[int, int]]) -> Data | None:
    """Describe the entry at one index of a member's log, if the log reaches that far. A member
    learns of a commit later than the leader, and forgets it in a crash."""
    if index > view.last_index:
        return None
    if not view.log or index < view.log[0].index:
        return {"term": "", "is_committed": True, "is_known": True, "mark": "", "text": "is in a snapshot"}
    entry = view.log[index - view.log[0].index]
    mark, text = _contents(entry, narration)
    is_known = index <= view.commit_index
    is_committed = is_known or (index, entry.term) in committed
    return {
        "term": entry.term,
        "is_committed": is_committed,
        "is_known": is_known,
        "mark": mark,
        "text": text,
    }


def _contents(entry: Entry, narration: Narration) -> tuple[str, str]:
    """Return a short label and a description of a log entry. Only an entry about a job gets a
    label."""
    if entry.kind is not NORMAL:
        return "", "changes the members or the level"
    if not entry.data:
        return "", "begins a term"
    board = narration.board
    commands = _commands_in(entry) if narration.has_jobs else []
    asked = [job.args for each in commands if isinstance(each, c.EnqueueJobs) for job in each.jobs]
    made = [row.name for row in map(board.ordered.get, asked) if row]
    ids = [each.job_id for each in commands if isinstance(each, c.CompleteJob)]
    done = [board.by_id[job_id].name for job_id in ids if job_id in board.by_id]
    if made:
        return made[0] + ("+" if len(made) > 1 else ""), f"enqueues job {shortened(made)}"
    if done:
        return f"{done[0]}✓", f"reports the result of job {shortened(done)}"
    names = ", ".join(dict.fromkeys(type(command).__name__ for command in commands))
    return "", f"has the commands {names}" if names else "has a command"


def ends_of(message: StoryEvent) -> tuple[int, int]:
    """Return the members that send and receive a message."""
    return message.process.number, ProcessId(message.text_in("to")).number


def _message(event: StoryEvent, now_ns: int, latency_ns: int, names: Names) -> Data:
    """Describe a message in flight. A message that takes longer than `latency_ns` is drawn at the
    end of its path until it arrives."""
    sender, receiver = ends_of(event)
    return {
        "number": event.number,
        "from": sender,
        "to": receiver,
        "kind": MESSAGES.get(str(event.details["message"]), "command"),
        "is_refusal": _is_refusal(event.body),
        "is_lost": "lost" in event.details,
        "progress": min(1.0, (now_ns - event.at_ns) / max(1, latency_ns)),
        "text": names.renamed(without(event.words, Tag.SENDER)),
    }


def _is_refusal(message: object) -> bool:
    if isinstance(message, VoteResponse):
        return not message.granted
    return isinstance(message, AppendResponse) and message.rejected


def _job(row: ShownJob, cluster: AnyPhases, narration: Narration, views: list[NodeView]) -> Data:
    """Describe a job. It is lost if the newest leader lacks the entry that created it."""
    leader: ReplicaNode | None = leader_of(cluster.nodes)
    store = narration.ledger.store
    job: Data = {name: getattr(row, name) for name in ("name", "state", "deliveries", "worker", "token")}
    if leader is not None and row.entry is not None and _lacks(views[leader.id - 1], row.entry, views):
        return job | {"state": "Lost"}
    if session := store.sessions.get(row.session):
        log_time = max(store.lt, _log_time(leader))
        job |= {"lease_ms": max(0, session.expires_lt - log_time), "lease_max_ms": session.ttl_ms}
        job["is_lease_paused"] = leader is None
    return job


def _lacks(leader: NodeView, entry: Entry, views: list[NodeView]) -> bool:
    is_newest = leader.term == max(view.term for view in views)
    is_compacted = entry.index <= leader.disk.snapshot.index
    return is_newest and not is_compacted and entry not in leader.log


def _log_time(leader: ReplicaNode | None) -> int:
    """Return the time by which leases run out. It stands still without a leader."""
    if leader is None:
        return 0
    return leader.replica.clock.lt(leader.clock.monotonic_ms(leader.world.kernel.now))
