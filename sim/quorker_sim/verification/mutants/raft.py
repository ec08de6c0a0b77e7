"""Defines mutants of Raft: elections, replication, commits, membership, snapshots, reads and
rejoins."""

from collections.abc import Callable
from dataclasses import replace
from typing import Final
from unittest.mock import patch

from quorker_core.raft import (
    core,
    election,
    log,
    membership,
    progress,
    quorum,
    reads,
    rejoin,
    replication,
    snapshots,
)
from quorker_core.raft.effects import InstallState, ReadReady
from quorker_core.raft.messages import (
    NOBODY,
    AppendEntries,
    AppendResponse,
    Entry,
    Heartbeat,
    HeartbeatResponse,
    InstallSnapshot,
    Message,
    RequestVote,
    SnapshotMeta,
    VoteResponse,
)
from quorker_core.raft.progress import REPLICATE, FollowerProgress
from quorker_core.raft.quorum import UNBOUNDED, JointVoters, VoteResult
from quorker_core.raft.roles import Candidate, Follower, Leader, PreCandidate
from quorker_core.raft.state import RaftState
from quorker_sim.core_engine.members import membership as simulated
from quorker_sim.core_engine.members.driver import SimMember
from quorker_sim.oracles import raft_checks
from quorker_sim.verification.mutants import cases, staged
from quorker_sim.verification.mutants.mutant import (
    Original,
    after,
    always,
    around,
    before,
    bug,
    instead,
    keeping,
)

# ---------------------------------------------------------------------- elections


def _count_copies(
    count: Callable[..., None], raft: RaftState, acting: Candidate | PreCandidate, voter: int, granted: bool
) -> None:
    """Plant a bug that counts a repeated vote as the vote of another voter, which has not
    answered."""
    if granted and voter in acting.votes:
        others = raft.configuration.voters.ids()
        voter = next((other for other in others if other not in acting.votes), voter)
    count(raft, acting, voter, granted)


