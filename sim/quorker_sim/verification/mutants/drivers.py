"""Defines mutants around Raft and the store: replicas, log time, clients, queries and the
wire."""

# pyright: reportPrivateUsage=false
from collections.abc import Callable, Iterable
from dataclasses import replace
from operator import attrgetter
from typing import Final

from quorker_core import session as client_session
from quorker_core.errors import NotApplied
from quorker_core.jobs.commands.batch import decode_group
from quorker_core.jobs.commands.catalogue import Command, EnqueueJobs, JobGrant, KeepAlive
from quorker_core.jobs.commands.outcome import OK, ApplyResult
from quorker_core.member import deliveries, entry_work
from quorker_core.member.effects import Refused
from quorker_core.member.entry_work import GroupPart
from quorker_core.member.log_time import LogClock
from quorker_core.member.member import Member
from quorker_core.member.reads import Freshness, Waits
from quorker_core.member.replica import Replica
from quorker_core.member.snapshot_plan import SnapshotPlan
from quorker_core.raft.effects import DropReason, RoleChanged
from quorker_core.raft.messages import Entry, Heartbeat, NodeId, VoteResponse
from quorker_core.running_jobs import RunningJobs
from quorker_core.session import ClientSession, Pending, SessionState
from quorker_core.wire import raft_codec
from quorker_core.wire.frames import HEADER_BYTES, FrameReader
from quorker_core.wire.raft_codec import RaftEncoder
from quorker_core.wire.requests import ProposeRefused
from quorker_sim.core_engine.members.member_node import MemberNode
from quorker_sim.core_engine.network.connection import SimConnection
from quorker_sim.core_engine.oracles.prompt_members import ANSWERS as AT_ONCE
from quorker_sim.core_engine.session_client import SessionClient
from quorker_sim.oracles.removed_safeguards import send_as_new, stamp_with_wall_time
from quorker_sim.sans_io.links import LinkConnection, Network
from quorker_sim.verification.mutants import cases
from quorker_sim.verification.mutants.mutant import (
    DIFFERENT,
    MODEL,
    Argument,
    Original,
    after,
    always,
    around,
    before,
    bug,
    instead,
    keeping,
)
from quorker_sim.verification.mutants.raft import OFFERED_BEHIND_A_SNAPSHOT
from quorker_sim.workloads.jobs_on_core.client import SimClient
from quorker_sim.world.kernel import Callback

OVERLAP: Final = ("no overlap [T3]",)
DISHONEST: Final = ("honest refusal [C3]",)

# ---------------------------------------------------------------------- the replica


def _has_applied_something(replica: Replica) -> bool:
    """Leave the first leader alone, which takes over nothing."""
    return (
        replica.store.applied_index > 0 or replica.raft.log.term_at(replica.store_index) == replica.raft.term
    )


def _refuse_appended(replica: Replica, _: RoleChanged) -> None:
    for group in [group for batch in replica._rounds.values() for group in batch]:
        replica._refuse(group, DropReason.LEADER_CHANGED)


def _reverse_sessions(replica: Replica, _: int, __: bytes) -> None:
    if replica.node_id % 2:
        for queue in replica.store.queues.values():
            queue.ready = dict(reversed(queue.ready.items()))


def _wake_at_once(wait: Callable[..., int | None], replica: Replica) -> int | None:
    deadline: int | None = wait(replica)
    due_lt, _ = replica.store.next_due()
    overdue = replica.is_leader and due_lt is not None and due_lt <= replica.clock.lt(replica.now_ms)
    return replica.now_ms if overdue and not replica._can_maintain() else deadline


def _acknowledge_renewals(_: MemberNode, connection: SimConnection, data: bytes) -> None:
    group = decode_group(data)
    for seq, wire in group.commands:
        if wire[0] == KeepAlive.OP:
            connection.to_client(connection.client.on_reply, group.session, seq, OK)


def _without_rest(
    take: Callable[..., GroupPart], store: Argument, group: bytes, room: int, **named: bool
) -> GroupPart:
    return take(store, group, room, **named)._replace(rest=b"")


