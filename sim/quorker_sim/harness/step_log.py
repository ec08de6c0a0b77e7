"""Records which steps a run has passed, and at which of them a fault has struck.

Two steps are the same if they are of one kind, and the same lines of code have led to them. So a
loop has the steps of one round, and hosts that run the same code share their steps. A step is
known by a number that is the same in each process, so a search can unite the steps of its runs.
"""

from dataclasses import dataclass, field
from types import FrameType
from typing import Final, TypeAlias

from quorker_sim.cases.faults import Step
from quorker_sim.harness.tracebacks import FOLDERS
from quorker_sim.world.acting_frame import acting_frame

LOOPS: Final = frozenset({"SimKernel.finish", "SimKernel.step", "unrolled_run"})  # of `Hosts`, and of trio
NUMBERS: Final = {step: number for number, step in enumerate(Step)}
Spot: TypeAlias = tuple[Step, str, bool, bool]
"""Holds what decides whether a fault counts a step: its kind, its process, whether that is a
client, and whether the step uses a link."""
Taken: TypeAlias = tuple[str, int]  # the process that takes a step, and the identity of that step


@dataclass(slots=True)
class StepLog:
    passed: list[tuple[int, Spot, int]] = field(default_factory=list[tuple[int, Spot, int]])
    """The time, the spot and the identity of each step."""
    struck: set[int] = field(default_factory=set[int])
    """The identities of the steps at which a fault has struck."""
    moments: dict[int, int] = field(default_factory=dict[int, int])
    """The last moment that a call has reached while it could be cancelled, by the call's start."""

    def add_moment(self, called_ns: int, moment: int) -> None:
        self.moments[called_ns] = max(moment, self.moments.get(called_ns, 0))


def identity_of(step: Step) -> int:
    """Return the identity of the step that the caller takes. It comes from the frames that are
    not the simulator's, up to the loop that runs the code."""
    lines = [NUMBERS[step]]
    frame: FrameType | None = acting_frame()
    while frame is not None and (code := frame.f_code).co_qualname not in LOOPS:
        if not code.co_filename.startswith(FOLDERS):
            lines += (code.co_firstlineno, frame.f_lineno or 0)
        frame = frame.f_back
    return hash(tuple(lines))  # Unlike that of a text, the hash of numbers has no random seed.
