"""`quorker sim test` searches a user's own simulation for a failure, and shrinks it."""

from __future__ import annotations

import traceback
from pathlib import Path
from typing import Annotated

from quorker.cli.output import print_result
from quorker.cli.sim.runs import Output, check_writable, writing
from quorker.cli.values import option
from quorker_core.errors import EXIT_OK, EXIT_REFUSED, InvalidInput
from quorker_sim.campaign.shrink import describe
from quorker_sim.custom.simulation import SEEDS, SHRINK_RUNS, SimulationRun, simulation_at


def run_tests(
    simulation: Annotated[str, option("Your simulation, as FILE.py or FILE.py:NAME.")],
    /,
    *,
    seeds: Annotated[int, option("Number of seeds to try.")] = SEEDS,
    first: Annotated[int, option("The first seed.")] = 0,
    runs: Annotated[int, option("Maximum number of runs for shrinking.")] = SHRINK_RUNS,
    to: Annotated[Path, option("Scenario file for the shrunk run.")] = Path("shrunk.toml"),
    output: Output = "table",
) -> int:
    """Test your own state machine or App under faults. Exit code 1 means a broken guarantee.

    The first failing run is shrunk, printed as a story, and saved as a scenario file.
    """
    if seeds < 1:
        raise InvalidInput(f"--seeds is {seeds}: give at least 1")
    check_writable(to)
    search = simulation_at(simulation).search(range(first, first + seeds))
    document = {"runs": search.runs, "faults": search.faults, "calls": dict(search.calls), "wrong": ""}
    if search.failure is None:
        search.require_success()
        print_result(output, document, f"every guarantee held: {search}")
        return EXIT_OK
    seed, smallest = search.failure.case.seed, search.failure.shrink(runs)
    with writing(str(to), "choose another with --to"):
        smallest.save_scenario(to)
    story = smallest.outline().splitlines()
    print_result(
        output,
        {**document, "wrong": str(smallest.violation), "seed": seed, "story": story, "file": str(to)},
        f"seed {seed} breaks {search.failure.violation}",
        f"shrunk to {describe(smallest.case)}:",
        *("", *story, *_traceback_of(smallest), ""),
        f"written: {to} (quorker sim replay {to})",
    )
    return EXIT_REFUSED


def _traceback_of(run: SimulationRun) -> list[str]:
    """Return the lines of the traceback, if an error other than a failed `assert` ended the run."""
    error = run.violation.__cause__ if run.violation is not None else None
    if error is None or isinstance(error, AssertionError):
        return []
    return ["", *"".join(traceback.format_exception(error, limit=-3, chain=False)).splitlines()]
