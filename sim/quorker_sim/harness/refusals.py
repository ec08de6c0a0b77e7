"""Words the refusal of a host or a state machine that would reach the real machine."""

from typing import Final

from quorker.isolation.effects import Effect, remedy_for
from quorker.isolation.guard import guarded_frames
from quorker_sim.harness.user_lines import place_of_call
from quorker_sim.world.violation import Violation

STAYING: Final = "code stays in the simulation"


def refusal(advice: str, name: str, effect: Effect) -> Violation:
    """Return the violation of the code `name`, which calls right now."""
    place = place_of_call((frame, frame.f_lineno) for frame in guarded_frames())
    return Violation(
        STAYING, f"{name} would {effect.verb} {effect.target} {place}: {remedy_for(effect, advice)}"
    )
