"""Compares what a user would conclude from a simulated run and from a run on real processes.

Counts must be equal, and times must lie within a tolerance. Chance decides when heartbeats,
renewals and elections fall, so a real run agrees if it agrees with one of several seeds.
"""

import math
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import replace
from typing import Final, NamedTuple

from quorker_jepsen_like.report import HeldLease
from quorker_sim.cases.case import Case
from quorker_sim.cases.faults import FaultKind
from quorker_sim.cluster.cases.deployments.faults import RENEWALS
from quorker_sim.cluster.cases.deployments.vocabulary import OPS
from quorker_sim.cluster.cases.subjects import Deployment
from quorker_sim.cluster.stories.holders import ledger_of
from quorker_sim.experiments.experiment import Run
from quorker_sim.experiments.experiment import run as simulate
from quorker_sim.scenario_files.scenario import Scenario
from quorker_sim.stories.calls import OK, CallRecord, longest_outage
from quorker_sim.stories.events import EventKind
from quorker_sim.world.phrases import listed
from quorker_sim.world.units import SECOND

OTHER_SEEDS: Final = 15
BUSY_SECONDS: Final = 0.5  # Real processes need time to compute, and share this machine.
MAY_WAIT: Final = (
    "chance decides when a lease expires, and which waiting job starts first. Simulate several seeds."
)
STALLED: Final = (
    "But the runner stood still for {:.1f} s, which cut all links, so the real run had a fault that "
    "the file does not plan. Repeat it on a machine with less load."
)
TIMES_SHOWN: Final = 6


class Conclusions(NamedTuple):
    """Holds what a run shows, until its work has ended. Times are seconds since time zero.
    `states` counts the jobs in each state at the end, and is None if no leader answered then.
    `stall` is the longest time for which the runner of real processes stood still."""

    acknowledged: int
    starts: int  # of processes
    outage: float
    leases: Sequence[HeldLease]
    end: float
    states: Mapping[str, int] | None = None
    stall: float = 0

    @classmethod
    def of(
        cls, calls: Iterable[CallRecord], starts: int, leases: Sequence[HeldLease], end: float
    ) -> Conclusions:
        planned = [call for call in calls if call.kind in OPS]
        # A fetch or a lock may wait for its turn, and a read ends no outage of writes.
        prompt = ([call for call in planned if call.kind == kind] for kind in OPS.keys() - {"fetch", "lock"})
        outage = max((longest_outage(of_kind)[1] / SECOND for of_kind in prompt if of_kind), default=0)
        return cls(sum(call.outcome == OK for call in planned), starts, outage, leases, end)

    @property
    def first_grants(self) -> list[float]:
        """Return when each job, fetch and lock was first granted, in order."""
        latest_first = sorted(self.leases, key=lambda each: -each.began)
        return sorted({each.what: each.began for each in latest_first}.values())

    @property
    def runs(self) -> list[int]:
        """Return how often each job, fetch and lock was granted, the highest count first."""
        return sorted(Counter(each.what for each in self.leases).values(), reverse=True)


def conclusions_of(run: Run) -> Conclusions:
    story = run.story
    starts = sum(event.kind is EventKind.START for event in story.events[story.start_events :])
    leases = [
        HeldLease(each["story_what"], each["client"], each["from_ms"] / 1000, each["to_ms"] / 1000)
        for each in run.leases()
    ]
    states = Counter(job["state"] for job in run.jobs() if job["state"])
    return Conclusions.of(story.calls, starts, leases, story.events[-1].at_ns / SECOND)._replace(
        states=states
    )


class Tolerance(NamedTuple):
    """Says by how many seconds the two runs may differ. An election starts after one to two
    timeouts, and a lease ends a third earlier if its holder has just missed a renewal."""

    outage: float
    lease: float

    @classmethod
    def of(cls, case: Case[Deployment]) -> Tolerance:
        outage = case.subject.election_timeout_ms / 1000 + BUSY_SECONDS
        return cls(outage, outage + case.subject.jobs.ttl_ms / 1000 / RENEWALS)

    def __str__(self) -> str:
        return f"outages may differ by {self.outage:.1f} s, and the times of leases by {self.lease:.1f} s"


class Finding(NamedTuple):
    name: str
    simulated: str
    real: str
    agrees: bool


def findings(simulated: Conclusions, real: Conclusions, tolerance: Tolerance) -> Iterator[Finding]:
    """Yield one row for each conclusion."""
    for name, one, other in (
        ("Calls acknowledged", [simulated.acknowledged], [real.acknowledged]),
        ("Starts of processes", [simulated.starts], [real.starts]),
        ("Runs of each job, fetch and lock", simulated.runs, real.runs),
    ):
        yield Finding(name, _counts(one), _counts(other), one == other)
    agrees = real.states is None or real.states == simulated.states
    yield Finding("Final states of the jobs", _states(simulated.states), _states(real.states), agrees)
    yield _of_times("Longest outage", [simulated.outage], [real.outage], tolerance.outage)
    both = (simulated, real)
    starts = (sorted(lease.began for lease in each.leases) for each in both)
    yield _of_times("Leases begin at", next(starts), next(starts), tolerance.lease)
    ends = (
        sorted(lease.ended if lease.ended < each.end else math.inf for lease in each.leases) for each in both
    )
    yield _of_times("Leases end at", next(ends), next(ends), tolerance.lease)


