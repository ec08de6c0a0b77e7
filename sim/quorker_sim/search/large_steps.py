"""Proposes large reductions of a case whose runs are slow. Each saves many small ones."""

from collections.abc import Iterable
from dataclasses import replace
from typing import Final

from quorker_sim.cases.case import Case, with_custom
from quorker_sim.cases.faults import FaultKind
from quorker_sim.cases.report import RunReport
from quorker_sim.cases.subjects import UsersSimulation
from quorker_sim.search.reductions import Candidates, Setting, retimed, start_times
from quorker_sim.world.units import MS

LAST_REQUESTS: Final = (1, 2, 4)
SUSPECTED_PAUSES: Final = 3


def single_pauses(report: RunReport) -> Candidates[Case]:
    """Yield the case with only one of the thread pauses that end nearest to the violation. Another
    pause may have delayed its thread, so it is also tried from the request before."""
    case = report.case.of(UsersSimulation)
    end_ns = report.true_ns - report.setup_ns
    pauses = [fault for fault in report.simpler_plan or () if fault.kind is FaultKind.THREAD_PAUSE]
    pauses.sort(key=lambda each: abs(each.at_ns + each.for_ns - end_ns))
    for pause in pauses[:SUSPECTED_PAUSES]:
        before = [step.at_ns for step in case.subject.custom if step.at_ns < pause.at_ns]
        for at_ns in (pause.at_ns, *before[-1:]):
            yield replace(case, plan=(replace(pause, at_ns=at_ns),)), "only one thread-pause"


def last_requests(case: Case[UsersSimulation]) -> Candidates[Case]:
    """Yield cases with only the last few requests, the fewest first."""
    for count in LAST_REQUESTS:
        if count <= len(case.subject.custom) // 2:
            yield with_custom(case, case.subject.custom[-count:]), f"only the last {count} of the requests"


def all_at_once(case: Case, unusual: Iterable[Setting]) -> Candidates[Case]:
    """Yield the case without its idle time at both ends, first with the default settings too."""
    starts = start_times(case)
    ends = [fault.at_ns + fault.for_ns for fault in case.plan]
    first_ns = min(starts, default=0)
    last_ns = max([0, *starts, *ends])
    chaos_ns = max(MS, min(case.chaos_ns - first_ns, (last_ns - first_ns) // MS * MS + MS))
    plain = short = replace(retimed(case, lambda ns: ns - first_ns), chaos_ns=chaos_ns)
    for setting in unusual:
        plain = setting.set_to(setting.default, plain)
    yield replace(plain, clocks=()), "no idle time, and default settings"
    yield short, "no idle time"
