"""Builds the matrix of mutants: the oracle that found each, the number of runs and the CPU
time."""

import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from statistics import median
from typing import Final

from quorker_sim.runner.any_case import run_case
from quorker_sim.search.interpreter import Interpreter
from quorker_sim.search.processes import map_names
from quorker_sim.search.shrink import shrink
from quorker_sim.verification.mutants.catalogue import MUTANTS
from quorker_sim.verification.mutants.hunt import HuntResult, digests_in, hunt, run_fingerprint
from quorker_sim.verification.mutants.mutant import Mutant, planted
from quorker_sim.world.violation import plain_name

SHRINK_RUNS: Final = 200
QUIET_RUNS: Final = 60  # runs of a bug that changes no behavior, in which no oracle may report anything
FOUND_PERCENT_MIN: Final = 90


@dataclass(frozen=True, slots=True)
class Row:
    """Holds the result for one mutant. `faults` counts the faults that are left in the shrunk
    case."""

    name: str
    area: str
    expected: tuple[str, ...]
    verdict: str
    found_by: str = ""
    seed: int | None = None
    case: str = ""
    runs: int = 0
    cpu_s: float = 0.0
    faults: int | None = None
    detail: str = ""
    digest: str = ""  # the digest and the violation of the run that found the bug


def measure(name: str, runs_max: int = 0, shrinks: bool = False) -> Row:
    """Searches for a bug, and shrinks its run if requested."""
    mutant = MUTANTS[name]
    begun = time.process_time()
    finding = hunt(mutant, runs_max or (QUIET_RUNS if mutant.equivalent else 0))
    spent = time.process_time() - begun
    violation = finding.violation
    report = finding.report
    seed = finding.runs - 1  # The case that this seed selects may have another seed of its own.
    return Row(
        name=mutant.name,
        area=mutant.area,
        expected=mutant.oracles,
        verdict=finding.verdict,
        found_by=violation.oracle if violation else "",
        seed=seed if report else None,
        case=mutant.case.__name__,
        runs=finding.runs,
        cpu_s=round(spent, 2),
        faults=_shrunk_faults(mutant, seed) if report and shrinks else None,
        detail=violation.detail[:200] if violation else mutant.equivalent,
        digest=run_fingerprint(report) if report else "",
    )


def _shrunk_faults(mutant: Mutant, seed: int) -> int:
    with planted(mutant):
        return shrink(mutant.case(seed), run_case, runs_max=SHRINK_RUNS).faults


def matrix(names: Iterable[str], jobs: int, measure_one: Callable[[str], Row] = measure) -> Iterator[Row]:
    """Yield the rows in order of `names`, measured in several processes."""
    return map_names(measure_one, [*names], jobs)


def replayed(rows: Sequence[Row], places: Sequence[Interpreter], jobs: int) -> list[str]:
    """Repeat the run of each mutant in every environment, and return a line for each difference."""
    shown = [row for row in rows if row.seed is not None]
    seeds = {row.name: row.seed or 0 for row in shown}
    with ThreadPoolExecutor(jobs) as pool:  # each environment is a process of its own
        answers = pool.map(digests_in, places, [seeds] * len(places))
        return [
            f"{row.name}, seed {row.seed}: {interpreter.name} leaves {found[row.name]}, not {row.digest}"
            for interpreter, found in zip(places, answers, strict=True)
            for row in shown
            if found[row.name] != row.digest
        ]


def is_accepted(rows: Sequence[Row]) -> bool:
    """Return whether no wrong oracle reported a bug, and at least nine in ten bugs were found."""
    wanted = [row for row in rows if row.verdict != HuntResult.SILENT]
    found = sum(row.verdict == HuntResult.FOUND for row in wanted)
    mistaken = any(row.verdict == HuntResult.MISTAKEN for row in wanted)
    return not mistaken and 100 * found >= FOUND_PERCENT_MIN * len(wanted)


# ---------------------------------------------------------------------- printing

HEADER: Final = (
    f"{'mutant':45} {'area':12} {'verdict':24} {'runs':>5} {'CPU s':>6} {'faults':>6}  found by (case, seed)"
)


def line_of(row: Row) -> str:
    faults = "" if row.faults is None else str(row.faults)
    where = f"{plain_name(row.found_by)} ({row.case}, {row.seed})" if row.found_by else ""
    return f"{row.name:45} {row.area:12} {row.verdict:24} {row.runs:5} {row.cpu_s:6.1f} {faults:>6}  {where}"


def summary_of(rows: Sequence[Row]) -> str:
    """Return how many bugs were found, and at what cost."""
    wanted = [row for row in rows if row.verdict != HuntResult.SILENT]
    found = [row for row in wanted if row.verdict == HuntResult.FOUND]
    ordinary = [row for row in found if row.case in ("short", "busy") and row.runs <= 1_000]
    sizes = [row.faults for row in found if row.faults is not None]
    missed = [row.name for row in wanted if row.verdict == HuntResult.MISSED]
    text = [
        f"{len(found)} of {len(wanted)} found, {len(ordinary)} of them within 1,000 ordinary runs",
        f"{len(rows) - len(wanted)} proven equivalent",
        f"{sum(row.cpu_s for row in rows):.0f} CPU seconds",
        f"median of {median(sizes):g} faults and traps after shrinking" if sizes else "",
        f"missed: {', '.join(missed)}" if missed else "",
    ]
    return "; ".join(filter(None, text))
