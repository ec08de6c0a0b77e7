"""`quorker sim verify` runs everything that tests some guarantees, and gives a verdict on each."""

from __future__ import annotations

import sys
import textwrap
from collections import Counter
from collections.abc import Sequence
from dataclasses import asdict
from pathlib import Path
from typing import Annotated, Final

from quorker.cli.output import print_json, print_note, print_table
from quorker.cli.sim.fuzz import FuzzOptions, failure_document, print_failure, run_campaign
from quorker.cli.sim.runs import Bug, Jobs, Output, check_budget, print_story, process_count
from quorker.cli.values import DurationOption, check_range, option
from quorker_core.errors import EXIT_INTERRUPTED, EXIT_OK, EXIT_REFUSED, InvalidInput
from quorker_sim.campaign.failures import shrink_and_save
from quorker_sim.campaign.shrink import RUNS_MAX, describe
from quorker_sim.cases.arguments import require_kind
from quorker_sim.cases.replay import file_line, replay_line
from quorker_sim.framework.seed_runs import stop_after
from quorker_sim.guarantees.fuzz import FailedSeed, FuzzPlan, Totals, failure_path
from quorker_sim.guarantees.schedule import Schedule
from quorker_sim.guarantees.sources import SourceKind
from quorker_sim.guarantees.table import GROUPS, GUARANTEES, Guarantee, selected
from quorker_sim.guarantees.verdicts import Row, Verdict, rows_of
from quorker_sim.mutants.catalogue import with_bug
from quorker_sim.world.phrases import counted

FIRST_MAX: Final = 10**15  # Some aimed cases multiply their seed.
SHRINK_SECONDS: Final = 30
SENTENCE_WIDTH: Final = 72


def verify(
    *guarantees: Annotated[str, option(f"{', '.join(GROUPS)}, or names such as T3. Default: all.")],
    time: Annotated[
        DurationOption,
        option("Run for this time: 30s, 10m, 2h. Default: until everything has run, in a few CPU minutes."),
    ] = None,
    jobs: Jobs = 0,
    first: Annotated[int, option("First seed. Each scenario keeps its own seeds.")] = 0,
    failures: Annotated[Path, option("Directory for the cases that fail.")] = Path("failures"),
    shrink_time: Annotated[
        DurationOption, option(f"Stop shrinking after this time. Default: {SHRINK_SECONDS}s.")
    ] = None,
    mutant: Bug = "",
    output: Output = "table",
) -> int:
    """Test quorker's guarantees, such as those on leases, fetches and durability.

    The command runs the shipped scenarios, the cases that are aimed at planted bugs, and seeds of
    the profiles of `quorker sim fuzz`. It stops at the first failure, shrinks it and tells its
    story. The other guarantees are undecided then. Ctrl-C stops after the current runs.

    A run also fails if it makes no progress for 20 seconds (not on Windows), or if it ends one of
    several processes. Such a run is saved, but not shrunk.

    Exit code 1 means a failure, or that a guarantee was at stake in no run. A guarantee that only
    another command can test causes that code only if nothing else was tested.
    """
    wanted = _selected(guarantees)
    check_budget(None, time, jobs)
    check_range("--first", first, 0, FIRST_MAX)
    bug = with_bug(mutant)
    options, schedule = FuzzOptions(failures=failures), Schedule(wanted, first)
    totals, plan = options.begin(), FuzzPlan((), None, seconds=time, jobs=process_count(jobs), mutant=mutant)
    keeper = run_campaign(
        options, plan, totals, schedule.chunks(totals.at_stake, is_endless=time is not None)
    )
    rows = rows_of(wanted, totals)
    if output == "table":
        _print_rows(rows)
        _print_reasons(rows, has_failed=bool(totals.failures))
        _print_evidence(schedule, totals)
    shrunk = None
    if totals.failures:
        failure = totals.failures[0]
        if output == "table":
            print_failure(failure)
            print(*(f"written: {path}" for path in keeper.files), sep="\n", flush=True)
        seconds = 0 if keeper.is_interrupted else SHRINK_SECONDS if shrink_time is None else shrink_time
        if failure.has_ended:
            with bug:
                shrunk = _shrink_and_tell(failure, failure_path(failures, failure), seconds, output)
    if output != "table":
        print_json(
            _document(rows, schedule, totals) | {"shrunk": shrunk, "interrupted": keeper.is_interrupted},
            output,
        )
    keeper.warn_of_unwritten()
    if keeper.is_interrupted:
        return EXIT_INTERRUPTED
    verdicts = {row.verdict for row in rows if not GUARANTEES[row.name].command}
    return EXIT_OK if verdicts == {Verdict.HELD} else EXIT_REFUSED


