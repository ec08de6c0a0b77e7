"""Tells the breaches that a file has asked for from those that fail its run."""

from collections.abc import Iterable

from quorker_sim.cases.report import Lesson
from quorker_sim.cluster.cases.deployments.safeguards import SAFEGUARDS, Safeguard
from quorker_sim.world.violation import Violation


class Lessons:
    """Collects the first breach for each thing that a run lacks, and those that follow from it."""

    def __init__(self, without: Iterable[str]) -> None:
        self.found: list[Lesson] = []
        self._missed: dict[Safeguard, str] = {}  # those of `_lacking` that have had a lesson
        self._lacking = {SAFEGUARDS[name]: f"the cluster runs without {name}" for name in without}

    def expect(self, lacking: Safeguard, because: str) -> None:
        self._lacking.setdefault(lacking, because)

    @property
    def have_lost_the_model(self) -> bool:
        return any(each.unchecked for each in self.found)

    def explain(self, violation: Violation, at_ns: int | None) -> bool:
        """Return whether the file has asked for this breach, and keep it if it is a new one. A
        lesson that leaves oracles unchecked stands for all their reports."""
        oracle = violation.oracle
        may_follow = at_ns is not None or self.have_lost_the_model  # The final checks end all faults.
        for missed, because in self._missed.items():
            if oracle in missed.oracles or (may_follow and oracle in missed.consequences):
                if not missed.unchecked and all(oracle != each.violation.oracle for each in self.found):
                    self.found.append(Lesson(violation, at_ns, because, ""))
                return True
        for lacking, because in self._lacking.items():
            if oracle in lacking.oracles:
                self._missed[lacking] = because
                self.found.append(Lesson(violation, at_ns, because, lacking.unchecked))
                return True
        return False