def _maintain_each_second(upkeep: Original, replica: Replica) -> object:
    planned_ms = replica._maintenance_at_ms
    proposed = upkeep(replica)
    if replica._maintenance_at_ms != planned_ms:
        replica._maintenance_at_ms = replica.now_ms + 1_000
    return proposed


def _remember_group(member: Member[SimConnection], _: SimConnection, group: bytes) -> None:
    member.__dict__.setdefault("forwarded", []).append(group)


def _refuse_forwarded(member: Member[SimConnection], _: NodeId) -> None:
    own_id = member.replica.node_id
    retry_ms = member.replica.config.busy_retry_ms
    for group in member.__dict__.pop("forwarded", []):
        member._on_refused(Refused(group, own_id, DropReason.LEADER_CHANGED, retry_ms))


TOO_MUCH: Final = ("bounded memory",)
LATE: Final = ("leases end in time [T5]",)
AGREE: Final = "members agree on their state [C5]"
LOADED_WRONGLY: Final = (AGREE, *MODEL, *DIFFERENT)
WAITING_IS_LOST: Final = before(Replica, "snapshot_loaded", lambda replica, meta, _:
    meta == replica.loading and replica._postponed.clear())  # fmt: skip
NOTHING_WAITS: Final = instead(Replica, "waits_to_apply", property(lambda replica: bool(replica._postponed)))
OFFERED_LATER: Final = (
    "From taking a snapshot over until it is applied, Raft offers nothing, so nothing can wait while one is loading; the "
    "pair of both is `{}`."
)

