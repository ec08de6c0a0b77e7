"""The situations that a campaign must reach: the sources note each, and each can be missing."""

import re
from collections import Counter
from pathlib import Path

import pytest

from quorker_core.disk.snapshot_files import SNAPSHOT_DIRECTORY
from quorker_core.raft.config import DurableState, RaftConfig
from quorker_core.raft.core import Raft
from quorker_core.raft.effects import Role
from quorker_core.raft.messages import ConfState, HardState, SnapshotMeta
from quorker_sim.cases.case import Case
from quorker_sim.cases.devices import NetworkKnobs
from quorker_sim.cases.faults import Fault, FaultKind, Target
from quorker_sim.cluster.cases.coverage import IN_BURSTS, NOTED, OF_WAITS, SITUATIONS
from quorker_sim.cluster.cases.knobs import JobsKnobs
from quorker_sim.cluster.cases.lease_situations import OF_LEASES
from quorker_sim.cluster.cases.operations import LockOp, OpKind
from quorker_sim.cluster.cases.subjects import BareRaft, JobsOnCore
from quorker_sim.disks.file_disk import FailingCalls, MachineDied
from quorker_sim.oracles.election_situations import Elections
from quorker_sim.oracles.lease_times import LeaseGaps
from quorker_sim.runner.any_case import run_case
from quorker_sim.workloads.profiles import PROFILES, expand
from quorker_sim.workloads.wanted_situations import never_seen, wanted_of
from quorker_sim.world.crash_states import ForgetfulFileSystem
from quorker_sim.world.randomness import MILLION
from quorker_sim.world.units import MS

ROOT = Path(__file__).resolve().parents[4]
RARE = {
    # Seen in campaigns of thousands of seeds; a test run is too short for them.
    "overlap with a frozen holder", "duplicate of RejoinRequest",
    "duplicate of RejoinResponse", "duplicate of TimeoutNow", "clock set back while jobs run",
    "lease not renewed in time", "duplicate of ReadResponse", "duplicate of ForwardRead", "recovery interrupted",
    "duplicate of InstallSnapshot", "crashed while saving a snapshot", "snapshot installed during a partition",
    "job quarantined", "slot fired by the next leader", "step of a schedule that no longer fits",
    "batch succeeded after it had failed", "batch of jobs refused",
    "lease expired while its holder was alive", "renewal lost but applied", "job granted to one who had given up",
    "lock granted to one who had given up", "strange command refused", "duplicate of ForwardTransfer",
}  # fmt: skip


def test_every_coverage_situation_is_recorded_somewhere_in_the_simulator_source() -> None:
    texts = "".join(
        path.read_text() for path in (ROOT / "sim/quorker_sim").rglob("*.py") if path.stem != "coverage"
    )
    missing = [
        name
        for name in SITUATIONS.keys()
        - OF_LEASES
        - OF_WAITS.keys()  # `test_leases.py` reaches each of the first.
        if f'"{name}"' not in texts and not name.startswith("duplicate of ")
    ]
    assert missing == []
    assert "note(LATE_WORK)" in texts
    assert 'note(f"duplicate of {kind_of(name)}")' in texts


def test_profiles_require_only_coverage_situations_that_they_can_reach() -> None:
    short, jobs = set(wanted_of(["short"])), set(wanted_of(["jobs"]))
    assert "truncated several" in short - jobs
    assert "stale report refused" in jobs - short
    assert "leader left the configuration" in set(wanted_of(["churn"])) - set(wanted_of(["damage"]))
    assert "has its say again" in set(wanted_of(["damage"])) - short
    assert "torn tail cut" in set(wanted_of(["files"])) - short
    assert set(wanted_of(PROFILES)) == set(SITUATIONS)
    assert set(wanted_of(["short", "jobs"])) == short | jobs


def test_listed_long_campaigns_run_every_profile_and_require_every_coverage_situation() -> None:
    lines = re.findall(r'quorker sim fuzz ([^"]+)', (ROOT / "tests/campaigns.toml").read_text())
    held, free = set[str](), set[str]()
    for line in lines:
        named = re.search(r"--profile (\S+)", line)
        profiles = named[1].split(",") if named else ["short"]
        (held if "--require-coverage" in line else free).update(profiles)
    assert held | free == set(PROFILES)
    assert set(wanted_of(held)) == set(SITUATIONS)


def test_missing_situation_is_reported_with_its_meaning() -> None:
    seen = dict.fromkeys(wanted_of(["short"]))
    assert never_seen(["short"], seen) == {}
    del seen["vote split"]
    assert never_seen(["short"], seen) == {"vote split": "two candidates of one term, and no leader of it"}
    assert all(re.fullmatch(r".{10,90}", text) for text in SITUATIONS.values())


@pytest.mark.slow
def test_short_campaign_reaches_most_coverage_situations() -> None:
    seeds = {"short": 150, "churn": 40, "long-jobs": 40, "damage": 60, "files": 40}
    seen: Counter[str] = Counter()
    for profile, count in seeds.items():
        for seed in range(3_000, 3_000 + count):
            seen.update(run_case(expand(seed, PROFILES[profile])).sometimes.keys())
            if set(never_seen([profile], seen)) <= RARE:
                break
    assert set(never_seen(seeds, seen)) <= RARE
    assert set(seen) <= NOTED


@pytest.mark.slow
def test_runs_reach_the_coverage_goals_that_need_bursts_of_requests() -> None:
    missing = set(IN_BURSTS)
    for seed in range(150):
        case = expand(seed, PROFILES["jobs"])
        if missing != {"more than 256 queues"} or any(op.kind is OpKind.SPREAD for op in case.subject.ops):
            missing -= set(run_case(case).sometimes)
        if not missing:
            break
    assert not missing


