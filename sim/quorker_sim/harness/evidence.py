"""Records what runs have tested, so that a pass can say what it proves."""

from collections import Counter
from dataclasses import dataclass, field
from typing import Final

from quorker_sim.harness.step_faults import StepFaults
from quorker_sim.world.units import SECOND

ANSWERED: Final = "calls end after the faults"
IF_INTENDED: Final = "if it waits on purpose, pass expected_errors=[TimeoutError]"
PATIENCE_NS: Final = 120 * SECOND  # Many servers wait a minute for a silent client, or for a lease.


class Demands(dict[str, bool]):
    """Holds things that should happen at least once, each under the sentence for its absence. A
    demand that no run meets makes the verdict "not tested"."""

    def expect(self, missing: str, *, met: bool = False) -> None:
        self[missing] = met or self.get(missing, False)

    def add(self, other: Demands) -> None:
        for missing, met in other.items():
            self.expect(missing, met=met)

    def unmet(self) -> list[str]:
        return [missing for missing, met in self.items() if not met]


@dataclass(slots=True)
class Evidence:
    """Holds what one run has tested."""

    struck: Counter[str] = field(default_factory=Counter[str])  # the faults with an effect, by kind
    sometimes: Counter[str] = field(default_factory=Counter[str])  # 0 if only declared
    # For each `code_version` of an upgrade, whether the cluster has switched to it.
    switches: dict[int, bool] = field(default_factory=dict[int, bool])
    orders: Demands = field(default_factory=Demands)  # what even a single run should have done
    proofs: Demands = field(default_factory=Demands)  # what at least one run of a search should do
    remarks: set[str] = field(default_factory=set[str])  # how injected faults differed from their calls
    suspicions: dict[str, str] = field(default_factory=dict[str, str])  # signs of a bug, by their kind
    # Where the real system would have acted differently, by kind. No other run makes up for that.
    gaps: dict[str, str] = field(default_factory=dict[str, str])
    errors: Counter[str] = field(default_factory=Counter[str])  # the excused ones, by class and line
    unknown: Counter[str] = field(default_factory=Counter[str])  # the calls, by cause
    server_errors: Counter[str] = field(default_factory=Counter[str])  # by status and host
    datagrams: Counter[str] = field(default_factory=Counter[str])  # the dropped ones, by address
    jobs: Counter[str] = field(default_factory=Counter[str])  # by their last state
    skipped_handlers: set[str] = field(default_factory=set[str])  # of `logging`, by their class
    steps: set[int] = field(default_factory=set[int])  # the distinct steps at which a fault could strike
    struck_steps: set[int] = field(default_factory=set[int])
    surveyed: StepFaults | None = None  # only of a run with probes
    is_disturbed: bool = False  # whether the case cannot show that programs work without faults
    is_fruitless: bool = False  # whether no call has succeeded between `setup` and `check`

    def demands(self) -> Demands:
        """Return the orders and the proofs, which further runs may meet."""
        demands = Demands(self.orders)
        demands.add(self.proofs)
        return demands


def cause_of(error: Exception | None) -> str:
    """Return why a call is unknown. The details, which may differ each time, follow a colon in the
    error's text. If a program's function has raised an error, a note has its class and line."""
    if error is None:
        return "the run ended first"
    return str(getattr(error, "__notes__", [str(error).partition(":")[0]])[0])
