"""Finds the parts of a valid case that probably do not do what their author meant.

Saved files must still open, so a doubt only makes a pass "not tested". Doubts about the figures of
a run are warnings. `limits` has the refusals.
"""

from collections.abc import Container, Iterable, Iterator, Sequence
from typing import Final

from quorker_sim.cases.case import Case, Fault, FaultKind, OpKind, RunReport, Target
from quorker_sim.cluster.cases.deployments.vocabulary import OF_TASKS, WORDS
from quorker_sim.cases.fault_rules import struck_client
from quorker_sim.cases.fault_table import OF_CLIENTS, OF_NO_MEMBER, OF_SWITCHES, UNNOTICED, Strikes, rule_of
from quorker_sim.cluster.cases.long_work import CUT_SHORT
from quorker_sim.cluster.cases.oracle_names import OF_JOBS, OF_RAFT
from quorker_sim.cluster.cases.stack_times import blocking_sync_ns
from quorker_sim.cases.units import duration_text
from quorker_sim.world.phrases import counted
from quorker_sim.world.violation import plain_name
from quorker_sim.world.warning import warn

K = FaultKind
MISSED_MAX: Final = 10  # `times` can repeat a fault thousands of times.


def doubts_of(case: Case) -> Iterator[str]:
    """Yield the doubts about the case, each with its key and a remedy. Of the faults of
    one kind, only the first with each problem is named."""
    seen: set[tuple[str, str]] = set()
    ends: dict[object, int] = {}
    for number, fault in enumerate(case.plan):
        found = [*doubts_of_amount(fault), *_of_client(fault, case), *_of_length(fault, case)]
        found += [*_of_idle_keys(fault, case), *_of_slow_disk(fault, case)]
        if fault.kind in OF_SWITCHES and not case.subject.has_users_code:
            key = fault.kind, fault.target, fault.node, fault.client
            if fault.at_ns < ends.get(key, 0):
                found.append(
                    f"at: this {fault.kind} overlaps another, and on one process the first end ends both; join them"
                )
            ends[key] = fault.at_ns + fault.for_ns
        for doubt in found:
            if (problem := (fault.kind, doubt.partition(":")[0])) not in seen:
                seen.add(problem)
                yield f"plan[{number}].{doubt}"
    kinds = [op.kind for op in case.subject.ops]
    jobs = case.subject.jobs
    if jobs and jobs.reliable and OpKind.FETCH in kinds and OpKind.OFFER not in kinds:
        yield f"ops[{kinds.index(OpKind.FETCH)}].kind: a fetch takes only the jobs of `offer`; add that operation"
    if case.subject.prompt and case.subject.has_production_code:
        yield "prompt: the checks of promptness cannot watch the real stack; leave `prompt` or `real` out"


def doubts_of_twins(case: Case) -> Iterator[str]:
    """Yield a warning if a case that is about to run looks like a deployment, and is none."""
    if case.subject.timing and not (case.subject.has_production_code or case.subject.has_users_code):
        yield (
            "timing: the waits of this run are no forecast, because simplified stand-ins replace the "
            "clients and workers; add real = true, or describe the deployment with [cluster]"
        )


def doubts_of_amount(fault: Fault) -> Iterator[str]:
    rule = rule_of(fault.kind)
    if rule.needs_amount and not fault.amount:
        yield f"amount: {fault.kind} means that {rule.effect}, and the amount is 0; give a {rule.unit.hint}"


def _of_idle_keys(fault: Fault, case: Case) -> Iterator[str]:
    kind = fault.kind
    rule = rule_of(fault.kind)
    is_real = case.subject.has_production_code
    reasons: dict[str, str] = {}
    if fault.for_ns and not rule.lasts:
        reasons["for"] = "happens at one instant, and is not undone"
    if fault.amount and rule.bounds == (0, 0) and "`amount`" not in rule.effect:
        reasons["amount"] = "has no amount"
    elif fault.amount and kind is K.WIPE and not (is_real and fault.amount == UNNOTICED):
        reasons["amount"] = f"takes only the amount {UNNOTICED}, and only on the real stack"
    named = {"target": fault.target is not Target.ANY, "node": fault.node != 1, "host": bool(fault.host)}
    if rule.strikes is Strikes.SEVERAL:
        reasons |= {key: "has no single target" for key in named if named[key]}
    elif (
        rule.strikes is Strikes.CLIENT and fault.target not in (Target.ANY, Target.HOLDER) and not fault.waits
    ):
        reasons["target"] = "strikes a client"
    if named["node"] and (fault.client or fault.target in (Target.ALL, Target.BUSIEST, Target.HOLDER)):
        reasons["node"] = "already names whom it strikes"
    for key, reason in reasons.items():
        yield f"{key}: this key has no effect, because this {kind} {reason}; leave it out"


