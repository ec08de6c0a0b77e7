"""Bugs that the simulator found in the core, each as the smallest case that shows it.

`regressions` has the others as scenarios: `quorker sim run tests/sim/regressions/NAME.toml`.
"""

import inspect
import textwrap
from contextlib import nullcontext
from dataclasses import replace
from pathlib import Path
from unittest.mock import patch

import pytest

from quorker_core.disk import recovery, set_aside
from quorker_core.jobs.commands.catalogue import OpenSession
from quorker_core.jobs.kernel.sessions import end_session
from quorker_core.jobs.levels import NEWEST
from quorker_core.jobs.queries import search
from quorker_core.member import deliveries
from quorker_core.member.member import Member
from quorker_core.member.replica import Replica
from quorker_core.raft import election
from quorker_core.raft.messages import NOBODY
from quorker_core.session import ClientSession
from quorker_core.wire.roster import Roster
from quorker_sim.cases.case import Case
from quorker_sim.cases.devices import DiskKnobs
from quorker_sim.cases.faults import Fault, FaultKind, Target
from quorker_sim.cluster.cases.operations import MemberOp, OpKind, ProposeOp
from quorker_sim.cluster.cases.subjects import BareRaft
from quorker_sim.cluster.cases.variants import at_level
from quorker_sim.core_engine.members.driver import SimMember
from quorker_sim.core_engine.members.member_node import MemberNode
from quorker_sim.core_engine.steady import Steadiness
from quorker_sim.core_engine.with_clients import ClientCluster
from quorker_sim.disks.file_disk import FileDisk
from quorker_sim.oracles.applied_entries import JobOracles
from quorker_sim.oracles.lease_times import LateEnds
from quorker_sim.oracles.model import limits, storage_api, tenants
from quorker_sim.oracles.owed_jobs import OwedJobs
from quorker_sim.oracles.raft_checks import Oracles
from quorker_sim.runner.any_case import run_case
from quorker_sim.scenario_files.scenario import judge, load
from quorker_sim.stack_engine.stack import Stack
from quorker_sim.verification.mutants.cases import forwarded_reads
from quorker_sim.verification.mutants.catalogue import MUTANTS
from quorker_sim.verification.mutants.hunt import lost_mutant
from quorker_sim.verification.mutants.mutant import (
    COMMAND_HANDLERS,
    always,
    around,
    before,
    bug,
    instead,
    planted,
)
from quorker_sim.workloads.an_app import effects
from quorker_sim.workloads.an_app.api_user import ApiUser
from quorker_sim.workloads.an_app.timeline import JobTimeline
from quorker_sim.workloads.profiles import JOBS, LONG_JOBS, expand_plain
from quorker_sim.world.randomness import MILLION
from quorker_sim.world.units import MS
from quorker_sim.world.violation import plain_name

FOLDER = Path(__file__).parent / "regressions"
FILES = sorted(FOLDER.glob("*.toml"))
made = JobOracles.on_made


def debounce_with_the_last_deadline(debounce, state, job, spec):
    with patch.object(state, "start_options_of", always(spec.start)):
        debounce(state, job, spec)


def confuse_a_fetch_with_a_later_turn(take, state, queue):
    choices, is_turn = [*state.taken_in_turn], limits.are_turns_taken(state, queue)
    entry = take(state, queue)
    if not is_turn:
        state.taken_in_turn = choices
    return entry


def refuse_a_job_that_was_late(lend, state, job, queue):
    return 0 if job.id in state.too_late else lend(state, job, queue)


def wait_only_in_the_first_fetch(storage, *_):
    fetches = iter((storage.fetch_next_job, storage.try_fetch_next_job))
    storage.fetch_next_job = lambda queues: next(fetches)(queues)


def end_older_sessions_at_once(open_session, kernel, command):
    reply = open_session(kernel, command)
    for older in [each for each in kernel.sessions.by_name.get(command.name, ()) if each < reply[1]]:
        end_session(kernel, kernel.sessions[older], "replaced by a newer session", lost=True)
    return reply


