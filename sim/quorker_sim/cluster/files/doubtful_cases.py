"""Finds the parts of a valid case of quorker's cluster that probably do not do what their author
meant."""

from collections.abc import Iterable, Iterator, Sequence

from quorker_sim.cases.case import Case
from quorker_sim.cases.fault_table import OF_CLIENTS, OF_SWITCHES, UNNOTICED
from quorker_sim.cases.faults import Fault, FaultKind, Target
from quorker_sim.cases.report import RunReport
from quorker_sim.cases.subjects import UsersSimulation
from quorker_sim.cases.units import duration_text
from quorker_sim.cluster.cases.deployments.vocabulary import OF_TASKS, WORDS
from quorker_sim.cluster.cases.long_work import CUT_SHORT
from quorker_sim.cluster.cases.operations import OpKind
from quorker_sim.cluster.cases.oracle_names import OF_JOBS, OF_RAFT
from quorker_sim.cluster.cases.stack_times import blocking_sync_ns
from quorker_sim.cluster.cases.subjects import (
    BareRaft,
    Deployment,
    JobsOnCore,
    JobsOnStack,
    Members,
    OnStack,
    SimulationOnCore,
    WithClients,
)
from quorker_sim.scenario_files.doubtful_cases import doubts_of_plan, missed_faults, misses_of_plan
from quorker_sim.world.phrases import counted
from quorker_sim.world.violation import plain_name
from quorker_sim.world.warning import warn

K = FaultKind


def doubts_of(case: Case) -> Iterator[str]:
    """Yield the doubts about the case, each with its key and a remedy."""
    subject = case.subject
    if not isinstance(subject, Members) or isinstance(subject, Deployment):  # A deployment refuses idle keys.
        return
    ends: dict[object, int] = {}

    def of_fault(fault: Fault) -> Iterator[str]:
        yield from _of_client(fault, subject)
        is_unnoticed = isinstance(subject, OnStack) and fault.amount == UNNOTICED
        if fault.kind is K.WIPE and fault.amount and not is_unnoticed:
            yield (
                f"amount: this key has no effect, because this {fault.kind} takes only the amount "
                f"{UNNOTICED}, and only on the stack engine; leave it out"
            )
        if isinstance(subject, JobsOnStack):
            yield from _of_slow_disk(fault, case.with_subject(subject))
        if fault.kind in OF_SWITCHES and fault.kind not in subject.overlapping:
            key = fault.kind, fault.target, fault.node, fault.client
            if fault.at_ns < ends.get(key, 0):
                yield f"at: this {fault.kind} overlaps another, and on one process the first end ends both; join them"
            ends[key] = fault.at_ns + fault.for_ns

    yield from doubts_of_plan(case, of_fault)
    kinds = [op.kind for op in subject.ops]
    is_reliable = isinstance(subject, WithClients) and subject.jobs.reliable
    if is_reliable and OpKind.FETCH in kinds and OpKind.OFFER not in kinds:
        yield f"ops[{kinds.index(OpKind.FETCH)}].kind: a fetch takes only the jobs of `offer`; add that operation"
    if subject.prompt and isinstance(subject, OnStack):
        yield "prompt: the checks of promptness cannot watch the stack engine; leave `prompt` or `real` out"


def misses_of_cluster(reports: Sequence[RunReport], *, are_all: bool) -> list[str]:
    """Return what a written file plans, and has happened in none of these runs."""
    if reports and isinstance(reports[0].case.subject, Deployment):  # Its words name each fault.
        missed = missed_faults(reports, _missed_in_deployment) if are_all else []
    else:
        missed = misses_of_plan(reports, are_all=are_all)
    return [*missed, *shortened_jobs(reports)]


def doubts_of_stand_ins(case: Case) -> Iterator[str]:
    """Yield a warning if a case that is about to run looks like a deployment, and is none."""
    if isinstance(case.subject, BareRaft | JobsOnCore) and case.subject.timing:
        yield (
            "timing: the waits of this run are no forecast, because simplified stand-ins replace the "
            "clients and workers; add real = true, or describe the deployment with [cluster]"
        )


def _of_slow_disk(fault: Fault, case: Case[JobsOnStack]) -> Iterator[str]:
    if fault.kind is not K.DISK_SLOW or not case.subject.timing:
        return
    if 0 < fault.amount * case.disk.median_ns < blocking_sync_ns(case):
        yield (
            f"amount: this {fault.kind} has no effect, because the stack engine syncs its log in no time "
            f"below {duration_text(blocking_sync_ns(case))}; raise the amount, or leave `real` out"
        )


def _of_client(fault: Fault, subject: Members) -> Iterator[str]:
    if fault.kind not in OF_CLIENTS or fault.client or fault.target is Target.HOLDER or fault.waits:
        return
    advice = f"node: {fault.kind} with node = {fault.node} {{}}; write `client = N` instead"
    if isinstance(subject, UsersSimulation):
        yield advice.format("may strike another client")
    elif (struck := subject.struck_client(fault)) != fault.node:
        yield advice.format(f"strikes client {struck} in the simulator")


def idle_guarantees(names: Iterable[str], case: Case) -> list[str]:
    """Return the named guarantees that are about jobs, if the case has no job store."""
    of_jobs = {*map(plain_name, OF_JOBS)} - {*map(plain_name, OF_RAFT)}
    has_no_store = isinstance(case.subject, BareRaft | SimulationOnCore)
    return [name for name in names if has_no_store and name in of_jobs]


def _missed_in_deployment(_: int, fault: Fault) -> str:
    if fault.kind is K.POWER_CUT and fault.amount:
        return (
            f"plan: the power-cut at {duration_text(fault.at_ns)} had no effect: `torn` waits for a write of "
            'over 512 bytes, and none came; enqueue many jobs at once, as with every = "0s", times = 30'
        )
    reason = {
        Target.HOLDER: "no worker held a job or a lock; change its time, or give the job more `work`",
        Target.LEADER: "no member led; change its time, or name a member",
    }.get(fault.target, "its target was not running; change its time or its target")
    if fault.kind in OF_TASKS:
        reason = "no attempt of its task began meanwhile; check its time, `args` and target"
    return f"plan: the {WORDS[fault.kind]} at {duration_text(fault.at_ns)} had no effect: {reason}"


def shortened_jobs(reports: Sequence[RunReport]) -> Iterator[str]:
    """Yield a sentence if a reliable job took less than its `work` in one of these runs."""
    for report in [each for each in reports if CUT_SHORT in each.sometimes][:1]:
        jobs = counted(report.sometimes[CUT_SHORT], "job")
        chaos = duration_text(report.case.chaos_ns)
        yield (
            f"chaos: {jobs} started after its end at {chaos}, and so ended at once instead of taking "
            f"`jobs.work`; make `chaos` longer"
        )


def warn_of_stand_ins(case: Case) -> None:
    for doubt in doubts_of_stand_ins(case):
        warn(doubt)