def _of_slow_disk(fault: Fault, case: Case) -> Iterator[str]:
    is_timed = case.subject.has_production_code and case.subject.timing and not case.subject.has_users_code
    if fault.kind is not K.DISK_SLOW or not is_timed:
        return
    if 0 < fault.amount * case.disk.median_ns < blocking_sync_ns(case):
        yield (
            f"amount: this {fault.kind} has no effect, because the real stack syncs its log in no time "
            f"below {duration_text(blocking_sync_ns(case))}; raise the amount, or leave `real` out"
        )


def _of_client(fault: Fault, case: Case) -> Iterator[str]:
    is_aimed = fault.client or fault.target is Target.HOLDER
    if fault.kind in OF_CLIENTS and not is_aimed and case.subject.jobs is not None and not fault.waits:
        struck = struck_client(fault, case.subject.jobs)
        if struck == fault.node and not case.subject.has_users_code:
            return
        certain = f"strikes client {struck} in the simulator"
        whom = "may strike another client" if case.subject.has_users_code else certain
        yield f"node: {fault.kind} with node = {fault.node} {whom}; write `client = N` instead"


def _of_length(fault: Fault, case: Case) -> Iterator[str]:
    end_ns = fault.at_ns + fault.for_ns
    if rule_of(fault.kind).lasts and end_ns > case.chaos_ns and not fault.waits:
        asked, left, chaos, end = map(
            duration_text, (fault.for_ns, case.chaos_ns - fault.at_ns, case.chaos_ns, end_ns)
        )
        yield (
            f"for: this {fault.kind} lasts {left} instead of {asked}, because all faults end at {chaos}; "
            f'write chaos = "{end}", or shorten the fault'
        )


def idle_guarantees(names: Iterable[str], case: Case) -> list[str]:
    """Return the named guarantees that are about jobs, if the case has no job store."""
    of_jobs = {*map(plain_name, OF_JOBS)} - {*map(plain_name, OF_RAFT)}
    return [] if case.subject.has_job_store else [name for name in names if name in of_jobs]


def unstruck(reports: Sequence[RunReport]) -> list[str]:
    """Return the kinds of planned faults that had an effect in none of these runs."""
    plans = (
        each.case.plan for each in reports if not each.case.subject.predicts_production
    )  # It names each fault.
    kinds = dict.fromkeys(fault.kind for plan in plans for fault in plan)
    return [str(kind) for kind in kinds if not any(f"fault {kind}" in each.sometimes for each in reports)]


def missed_faults(reports: Sequence[RunReport], known: Container[str] = ()) -> list[str]:
    """Return a sentence for each fault that had an effect in none of these runs of one plan.
    Faults of the `known` kinds are left out."""
    missed = sorted(set[int].intersection(*({*report.missed} for report in reports))) if reports else []
    faults = ((position, reports[0].case.plan[position]) for position in missed)
    words = (
        _missed_in_deployment if reports and reports[0].case.subject.predicts_production else _missed_words
    )
    warnings = [words(position, fault) for position, fault in faults if fault.kind not in known]
    if len(warnings) > MISSED_MAX:
        warnings[MISSED_MAX:] = [f"{len(warnings) - MISSED_MAX} more faults of the plan had no effect"]
    return warnings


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


def _missed_words(position: int, fault: Fault) -> str:
    remedy = "its target was down, or had nothing to strike; change its time or its target"
    if fault.target is Target.HOLDER:
        remedy = "no client held a job or a lock; change its time, or make `jobs.work` longer"
    if fault.waits:
        remedy = "its step did not come before the end of `chaos`; check `at`, `step` and `nth`"
    return f"plan[{position}]: the {fault.kind} at {duration_text(fault.at_ns)} had no effect: {remedy}"


def shortened_jobs(reports: Sequence[RunReport]) -> Iterator[str]:
    """Yield a sentence if a reliable job took less than its `work` in one of these runs."""
    for report in [each for each in reports if CUT_SHORT in each.sometimes][:1]:
        jobs = counted(report.sometimes[CUT_SHORT], "job")
        chaos = duration_text(report.case.chaos_ns)
        yield (
            f"chaos: {jobs} started after its end at {chaos}, and so ended at once instead of taking "
            f"`jobs.work`; make `chaos` longer"
        )


def has_missed_the_leader(report: RunReport) -> bool:
    """Return whether the run has faults for the leader, and none of them has found a leader."""
    aimed = sum(
        fault.target is Target.LEADER and fault.kind not in OF_NO_MEMBER for fault in report.case.plan
    )
    return 0 < aimed <= report.sometimes.get("no leader to strike", 0)


def warn_of_twins(case: Case) -> None:
    for doubt in doubts_of_twins(case):
        warn(doubt)