def edited(owner, name, old, new):
    """Return a change of one expression inside a function."""
    function, names = getattr(owner, name), {}
    source = textwrap.dedent(inspect.getsource(function))
    assert source.count(old) == 1, f"{name} has changed: update its mistake"
    code = f"from __future__ import annotations\n{source.replace(old, new)}"
    exec(code, function.__globals__, names)  # noqa: S102  # the code is our own
    return instead(owner, name, names[name])


FORWARD_TO_A_SILENT_LEADER = instead(
    Replica, "_has_leader_contact", lambda replica: replica.raft.leader not in (NOBODY, replica.node_id)
)
MISTAKES = {
    "debounced-deadline-at-level-5": [around(tenants, "debounce", debounce_with_the_last_deadline)],
    "fetch-before-a-turn": [around(storage_api, "take_entry", confuse_a_fetch_with_a_later_turn)],
    "job-gets-old-between-pages": [instead(effects, "_gets_old_enough", always(False))],
    "key-from-before-level-9": [edited(JobTimeline, "on_acknowledged", "job_id in self._unscoped", "False")],
    "key-with-two-holders": [edited(ApiUser, "_judge", " or may_be_ambiguous", "")],
    "late-job-queued-again": [around(storage_api, "_lend", refuse_a_job_that_was_late)],
    "paused-worker-fetches-nothing": [
        before("quorker_sim.workloads.an_app.storage_answers", "_job", wait_only_in_the_first_fetch)
    ],
    "calm-waits-for-a-wrong-clock": [instead(Oracles, "uncommitted", always([]))],
    "cancel-while-the-worker-reconnects": [instead(deliveries, "missed_cancellations", always([]))],
    "child-of-one-that-waits-for-good": [
        around(OwedJobs, "_waits_for_good", lambda look, owed, job: not owed._path and look(owed, job))
    ],
    "new-leader-stamps-a-corrected-time": [
        instead(MemberNode, "observe_core", lambda node, now_ms: node.replica.observe_time(now_ms))
    ],
    "removed-member-unseats-leaders": [
        instead(ClientCluster, "_stop_removed", always(None)),
        # The renewals that a member without a leader asks for would speed up this recovery.
        *MUTANTS["real-worker-stays-with-a-leaderless-member"].changes,
    ],
    "voter-that-never-heard-of-its-leader": [instead(election, "_would_request_vote", always(True))],
    "grant-that-a-snapshot-skipped": MUTANTS["missed-news-are-not-repeated"].changes,
    "grant-only-in-a-snapshot": [
        instead(Member, "on_state_replaced", lambda member: member.waits.on_state_replaced())
    ],
    "grant-to-a-replaced-connection": MUTANTS["real-late-message-costs-a-grant"].changes,
    "member-that-waits-for-its-batch": [instead(OwedJobs, "_waits_for_good", OwedJobs._waits_for_another)],
    "search-misses-a-job-without-a-state": [
        around(
            search,
            "_leading",
            lambda choose, tables, wanted, by: choose(tables, wanted, by or search.CHANGED),
        ),
        # The history made its own choice then.
        instead(search, "sort_order", lambda _, wanted: search.CREATED if wanted.task else search.CHANGED),
    ],
    "lender-outlives-a-pause": [
        instead("quorker.client.lending._Wait", "watching_lease", always(nullcontext()))
    ],
    "lender-loses-its-lease-before-a-jump": [
        instead("quorker_sim.stack_engine.loop", "_has_pending_callbacks", always(False))
    ],
    "lender-outlives-its-worker": [
        instead("quorker.worker.prefetch_backlog.GrantedJob", "lose_lease", always(None))
    ],
    "disk-lost-before-the-first-election": [instead(Roster, "met", ())],
    "slow-disk-is-not-stuck": [instead("quorker_sim.disks.record_disk", "WRITE_MAX_NS", 3_600_000 * MS)],
    "leader-dies-between-sending-and-writing": [
        instead(JobOracles, "on_made", always(None)),
        before(SimMember, "_persist", lambda node, record: made(node.jobs, record, node.world.kernel.now)),
    ],
    "fault-of-a-member-that-has-not-started": [edited(Stack, "kill", "name in self.processes", "True")],
    "late-opening": [
        edited(ClientSession, "on_opened", "self.config.replaces", "False"),
        around(COMMAND_HANDLERS, OpenSession.OP, end_older_sessions_at_once),
    ],
    "late-votes-elect-for-an-older-term": [
        edited(Oracles, "scan", "self.highest_term", "[*self.leading][-1]")
    ],
    "learner-hears-a-removed-member": [instead(election, "_would_request_vote", always(True))],
    "lost-sector-hides-a-term": [
        edited(set_aside, "_is_end_of_log", "not any(data[end - wal.ALIGNMENT : end])", "False")
    ],
    "recovery-cut-short-twice": [edited(FileDisk, "open", "self._found_damaged is None", "True")],
    "removed-member-forwards-1": [FORWARD_TO_A_SILENT_LEADER],
    "removed-member-forwards-2": [FORWARD_TO_A_SILENT_LEADER],
    "request-to-hand-over-arrives-late": [edited(Steadiness, "watch", "self._late_ns", "0")],
    "seal-that-went-stale": [
        edited(module, "judge_end", "bad < slot.sealed_end", "False") for module in (recovery, set_aside)
    ],
    "session-learned-of-late": [edited(LateEnds, "on_applied", "now_ns - made[1] >= half_ns", "False")],
    "unknown-here-is-not-ended": MUTANTS["what-is-unknown-here-has-ended"].changes,
}
"""Puts the bug of each file back, which proves that the file still finds it. A file with
`expect.mutant` needs no entry."""
RAISING = (
    "disk-lost-before-the-first-election",
    "fault-of-a-member-that-has-not-started",
    "member-that-waits-for-its-batch",
)
"""These bugs raise an exception. For the others, an exception points to an outdated mistake."""
REWRITTEN = "The stand-in's own code for returning clients, which had the bug, has been replaced by the core's `Member`."
DRIFTED = (
    "The file no longer reaches the situation of its bug, and neither do the other seeds that were tried."
)
WITHOUT_PROOF = {
    "candidates-that-never-hear-of-each-other": DRIFTED,
    "change-for-a-removed-leader": DRIFTED,
    "dead-member-answers-1": REWRITTEN,
    "dead-member-answers-2": REWRITTEN,
    "rewind-after-a-child-expired": DRIFTED,
}
"""Says why a file cannot show its bug. Such a file tests only the situations of its `sometimes`."""