REPLICA: Final = (
    bug("appended-commands-are-refused", "A leader that steps down refuses commands that may yet commit.",
        before(Replica, "_on_role", _refuse_appended),
        oracles=DISHONEST, budget=400, case=cases.busy,
        known="etcd clients that took a lost leader for a failure"),
    bug("hash-order-decides", "The next worker depends on the order of a hash table.",
        before(Replica, "_apply_batch", _reverse_sessions), oracles=(*DIFFERENT, *MODEL), case=cases.busy),
    bug("entries-behind-a-load-are-lost", "Entries that came while a snapshot was loading are lost.",
        WAITING_IS_LOST,
        case=cases.lagging, known="etcd 13514: entries that are skipped",
        equivalent=OFFERED_LATER.format("entries-offered-during-a-load-are-lost")),
    bug("entries-offered-during-a-load-are-lost", "The same, while Raft offers such entries too early.",
        OFFERED_BEHIND_A_SNAPSHOT,
        WAITING_IS_LOST,
        oracles=LOADED_WRONGLY, case=cases.lagging, known="etcd 13514: entries that are skipped"),
    bug("entries-do-not-wait-for-a-load", "Entries are applied to a store that is about to be replaced.",
        NOTHING_WAITS,
        case=cases.lagging, known="camunda 3573",
        equivalent=OFFERED_LATER.format("entries-offered-during-a-load-are-applied")),
    bug("entries-offered-during-a-load-are-applied", "The same, while Raft offers such entries too early.",
        OFFERED_BEHIND_A_SNAPSHOT,
        NOTHING_WAITS,
        oracles=("monotonic apply", *LOADED_WRONGLY), case=cases.lagging, known="camunda 3573"),
    bug("missed-news-are-not-repeated", "Notices that a client may have missed are not repeated.",
        instead(deliveries, "missed_by", always(ApplyResult())),
        instead(deliveries, "held_grants", always([])),
        oracles=("liveness",), budget=40, case=cases.busy),
    bug("lost-connections-are-called-refusals", "What was forwarded to a leader that is lost counts as refused.",
        before(Member, "submit", _remember_group),
        instead(Member, "peer_unreachable", _refuse_forwarded),
        oracles=DISHONEST, case=cases.cut_off_from_leaders),
    bug("stopping-leaders-keep-leading", "A leader that stops does not hand over: the others wait for an election.",
        instead(Member, "hand_over", always(False)),
        oracles=("stopped leader hands over [A1]",), case=cases.retiring),
    bug("full-leaders-keep-leading", "A leader with a full disk refuses new jobs, although another member has room.",
        instead(Member, "_offer_leadership", always(None)),
        oracles=("full leader hands over [D5]",), case=cases.retiring, known="etcd: NOSPACE stops the whole cluster"),
    bug("new-members-never-vote", "The leader does not promote a new member that has caught up.",
        instead(Member, "promote_if_due", always(False)),
        oracles=("liveness",), case=cases.joining),
    bug("leaders-wake-themselves", "A leader without room for due maintenance wakes itself without end.",
        around(Replica, "next_deadline", _wake_at_once),
        # The driver's minimum wait would hide this bug, so the next change removes that wait.
        instead(MemberNode, "deadline", lambda node: node.replica.next_deadline()),
        oracles=("event budget",), case=cases.busy, known="this replica, jobs profile, seed 1"),
    bug("maintenance-of-the-past", "A leader plans maintenance before it has applied what it took over.",
        instead(Replica, "has_applied_own_term", property(_has_applied_something)),
        case=cases.busy,
        equivalent="Whatever maintenance names is checked again when it is applied; the pair of both is "
        "`expiry-is-not-checked-again`."),
    bug("waiting-commands-are-dropped", "A leader that steps down drops waiting commands without refusal.",
        instead(Replica, "_refuse", always(None)),
        case=cases.busy,
        equivalent="A session repeats whatever is not answered; a refusal only makes it sooner."),
    bug("claims-are-of-another-index", "A leader claims the digest of another index for its own state.",
        around(Replica, "_group_of", lambda group_of, replica, claim: group_of(replica, claim._replace(at=claim.at - 1))),
        oracles=(AGREE,), budget=10, case=cases.busy),
    bug("renewals-are-acknowledged-too-soon", "A member acknowledges renewals before they are in the log.",
        after(MemberNode, "on_submit", _acknowledge_renewals),
        oracles=("leases last [T2]", "answers have a place [C1]"), case=cases.cut_off),
    bug("upkeep-comes-late", "A leader looks for what is due only once a second.",
        around(Replica, "_maintain", _maintain_each_second),
        oracles=LATE, budget=40, case=cases.cut_off,
        known="Hangfire: a watchdog that comes by every five minutes"),
    bug("upkeep-waits-for-silence", "Upkeep waits until the leader has no other commands to propose.",
        around(Replica, "_maintain", lambda maintain, replica: not replica._groups and maintain(replica)),
        oracles=LATE, case=cases.overloaded),
    bug("dropped-upkeep-is-waited-for", "A leader waits for ever for upkeep that its log did not take.",
        keeping(Replica, "_on_dropped", "_maintenance_context"),
        oracles=LATE, budget=150, case=cases.handing_over),
    bug("the-queue-has-no-end", "A leader accepts any number of commands.",
        instead(Replica, "_has_capacity", always(True)), oracles=TOO_MUCH, budget=40, case=cases.overloaded),
    bug("bytes-leave-the-queue-uncounted", "Refused commands stay counted, until there is no room any more.",
        keeping(Replica, "_propose", "_groups_bytes"), oracles=TOO_MUCH, budget=40, case=cases.overloaded),
    bug("entries-have-any-work", "A leader puts all waiting commands into one entry, however many jobs they make.",
        instead(entry_work, "work_of", always(0)), oracles=(AT_ONCE,), case=cases.small_entries),
    bug("split-groups-lose-their-rest", "A leader drops the commands of a group that did not fit into an entry.",
        around(entry_work, "take_commands", _without_rest), oracles=(AT_ONCE,), case=cases.small_entries),
    bug("logs-are-kept-for-the-slowest", "The log is kept for a lagging follower, however long it lags.",
        before(Replica, "snapshot_saved", lambda replica, _: replica.snapshots._saved.extendleft([0] * 5)),
        oracles=TOO_MUCH, budget=150, case=cases.lagging,
        known="Hangfire.Raft; etcd before its bound on catch-up entries"),
    bug("no-snapshot-is-made-for-a-follower", "A leader has trimmed its log, and waits for a snapshot to be due.",
        instead(SnapshotPlan, "is_due", always(False)), oracles=("liveness",), budget=60, case=cases.trimming),
)  # fmt: skip

# ---------------------------------------------------------------------- time


def _note_arrival(replica: Replica, _: object) -> None:
    vars(replica.store).setdefault("arrived_ms", replica.now_ms)


