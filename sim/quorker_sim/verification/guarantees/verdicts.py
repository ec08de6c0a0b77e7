"""Gives the verdict of `quorker sim verify` on each guarantee."""

from collections.abc import Sequence
from dataclasses import dataclass
from enum import StrEnum

from quorker_sim.cluster.cases.broken_guarantees import guarantee_of
from quorker_sim.verification.guarantees.seed_campaign import Totals
from quorker_sim.verification.guarantees.table import GUARANTEES, Guarantee


class Verdict(StrEnum):
    HELD = "held"
    BROKEN = "broken"
    NOT_TESTED = "not tested"
    UNDECIDED = "undecided"  # Another failure has ended the runs, and may concern this guarantee too.


@dataclass(frozen=True, slots=True)
class Row:
    """Holds the verdict on one guarantee. If it was not tested, `reason` says why, and `command`
    tests it."""

    name: str
    sentence: str
    at_stake: int
    verdict: Verdict
    reason: str = ""
    command: str = ""


def rows_of(wanted: Sequence[Guarantee], totals: Totals) -> list[Row]:
    """Return the rows of the wanted guarantees, and of any other that a run has broken."""
    rows = (_row(each, totals) for each in GUARANTEES.values())
    return [row for row in rows if GUARANTEES[row.name] in wanted or row.verdict is Verdict.BROKEN]


def _row(guarantee: Guarantee, totals: Totals) -> Row:
    name = guarantee.name
    sentence = guarantee.sentence
    runs = totals.at_stake[guarantee.name]
    if guarantee.command:
        return Row(name, sentence, 0, Verdict.NOT_TESTED, f"it needs {guarantee.needs}", guarantee.command)
    if any(guarantee_of(failure.oracle) == name for failure in totals.failures):
        return Row(name, sentence, max(runs, 1), Verdict.BROKEN)
    if not runs:
        reason = f"it needs a run in which {guarantee.condition}"
        if guarantee.real_code:
            reason += f" (other runs leave out {', '.join(guarantee.real_code)})"
        return Row(name, sentence, 0, Verdict.NOT_TESTED, reason, f"quorker sim verify {name}")
    return Row(name, sentence, runs, Verdict.UNDECIDED if totals.failures else Verdict.HELD)
