"""Spreads the faults of consecutive seeds over all steps of a long request.

Seeds draw their faults among the first few steps of a request, because most requests have no more.
If a survey shows a longer request, the drawn case is changed in one of two ways:

* Some seeds *sweep* one kind of fault. Each takes the next few steps from an order that has every
  step once, and that leaps through the request, so that a few seeds already reach all its parts.
  Such a seed has the survey's network and no faults at fixed times, which would end the request
  before its late steps.
* In the other seeds, a third of the faults at steps move to any step. If one seed must sweep
  several holds in a request, most harsh seeds also get short holds, which displace no other fault.
  These take turns, because a message that is held too overtakes nothing.

Only the number of a seed and the survey decide this, and not the seeds that have run before. The
result is an ordinary case, which needs no survey to be replayed or shrunk.
"""

from collections.abc import Callable, Collection, Iterator, Sequence
from dataclasses import replace
from itertools import count
from math import ceil, gcd
from typing import Final

from quorker_sim.cases.case import UsersCase, with_plan
from quorker_sim.cases.faults import DURATION_MAX_NS, Fault, FaultKind, Step, Target
from quorker_sim.cases.subjects import CustomStep
from quorker_sim.harness.durations import QUIET_EVERY, within_duration
from quorker_sim.harness.simulated_code import SimulatedCode
from quorker_sim.harness.step_drawing import STRUCK_MAX
from quorker_sim.harness.step_survey import LEAD_NS, Aim, Survey
from quorker_sim.world.randomness import Stream
from quorker_sim.world.units import MS

K = FaultKind
PERIOD: Final = 1_000  # seeds, after which the kinds of their sweeps repeat
FIRST_AIMED: Final = 8  # Most bugs show in the first seeds of a search, so these pay for no survey.
SURVEY_EVERY: Final = 50  # seeds; one survey may lack a rare kind of request
SURVEYED: Final = 10  # Of those seeds, this one lends its requests to the survey.
NEAR: Final = {
    K.HOLD: 8,
    K.CRASH: 16,
    K.CLIENT_CANCEL: 16,
    K.CLIENT_CRASH: 1,
    K.FSYNC_ERROR: 1,
    K.FILE_ERROR: 1,
}
"""Lists the kinds that seeds sweep, with the number of steps that they reach well without that."""
NEAR_OF_STEPS: Final = {Step.NONE: 8, Step.ANY: 16, Step.SWITCH_POINT: 128}  # the same by a fault's step
NEAR_OF_RARE_STEPS: Final = 4  # such as commits
WIDTH: Final = 6  # steps that one seed sweeps
TURNS: Final = 12  # So many seeds of a default search of programs sweep holds.
SHORT_MS: Final = (20, 130)  # `WIDTH` such holds fit into the default timeout of a call.
LEAP: Final = 0.382  # of a request. Multiples of the golden section leave the most even gaps.
SLACK_NS: Final = 50 * MS