def _half_elects(voters: JointVoters, votes: dict[int, bool]) -> VoteResult:
    halves = [half for half in (voters.incoming, voters.outgoing) if half]
    won = all(sum(votes.get(voter, False) for voter in half) >= max(len(half) // 2, 1) for half in halves)
    return VoteResult.WON if won else VoteResult.PENDING


ELECTED: Final = "elected by majorities"
TWO_LEADERS: Final = (ELECTED, "election safety", "leader completeness")
INCOMPLETE: Final = ("leader completeness", "state-machine safety")

ELECTIONS: Final = (
    bug("acknowledge-before-fsync", "Votes and acknowledgements leave before what they promise is on disk.",
        instead(RaftState, "hold", RaftState.send),
        oracles=("durable before sent",), budget=30, known="PySyncObj 84, TiKV 994, NATS 7564"),
    bug("acknowledge-before-fsync-unwatched", "The same, while no oracle compares messages with disks.",
        instead(RaftState, "hold", RaftState.send),
        instead(raft_checks, "PROMISES", {}),
        oracles=("commit on durable majority",), budget=30, known="PySyncObj 84"),
    bug("votes-are-asked-for-early", "A candidate asks for votes before its own is on disk.",
        around(SimMember, "raft_config", lambda config, member: replace(config(member), early_vote_requests=True)),
        oracles=("durable before sent",), budget=30),
    bug("stale-votes-count", "A candidate counts votes that it was given in earlier terms.",
        around(election, "on_lower_term", lambda ignore, raft, message:
            (election.on_vote_response if isinstance(message, VoteResponse) else ignore)(raft, message)),
        oracles=TWO_LEADERS, budget=30, case=cases.colliding,
        known="canonical/raft 196, Raft.Nondeterminism"),
    bug("a-vote-counts-twice", "An answer that arrives twice counts as two votes.",
        around(election, "_count_vote", _count_copies),
        oracles=TWO_LEADERS, budget=60, case=cases.colliding_five, known="coyote-samples 8"),
    bug("pre-votes-count", "A late answer to a pre-vote counts as a vote.",
        around(core.HANDLERS, VoteResponse, lambda count, raft, message: count(
            raft, replace(message, pre_vote=message.pre_vote and not isinstance(raft.acting_as, Candidate)))),
        oracles=TWO_LEADERS, budget=150, case=cases.colliding_politely, known="canonical/raft 196"),
    bug("a-pre-vote-frees-the-vote", "A pre-vote request makes the voter forget its vote.",
        after(core.HANDLERS, RequestVote, lambda raft, message: setattr(raft, "voted_for", NOBODY
            if message.pre_vote and not isinstance(raft.acting_as, Leader | Candidate) else raft.voted_for)),
        oracles=("one vote", "election safety", "durable before sent", "invariant"), budget=30,
        case=cases.colliding_politely, known="canonical/raft 196"),
    bug("several-votes-per-term", "A member that hears no leader votes again in the same term.",
        before(core.HANDLERS, RequestVote, lambda raft, _:
            setattr(raft, "voted_for", NOBODY if raft.leader == NOBODY else raft.voted_for)),
        oracles=("one vote", "election safety"), budget=30, known="Raft 5.2"),
    bug("vote-for-any-log", "Votes are given whatever the candidate's log lacks.",
        instead(log.RaftLog, "is_up_to_date", always(True)),
        oracles=INCOMPLETE, budget=60, known="Raft 5.4.1"),
    bug("vote-for-the-longest-log", "Logs are compared by length, and not by their last term first.",
        instead(log.RaftLog, "is_up_to_date", lambda log, last_index, _: last_index >= log.last_index),
        oracles=INCOMPLETE, budget=30, case=cases.diverging, known="Raft 5.4.1"),
    bug("vote-quorum-too-small", "Half of the voters elect a leader.",
        instead(election, "election_result", _half_elects), oracles=TWO_LEADERS, budget=30, known="Raft 5.2"),
    bug("answers-do-not-depose", "A leader does not step down when an answer carries a later term.",
        around(election, "admit_higher_term", lambda admit, raft, message:
            not isinstance(message, AppendResponse | HeartbeatResponse) and admit(raft, message)),
        oracles=("liveness", "event budget"), budget=150, known="Raft 5.1"),
    bug("leader-never-doubts-itself", "A leader that hears no member keeps leading members that hear it.",
        instead(election, "_check_quorum", always(True)),
        oracles=("succession [A1]", "liveness"), budget=10, case=cases.steady,
        known="Cloudflare, November 2020"),
    bug("deaf-members-disrupt", "Without pre-votes and leader stickiness, a deaf member unseats the leader.",
        instead(election, "start", lambda raft: election.campaign(raft, election.Campaign.ELECTION)),
        instead(election, "_has_live_leader", always(False)),
        oracles=("stable leader [A2]", "succession [A1]"), budget=10, case=cases.steady,
        known="Raft 9.6, etcd before pre-vote"),
    bug("timeouts-are-not-random", "Every election timeout of a member is the same: votes split for ever.",
        instead(RaftState, "randomize_election_timeout", lambda raft:
            setattr(raft, "randomized_election_timeout", raft.config.election_timeout)),
        oracles=("succession [A1]", "liveness"), budget=10, case=cases.steady, known="EastGuard 120"),
    bug("learners-may-lead", "Learners and members that were removed stand for election.",
        instead(election, "_may_stand", always(True)),
        oracles=("leader is a voter", "election safety"), budget=30, case=cases.churning,
        known="NuRaft 553, canonical/raft 234"),
    bug("learners-do-not-vote", "A learner refuses to vote, although the candidate knows it as a voter.",
        around(core.HANDLERS, RequestVote, lambda judge, raft, message: raft.is_voter and judge(raft, message)),
        oracles=("liveness",), budget=300, case=cases.churning, known="raft-rs 57"),
    bug("no-entry-at-the-start-of-a-term", "A new leader appends nothing: older entries are not committed.",
        instead(election, "_take_the_lead", lambda raft: replication.request_all(raft, raft.become_leader())),
        oracles=("liveness", "event budget"), budget=30, known="Raft 5.4.2 and 8"),
    bug("stalled-disks-lead", "A leader whose disk has stalled keeps leading.",
        instead(core.Raft, "disk_latency", always(None)),
        oracles=("stalled leader hands over [A1]",), budget=10, case=cases.steady,
        known="hashicorp/raft 503, consul 22064, tarantool 9399"),
    bug("stalled-once-is-stalled-for-ever", "A disk that stalled once counts as stalled for ever.",
        keeping(core.Raft, "persisted", "disk_stalled"), oracles=("liveness",), budget=150),
    bug("repeated-requests-are-ignored", "A repeated vote request in the same term gets no answer.",
        around(core.HANDLERS, RequestVote, lambda judge, raft, message:
            (message.pre_vote or raft.voted_for != message.sender) and judge(raft, message)),
        known="nebula 2419, PySyncObj",
        equivalent="A candidate asks each voter once per term: a second request is a copy made by the network, and if the "
        "first answer is lost, the next election is in a new term."),
    bug("the-last-answer-counts", "A candidate does not count its first answer from a voter, but its last.",
        before(election, "_count_vote", lambda raft, acting, voter, granted: acting.votes.pop(voter, None)),
        equivalent="A voter never changes its answer within a term, and answers of other terms do not count."),
)  # fmt: skip

# ---------------------------------------------------------------------- replication


def _commit_by_counting(raft: RaftState) -> bool:
    index = progress.committed(raft.configuration.voters, raft.progress)
    moved = index > raft.commit_index
    raft.commit_to(index)
    return moved


def _half_commits(voters: tuple[int, ...], acked: dict[int, int]) -> int:
    ranked = sorted((acked.get(voter, 0) for voter in voters), reverse=True)
    even = voters and len(voters) % 2 == 0
    return ranked[(len(ranked) - 1) // 2] if even else max(ranked, default=UNBOUNDED)


def _keep_conflicting_tail(take: Original, raft: RaftState, entries: tuple[Entry, ...]) -> object:
    behind = entries[-1].index + 1 if raft.log.missing(entries) else UNBOUNDED
    tail = raft.log.entries(behind, raft.log.last_index + 1)
    done = take(raft, entries)
    if done:
        raft.log.append(tail)
    return done


def _append_before_refusing(
    append: Original, raft: RaftState, leader: Leader, entries: tuple[Entry, ...]
) -> object:
    done = append(raft, leader, entries)
    if not done:
        raft.log.append(entries)
        replication.request_all(raft, leader)
    return done


def _count_former_sessions(ignore: Original, raft: RaftState, message: Message) -> None:
    known = raft.progress.get(message.sender)
    if isinstance(message, AppendResponse) and known is not None:
        replication.on_response(raft, replace(message, session=known.session))
    else:
        ignore(raft, message)


def _believe_rejection(known: FollowerProgress, rejected: int, hint: int) -> bool:
    known.next_index = max(min(rejected, hint + 1), 1)
    known.paused = False
    if known.state is REPLICATE:
        known.on_unreachable()
    return True


def _stay_paused(handle: Original, raft: RaftState, message: HeartbeatResponse) -> None:
    known = raft.progress.get(message.sender)
    paused = known is not None and known.paused
    handle(raft, message)
    if known is not None:
        known.paused = known.paused or paused


def _count_committed_bytes(apply: Original, raft: RaftState, index: int) -> None:
    leader = raft.acting_as
    counted = leader.uncommitted_bytes if isinstance(leader, Leader) else 0
    apply(raft, index)
    if isinstance(leader, Leader):
        leader.uncommitted_bytes = counted


def _take_for_present_flight(handle: Original, raft: RaftState, message: AppendResponse) -> None:
    known = raft.progress.get(message.sender)
    handle(raft, replace(message, flight=known.flight) if known else message)


NOT_DURABLE: Final = ("commit on durable majority",)
DIVERGED: Final = (
    "log matching", "state-machine safety", "leader completeness", "undamaged disks lose nothing", "fatal",
)  # fmt: skip
FLIGHTS_ARE_FORGOTTEN: Final = around(core.HANDLERS, AppendResponse, _take_for_present_flight)

REPLICATION: Final = (
    bug("commit-old-terms-by-counting", "A leader commits entries of earlier terms by counting their copies.",
        instead(replication, "maybe_commit", _commit_by_counting),
        oracles=("own-term commit",), budget=30,
        known="logcabin 44, PySyncObj 110 and 169, canonical/raft 336; Raft 5.4.2"),
    bug("commit-quorum-too-small", "Half of the voters, or fewer, commit.",
        instead(quorum, "committed_index", _half_commits), oracles=NOT_DURABLE, budget=30, known="Raft 5.3"),
    bug("learners-count", "Learners count towards the majority that commits.",
        instead(progress, "committed", lambda _, known:
            sorted(each.match_index for each in known.values())[(len(known) - 1) // 2]),
        oracles=NOT_DURABLE, budget=30, case=cases.churning, known="openraft 1802, dragonboat 106"),
    bug("leader-counts-itself-early", "A leader counts its own entries before they are on its own disk.",
        after(replication, "append", lambda raft, leader, entries:
            raft.node_id in raft.progress and raft.progress[raft.node_id].raise_match(raft.log.last_index)),
        oracles=("commit on durable majority", "invariant"), budget=30, known="etcd 14370"),
    bug("no-previous-entry-check", "A follower appends without comparing the entry before.",
        instead(log.RaftLog, "matches", lambda log, index, _: index <= log.last_index),
        oracles=("log matching", "state-machine safety"), budget=600, known="Raft 5.3"),
    bug("truncate-on-short-appends", "A short or late append cuts the log behind it.",
        before(replication, "_take", lambda raft, entries: entries
            and raft.commit_index < entries[0].index and entries[-1].index < raft.log.last_index
            and raft.truncate_log(entries[0].index)),
        oracles=("undamaged disks lose nothing", "commit on durable majority", "fatal"), budget=30,
        known="akka-raft 66, PySyncObj 0.3.17"),
    bug("the-tail-behind-a-conflict-is-kept", "Conflicting entries are replaced, and those behind them kept.",
        around(replication, "_take", _keep_conflicting_tail),
        oracles=DIVERGED, budget=150, known="mofa 1151"),
    bug("follower-commits-unverified", "A follower commits its log beyond where it was found to agree.",
        after(core.HANDLERS, AppendEntries, lambda raft, message:
            raft.commit_to(min(message.commit_index, raft.log.last_index))),
        oracles=("state-machine safety",), budget=600, known="copycat 265, scylladb 9965"),
    bug("heartbeats-name-more-than-is-matched", "Heartbeats name a commit index that the follower may lack.",
        around(RaftState, "send", lambda send, raft, message: send(
            raft, replace(message, commit_index=raft.commit_index) if isinstance(message, Heartbeat) else message)),
        oracles=("undamaged disks lose nothing", "state-machine safety", "fatal"), budget=30, known="atomix"),
    bug("acknowledges-its-whole-log", "A follower acknowledges all that is in its log, not what it was sent.",
        around(replication, "_answer", lambda answer, raft, message, index:
            answer(raft, message, max(index, raft.log.last_index))),
        equivalent="A leader sends from where the logs meet, or from behind that: it starts behind its own log, and neither a "
        "hint nor a new probe leads back further. There it has an entry that the follower lacks, as every term begins with "
        "one. So an accepted append cuts whatever the leader has not, the rest is a beginning of the leader's log, and its "
        "acknowledgement waits until that is durable. A member that lost a part to damage rejoins, and is not counted."),
    bug("refused-proposals-are-appended", "A leader appends a proposal, then refuses it for want of room.",
        around(replication, "append", _append_before_refusing), oracles=("honest refusal",), budget=300),
    bug("offers-begin-at-what-was-applied", "Entries that are being applied are offered again.",
        before(replication, "flush_applies", lambda raft: setattr(raft, "applying_index", raft.applied_index)),
        oracles=("apply in order",), budget=60, known="etcd-io/raft, applying beside applied"),
    bug("former-leaders-append", "Entries of a leader of an earlier term are still accepted.",
        around(election, "on_lower_term", lambda ignore, raft, message: (
            replication.on_append_entries if isinstance(message, AppendEntries) and not isinstance(raft.acting_as, Leader)
            else ignore)(raft, message)),
        oracles=("commit on durable majority", *DIVERGED), budget=150, case=cases.diverging,
        known="hashicorp/raft 695"),
    bug("acknowledgements-of-former-terms-count", "Acknowledgements of earlier terms and sessions count.",
        around(election, "on_lower_term", _count_former_sessions),
        oracles=("commit on durable majority",), budget=30, case=staged.reborn,
        known="PySyncObj; seventeen implementations in a survey of rejoining members"),
    bug("match-index-falls", "The match index of a follower falls when answers overtake each other.",
        after(FollowerProgress, "raise_match", lambda known, index: setattr(known, "match_index", index)),
        oracles=("invariant",), budget=30, known="PySyncObj 166, raftos 25, raft-java 53"),
    bug("late-rejections-are-believed", "A late rejection moves the next entry below the matched ones.",
        instead(FollowerProgress, "on_rejected", _believe_rejection),
        FLIGHTS_ARE_FORGOTTEN,  # Otherwise most late responses would be ignored.
        oracles=("invariant", "exception"), budget=150, known="etcd-io/raft 149, raft-rs 557"),
    bug("lost-appends-stop-the-flow", "A lost append is waited for without end: the window stays closed.",
        around(core.HANDLERS, HeartbeatResponse, _stay_paused),
        oracles=("liveness",), budget=30, known="etcd 14633, hashicorp/raft 612"),
    bug("uncommitted-bytes-leak", "Committed bytes count as uncommitted, until everything is refused.",
        around(membership, "on_applied", _count_committed_bytes),
        oracles=("invariant", "liveness"), budget=60, known="etcd-io/raft, size of the uncommitted tail"),
    bug("unreachable-followers-are-not-probed", "A failed send does not make the leader probe again.",
        instead(replication, "on_unreachable", always(None)),
        equivalent="A probe only finds the position sooner: the append after the lost one is rejected, or the window fills and "
        "the answer to the next heartbeat leads to one that is."),
    bug("answers-outlive-their-flight", "An answer counts for the present flight of appends, not its own.",
        FLIGHTS_ARE_FORGOTTEN, oracles=("event budget",), case=staged.shuffled),
)  # fmt: skip

# ---------------------------------------------------------------------- terms and commits


def _lose_term(become: Original, raft: RaftState, term: int, leader: int) -> None:
    lost = isinstance(raft.acting_as, Candidate) and term == raft.term
    become(raft, term, leader)
    if lost:
        raft.term -= 1


MARKS: Final = (
    bug("followers-commit-all-they-have", "A follower that hears of a commit commits its whole log.",
        around(RaftState, "commit_to", lambda commit, raft, index:
            commit(raft, raft.last_index if isinstance(raft.acting_as, Follower) else index)),
        oracles=("only leaders commit",), budget=60,
        known="Raft 5.3: the minimum of the leader's commit index and the last new entry"),
    bug("one-too-many-is-committed", "A member commits one entry more than it may.",
        around(RaftState, "commit_to", lambda commit, raft, index: commit(raft, index + 1)),
        oracles=("commit within log", "only leaders commit"), budget=60),
    bug("lost-elections-do-not-count", "A candidate that is not elected takes its term back.",
        around(RaftState, "become_follower", _lose_term), oracles=("monotonic term",), budget=60),
)  # fmt: skip

# ---------------------------------------------------------------------- membership


ONE_CHANGE: Final = "one change at a time"
SPLIT: Final = (ELECTED, "election safety", "leader completeness", "state-machine safety", "invariant")

MEMBERSHIP: Final = (
    bug("several-config-changes-at-once", "Several changes may be on their way at once.",
        instead(membership, "must_wait", always(False)),
        oracles=(ONE_CHANGE,), budget=30, case=cases.churning, known="Raft 4.1"),
    bug("removed-members-keep-their-address", "A removed member keeps its row in the table of addresses.",
        around(simulated, "rows_group", lambda write, rows:
            write({node: entry for node, entry in rows.items() if entry is not None})),
        oracles=("a member and its address are one",), budget=40, case=cases.churning_at_work),
    bug("new-leaders-assume-nothing-pending", "A new leader ignores a pending change of its predecessor.",
        after(RaftState, "become_leader", lambda raft: setattr(raft.acting_as, "pending_config_index", 0)),
        oracles=(ONE_CHANGE, *SPLIT), budget=60, case=cases.churning,
        known="Ongaro in 2015, copycat 23, braft 182, openraft 2051"),
    bug("campaigns-over-unapplied-changes", "A member campaigns in a configuration that it knows to be old.",
        instead(membership, "has_unapplied_change", always(False)),
        oracles=SPLIT, budget=30, case=staged.exchanging_late, known="etcd 7625, valkey 3926"),
    bug("new-voters-commit-alone", "In a joint configuration the new voters alone commit.",
        instead(progress, "joint_committed_index", lambda voters, acked: quorum.committed_index(voters.incoming, acked)),
        oracles=("commit on durable majority",), budget=60, case=cases.churning, known="Raft 4.3"),
    bug("new-voters-elect-alone", "In a joint configuration the new voters alone elect.",
        instead(election, "election_result", lambda voters, votes:
            quorum.election_result(JointVoters(voters.incoming), votes)),
        oracles=SPLIT, budget=60, case=staged.exchanging_unheard, known="Raft 4.3"),
    bug("rejected-candidates-learn-nothing", "A rejected candidate does not learn what is committed.",
        instead(election, "_learn_commit", always(None)),
        oracles=("liveness",), budget=30, case=cases.swapping),
    bug("snapshots-must-name-their-receiver", "A new member ignores snapshots that do not name it yet.",
        around(core.HANDLERS, InstallSnapshot, lambda install, raft, message: raft.node_id in {
            *message.snapshot.conf_state.voters, *message.snapshot.conf_state.learners,
            *message.snapshot.conf_state.voters_outgoing} and install(raft, message)),
        oracles=("liveness", "event budget"), budget=30, case=cases.churning),
    bug("snapshots-leave-the-configuration-alone", "An installed snapshot does not change the configuration.",
        around(RaftState, "use_members", lambda use, raft, members, index:
            use(raft, members, index) if raft.installing is None else None),
       
        oracles=("apply only committed", "commit on durable majority", "leader is a voter", "liveness", "event budget",
                 *SPLIT),
        budget=30, case=cases.churning, known="matrixone 23281, etcd 7856"),
    bug("committed-changes-are-forgotten", "A restarted member ignores older changes that its log proves.",
        instead(membership, "proven_commit", always(0)),
        oracles=SPLIT, budget=100, case=staged.exchanging_forgetful),
    bug("joint-configurations-stay", "A joint configuration that should end by itself does not.",
        instead(membership, "leave_joint_if_due", always(None)),
        oracles=("liveness",), budget=150, case=cases.churning, known="etcd 12359"),
)  # fmt: skip

# ---------------------------------------------------------------------- snapshots


def _keep_conflicts(restart: Original, raft_log: log.RaftLog, snapshot: SnapshotMeta) -> None:
    kept = raft_log.entries(snapshot.index + 1, raft_log.last_index + 1)
    restart(raft_log, snapshot)
    raft_log.append(kept)


def _install_over_any_log(install: Original, raft: RaftState, message: InstallSnapshot) -> None:
    with patch.object(log.RaftLog, "matches", always(False)):
        install(raft, message)


OFFERED_BEHIND_A_SNAPSHOT: Final = keeping(replication, "flush_applies", "installing", always(None))
"""This change makes Raft offer entries before the preceding snapshot is installed. It does harm
only together with a second bug."""

SNAPSHOTS: Final = (
    bug("conflicts-behind-a-snapshot-are-kept", "Entries that conflict with a snapshot are kept behind it.",
        around(log.RaftLog, "restart_after", _keep_conflicts),
       
        oracles=("log matching", "commit on durable majority", "leader completeness", "undamaged disks lose nothing",
                 "fatal"),
        budget=30, case=cases.installing, known="hashicorp/raft 697 and 704, openraft 559 and 753"),
    bug("late-snapshots-are-installed", "A late snapshot replaces a log that is already further.",
        before(core.HANDLERS, InstallSnapshot, lambda raft, message:
            setattr(raft, "commit_index", min(raft.commit_index, message.snapshot.index - 1))),
        oracles=("monotonic commit",), budget=60, known="camunda 6092"),
    bug("snapshots-cost-the-entries-behind-them", "A snapshot discards acknowledged entries behind it.",
        around(core.HANDLERS, InstallSnapshot, _install_over_any_log),
       
        oracles=("commit on durable majority", "leader completeness", "durability", "undamaged disks lose nothing",
                 "fatal"),
        budget=200, case=cases.installing, known="openraft 511"),
    bug("compaction-overtakes-the-snapshot", "The log is trimmed behind what the snapshot covers.",
        around(log.RaftLog, "compact", lambda trim, log, keep_from: trim(log, keep_from + 2)),
        oracles=("log has no gaps", "liveness", "invariant", "event budget", "fatal"), budget=30,
        known="redisraft 43, hashicorp/raft 85, camunda 3573"),
    bug("applied-before-the-snapshot", "Raft offers entries behind a snapshot before it is in the machine.",
        OFFERED_BEHIND_A_SNAPSHOT,
        case=cases.installing, known="camunda 3573",
        equivalent="Only what is durable is offered. An entry behind a snapshot is durable with the snapshot at the earliest, "
        "whose installation is then decided first, and machines take what is decided in its order. One that loads a snapshot "
        "meanwhile has a guard of its own; the pair of both is `entries-offered-during-a-load-are-applied`."),
    bug("any-snapshot-is-the-newest", "Any snapshot that becomes durable is taken for the newest.",
        instead(snapshots, "on_durable", lambda raft, snapshot:
            raft.effects.append(InstallState(raft.installing or snapshot))),
        oracles=("exception", "fatal", "monotonic apply"), budget=400, case=cases.installing,
        known="etcd 18055"),
)  # fmt: skip

# ---------------------------------------------------------------------- linearizable reads


STALE: Final = ("linearizable read",)

READS: Final = (
    bug("read-without-a-round", "A leader answers without asking whether it still leads.",
        instead(RaftState, "decides_alone", property(always(True))),
        oracles=STALE, budget=60, case=cases.reading, known="MicroRaft before 0.6, d-engine 381"),
    bug("read-before-own-term-commit", "A new leader answers before it knows its predecessor's commits.",
        instead(RaftState, "has_own_term_commit", property(always(True))),
        oracles=STALE, budget=60, case=cases.reading, known="etcd 7331"),
    bug("followers-answer-reads", "A follower answers by itself.",
        around(reads, "request", lambda ask, raft, context:
            ask(raft, context) if raft.leader in (NOBODY, raft.node_id)
            else raft.effects.append(ReadReady(context, raft.commit_index))),
        oracles=STALE, budget=150, known="Hangfire.Raft"),
    bug("old-answers-confirm-new-reads", "An answer confirms reads that were asked for after it was sent.",
        around(reads, "on_acknowledged", lambda confirm, raft, leader, peer, _:
            confirm(raft, leader, peer, leader.reads.newest)),
        oracles=STALE, budget=300, case=cases.reading, known="etcd 20418"),
    bug("reads-rest-on-clocks", "A leader trusts clocks that stop and drift to tell that no other leads yet.",
        around(SimMember, "raft_config", lambda config, member: replace(config(member), lease_reads=True, check_quorum=True)),
        oracles=STALE, budget=30, case=cases.reading, known="yugabyte 16, TiKV 964, hashicorp/raft 108"),
    bug("reads-are-numbered-anew", "A restarted member takes answers to its former life for its own.",
        around(SimMember, "raft_config", lambda config, member: replace(config(member), incarnation=0)),
        oracles=STALE, budget=60, case=cases.forwarded_reads),
)  # fmt: skip

# ---------------------------------------------------------------------- damaged disks


VOTES_WHILE_REJOINING: Final = keeping(core.HANDLERS, RequestVote, "rejoining", always(None))
TWICE: Final = ("one vote", "leader completeness", "election safety")

DAMAGE: Final = (
    bug("votes-while-it-rejoins", "A member that rejoins votes.",
        VOTES_WHILE_REJOINING,
        oracles=("no say",), budget=10, case=cases.damaged,
        known="seventeen implementations in a survey of rejoining members; Viewstamped Replication 4.3"),
    bug("votes-while-it-rejoins-unwatched", "The same, while no oracle checks members that rejoin.",
        VOTES_WHILE_REJOINING,
        instead(raft_checks, "has_a_say", always(False)), oracles=TWICE, budget=200, case=cases.damaged),
    bug("has-its-say-at-once", "A member votes again as soon as it has started, whatever it still lacks.",
        instead(rejoin, "_is_complete", always(True)),
        oracles=(*TWICE, "durability"), budget=200, case=cases.damaged),
    bug("marks-no-answer", "A member that rejoins does not mark its answers, so that they are counted.",
        instead(RaftState, "rejoin_name", 0), oracles=("no say",), budget=10, case=cases.damaged),
)  # fmt: skip
