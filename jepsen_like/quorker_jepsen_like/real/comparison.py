"""Puts the counts of a scenario's simulated run beside those of its run on real processes."""

import math
from collections import Counter
from collections.abc import Sequence
from itertools import groupby
from typing import Final

from quorker_jepsen_like.real.knobs import jobs_of
from quorker_jepsen_like.real.pace import TIMING, TimeScale
from quorker_jepsen_like.real.verdict import RealVerdict
from quorker_jepsen_like.report import NO_EFFECT, Observations
from quorker_sim.cases.case import Case
from quorker_sim.cluster.cases.operations import OF_MEMBERSHIP, OpKind
from quorker_sim.cluster.cases.subjects import Members
from quorker_sim.experiments.experiment import Run
from quorker_sim.stories.calls import (
    FAILED,
    OK,
    SKIPPED,
    UNKNOWN,
    CallRecord,
    longest_outage,
    longest_wait_ns,
)
from quorker_sim.world.phrases import format_duration

OF_EVERY_CASE: Final = (
    (
        "The real cluster has a leader before the scenario begins. It may be another member than in the "
        "simulator, so a fault may hit other clients."
    ),
    (
        "A real client waits for a connection before it makes a call. Only its calls that create jobs, "
        "take locks or use registers are counted."
    ),
    (
        "The scenario's time stands still while a real process starts, or while a fault waits for its "
        "target. So a crash lasts longer than planned, and clients begin no calls in that extra time."
    ),
)


def compare(
    simulated: Run, calls: Sequence[CallRecord], verdict: RealVerdict, seen: Observations, pace: TimeScale
) -> list[tuple[str, str, str]]:
    """Return rows with a name, the simulated value and the real value."""
    faults = len(simulated.case.plan)
    elections = simulated.leaders() if simulated.table("role") else []
    left = {
        "Guarantees": f"broken: {simulated.violation}" if simulated.violation else "all hold",
        "Faults that had an effect": f"{faults - len(simulated.report.missed)} of {faults}",
        "Leaders, in turn": _in_turn([each["member"] for each in elections]),
        "Jobs that went to another worker": str(_taken_over(simulated)),
        **_of_calls(simulated.story.calls, 1),
    }
    struck = sum(each.kind not in OF_MEMBERSHIP and each.detail != NO_EFFECT for each in seen.faults)
    right = [
        "; ".join(verdict.broken) or "all hold",
        f"{struck} of {faults}",
        _in_turn([member for _, member in seen.leaders]),
        str(verdict.taken_over),
        # The simulator does not count the release of a lock as a call.
        *_of_calls([call for call in calls if call.kind != "release"], pace.stretch).values(),
    ]
    return list(zip(left.keys(), left.values(), right, strict=True))


def _taken_over(simulated: Run) -> int:
    holders = {(str(each["what"]), each["client"]) for each in simulated.leases()}
    counts = Counter(what for what, _ in holders if not what.startswith("lock "))
    return sum(count > 1 for count in counts.values())


def _in_turn(leaders: Sequence[object]) -> str:
    return ", ".join(f"member {member}" for member, _ in groupby(leaders)) or "none"


def _of_calls(calls: Sequence[CallRecord], stretch: float) -> dict[str, str]:
    counts = Counter(call.outcome for call in calls)
    return {
        "Calls acknowledged": str(counts[OK]),
        "Calls failed": str(counts[FAILED]),
        "Calls with an unknown outcome": str(counts[UNKNOWN]),
        "Calls skipped": str(counts[SKIPPED]),
        "Longest wait for an answer": _duration(longest_wait_ns(calls), stretch, "no call returned"),
        "Longest outage": _duration(longest_outage(calls)[1], stretch, "until the end")
        if calls
        else "no calls",
    }


def _duration(ns: float, stretch: float, endless: str) -> str:
    if ns == math.inf:
        return endless
    scaled = "" if stretch == 1 else f" ({format_duration(int(ns / stretch))} in the scenario's time)"
    return format_duration(int(ns)) + scaled


def timing_words(case: Case[Members], pace: TimeScale) -> str:
    timing = TIMING
    scale = "not scaled" if pace.stretch == 1 else f"multiplied by {pace.stretch:.2f}"
    return (
        f"The scenario's times are {scale}. Real members have an election timeout of "
        f"{timing.election_ms} ms, and workers have leases of {timing.session_ttl_ms / 1000:g} s."
    )


def differences(case: Case[Members], pace: TimeScale) -> list[str]:
    """Return the reasons why the two runs of this case may have other counts."""
    found = [timing_words(case, pace), *OF_EVERY_CASE]
    found.append("After the faults, each real member gets one more job, which only the checks count.")
    if any(op.kind in (OpKind.PROPOSE, OpKind.READ) for op in case.subject.ops):
        found.append(
            "A simulated proposal or read is tried once, inside a member. Real clients enqueue jobs and use "
            "registers instead, and they retry."
        )
    if (jobs := jobs_of(case)) and not jobs.reliable:
        found.append(
            "Real jobs take exactly jobs.work, and succeed. Simulated jobs vary and sometimes fail, "
            "unless the scenario has jobs.reliable = true."
        )
    return found
