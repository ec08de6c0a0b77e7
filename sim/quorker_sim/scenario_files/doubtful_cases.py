"""Finds the parts of a valid case that probably do not do what their author meant.

Saved files must still open, so a doubt only makes a pass "not tested". Doubts about the figures of
a run are warnings. `limits` has the refusals.
"""

from collections.abc import Callable, Container, Iterable, Iterator, Sequence
from typing import Final

from quorker_sim.cases.case import Case
from quorker_sim.cases.fault_table import OF_NO_MEMBER, Strikes, rule_of
from quorker_sim.cases.faults import Fault, Target
from quorker_sim.cases.report import RunReport
from quorker_sim.cases.units import duration_text

MISSED_MAX: Final = 10  # `times` can repeat a fault thousands of times.


def doubts_of_plan(case: Case, further: Callable[[Fault], Iterable[str]] = lambda _: ()) -> Iterator[str]:
    """Yield the doubts about the faults, each with its key and a remedy. `further` has those of the
    subject. Of the faults of one kind, only the first with each problem is named."""
    seen: set[tuple[str, str]] = set()
    for number, fault in enumerate(case.plan):
        found = (*doubts_of_amount(fault), *further(fault), *_of_length(fault, case), *_of_idle_keys(fault))
        for doubt in found:
            if (problem := (fault.kind, doubt.partition(":")[0])) not in seen:
                seen.add(problem)
                yield f"plan[{number}].{doubt}"


def doubts_of_amount(fault: Fault) -> Iterator[str]:
    rule = rule_of(fault.kind)
    if rule.needs_amount and not fault.amount:
        yield f"amount: {fault.kind} means that {rule.effect}, and the amount is 0; give a {rule.unit.hint}"


def _of_idle_keys(fault: Fault) -> Iterator[str]:
    kind = fault.kind
    rule = rule_of(fault.kind)
    reasons: dict[str, str] = {}
    if fault.for_ns and not rule.lasts:
        reasons["for"] = "happens at one instant, and is not undone"
    if fault.amount and rule.bounds == (0, 0) and "`amount`" not in rule.effect:
        reasons["amount"] = "has no amount"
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


def unstruck(reports: Sequence[RunReport]) -> list[str]:
    """Return the kinds of planned faults that had an effect in none of these runs."""
    kinds = dict.fromkeys(fault.kind for each in reports for fault in each.case.plan)
    return [str(kind) for kind in kinds if not any(f"fault {kind}" in each.sometimes for each in reports)]


def missed_faults(
    reports: Sequence[RunReport], words: Callable[[int, Fault], str], known: Container[str] = ()
) -> list[str]:
    """Return a sentence for each fault that had an effect in none of these runs of one plan.
    Faults of the `known` kinds are left out."""
    missed = sorted(set[int].intersection(*({*report.missed} for report in reports))) if reports else []
    faults = ((position, reports[0].case.plan[position]) for position in missed)
    warnings = [words(position, fault) for position, fault in faults if fault.kind not in known]
    if len(warnings) > MISSED_MAX:
        warnings[MISSED_MAX:] = [f"{len(warnings) - MISSED_MAX} more faults of the plan had no effect"]
    return warnings


def missed_words(position: int, fault: Fault) -> str:
    remedy = "its target was down, or had nothing to strike; change its time or its target"
    if fault.target is Target.HOLDER:
        remedy = "no client held a job or a lock; change its time, or make `jobs.work` longer"
    if fault.waits:
        remedy = "its step did not come before the end of `chaos`; check `at`, `step` and `nth`"
    return f"plan[{position}]: the {fault.kind} at {duration_text(fault.at_ns)} had no effect: {remedy}"


def _has_missed_the_leader(report: RunReport) -> bool:
    """Return whether the run has faults for the leader, and none of them has found a leader."""
    aimed = sum(
        fault.target is Target.LEADER and fault.kind not in OF_NO_MEMBER for fault in report.case.plan
    )
    return 0 < aimed <= report.sometimes.get("no leader to strike", 0)


def misses_of_plan(reports: Sequence[RunReport], *, are_all: bool) -> list[str]:
    """Return the planned faults that have acted in none of these runs. A single fault among several
    of its kind counts only if these are all the runs of the scenario."""
    found: list[str] = []
    if kinds := unstruck(reports):
        found.append(
            f"these planned faults had no effect: {', '.join(kinds)}; change their time or their target"
        )
    if are_all:
        at_steps = {fault.kind for fault in reports[0].case.plan if fault.waits}  # They have another remedy.
        found += missed_faults(reports, missed_words, known={*kinds} - at_steps)
    if reports and all(map(_has_missed_the_leader, reports)):
        found.append(
            "no member led when the faults for the leader began, so they struck their `node`; plan them later"
        )
    return found
