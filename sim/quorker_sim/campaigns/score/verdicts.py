"""Defines what can become of a generated mutant, and computes the score from these verdicts.

A mutant counts as detected if an oracle found it, or if the run crashed or hung. The score is the
detected share of the mutants that changed a run, of those that were reached, and of those that were
sampled, each with a confidence interval.
"""

from collections import Counter
from collections.abc import Iterable
from dataclasses import dataclass
from enum import StrEnum
from math import sqrt
from typing import Final

from quorker_sim.campaigns.score.mutations import Mutation

Z_95: Final = 1.96


class MutantVerdict(StrEnum):
    FOUND = "found by an oracle"
    CRASHED = "crashed or hung"
    SURVIVED = "changed a run but survived"
    UNCHANGED = "reached but changed nothing"
    UNREACHED = "never reached"


@dataclass(frozen=True, slots=True)
class Result:
    """Holds the verdict on a mutant. `detail` names the run that decided it, and the oracle."""

    mutation: Mutation
    verdict: MutantVerdict
    detail: str = ""


@dataclass(frozen=True, slots=True)
class DetectedShare:
    """Says how many of `total` sampled mutants were detected."""

    detected: int
    total: int

    @property
    def interval(self) -> tuple[float, float]:
        """Return the 95 % Wilson confidence interval of the share among all such mutants."""
        variance = self.detected * (self.total - self.detected) / max(self.total, 1)
        center = self.detected + Z_95**2 / 2
        radius = Z_95 * sqrt(variance + Z_95**2 / 4)
        scale = self.total + Z_95**2
        return max(0.0, (center - radius) / scale), min(1.0, (center + radius) / scale)

    def __str__(self) -> str:
        if not self.total:
            return "0 of 0"
        low, high = self.interval
        share = self.detected / self.total
        return f"{self.detected} of {self.total}, {share:.0%} (95% confidence: {low:.0%} to {high:.0%})"


def shares(results: Iterable[Result]) -> dict[str, DetectedShare]:
    """Return the share of detected mutants in three groups: the mutants that changed a run, the
    mutants that were reached, and all sampled mutants."""
    counts = Counter(each.verdict for each in results)
    detected = counts[MutantVerdict.FOUND] + counts[MutantVerdict.CRASHED]
    return {
        "changed a run": DetectedShare(detected, detected + counts[MutantVerdict.SURVIVED]),
        "were reached": DetectedShare(detected, counts.total() - counts[MutantVerdict.UNREACHED]),
        "were sampled": DetectedShare(detected, counts.total()),
    }