def _selected(names: Sequence[str]) -> Sequence[Guarantee]:
    try:
        return selected(names)
    except InvalidInput:
        for name in names:
            require_kind(name)
        raise


def _print_rows(rows: Sequence[Row]) -> None:
    lines: list[Sequence[str]] = []
    for row in rows:
        start, *rest = textwrap.wrap(f"{row.sentence}.", SENTENCE_WIDTH)
        lines.append((row.name, start, counted(row.at_stake, "run"), row.verdict))
        lines += [("", more, "", "") for more in rest]
    print_table(("", "GUARANTEE", "AT STAKE IN", "VERDICT"), lines)
    print()


def _print_reasons(rows: Sequence[Row], *, has_failed: bool) -> None:
    if has_failed:
        is_marked = any(row.verdict is Verdict.BROKEN for row in rows)
        print(f"A failure has ended the runs.{'' if is_marked else ' It may concern any guarantee.'}")
    for row in rows:
        if row.command and (GUARANTEES[row.name].command or not has_failed):
            print(f"{row.name} was not tested, because {row.reason}: {row.command}")


def _runs_by_source(schedule: Schedule, totals: Totals) -> dict[str, int]:
    runs = {source.name: 0 for source in schedule.sources}
    for chunk in totals.done:
        runs[chunk.profile] += chunk.count
    return runs


def _print_evidence(schedule: Schedule, totals: Totals) -> None:
    if not totals.runs:
        return
    runs = _runs_by_source(schedule, totals)
    known = Counter(source.kind for source in schedule.sources)
    ran = Counter(source.kind for source in schedule.sources if runs[source.name])
    kinds = ", ".join(f"{ran[kind]} of {counted(known[kind], kind)}" for kind in SourceKind if known[kind])
    print(f"{counted(totals.runs, 'run')} in {totals.cpu_s:.0f} CPU seconds, from {kinds}.")
    if not totals.failures:
        print(f"For new seeds, pass --first {schedule.next_first}")


def _document(rows: Sequence[Row], schedule: Schedule, totals: Totals) -> dict[str, object]:
    return {
        "guarantees": [asdict(row) for row in rows],
        "runs": totals.runs,
        "cpu_s": round(totals.cpu_s, 3),
        "sources": _runs_by_source(schedule, totals),
        "next_first": schedule.next_first,
        "failures": [failure_document(each) for each in totals.failures],
    }


# A failure --------------------------------------------------------------------------------------


def _shrink_and_tell(failure: FailedSeed, file: Path, seconds: float, output: Output) -> dict[str, object]:
    """Save a shrunk run beside the file of its failure, print its story, and return its JSON."""
    if seconds and sys.stderr.isatty():
        print_note(f"shrinking the failure for up to {seconds:g} seconds, or until Ctrl-C")
    to = file.with_stem(f"{file.stem}-shrunk")
    smallest, error = shrink_and_save(failure.as_failure(), to, RUNS_MAX, stop_after(seconds))
    if error is not None:
        print_note(f"cannot write {to}: {error.strerror}")
    case = smallest.report.case
    replay = replay_line(case, failure.mutant) if error else file_line(to, failure.mutant)
    if output == "table":
        print()
        print_story(smallest.scenario("shrunk failure"), case, "add --full to the command below")
        print(f"\nshrunk to {describe(case)}: {replay}")
    return {"file": "" if error else str(to), "replay": replay}