class Sweeps:
    """Aims the faults of one simulation. `kinds` are the user's kinds of faults, `workloads` has
    the highest number of requests of each workload, and `survey` runs the survey of a seed."""

    def __init__(
        self,
        code: SimulatedCode,
        kinds: Sequence[FaultKind] | None,
        workloads: dict[str, int],
        survey: Callable[[int], Survey],
    ) -> None:
        self._order = [_swept_kind(seed, code, kinds) for seed in range(PERIOD)]
        self._takes_holds = [kinds is None and _takes_holds(seed, code) for seed in range(PERIOD)]
        self._workloads = workloads
        self._requests = min(max(1, sum(workloads.values()) // 4), WIDTH)  # that one seed sweeps
        self._run_survey = survey
        self._surveys: dict[int, Survey] = {}

    def aimed(self, case: UsersCase, *, may_last_longer: bool) -> UsersCase:
        """Return the drawn case of a seed with its faults at all steps."""
        if case.seed % PERIOD < FIRST_AIMED or not any(self._workloads.values()):
            return case
        aimed = self._sweeping(case) or self._scattered(case)
        if may_last_longer:
            return aimed
        plan = tuple(fault for fault in aimed.plan if fault.at_ns <= case.chaos_ns)
        return within_duration(replace(aimed, chaos_ns=case.chaos_ns, plan=plan))

    def _sweeping(self, case: UsersCase) -> UsersCase | None:
        """Return the case with its sweep, or None if it has none or the requests are short."""
        laps, place = divmod(case.seed, PERIOD)
        if (kind := self._order[place]) is None:
            return None
        survey = self._survey(case.seed)
        if len(aims := survey.aims(_like(kind))) <= NEAR[kind]:
            return None
        turn = laps * self._order.count(kind) + self._order[:place].count(kind)
        chosen = _in_turn(aims, turn, self._width(kind, aims))
        return _swept(_on_network_of(survey, case), kind, chosen, self._workloads)

    def _scattered(self, case: UsersCase) -> UsersCase:
        draw = Stream(case.seed, "far steps")
        case = replace(case, plan=tuple(self._moved(fault, case.seed, draw) for fault in case.plan))
        return self._with_short_holds(case, draw) if self._takes_holds[case.seed % PERIOD] else case

    def _survey(self, seed: int) -> Survey:
        surveyed = seed - seed % SURVEY_EVERY + SURVEYED
        if surveyed not in self._surveys:
            self._surveys = {surveyed: self._run_survey(surveyed)}  # A long search needs only the last.
        return self._surveys[surveyed]

    def _width(self, kind: FaultKind, aims: Sequence[Aim]) -> int:
        """Return how many steps a seed sweeps. Each needs a request of its own, unless it is only
        held, because the other faults end their request."""
        width = min(self._requests, len(aims))
        if kind is not K.HOLD:
            return width
        return max(width, min(ceil(len(aims) / TURNS), _bearable(aims)))

    def _with_short_holds(self, case: UsersCase, draw: Stream) -> UsersCase:
        """Add as many holds as a call can bear, if a sweep has more holds than requests."""
        aims = self._survey(case.seed).aims(_like(K.HOLD))
        if not aims or self._width(K.HOLD, aims) <= self._requests:
            return case
        at_ns = draw.choice([step.at_ns for step in case.subject.custom if step.name in self._workloads])
        chosen = _in_turn(aims, case.seed, _bearable(aims))
        hold = replace(_like(K.HOLD), at_ns=at_ns, alone=True)
        holds = [replace(hold, for_ns=draw.between(*SHORT_MS) * MS, nth=aim.nth) for aim in chosen]
        return _with_waiting(case, holds, chosen)

    def _moved(self, fault: Fault, seed: int, draw: Stream) -> Fault:
        if not (fault.waits and fault.target is Target.ALL) or draw.below(3):
            return fault
        steps = len(self._survey(seed).aims(fault))
        near = NEAR_OF_STEPS.get(fault.step, NEAR_OF_RARE_STEPS)
        return replace(fault, nth=draw.between(1, steps)) if steps > near else fault


def _swept_kind(seed: int, code: SimulatedCode, kinds: Sequence[FaultKind] | None) -> FaultKind | None:
    """The kinds that the user has named take turns in every second seed. If some of them cannot be
    swept, that is every fourth seed."""
    if seed < FIRST_AIMED:
        return None
    if kinds is None:
        return code.swept_kind(seed)
    named = [kind for kind in NEAR if kind in kinds]
    turn, rest = divmod(seed, 2 if {*named} == {*kinds} else 4)
    return named[turn % len(named)] if named and rest == 1 else None


def _takes_holds(seed: int, code: SimulatedCode) -> bool:
    """Only a search that begins gently has harsh seeds, so the storms of `Hosts` keep their timing.
    No fault may wait in a seed that ends with a quiet period."""
    return code.is_gentle(0) and not code.is_gentle(seed) and (seed + 1) % QUIET_EVERY > 0


def _bearable(aims: Sequence[Aim]) -> int:
    """Return how many short holds a request can take. A slow one has a long timeout."""
    return min(max(WIDTH, aims[-1].until_ns // (SHORT_MS[1] * MS)), STRUCK_MAX)


def _in_turn(aims: Sequence[Aim], turn: int, width: int) -> list[Aim]:
    """Return the aims of a turn. Consecutive turns take each aim once before they repeat one."""
    leap = next(each for each in count(round(len(aims) * LEAP)) if gcd(each, len(aims)) == 1)
    return [aims[number * leap % len(aims)] for number in range(turn * width, (turn + 1) * width)]


def _like(kind: FaultKind) -> Fault:
    """Return a fault of the form that seeds sweep, without its time and its step."""
    if kind is K.CLIENT_CANCEL:
        return Fault(0, kind, 0)
    return Fault(0, kind, 0, Target.ALL, step=Step.NONE if kind is K.HOLD else Step.ANY)


def _on_network_of(survey: Survey, case: UsersCase) -> UsersCase:
    network = replace(case.network, latency=survey.network.latency, median_ns=survey.network.median_ns)
    return replace(case, network=network, traps=())


def _swept(case: UsersCase, kind: FaultKind, aims: Sequence[Aim], workloads: Collection[str]) -> UsersCase:
    """Return the case with faults at these aims. They replace the faults of their requests, and
    prefer the requests that have drawn a fault of their kind, behind which others may follow."""
    draw = Stream(case.seed, "sweep")
    plan = [fault for fault in case.plan if fault.waits or fault.kind is kind is K.CLIENT_CANCEL]
    drawn = {_request_ns(fault): fault for fault in plan if fault.kind is kind}
    requests = [step for step in case.subject.custom if step.name in workloads]
    draw.shuffle(requests)
    requests = sorted(requests, key=lambda request: request.at_ns not in drawn)[: len(aims)]
    starts = {request.at_ns for request in requests}
    kept = (fault for fault in plan if _request_ns(fault) not in starts or fault.kind is K.THREAD_PAUSE)
    case = replace(case, plan=tuple(kept))
    for number, request in enumerate(requests):
        own = sorted(aims[number :: len(requests)], key=lambda aim: aim.nth)
        case = _with_waiting(case, [*_faults_at(request, kind, own, drawn.get(request.at_ns), draw)], own)
    return case


def _with_waiting(case: UsersCase, faults: Sequence[Fault], aims: Sequence[Aim]) -> UsersCase:
    """Add the faults of one request, and the time that it needs to reach their aims, because no
    fault strikes after the duration."""
    delay_ns = sum(fault.for_ns for fault in faults[:-1])
    needed_ns = delay_ns + max(aim.until_ns for aim in aims) * 3 // 2 + SLACK_NS
    chaos_ns = min(max(case.chaos_ns, faults[0].at_ns + needed_ns), DURATION_MAX_NS)
    return with_plan(replace(case, chaos_ns=chaos_ns), faults)


def _request_ns(fault: Fault) -> int:
    return fault.at_ns + (LEAD_NS if fault.kind is K.CLIENT_CANCEL else 0)


def _faults_at(
    request: CustomStep, kind: FaultKind, aims: Sequence[Aim], drawn: Fault | None, draw: Stream
) -> Iterator[Fault]:
    """Yield the faults of one request. Several holds are short, so that the call ends in time.
    Only the last may be long."""
    is_long = len(aims) == 1 or not draw.below(4)
    for aim in aims:
        fault = replace(_like(kind), at_ns=max(0, request.at_ns + aim.since_ns))
        if kind is K.CLIENT_CANCEL:
            yield replace(fault, for_ns=aim.until_ns - aim.since_ns, amount=aim.nth, client=request.client)
        elif kind is not K.HOLD:
            is_crash = kind in (K.CRASH, K.CLIENT_CRASH)
            yield replace(fault, for_ns=draw.log_uniform(1, 30) * MS if is_crash else 0, nth=aim.nth)
        elif not (is_long and aim is aims[-1]):
            yield replace(fault, for_ns=draw.between(*SHORT_MS) * MS, nth=aim.nth)
        else:
            yield replace(fault, for_ns=drawn.for_ns if drawn else draw.between(100, 1_500) * MS, nth=aim.nth)
