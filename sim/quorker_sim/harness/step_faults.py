"""Lets faults wait for a step of the code under test: a send, a write, a sync, a commit or a call
of the storage API.

Code takes no simulated time, so a fault at a fixed time never falls between two steps of one
handler. `Programs` and `Hosts` therefore report each step here, and perform the fault that is due.

Each fault counts the steps for itself, so that shrinking can remove it without moving the others.
A waiting fault has no timer and draws no random number: up to its step, a run is the same with and
without it. A fault that never reaches its step appears in neither the story nor the evidence.

From the first fault on, the steps of the kinds for which faults have waited are also logged. That
goes on after the duration, so that the summary knows the steps that no fault could reach.
"""

from collections.abc import Callable, Collection, Iterator
from dataclasses import dataclass, replace
from typing import Any, Final

from quorker_sim.cases.case import UsersCase
from quorker_sim.cases.fault_rules import CALL_STEPS, steps_of
from quorker_sim.cases.fault_words import FaultStart, describe_step_fault
from quorker_sim.cases.faults import Fault, FaultKind, Step, Target
from quorker_sim.harness.step_log import Spot, StepLog, Taken, identity_of

OF_LINKS: Final = (FaultKind.HOLD, FaultKind.CONNECTION_RESET)
OF_DISKS: Final = (FaultKind.FSYNC_ERROR, FaultKind.FILE_ERROR)


@dataclass(slots=True, eq=False)
class _Waiting:
    fault: Fault
    position: int | None  # in the plan
    steps: tuple[Step, ...]
    counted: list[tuple[int, str]]  # the time and the function of each of its steps so far


@dataclass(frozen=True, slots=True)
class Due:
    """Holds a fault that strikes now, with the data of its event in the story."""

    fault: Fault
    step: Step
    start: FaultStart

    @property
    def details(self) -> dict[str, Any]:
        return {**self.start.details(self.fault.for_ns), "step": str(self.step)}


class StepFaults:
    """Holds the faults of one run that wait. `on_due` gets each fault that strikes, and when."""

    def __init__(self, on_due: Callable[[Fault, int], None]) -> None:
        self.struck: list[tuple[Fault, int | None]] = []  # each with its position in the plan
        self._counted: dict[int | None, list[tuple[int, str]]] = {}  # of the faults that struck, by position
        self._waiting: list[_Waiting] = []
        self._on_due = on_due
        self.log = StepLog()
        self._logged: set[Step] = set()
        self._added: set[Fault] = set()  # without what does not decide which steps they count
        self._held_until_ns = 0  # when the last hold ends
        self.spared: Collection[str] = ()  # the hosts that only a fault with their name strikes
        self.cuts_power = True  # whether the crash of a program loses its unsynced files
        self.counts_calls = False  # whether the step "any" includes the calls of the storage API

    def add(self, fault: Fault, position: int | None) -> None:
        steps = self._steps_of(fault)
        self._waiting.append(_Waiting(fault, position, steps, []))
        self._logged.update(steps)
        self._added.add(replace(fault, at_ns=0, for_ns=0, nth=1, alone=False))

    def _steps_of(self, fault: Fault) -> tuple[Step, ...]:
        if fault.step is Step.ANY and not self.counts_calls:
            return tuple(step for step in steps_of(fault) if step not in CALL_STEPS)
        return steps_of(fault)

    def clear(self) -> None:
        self._waiting.clear()

    def close(self) -> None:
        """Log no further steps, because the requests have ended."""
        self._logged.clear()

    def reach(
        self,
        step: Step,
        who: str,
        now_ns: int,
        *,
        is_client: bool = False,
        has_link: bool = True,
        function: str = "",
    ) -> Due | None:
        """Count a step of the process `who`, and return the fault that the caller must perform. If
        several are due, the others take their next step. A step with a link uses no disk."""
        if step not in self._logged:
            return None
        spot = (step, who, is_client, has_link)
        identity = identity_of(step)
        self.log.passed.append((now_ns, spot, identity))
        due = None
        for each in self._waiting:
            if (
                step in each.steps
                and each.fault.function in ("", function)
                and self._can_strike(each.fault, spot)
            ):
                each.counted.append((now_ns, function))
                is_deferred = each.fault.alone and now_ns < self._held_until_ns
                if len(each.counted) >= each.fault.nth and due is None and not is_deferred:
                    due = each
        if due is None:
            return None
        if due.fault.kind is FaultKind.HOLD:
            self._held_until_ns = max(self._held_until_ns, now_ns + due.fault.for_ns)
        self._waiting.remove(due)
        self.struck.append((due.fault, due.position))
        self.log.struck.add(identity)
        self._counted[due.position] = due.counted
        self._on_due(due.fault, now_ns)
        return Due(due.fault, step, describe_step_fault(due.fault, who, step))

    def _can_strike(self, fault: Fault, spot: Spot) -> bool:
        _, who, is_client, has_link = spot
        if fault.kind in (OF_DISKS if has_link else OF_LINKS):
            return False
        is_spared = fault.target is Target.ALL and who in self.spared
        return not is_spared and _aims_at(fault, who, is_client=is_client)

    def counted_by(self, *faults: Fault) -> list[tuple[int, Taken]]:
        """Return each logged step that one of these faults counts, with its time."""
        spots = {spot for _, spot, _ in self.log.passed}
        counted = set[Spot]()
        for fault in faults:
            steps = self._steps_of(fault)
            counted |= {
                spot for spot in spots - counted if spot[0] in steps and self._can_strike(fault, spot)
            }
        return [(at_ns, (spot[1], identity)) for at_ns, spot, identity in self.log.passed if spot in counted]

    def distinct(self) -> set[int]:
        """Return the identities of the steps at which a fault like those of this run can strike."""
        return {identity for _, (_, identity) in self.counted_by(*self._added)}

    def recounted(self, case: UsersCase, origin_ns: int) -> Iterator[Fault]:
        """Yield the plan without the faults that waited in vain. The others count from the last
        request before they struck, so that they do not need the steps of earlier requests. A
        pause counts only in the function in which it struck, so it needs no step of other code."""
        for position, fault in enumerate(case.plan):
            if not fault.waits:
                yield fault
            elif counted := self._counted.get(position):
                function = counted[-1][1]
                times = [at_ns - origin_ns for at_ns, each in counted if each == function]
                since_ns = max(
                    [fault.at_ns, *(each.at_ns for each in case.subject.custom if each.at_ns <= times[-1])]
                )
                nth = sum(at_ns >= since_ns for at_ns in times)
                yield replace(fault, at_ns=since_ns, nth=nth, function=function, alone=False)


def _aims_at(fault: Fault, who: str, *, is_client: bool) -> bool:
    if fault.kind is FaultKind.CLIENT_CRASH:
        return is_client and (fault.target is Target.ALL or who == f"c{fault.client}")
    if fault.target is Target.ALL:
        return not (is_client and fault.kind in (FaultKind.CRASH, FaultKind.PAUSE, *OF_DISKS))
    return who == (fault.host or f"n{fault.node}")
