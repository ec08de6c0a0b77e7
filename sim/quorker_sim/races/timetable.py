"""Slows a serial trial down without changing the order of its statements.

A hold makes stored durations longer, so the oracle needs a serial trial that is slow too. If only
the call were held, its own background work could overtake it. That trial would then have the bug of
a job that is enqueued before its commit, and excuse it. So each hold postpones all later statements
of the trial, in whichever program they run.
"""

from collections import defaultdict, deque
from collections.abc import Collection

from quorker_sim.races.plan import Origin, Spot
from quorker_sim.races.statements import SqlStep, without_long_loops
from quorker_sim.races.trials import Trial


class Timetable:
    """Serves one repetition of the trial `model`, with a hold at each of the `slow` spots."""

    def __init__(self, model: Trial, slow: Collection[Spot], hold_ns: int) -> None:
        self._due_ns = defaultdict[tuple[int, Origin], deque[int]](deque)  # since the start of the call
        for number in range(len(model.calls)):
            steps = [step for step in model.steps if _position(model, step)[0] == number]
            held = {step for step in without_long_loops(steps) if step.spot in slow}
            late_ns = 0
            for step in (step for step in steps if not step.has_committed):
                if step in held:
                    late_ns += hold_ns
                self._due_ns[number, step.origin].append(_position(model, step)[1] + late_ns)

    def delay_ns(self, trial: Trial, step: SqlStep) -> int:
        """Return how long to hold a step that the repetition has reached."""
        number, at_ns = _position(trial, step)
        due_ns = self._due_ns[number, step.origin]
        return max(due_ns.popleft() - at_ns, 0) if due_ns else 0


def _position(trial: Trial, step: SqlStep) -> tuple[int, int]:
    """Return the number of the last call that began before a step, and the time since then."""
    number = sum(call.began_ns < step.at_ns for call in trial.calls[1:])
    return number, step.at_ns - trial.calls[number].began_ns
