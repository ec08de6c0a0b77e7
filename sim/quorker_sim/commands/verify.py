"""`quorker sim verify` runs everything that tests some guarantees, and gives a verdict on each."""

import textwrap
from collections import Counter
from collections.abc import Sequence
from dataclasses import asdict
from pathlib import Path
from typing import Annotated, Final

from quorker.cli.output import print_json, print_table
from quorker.cli.values import DurationOption, check_range, option
from quorker.isolation.not_tested import require_assertions
from quorker_core.errors import EXIT_INTERRUPTED, EXIT_OK, EXIT_REFUSED, InvalidInput
from quorker_sim.commands.fuzz import FuzzOptions, ShrinkTime, failure_document, run_campaign, shrink_and_tell
from quorker_sim.commands.replay import Bug, Jobs, Output, Scheduler, check_budget, process_count
from quorker_sim.scenario_files.arguments import require_kind
from quorker_sim.search.remote import remote_of
from quorker_sim.verification.guarantees.schedule import Schedule
from quorker_sim.verification.guarantees.seed_campaign import FuzzPlan, Totals
from quorker_sim.verification.guarantees.sources import SourceKind
from quorker_sim.verification.guarantees.table import GROUPS, GUARANTEES, Guarantee, selected
from quorker_sim.verification.guarantees.verdicts import Row, Verdict, rows_of
from quorker_sim.verification.mutants.catalogue import mutant_named
from quorker_sim.world.phrases import counted
from quorker_sim.world.warning import printed_warnings

FIRST_MAX: Final = 10**15  # Some aimed cases multiply their seed.
SENTENCE_WIDTH: Final = 72


@printed_warnings()
def verify(
    *guarantees: Annotated[str, option(f"{', '.join(GROUPS)}, or names such as T3. Default: all.")],
    time: Annotated[
        DurationOption,
        option("Run for this time: 30s, 10m, 2h. Default: until everything has run, in a few CPU minutes."),
    ] = None,
    jobs: Jobs = 0,
    scheduler: Scheduler = None,
    first: Annotated[int, option("First seed. Each scenario keeps its own seeds.")] = 0,
    failures: Annotated[Path, option("Directory for the cases that fail.")] = Path("failures"),
    shrink_time: ShrinkTime = None,
    mutant: Bug = "",
    output: Output = "table",
) -> int:
    """Test quorker's guarantees, such as those on leases, fetches and durability.

    The command runs the shipped scenarios, the cases that are aimed at mutants (bugs that are
    planted on purpose), and seeds of the profiles of `quorker sim fuzz`. It stops at the first
    failure, shrinks it and tells its story instead of the table. Ctrl-C stops after the current
    runs.

    Except on Windows, a run also fails if it makes no progress for 20 seconds, or ends its
    process (on macOS, only with several jobs). Such a run is saved, but not shrunk.

    Exit code 1 means a failure, or that a guarantee was exercised in no run. A guarantee that only
    another command can test causes that code only if nothing else was tested.
    """
    wanted = _selected(guarantees)
    require_assertions()
    check_budget(None, time, jobs)
    check_range("--first", first, 0, FIRST_MAX)
    if mutant:
        mutant_named(mutant, "--mutant")
    options = FuzzOptions(failures=failures)
    schedule = Schedule(wanted, first)
    remote = remote_of(scheduler, jobs=jobs or None)
    plan = FuzzPlan((), None, seconds=time, jobs=process_count(jobs), mutant=mutant, remote=remote)
    totals = options.begin()
    keeper = run_campaign(
        options, plan, totals, schedule.chunks(totals.at_stake, is_endless=time is not None)
    )
    rows = rows_of(wanted, totals)
    shrunk = shrink_and_tell(totals, keeper, shrink_time, output) if totals.failures else None
    if output != "table":
        print_json(
            _document(rows, schedule, totals) | {"shrunk": shrunk, "interrupted": keeper.is_interrupted},
            output,
        )
    elif not totals.failures:
        _print_rows(rows)
        _print_evidence(schedule, totals)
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
    print_table(("", "GUARANTEE", "EXERCISED IN", "VERDICT"), lines)
    print()
    for row in rows:
        if row.command:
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
    nouns = {kind: "aimed case" if kind is SourceKind.CASE else kind for kind in SourceKind if known[kind]}
    kinds = ", ".join(f"{ran[kind]} of {counted(known[kind], noun)}" for kind, noun in nouns.items())
    print(f"{counted(totals.runs, 'run')} in {totals.cpu_s:.0f} CPU seconds, from {kinds}.")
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