def test_first_new_member_can_join_through_a_snapshot_that_does_not_name_it() -> None:
    """A snapshot may be older than the receiver's membership.

    The new node ignored a snapshot that did not name it, and got the same one forever.
    """
    case = Case(
        BareRaft(voters=1, spares=1, ops=(MemberOp(200 * MS, OpKind.ADD_VOTER, 2),)),
        seed=1,
        chaos_ns=400 * MS,
    )
    assert run_case(case).violation is None


@pytest.mark.slow
def test_connection_to_a_crashed_member_does_not_outlive_its_restart() -> None:
    """A connection ends with either process.

    A client dialed a crashed member and kept the connection after its restart. The member did not
    know the client, so grants never arrived and the lease lasted forever.
    """
    assert run_case(at_level(expand_plain(8102006, LONG_JOBS), 3)).violation is None


@pytest.mark.slow
def test_client_whose_commands_are_refused_does_not_count_as_disconnected() -> None:
    """The client came back through another member, so it rightly got a job."""
    assert run_case(at_level(expand_plain(600002718, JOBS), NEWEST)).violation is None


@pytest.mark.slow
def test_run_does_not_wait_for_a_job_scheduled_by_a_client_with_a_fast_clock() -> None:
    """Jobs requested before the recovery may arrive during it.

    A client with a fast clock scheduled a job that arrived after all clocks were corrected. The run
    waited for a time that never came.
    """
    assert run_case(at_level(expand_plain(37, replace(LONG_JOBS, files_ppm=MILLION)), 3)).violation is None


def test_members_campaign_again_after_their_disks_recover() -> None:
    """The end of a stall is reported, too.

    A stalled disk counted as stalled until its next write, which only a leader would have caused.
    """
    stalls = tuple(Fault(190 * MS, FaultKind.DISK_STALL, 300 * MS, Target.ANY, node) for node in (1, 2, 3))
    case = Case(BareRaft(ops=(ProposeOp(195 * MS, 0),)), seed=15, chaos_ns=700 * MS, plan=stalls)
    assert run_case(case).violation is None


