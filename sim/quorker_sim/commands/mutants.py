"""`quorker sim mutants` plants each deliberate bug, and searches for it."""

import sys
from collections.abc import Sequence
from dataclasses import asdict, replace
from functools import partial
from typing import Annotated

from quorker.cli.output import Format, print_json
from quorker.cli.values import option
from quorker_core.errors import EXIT_OK, EXIT_REFUSED, InvalidInput
from quorker_sim.cases.case import Case
from quorker_sim.cases.report import breach_words, is_own_failure
from quorker_sim.commands.failures import print_failure
from quorker_sim.commands.replay import (
    Judged,
    Output,
    document_of,
    note_course,
    print_documents,
    replay_hint,
    run_traced,
    title_of,
    warn_unused,
    with_bug,
)
from quorker_sim.generators.nearby_schedules import SCHEDULES
from quorker_sim.runner.determinism import everywhere
from quorker_sim.runner.failure_story import retold
from quorker_sim.scenario_files.limits import checked_seed
from quorker_sim.scenario_files.scenario import Scenario, is_saved_failure
from quorker_sim.verification.mutants import matrix
from quorker_sim.verification.mutants.catalogue import MUTANTS, fast, mutant_named
from quorker_sim.verification.mutants.hunt import lost_mutant, overlooked, replay, run_with
from quorker_sim.verification.mutants.matrix import Row
from quorker_sim.world.warning import printed_warnings, warn


@printed_warnings()
def mutants(
    *,
    only: Annotated[tuple[str, ...], option("Name of a mutant. Repeatable.")] = (),
    fast_only: Annotated[bool, option("Only mutants that show within a few runs.", "--fast")] = False,
    runs: Annotated[int, option("Maximum runs for each mutant. 0: the mutant's own budget.")] = 0,
    jobs: Annotated[int, option("Number of processes.")] = 1,
    shrink: Annotated[bool, option("Shrink the run that shows each mutant.")] = False,
    replay_seed: Annotated[
        int | None, option("Print the run of this seed with the one mutant planted.", "--replay")
    ] = None,
    replays: Annotated[
        bool,
        option("Repeat the run that shows each mutant with several hash seeds.", "--everywhere"),
    ] = False,
    output: Output = "table",
) -> int:
    """Plant mutants and check that the simulator finds them.

    A mutant is a bug that is planted in quorker on purpose.

    Exit code 1 means that more than a tenth of them are missed, that the wrong oracle finds one, or
    that a run does not repeat exactly.
    """
    names = [mutant_named(name, "--only").name for name in only]
    if names:
        warn_unused("--only names the bugs", fast=fast_only)
    else:
        chosen = fast() if fast_only else MUTANTS.values()
        names = [mutant.name for mutant in chosen]
    if replay_seed is not None:
        of_searches = {"runs": runs != 0, "jobs": jobs != 1, "shrink": shrink, "everywhere": replays}
        warn_unused("--replay prints one run", **of_searches)
        return _replay(names, checked_seed(replay_seed, "--replay"), output)
    if runs < 0 or jobs < 1:
        raise InvalidInput("--runs must be at least 0, --jobs at least 1")
    rows = _measured(names, runs, jobs, shrink, output)
    if output == "json":
        print_json([asdict(row) for row in rows])
    elif output == "table":
        print(matrix.summary_of(rows))
    differences = _replayed(rows, jobs) if replays else []
    return EXIT_OK if matrix.is_accepted(rows) and not differences else EXIT_REFUSED


def _replay(names: list[str], seed: int, output: Format) -> int:
    """Replay one seed with a mutant. The events go to stderr if stdout is JSON."""
    if len(names) != 1:
        raise InvalidInput(f"--replay {seed} needs exactly one bug: name it with --only")
    stream = sys.stdout if output == "table" else sys.stderr
    report = replay(names[0], seed, partial(print, file=stream))
    if output == "table":
        print(f"This run {breach_words(report)}; digest {report.digest}")
    else:
        wrong = f"breaks {report.violation}" if report.violation else ""
        print_json(document_of(Judged(report, wrong, names[0])), output)
    return EXIT_OK if report.violation is None else EXIT_REFUSED


def _replayed(rows: list[Row], jobs: int) -> list[str]:
    environments = everywhere()
    differences = matrix.replayed(rows, environments, jobs)
    shown = [row for row in rows if row.seed is not None]
    counts = f"{len(shown)} runs in each of {len(environments)} environments, {len(differences)} differences"
    print(*differences, counts, sep="\n", file=sys.stderr)
    return differences


def _measured(names: list[str], runs: int, jobs: int, shrinks: bool, output: Format) -> list[Row]:
    """Measure how soon each mutant is found, and print each row as soon as it is known."""
    rows: list[Row] = []
    if output == "table":
        print(matrix.HEADER)
    for row in matrix.matrix(names, jobs, partial(matrix.measure, runs_max=runs, shrinks=shrinks)):
        rows.append(row)
        if output == "table":
            print(matrix.line_of(row), flush=True)
        elif output == "jsonl":
            print_json(asdict(row), output)
    return rows


def lost_bug(scenario: Scenario) -> str:
    """Return why no seed shows the bug of `expect.mutant`, or "". A saved failure whose course has
    changed only gets a warning, if another seed still shows the bug."""
    lost = lost_mutant(scenario)
    if lost and is_saved_failure(scenario) and not lost_mutant(replace(scenario, seeds=SCHEDULES)):
        warn(
            f"{scenario.name} finds its bug only with another seed: renew the file with "
            f"`quorker sim shrink FILE --to FILE --mutant {scenario.expect.mutant} --seed N`"
        )
        return ""
    return lost


def run_with_mutant(
    name: str, scenario: Scenario, cases: Sequence[Case], *, trace: bool, output: Output
) -> int:
    mutant = mutant_named(name, "--mutant")
    reports = run_with(mutant, cases, lambda case: run_traced(case, trace=trace, output=output))
    missed = overlooked(scenario, mutant, reports)
    note_course(scenario, reports, mutant.name)
    if output != "table":
        about = {"scenario": scenario.name, "mutant": mutant.name, "overlooked": missed}
        print_documents([Judged(report, "") for report in reports], about, output)
    elif failed := [*filter(is_own_failure, reports)]:
        report = min(failed, key=lambda each: bool(overlooked(scenario, mutant, [each])))
        with with_bug(mutant.name):
            print_failure(retold(report), title_of(scenario, report.case), f"The mutant: {mutant.wrong}")
        print(replay_hint(scenario, report.case.seed, mutant.name))
    else:
        print(f"{scenario.name} with {mutant.name}: {mutant.wrong}")
        for report in reports:
            print(f"seed {report.case.seed}: {report.violation or 'breaks nothing'}")
    if missed and output == "table":
        print(f"overlooked: {missed}")
    return EXIT_REFUSED if missed else EXIT_OK