# ---------------------------------------------------------------------- rare turns of elections

MEMBERS = ConfState((1, 2, 3))


def member(node_id: int = 1) -> Raft:
    durable = DurableState(HardState(1, 0, 1), SnapshotMeta(1, 1, MEMBERS))
    return Raft(RaftConfig(node_id), durable, 0)


def noted(*changes: tuple[int, Role, int], led: tuple[int, ...] = (), is_stalled: bool = False) -> list[str]:
    """Return the situations that are noted for these changes of role: (member, role, term)."""
    notes: list[str] = []
    elections = Elections(led, notes.append)
    for node_id, role, term in changes:
        elections.on_role(node_id, role, term, member(node_id), is_stalled=is_stalled)
    return notes


def test_coverage_notes_a_split_vote_when_two_members_campaign_and_neither_wins() -> None:
    rivals = ((1, Role.CANDIDATE, 2), (2, Role.CANDIDATE, 2))
    assert noted(*rivals, (1, Role.PRE_CANDIDATE, 2)) == ["vote split"]
    assert noted(*rivals, (1, Role.CANDIDATE, 3)) == ["vote split"]
    assert noted(*rivals, (1, Role.PRE_CANDIDATE, 2), led=(2,)) == []
    assert noted(*rivals, (1, Role.FOLLOWER, 2)) == []
    assert noted((1, Role.CANDIDATE, 2), (1, Role.CANDIDATE, 3)) == []


def test_coverage_notes_why_a_leader_steps_down_without_seeing_a_newer_term() -> None:
    assert noted((1, Role.LEADER, 2), (1, Role.FOLLOWER, 2)) == ["leader stepped down without a quorum"]
    assert noted((1, Role.LEADER, 2), (1, Role.FOLLOWER, 3)) == []
    assert noted((1, Role.LEADER, 2), (1, Role.FOLLOWER, 2), is_stalled=True) == [
        "leader gave way with a stalled disk"
    ]
    assert noted((4, Role.LEADER, 2), (4, Role.FOLLOWER, 2)) == []  # this leader was removed


def test_coverage_forgets_the_role_of_a_member_when_it_crashes() -> None:
    notes: list[str] = []
    elections = Elections((), notes.append)
    elections.on_role(1, Role.LEADER, 2, member(), is_stalled=False)
    elections.on_crash(1)
    elections.on_role(1, Role.FOLLOWER, 2, member(), is_stalled=False)
    assert notes == []


def test_removed_leader_applies_its_removal_before_it_steps_down() -> None:
    notes: list[str] = []
    elections = Elections((), notes.append)
    elections.on_role(1, Role.LEADER, 2, member(), is_stalled=False)
    elections.on_role(2, Role.FOLLOWER, 2, member(2), is_stalled=False)
    elections.on_config(1, ConfState((1, 2), voters_outgoing=(1, 2, 3)))
    elections.on_config(2, ConfState((1, 3)))
    assert notes == []
    elections.on_config(1, ConfState((2, 3)))
    assert notes == ["leader left the configuration"]


# ---------------------------------------------------------------------- leases and snapshots


def test_coverage_notes_a_renewal_that_is_sent_again_after_it_was_applied() -> None:
    notes: list[str] = []
    gaps = LeaseGaps(0, notes.append)
    gaps.on_reconnected(7, [3])
    gaps.on_renewal(7, 3)
    gaps.on_reconnected(8, [3])
    gaps.on_reconnected(7, [4])
    assert notes == []
    gaps.on_reconnected(7, [2, 3])
    assert notes == ["renewal lost but applied"]


def noted_when(kind: FaultKind) -> dict[str, int]:
    """What is noted when a fault outlasts the lease of the client in the member's process."""
    lock = LockOp(400 * MS, 1, hold_ms=256)
    plan = (Fault(460 * MS, kind, 1_700 * MS, Target.ANY, 1),)
    jobs = JobsKnobs(clients=1, colocated=1, ttl_ms=1_000)
    return run_case(Case(JobsOnCore(jobs=jobs, ops=(lock,)), 3, chaos_ns=2_200 * MS, plan=plan)).sometimes


@pytest.mark.slow
def test_coverage_notes_an_expired_lease_of_an_isolated_holder_but_not_of_a_crashed_one() -> None:
    name = "lease expired while its holder was alive"
    assert name in noted_when(FaultKind.ISOLATE)
    assert name not in noted_when(FaultKind.CRASH)


def test_simulated_process_can_die_between_a_snapshot_rename_and_the_directory_sync() -> None:
    happened: list[str] = []
    failing = FailingCalls(ForgetfulFileSystem(), happened)
    failing.dies_renaming = True
    failing("rename", "wal/2")
    failing("fsync_dir", "wal")
    assert happened == []
    failing("rename", f"{SNAPSHOT_DIRECTORY}/9.tmp")
    with pytest.raises(MachineDied):
        failing("fsync_dir", SNAPSHOT_DIRECTORY)
    assert happened == ["crashed at the rename of a snapshot"]
    failing("fsync_dir", SNAPSHOT_DIRECTORY)


def test_leadership_transfer_can_be_requested_at_any_member() -> None:
    def sent(asked: int) -> set[str]:
        fault = Fault(400 * MS, FaultKind.TRANSFER, 0, Target.ANY, 2, asked)
        case = Case(
            BareRaft(), 4, chaos_ns=600 * MS, plan=(fault,), network=NetworkKnobs(duplicate_ppm=MILLION)
        )
        return set(run_case(case).sometimes)

    by_asked = [sent(asked) for asked in (0, 1, 2, 3)]
    assert all("fault transfer" in seen for seen in by_asked)
    # One of the three members is the leader.
    assert sum("duplicate of ForwardTransfer" in seen for seen in by_asked) == 2