@pytest.mark.slow
def test_read_response_from_before_a_restart_confirms_no_read() -> None:
    """Reads have new numbers in each incarnation.

    A follower numbered forwarded reads from 1 after each restart, so a late answer served a stale
    read.
    """
    for seed in range(20):
        assert run_case(forwarded_reads(seed)).violation is None, seed


def test_two_snapshots_may_wait_for_a_slow_state_machine() -> None:
    """Each completion says which snapshot it is for.

    A second snapshot became durable before the first was installed, and the load of the first was
    taken for the second.
    """
    proposals = tuple(ProposeOp(at * MS, 0) for at in range(150, 190, 10))
    snapshots = tuple(Fault(at * MS // 4, FaultKind.SNAPSHOT, MS, Target.LEADER) for at in range(800, 840))
    slow = Fault(0, FaultKind.SLOW_APPLIER, 900 * MS, Target.ANY, 4, amount=30 * MS)
    for seed in range(5, 10):
        ops = (*proposals, MemberOp(200 * MS, OpKind.ADD_LEARNER, 4))
        case = Case(BareRaft(spares=1, ops=ops), seed=seed, chaos_ns=400 * MS, plan=(slow, *snapshots))
        assert run_case(case).violation is None


def test_frozen_leader_learns_whether_its_snapshot_was_delivered() -> None:
    """A simulated driver reports all that a real one does.

    It dropped its report while the process was frozen, so the leader waited for it forever.
    """
    case = Case(
        BareRaft(voters=1, spares=1, ops=(MemberOp(410 * MS + 7_600, OpKind.ADD_VOTER, 2),)),
        seed=27888751945778,
        chaos_ns=697 * MS,
        disk=DiskKnobs(median_ns=4_478_341),
        plan=(
            Fault(329 * MS, FaultKind.FLAPPING, 233_199_703, Target.FOLLOWER, 2, 22),
            Fault(417 * MS, FaultKind.SLOW_NODE, 16 * MS, Target.LEADER, 2, 323),
        ),
    )
    assert run_case(case).violation is None


@pytest.mark.slow
@pytest.mark.essential
@pytest.mark.parametrize("path", FILES, ids=lambda path: path.stem)
def test_saved_regression_case_is_described_and_breaks_no_guarantee(path: Path) -> None:
    """The seed may expand differently later, so the file holds the whole case."""
    scenario = load(path)
    assert scenario.name == path.stem
    assert len(scenario.description.split()) >= 5
    (report,) = map(run_case, scenario.cases())
    assert report.violation is None
    assert judge(scenario, report) == ""
    assert {*scenario.sometimes} <= {*report.sometimes}, "the run has drifted: try another `seed` in the file"
    assert scenario.sometimes or scenario.name not in WITHOUT_PROOF, "name the situation in `sometimes`"


@pytest.mark.slow
@pytest.mark.essential
@pytest.mark.parametrize("name", [path.stem for path in FILES if path.stem not in WITHOUT_PROOF])
def test_saved_regression_case_still_fails_with_its_planted_bug(name: str) -> None:
    """If this fails, members behave differently now: try another `seed` in the file."""
    scenario = load(FOLDER / f"{name}.toml")
    if scenario.expect.mutant:
        assert lost_mutant(scenario) == ""
        return
    assert name in MISTAKES, "add the bug to MISTAKES, or say in WITHOUT_PROOF why that is impossible"
    with planted(bug(name, "It is made again.", *MISTAKES[name])):
        violation = run_case(scenario.case).violation
    assert violation is not None
    if scenario.found.oracle:
        assert plain_name(violation.oracle) == scenario.found.oracle
    else:
        assert (violation.oracle == "exception") == (name in RAISING), violation


def test_every_mistake_and_reason_belongs_to_one_file() -> None:
    assert len(FILES) >= 8
    assert MISTAKES.keys() | WITHOUT_PROOF.keys() <= {path.stem for path in FILES}
    assert not MISTAKES.keys() & WITHOUT_PROOF.keys()