def _propose_as_of_arrival(propose: Original, replica: Replica, batch: object) -> object:
    now_ms = replica.now_ms
    replica.now_ms = min(now_ms, vars(replica.store).pop("arrived_ms", now_ms))
    context = propose(replica, batch)
    replica.now_ms = now_ms
    return context


def _skip_frozen_time(client: Argument) -> None:
    if client.paused:
        client.session._renewed_ms += client.now_ms - client.frozen_ms


TOO_FAST: Final = ("log time is slow enough [T1]",)
TOO_SLOW: Final = ("log time is fast enough [T5]",)
BACK: Final = ("time goes on [T1]",)

LOG_TIME: Final = (
    bug("log-time-is-wall-time", "Leases are measured with the leader's wall clock: a jump ends them all.",
        instead(LogClock, "stamp", stamp_with_wall_time),
        oracles=(*TOO_FAST, *TOO_SLOW), case=cases.busy, known="Hangfire.Raft, yugabyte 16"),
    bug("log-time-begins-anew", "A new leader begins to count at zero.",
        around(LogClock, "take_over", lambda take_over, clock, _, wt, now_ms: take_over(clock, 0, wt, now_ms)),
        oracles=BACK, case=cases.busy),
    bug("log-time-jumps-at-elections", "A new leader adds its guess of the time without a leader.",
        around(LogClock, "take_over", lambda take_over, clock, lt, wt, now_ms: take_over(clock, lt + 500, wt, now_ms)),
        oracles=TOO_FAST, case=cases.busy, known="atomix 35, copycat 70: sessions end while nobody leads"),
    bug("log-time-counts-since-the-start", "A new leader adds its time since its start, not since it leads.",
        around(LogClock, "take_over", lambda take_over, clock, lt, wt, _: take_over(clock, lt, wt, 0)),
        oracles=TOO_FAST, case=cases.busy),
    bug("log-time-goes-on-from-the-applied", "A new leader ignores the later times in its log.",
        instead(Replica, "_latest_stamp", lambda replica: (replica.store.lt, replica.store.wt)),
        oracles=BACK, case=cases.busy),
    bug("batches-carry-the-time-of-submission", "A batch carries the time of its oldest command.",
        before(Replica, "_queue", _note_arrival),
        around(Replica, "_propose_batch", _propose_as_of_arrival),
        oracles=(*BACK, *TOO_FAST, *TOO_SLOW), budget=40, case=cases.busy,
        known="Hangfire.Raft, whose commands carry their submitter's time"),
    bug("wall-time-goes-back", "Wall time in the log follows the leader's clock back.",
        instead(LogClock, "stamp", lambda clock, now_ms, wall_ms, _: (clock.lt(now_ms), wall_ms)),
        oracles=BACK, case=cases.busy_at_level_3),
    bug("leases-end-by-local-clocks", "Members apply by their own clocks: a lease ends on one only.",
        before(Replica, "_apply_batch", lambda replica, _, __:
            setattr(replica.store, "lt", max(replica.store.lt, replica.now_ms))),
        oracles=DIFFERENT, case=cases.busy, known="Hangfire.Raft, RabbitMQ before time was in its log"),
    bug("records-are-dated-by-local-clocks", "Records are dated by the clock of the applying member.",
        before(Replica, "_apply_batch", lambda replica, _, __:
            setattr(replica.store, "wt", max(replica.store.wt, replica.wall_ms))),
        oracles=DIFFERENT, case=cases.busy),
    bug("frozen-time-does-not-count", "A process that was frozen does not count the time in which it was.",
        before(SessionClient, "pause", lambda client: setattr(client, "frozen_ms", client.now_ms)),
        before(SessionClient, "resume", _skip_frozen_time),
        oracles=OVERLAP, budget=40, case=cases.cut_off, known="CLOCK_MONOTONIC does not count suspension"),
    bug("log-time-is-slow", "Log time passes half as fast as the leader's clock: leases last twice as long.",
        instead(LogClock, "lt", lambda clock, now_ms: clock.base_lt + max(0, now_ms - clock.since_ms) // 2),
        oracles=TOO_SLOW, case=cases.busy),
)  # fmt: skip

# ---------------------------------------------------------------------- clients


def _renew_on_reply(take: Original, session: ClientSession, seq: int, reply: object) -> None:
    unanswered = session.unanswered
    take(session, seq, reply)
    if session.unanswered < unanswered and session.state is SessionState.OPEN:
        session._renewed_ms = session.now_ms


def _date_last_copy(session: ClientSession, seq: int, _: object) -> None:
    pending = session._outstanding.get(seq)
    if pending is not None:
        pending.first_sent_ms = pending.last_sent_ms


def _start_again(worker: RunningJobs, grants: Iterable[JobGrant]) -> list[JobGrant]:
    started = list(grants)
    worker.running.update((grant.token, grant) for grant in started)
    return started


def _refuse_all_copies(refuse: Original, session: ClientSession, seqs: Iterable[int], *rest: object) -> None:
    seqs = list(seqs)
    for pending in [session._outstanding[seq] for seq in seqs if seq in session._outstanding]:
        pending.unsure = 1
    refuse(session, seqs, *rest)


def _repeat_unknown(session: ClientSession, reason: str) -> None:
    if session.state is not SessionState.LOST:
        session.state = SessionState.LOST
        session.lost_reason = reason
        session._send_again(list(session._outstanding))


def _refuse_without_delay(take: Original, client: SessionClient, refused: ProposeRefused) -> None:
    take(client, replace(refused, retry_after_ms=-1))
    client._flush()


def _encode_shortened(encode: Original, command: Command) -> object:
    if isinstance(command, EnqueueJobs):
        command = replace(command, jobs=tuple([job._replace(args=job.args[:-1]) for job in command.jobs]))
    return encode(command)


def _reuse_number(session: ClientSession, pending: Pending, _: Exception) -> None:
    if session.state is SessionState.OPEN and pending.seq == session._next_seq - 1:
        session._next_seq = pending.seq
        session._answered_below = min(session._answered_below, pending.seq)


def repeat_former_answer(take: Original, session: ClientSession, seq: int, reply: Argument) -> None:
    """Answer a request that returns a truth value with the answer to the last such request."""
    if seq in session._outstanding and isinstance(reply[1], bool):
        memory = vars(session)
        reply, memory["former_reply"] = memory.get("former_reply", reply), reply
    take(session, seq, reply)


ONCE: Final = ("applied once [C2]",)
WRONG_ANSWER: Final = ("answers have a place [C1]",)

CLIENT: Final = (
    bug("holders-do-not-stop", "A holder continues after its lease may have ended.",
        instead(client_session, "LEASE_SHARE", 3.0),
        oracles=OVERLAP, budget=40, case=cases.cut_off,
        known="Hangfire.Raft: lost locks are not reported to the holder"),
    bug("jobs-outlive-their-session", "Jobs keep running when the session is lost.",
        instead(RunningJobs, "give_up", always([])), oracles=OVERLAP, case=cases.cut_off),
    bug("old-grants-are-started", "A worker starts jobs that others hold by now.",
        instead(SimClient, "may_have_expired", property(always(False))),
        oracles=OVERLAP, case=cases.late_grants),
    bug("leases-count-from-the-answer", "A lease counts from the moment of the answer, not of the request.",
        around(ClientSession, "on_reply", _renew_on_reply),
        oracles=OVERLAP, case=cases.napping, known="etcd clients, Redlock"),
    bug("leases-count-from-the-last-repeat", "A lease counts from the last copy of a request.",
        before(ClientSession, "on_reply", _date_last_copy), oracles=OVERLAP, budget=450, case=cases.cut_off),
    bug("grants-are-started-twice", "A grant that arrives twice is started twice.",
        instead(RunningJobs, "on_granted", _start_again), oracles=("started once",), case=cases.busy),
    bug("late-grants-are-dropped", "A grant that comes after a newer one is taken for a repeated one.",
        around(RunningJobs, "on_granted", lambda begin, worker, grants:
            begin(worker, [grant for grant in grants if grant.token > max(worker._seen, default=0)])),
        oracles=("liveness",), budget=40, case=cases.stalling),
    bug("idle-sessions-close-with-their-locks", "An idle session is closed although it holds a lock.",
        around(ClientSession, "_on_renewed", lambda begin, session, _, error: begin(session, False, error)),
        oracles=OVERLAP, budget=40, case=cases.visiting),
    bug("unknown-outcomes-are-called-failures", "A request without an answer is reported as not applied.",
        instead(client_session, "_gave_up", lambda _: NotApplied("it was too slow, so it cannot have happened")),
        oracles=DISHONEST, budget=40, case=cases.busy),
    bug("one-refusal-speaks-for-all-copies", "One refusal counts for all copies of a request.",
        around(ClientSession, "on_refused", _refuse_all_copies),
        oracles=DISHONEST, budget=40, case=cases.repeating),
    bug("lost-sessions-deny-everything", "Unanswered requests of a lost session are reported as not applied.",
        instead(client_session, "Unknown", NotApplied),
        oracles=DISHONEST, budget=40, case=cases.cut_off, known="Hangfire.Raft during a loss of quorum"),
    bug("repeats-are-new-commands", "A request is repeated as a new one.",
        instead(ClientSession, "_send_again", send_as_new),
        oracles=(*ONCE, "answers have a place [C1]"), budget=40, case=cases.busy,
        known="Hangfire.Raft: a retry has a command id of its own"),
    bug("new-sessions-repeat-what-is-unknown", "A new session repeats unanswered requests of the last one.",
        instead(ClientSession, "on_lost", _repeat_unknown),
        oracles=ONCE, budget=40, case=cases.unanswered, known="Kafka producers before transactions"),
    bug("unseen-answers-are-acknowledged", "The client acknowledges answers that are still under way.",
        after(ClientSession, "_forget", lambda session, _:
            setattr(session, "_answered_below", max([session._answered_below, *session._outstanding]))),
        oracles=(*DISHONEST, *ONCE, "liveness"), budget=200, case=cases.busy),
    bug("refusals-are-not-waited-out", "A client that is refused asks again at once, and again.",
        around(SessionClient, "on_refused", _refuse_without_delay), oracles=("event budget",), case=cases.busy),
    bug("arguments-are-cut-short", "Arguments are sent without their last byte.",
        around(client_session, "encode", _encode_shortened),
        oracles=("no job from nowhere",), budget=10, case=cases.busy),
    bug("numbers-are-used-again", "The number of an abandoned command, and its answer, go to the next one.",
        after(ClientSession, "_settle", _reuse_number),
        oracles=(*WRONG_ANSWER, *DISHONEST),  # The first command counts as refused, but took effect.
        budget=100, case=cases.busy,
        known="HTTP clients that reuse a connection after a timeout; correlation ids that are used again"),
    bug("callers-get-former-answers", "A caller gets the answer to an earlier command of its session.",
        around(ClientSession, "on_reply", repeat_former_answer), oracles=WRONG_ANSWER, budget=20, case=cases.busy),
)  # fmt: skip

# ---------------------------------------------------------------------- answers to queries

TOO_NEW: Final = ("as new as it says [C4]",)

ANSWERS: Final = (
    bug("age-since-the-last-contact", "The age of an answer counts from the last contact with any leader.",
        instead(Waits, "age_ms", lambda waits, now_ms: max(0, now_ms - waits._replica.raft.last_leader_contact)),
        oracles=TOO_NEW, budget=60, case=cases.asking),
    bug("leaders-are-always-new", "A partitioned leader claims to have the newest state.",
        around(Waits, "age_ms", lambda age_ms, waits, now_ms: 0 if waits._replica.is_leader else age_ms(waits, now_ms)),
        oracles=TOO_NEW, budget=60, case=cases.asking),
    bug("age-since-any-question", "A confirmed read proves the age of the newest one that was asked for.",
        after(Freshness, "on_confirmed", lambda freshness, _, __, ___:
            setattr(freshness, "_proven_ms", freshness._last_requested_ms)),
        oracles=TOO_NEW, budget=60, case=cases.asking),
    bug("age-stands-still", "The age stands still while no read is confirmed.",
        around(Freshness, "age_ms", lambda age_ms, freshness, reached, now_ms:
            min(age_ms(freshness, reached, now_ms), freshness.refresh_ms)),
        oracles=TOO_NEW, budget=60, case=cases.asking),
    bug("age-of-what-is-not-applied", "A confirmed read counts before the state has come to its index.",
        around(Freshness, "age_ms", lambda age_ms, freshness, _, now_ms: age_ms(freshness, 1 << 62, now_ms)),
        oracles=TOO_NEW, budget=100, case=cases.asking),
    bug("sessions-may-go-back", "A member answers before it has what this session has seen elsewhere.",
        around(MemberNode, "on_query", lambda ask, node, line, query: ask(node, line, replace(query, min_index=0))),
        oracles=("reads never go back [C4]",), budget=60, case=cases.roaming),
    bug("linearizable-reads-are-local", "A member answers a linearizable read from its memory.",
        around(MemberNode, "on_query", lambda ask, node, line, query: ask(node, line, replace(query, linearizable=False))),
        oracles=("linearizable read [C4]",), budget=60, case=cases.asking),
)  # fmt: skip

# ---------------------------------------------------------------------- frames and connections


def _keep_reader(network: Network, pairs: Iterable[tuple[int, int]]) -> None:
    links = [network.link(*pair) for pair in pairs]
    before = [link.connection for link in links]
    for link, connection in zip(links, before, strict=True):
        link.held.clear()
        link.connection = LinkConnection(connection.codec) if connection is not None else None


def _reuse_entries(pack: Original, encoder: RaftEncoder, entries: tuple[Entry, ...]) -> object:
    return pack(encoder, encoder._entries if len(entries) == len(encoder._entries) else entries)


def _deliver_anyway(network: Network, call: Callback) -> None:
    call.payload = call.payload[2]
    network._deliver(call)


FIELDS: Final = raft_codec.__dict__["_PLAIN_FIELDS"]
WIRE: Final = ("wire",)

TRANSPORT: Final = (
    bug("frame-lengths-are-not-checked", "A damaged frame length makes the reader wait for gigabytes.",
        instead(FrameReader, "_check_length", always(None)), oracles=WIRE, budget=30, case=cases.breaking),
    bug("frame-checksums-are-not-checked", "Bytes that follow a broken message complete it.",
        instead(FrameReader, "_open", lambda _, frame: frame[HEADER_BYTES:]),
        oracles=WIRE, budget=30, case=cases.breaking),
    bug("partial-frames-outlive-their-connection", "A new connection inherits a partial frame.",
        instead(Network, "reset", _keep_reader), oracles=WIRE, budget=30, case=cases.breaking),
    bug("a-read-is-taken-for-a-frame", "Only the first frame of what arrives at once is read.",
        around(FrameReader, "feed", lambda feed, reader, data: feed(reader, data)[:1]),
        oracles=WIRE, budget=30, case=cases.breaking),
    bug("heartbeats-are-written-in-another-order", "Two fields of a heartbeat change places on the wire.",
        instead(FIELDS, Heartbeat, attrgetter("sender", "to", "term", "read_round", "commit_index", "session")),
        oracles=WIRE, budget=30, case=cases.breaking),
    bug("pre-votes-are-written-as-votes", "The answer to a pre-vote request is read as a vote.",
        around(FIELDS, VoteResponse, lambda fields, message: fields(replace(message, pre_vote=False))),
        oracles=WIRE, budget=30, case=cases.breaking),
    bug("encoded-entries-are-mistaken-for-others", "Encoded entries are reused for as many others.",
        around(RaftEncoder, "_pack_entries", _reuse_entries), oracles=WIRE, budget=30, case=cases.breaking),
    bug("kinds-of-entries-are-lost", "Every entry arrives as a plain one, even membership changes.",
        instead(raft_codec, "_entry", lambda term, index, _, data: Entry(term, index, data)),
        oracles=WIRE, budget=30, case=cases.breaking),
    bug("messages-outlive-their-connection", "Messages of a broken connection are delivered anyway.",
        instead(Network, "_arrive", _deliver_anyway),
        case=cases.breaking,
        equivalent="Raft relies on no connection: terms, replication sessions, rounds of reads and lives name what an answer "
        "belongs to, and without real bytes the network delivers such messages anyway."),
)  # fmt: skip
