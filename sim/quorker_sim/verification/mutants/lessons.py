"""Defines the bugs that the lessons of the playground plant.

An oracle usually reports a bug before it does harm. A lesson must show the harm, so some of these
bugs also switch off the oracle that would object first.
"""

from collections.abc import Callable
from dataclasses import replace
from typing import Final

from quorker_core.jobs.commands import catalogue as c
from quorker_core.jobs.commands.outcome import Reply
from quorker_core.jobs.kernel.store import KernelStore
from quorker_core.jobs.store import JobStore
from quorker_core.member.log_time import LogClock
from quorker_core.packing import Decoded
from quorker_core.raft import quorum
from quorker_sim.cases.case import Case
from quorker_sim.cases.faults import Fault, FaultKind
from quorker_sim.cluster.cases.knobs import JobsKnobs
from quorker_sim.cluster.cases.operations import EnqueueOp
from quorker_sim.cluster.cases.subjects import JobsOnCore
from quorker_sim.disks.record_disk import SimDisk
from quorker_sim.oracles.applied_entries import JobOracles
from quorker_sim.oracles.raft_checks import Oracles
from quorker_sim.oracles.removed_safeguards import stamp_with_wall_time
from quorker_sim.verification.mutants import cases
from quorker_sim.verification.mutants.disks import FORGOTTEN
from quorker_sim.verification.mutants.mutant import after, always, around, before, bug, instead
from quorker_sim.world.units import MS, SECOND


def _accept_from_ended_session(
    answer: Callable[..., Reply], store: JobStore, session_id: int, seq: int, wire: Decoded
) -> Reply:
    reply: Reply = answer(store, session_id, seq, wire)
    if session_id in store.sessions or wire[0] != c.CompleteJob.OP:
        return reply
    command: Decoded = c.decode(wire)
    job = store.jobs.get(command.job_id)
    if job is not None and job.token in store.leases:
        store.session = store.sessions[store.leases[job.token].session]
        reply = store.at_level.handlers[command.OP](store, replace(command, token=job.token))
    return reply


def _frozen_past_its_lease(seed: int) -> Case:
    freeze = Fault(500 * MS, FaultKind.PAUSE, 1_500 * MS, node=seed % 3 + 1)
    jobs = JobsKnobs(colocated=3, work_ms=1_000, reliable=True)
    return Case(
        JobsOnCore(ops=(EnqueueOp(400 * MS, 1),), jobs=jobs),
        seed,
        chaos_ns=3 * SECOND,
        plan=(freeze,),
    )


def _stop_judging_time(oracles: JobOracles, *_: object) -> None:
    oracles.judges_time = False


def _lose_the_page_cache(disk: SimDisk) -> None:
    disk.durable.entries.clear()


SAFEGUARDS: Final = (
    bug("leaders-commit-alone", "A leader commits what any member has, while no oracle counts the copies.",
        instead(quorum, "committed_index", lambda voters, acked:
            max((acked.get(voter, 0) for voter in voters), default=quorum.UNBOUNDED)),
        instead(Oracles, "_is_on_majorities", always(True)),
        oracles=(*FORGOTTEN, "liveness"), budget=30, known="Raft 5.3"),
    bug("expired-workers-complete-jobs", "A completion is accepted with the token of an expired session.",
        around(KernelStore, "_answer", _accept_from_ended_session),
        oracles=("fenced [T4]",), budget=10, case=_frozen_past_its_lease),
    bug("leases-follow-the-wall-clock", "Leases are measured with the wall clock, while no oracle times the log.",
        instead(LogClock, "stamp", stamp_with_wall_time),
        before(JobOracles, "_judge_time", _stop_judging_time),
        oracles=("leases last [T2]", "log time is fast enough [T5]"), case=cases.busy),
    bug("the-log-is-never-synced", "The log stays in the page cache, and a crash loses all of it.",
        after(SimDisk, "crash", _lose_the_page_cache),
        oracles=FORGOTTEN, budget=30),
)  # fmt: skip