def _states(states: Mapping[str, int] | None) -> str:
    if states is None:
        return "unknown, because no leader answers"
    return ", ".join(f"{count} {state}" for state, count in sorted(states.items())) or "none"


def _counts(counts: Sequence[int]) -> str:
    return (
        ", ".join(
            f"{count}" + (f" ({times} times)" if times > 1 else "")
            for count, times in Counter(counts).items()
        )
        or "none"
    )


def _of_times(name: str, one: Sequence[float], other: Sequence[float], tolerance: float) -> Finding:
    """Compare two lists of times. If they are long, show only the pairs that differ most."""
    pairs = [*zip(one, other, strict=False)]
    gaps = [0 if left == right else abs(left - right) for left, right in pairs]
    agrees = len(one) == len(other) and all(gap <= tolerance for gap in gaps)
    if len(pairs) > TIMES_SHOWN:
        left, right = pairs[gaps.index(max(gaps))]
        return Finding(f"{name} (the pair that differs most)", _times([left]), _times([right]), agrees)
    return Finding(name, _times(one[: TIMES_SHOWN + 1]), _times(other[: TIMES_SHOWN + 1]), agrees)


def _times(seconds: Sequence[float]) -> str:
    return ", ".join(f"{each:.1f} s" if each < math.inf else "until the end" for each in seconds) or "none"


class Comparison(NamedTuple):
    """Holds the `rows` for the run's own seed. `seed` is the first seed that agrees in every row,
    or None."""

    rows: Sequence[Finding]
    seed: int | None
    words: str


def _until_real_end(scenario: Scenario, simulated: Run, real: Conclusions) -> Conclusions:
    """Return the simulated run for as long as the real run lasted, if a missed renewal explains
    why the ends differ. A schedule outlasts the work, so only one run might see its next job."""
    predicted = conclusions_of(simulated)
    case = simulated.case.of(Deployment)
    knobs = case.subject.jobs
    ledger = ledger_of(simulated.story)
    if case.subject.deployment.until_ms or not (ledger and ledger.store.recurring):
        return predicted
    renewal = min(knobs.ttl_ms, knobs.invisibility_ms) / 1000 / RENEWALS
    is_near = abs(predicted.end - real.end) <= Tolerance.of(case).outage + renewal
    if predicted.states == real.states or not is_near:
        return predicted
    deployment = replace(case.subject.deployment, until_ms=round(1000 * real.end))
    subject = replace(scenario.case.of(Deployment).subject, deployment=deployment)
    as_long = replace(scenario, case=scenario.case.with_subject(subject))
    return conclusions_of(simulate(as_long, case.seed))


def compare(scenario: Scenario, simulated: Run, real: Conclusions) -> Comparison:
    comparison = _compare(scenario, simulated, real)
    if real.stall and comparison.seed != simulated.case.seed:
        return comparison._replace(words=f"{comparison.words} {STALLED.format(real.stall)}")
    return comparison


def _compare(scenario: Scenario, simulated: Run, real: Conclusions) -> Comparison:
    tolerance = Tolerance.of(simulated.case.of(Deployment))
    own = simulated.case.seed
    predicted = _until_real_end(scenario, simulated, real)
    rows = [*findings(predicted, real, tolerance)]
    differing = listed([f"“{row.name}”" for row in rows if not row.agrees])
    if all(row.agrees for row in rows):
        words = f"The simulator agrees with the real processes; {tolerance}."
        gaps = [
            abs(one - other) for one, other in zip(predicted.first_grants, real.first_grants, strict=True)
        ]
        if (gap := max(gaps, default=0)) > tolerance.outage:
            words += f" But the start of one job or lock differs by {gap:.1f} s: {MAY_WAIT}"
        return Comparison(rows, own, words)
    has_crashes = any(fault.kind is FaultKind.CRASHING_TASK for fault in scenario.case.plan)
    if predicted.starts != real.starts and not has_crashes:  # The file decides them, not the seed.
        return Comparison(rows, None, f"The simulator disagrees with the real processes in {differing}.")
    for seed in (each for each in range(OTHER_SEEDS + 1) if each != own):
        other = _until_real_end(scenario, simulate(scenario, seed), real)
        if all(row.agrees for row in findings(other, real, tolerance)):
            words = f"Chance decides here: seed {own} differs from the real processes in {differing}, but seed {seed} agrees."
            return Comparison(rows, seed, f"{words} Simulate several seeds of this file.")
    words = f"The simulator disagrees with the real processes in {differing}, and no seed up to {OTHER_SEEDS} agrees"
    return Comparison(rows, None, f"{words}; {tolerance}.")
