"""Defines mutants of upgrades: when the level rises, and who may still read the log."""

# pyright: reportPrivateUsage=false
from collections.abc import Iterable
from dataclasses import replace
from typing import Final

from quorker_core.jobs.commands.bounds import FIRST_LEVEL
from quorker_core.jobs.levels import NEWEST
from quorker_core.jobs.store import JobStore
from quorker_core.member.absent_sessions import Absences
from quorker_core.member.effects import LevelNeeded
from quorker_core.member.replica import Replica
from quorker_core.member.upgrade import Upgrade
from quorker_sim.cases.case import Case, by_time
from quorker_sim.cases.devices import DiskKnobs, NetworkKnobs
from quorker_sim.cases.faults import Fault, FaultKind
from quorker_sim.cluster.cases.knobs import JobsKnobs, RaftKnobs
from quorker_sim.cluster.cases.operations import EnqueueOp, MemberOp, Op, OpKind
from quorker_sim.cluster.cases.subjects import JobsOnCore
from quorker_sim.cluster.cases.variants import with_jobs
from quorker_sim.cluster.generators.faults import with_crashes_at_first_start
from quorker_sim.verification.mutants.mutant import (
    Original,
    after,
    always,
    around,
    bug,
    instead,
    when_restored,
)
from quorker_sim.world.randomness import Stream
from quorker_sim.world.units import MS

# ---------------------------------------------------------------------- runs

# After this outage, the leader raises the format level at about 1,360 ms.
LAST_IS_DOWN: Final = Fault(850 * MS, FaultKind.CRASH, 400 * MS, node=3)


