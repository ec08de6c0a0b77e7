"""Draws what random times seldom bring about: requests that overlap, and faults at the steps that a
request causes. `Programs` and `Hosts` share these draws."""

from collections.abc import Sequence
from dataclasses import replace
from typing import Final

from quorker_sim.cases.case import UsersCase, with_custom, with_plan
from quorker_sim.cases.fault_rules import AT_STEPS
from quorker_sim.cases.faults import Fault, FaultKind, Step, Target
from quorker_sim.world.randomness import Stream
from quorker_sim.world.units import MS

K = FaultKind
GAPS: Final = (0, 2, 8)  # The requests of a burst are up to this many packets' times apart.
STEPS_MAX: Final = (4, 8, 16, 32)  # Most requests cause a few steps, but some far more.
SENDS_MAX: Final = (4, 8, 8, 16)
COMMITS_MAX: Final = (1, 4, 8)  # A commit counts for its client, and then for the server.
STRUCK_MAX: Final = 24  # the most requests that get faults of their own


def in_bursts(case: UsersCase, gaps: Sequence[int] = GAPS, longest: int | None = None) -> UsersCase:
    """Move three in four requests close behind the request before, in bursts of up to `longest`."""
    draw = Stream(case.seed, "bursts of requests")
    requests = [*case.subject.custom]
    length = 1
    for number in range(1, len(requests)):
        length = length + 1 if draw.below(4) and length != longest else 1
        if length > 1:
            at_ns = requests[number - 1].at_ns + draw.between(0, draw.choice(gaps) * case.network.median_ns)
            requests[number] = replace(requests[number], at_ns=min(requests[number].at_ns, at_ns))
    return with_custom(case, requests)


def with_crashes(case: UsersCase, steps: Sequence[Step]) -> UsersCase:
    """Crash a host at one of its next `steps` after up to half of the requests."""
    draw = Stream(case.seed, "crashes at steps")
    times = request_times(case, draw)
    chosen = times[: draw.between((len(times) + 3) // 4, (len(times) + 1) // 2)]
    return with_plan(case, (_crash(draw, at_ns, steps) for at_ns in chosen))


def with_holds(case: UsersCase, timeout_ns: int) -> UsersCase:
    """Hold a message after each request, for so long that the next requests may overtake it. Two
    are held for a large part of the duration, and in half of the seeds one for `timeout_ns`."""
    draw = Stream(case.seed, "held messages")
    times = request_times(case, draw)
    most = draw.choice(SENDS_MAX)
    gap_ns = case.chaos_ns // max(len(case.subject.custom), 4)
    lengths = [timeout_ns] * draw.below(2) + [
        draw.between(case.chaos_ns // 6, case.chaos_ns // 2) for _ in range(2)
    ]
    lengths += (draw.between(gap_ns // 2, gap_ns * 3) for _ in times)
    holds = (
        Fault(at_ns, K.HOLD, max(1, for_ns // MS) * MS, Target.ALL, nth=draw.between(1, most))
        for at_ns, for_ns in zip(times, lengths, strict=False)
    )
    return with_plan(case, holds)


def with_cuts(case: UsersCase, kinds: Sequence[FaultKind]) -> UsersCase:
    """Add two faults of these kinds in the middle of long messages. They never strike code that
    sends none."""
    draw = Stream(case.seed, "cut messages")
    chosen = zip(request_times(case, draw), draw.sample(kinds, 2), strict=False)
    return with_plan(case, (_cut(draw, at_ns, kind) for at_ns, kind in chosen))


def with_lost_replies(case: UsersCase, kinds: Sequence[FaultKind]) -> UsersCase:
    """Let a database commit without its client hearing of it, after up to a third of the requests.
    Only one request gets crashes, because the restart of a program is slow."""
    draw = Stream(case.seed, "lost replies")
    times = request_times(case, draw)
    crashes = [(times[-1], kind, draw.log_uniform(1, 30)) for kind in (K.CRASH, K.CLIENT_CRASH)]
    resets = [(at_ns, K.CONNECTION_RESET, 0) for at_ns in times[: draw.between(1, len(times) // 3 + 1)]]
    faults = (_at_commit(draw, *each, Step.AFTER_COMMIT) for each in (*crashes, *resets))
    return with_plan(case, (each for each in faults if each.kind in kinds))


def with_late_commits(case: UsersCase) -> UsersCase:
    """Hold a COMMIT after a third of the requests, so that others meet its open transaction."""
    draw = Stream(case.seed, "late commits")
    times = request_times(case, draw)[::3]
    return with_plan(
        case,
        (_at_commit(draw, at_ns, K.HOLD, draw.log_uniform(20, 800), Step.BEFORE_COMMIT) for at_ns in times),
    )


def _at_commit(draw: Stream, at_ns: int, kind: FaultKind, ms: int, step: Step) -> Fault:
    return Fault(at_ns, kind, ms * MS, Target.ALL, step=step, nth=draw.between(1, draw.choice(COMMITS_MAX)))


def at_steps(kinds: Sequence[FaultKind] | None) -> list[FaultKind]:
    """Return those of the user's kinds of faults that can wait for the step of a message."""
    return [kind for kind in AT_STEPS if Step.MID_SEND in AT_STEPS[kind] and (kinds is None or kind in kinds)]


def request_times(case: UsersCase, draw: Stream) -> list[int]:
    """Return the times of some requests in a random order, or any time if there are none."""
    times = [each.at_ns for each in draw.sample(case.subject.custom, STRUCK_MAX)]
    return times or [draw.between(0, case.chaos_ns)]


def _crash(draw: Stream, at_ns: int, steps: Sequence[Step]) -> Fault:
    """Return a crash with a quick restart. Some wait for one kind of step, so that the many sends
    of a program do not hide its few commits."""
    step, most = (Step.ANY, draw.choice(STEPS_MAX)) if draw.below(4) else (draw.choice(steps), STEPS_MAX[0])
    return Fault(
        at_ns, K.CRASH, draw.log_uniform(1, 30) * MS, Target.ALL, step=step, nth=draw.between(1, most)
    )


def _cut(draw: Stream, at_ns: int, kind: FaultKind) -> Fault:
    for_ns = 0 if kind is K.CONNECTION_RESET else draw.log_uniform(10, 1_500) * MS
    return Fault(at_ns, kind, for_ns, Target.ALL, step=Step.MID_SEND, nth=draw.between(1, 3))