def _upgraded(
    seed: int,
    plan: Iterable[Fault] = (),
    changes: Iterable[Op] = (),
    steps_ms: tuple[int, ...] = (500, 800, 1_100),
) -> Case[JobsOnCore]:
    """Return a case with slow commits, in which three members are upgraded in turn and a spare one
    is not."""
    steps = [Fault(at * MS, FaultKind.UPGRADE, 0, node=node) for node, at in enumerate(steps_ms, 1)]
    work = [EnqueueOp(at_ms * MS, 1 + at_ms // 20 % 3) for at_ms in range(100, 1_900, 20)]
    return Case(
        JobsOnCore(
            spares=1,
            raft=RaftKnobs(election_ms=120, heartbeat_ms=20),
            jobs=JobsKnobs(
                supports=FIRST_LEVEL, clients=3, colocated=3, retransmit_ms=50, stuck_ms=100, work_ms=10
            ),
            ops=by_time((*work, *changes)),
        ),
        seed=seed,
        chaos_ns=2_000 * MS,
        calm_ns=30_000 * MS,
        network=NetworkKnobs(median_ns=5 * MS),
        disk=DiskKnobs(median_ns=10 * MS),
        plan=by_time((*steps, *plan)),
    )


def taken_back(seed: int) -> Case[JobsOnCore]:
    """Return a case in which the last member is down until its upgrade, and another is downgraded
    while the format level rises."""
    draw = Stream(seed, "taken back")
    back = Fault(draw.between(1_350, 1_385) * MS, FaultKind.DOWNGRADE, 0, node=draw.between(1, 3), amount=1)
    return _upgraded(seed, (LAST_IS_DOWN, back))


def long_away(seed: int) -> Case[JobsOnCore]:
    """Return a case in which the last member is down while the others could raise the format
    level."""
    away = Fault(400 * MS, FaultKind.CRASH, 1_600 * MS, node=3)
    return _upgraded(seed, [away], steps_ms=(600, 900, 1_900))


def joining_old(seed: int) -> Case[JobsOnCore]:
    """Return a case in which the spare member becomes a learner just before the format level would
    rise. It then leaves and returns, repeatedly."""
    draw = Stream(seed, "joining old")
    kinds = (OpKind.ADD_LEARNER, OpKind.REMOVE)
    times = range(draw.between(1_300, 1_360), 1_800, draw.between(110, 140))
    return _upgraded(
        seed, [LAST_IS_DOWN], [MemberOp(at * MS, kinds[turn % 2], 4) for turn, at in enumerate(times)]
    )


def dying_members(seed: int) -> Case[JobsOnCore]:
    """Return a case at the newest format level, in which members 1 and 2 are down in turn for half
    a second."""
    case = _upgraded(seed)
    deaths = [Fault((500 + 700 * turn) * MS, FaultKind.CRASH, 500 * MS, node=1 + turn) for turn in (0, 1)]
    jobs = replace(case.subject.jobs, supports=NEWEST, slots=32)
    return replace(
        case,
        subject=replace(case.subject, jobs=jobs),
        plan=tuple(deaths),
        disk=DiskKnobs(median_ns=2 * MS),
        network=NetworkKnobs(median_ns=MS),
    )


def first_start(seed: int) -> Case[JobsOnCore]:
    """Return a case in which members of a new cluster crash during its first start."""
    case = dying_members(seed)
    return with_crashes_at_first_start(replace(case, subject=replace(case.subject, spares=0), plan=()))


def first_start_with_two_levels(seed: int) -> Case[JobsOnCore]:
    """Return a case like `first_start` in which members also serve the previous level."""
    return with_jobs(first_start(seed), serves_from=NEWEST - 1)


def old_log(seed: int) -> Case[JobsOnCore]:
    """Return a case in which members that serve only the newest level take over an old log."""
    return with_jobs(_upgraded(seed), serves_from=NEWEST)


def dying_again(seed: int) -> Case[JobsOnCore]:
    """Return a case in which members 1 and 2 come back in turn, and die at their first commands.
    These subscribe a new session after a crash, and resume a suspended one after a partition."""
    kind, back_ms = (FaultKind.CRASH, (80, 160)) if seed % 2 else (FaultKind.ISOLATE, (60, 120))
    draw = Stream(seed, "dying again")
    plan = list[Fault]()
    for node, at_ms in ((1, 500), (2, 1_200)):
        plan.append(Fault(at_ms * MS, kind, 60 * MS, node=node))
        plan.append(Fault((at_ms + draw.between(*back_ms)) * MS, FaultKind.CRASH, 400 * MS, node=node))
    return replace(dying_members(seed), plan=tuple(plan), disk=DiskKnobs(median_ns=10 * MS))


# ---------------------------------------------------------------------- bugs


def _skip_sessions_without_slots(on_gone: Original, absences: Absences, session_ids: list[int]) -> None:
    sessions = absences._replica.store.sessions
    for each in session_ids:
        absences._replica.connected_through.pop(each, None)
    on_gone(absences, [each for each in session_ids if each in sessions and sessions[each].slots])


def _of_connected(upgrade: Upgrade) -> dict[int, int]:
    return {**upgrade.others, upgrade._replica.node_id: upgrade.supports}


def _of_voters(upgrade: Upgrade) -> dict[int, int]:
    voters = upgrade._replica.raft.conf_state.voters
    return {node: upgrade.others.get(node, 0) for node in voters} | {
        upgrade._replica.node_id: upgrade.supports
    }


def _forget_identity(store: JobStore, *_: object) -> None:
    store.identity = ""


def _forget_offset(store: JobStore, *_: object) -> None:
    store.token_offset = 0


def _serve_during_the_raise(replica: Replica) -> None:
    while replica.is_leader and replica._groups and replica._propose():
        replica._settle()


def _close_late(replica: Replica) -> None:
    if replica.store.level > replica.level:
        replica.level = replica.store.level
        replica._effects.append(LevelNeeded(replica.level))


TOO_EARLY: Final = ("raised when all support it",)

UPGRADES: Final = (
    bug("absent-members-do-not-delay-the-raise", "The level rises while a member is away.",
        instead(Upgrade, "_known", property(_of_connected)),
        oracles=TOO_EARLY, case=long_away, known="rabbitmq/ra 490"),
    bug("learners-do-not-delay-the-raise", "The level rises although a learner does not support it.",
        instead(Upgrade, "_known", property(_of_voters)),
        oracles=TOO_EARLY, case=joining_old, known="etcd-io/etcd 12987"),
    bug("the-raise-waits-for-no-change-of-members", "The level rises while a member is being added.",
        instead(Replica, "is_changing_members", False),
        oracles=TOO_EARLY, case=joining_old),
    bug("the-door-closes-when-the-raise-is-applied", "A member that went back gets entries of the new level.",
        instead(Replica, "_need_level", always(None)),
        after(Replica, "_apply_postponed", _close_late),
        oracles=("builds apply what they get",), case=taken_back),
    bug("snapshots-forget-the-level", "A store that is restored from a snapshot is at the first level.",
        when_restored(lambda store: store.switch_to_level(FIRST_LEVEL)),
        oracles=("replicas are equal [C5]", "store invariant"), case=taken_back, known="scylladb/scylladb 20299"),
    bug("the-raise-draws-no-identity", "A cluster reaches the newest level without an identity.",
        after(JobStore, "raise_level", _forget_identity),
        oracles=("one identity",), case=dying_members),
    bug("new-clusters-count-from-one", "A new cluster repeats the job ids of the cluster that it replaces.",
        after(JobStore, "raise_level", _forget_offset),
        oracles=("tokens grow [C6]",), case=dying_members),
    bug("new-clusters-begin-at-the-old-level", "The first commands of a new cluster get the rules of the previous level.",
        instead(Replica, "found_at", always(None)),
        oracles=("no command at an old level",), case=first_start_with_two_levels, known="quorker 0.10.0"),
    bug("commands-overtake-the-raise", "A new leader takes commands before it has raised an old level.",
        after(Replica, "_leave_old_level", _serve_during_the_raise),
        oracles=("no command at an old level",), case=old_log),
    bug("dead-members-get-new-jobs", "The leader grants jobs to a member whose connection is gone.",
        instead(Absences, "on_member_gone", always(None)),
        oracles=("no job for who is gone [T5]",), case=dying_members),
    bug("dead-sessions-come-back", "A dead session is not suspended if the command that gives it slots is still in flight.",
        around(Absences, "on_gone", _skip_sessions_without_slots),
        oracles=("no job for who is gone [T5]",), budget=30, case=dying_again, known="quorker 0.9.0"),
)  # fmt: skip
