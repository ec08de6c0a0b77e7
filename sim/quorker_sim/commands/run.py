"""`quorker sim run` runs all seeds of a scenario."""

import shlex
import signal
import subprocess
import sys
from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path
from typing import Annotated

from quorker.cli.values import option
from quorker.isolation.not_tested import NotTested, require_assertions
from quorker_core.errors import EXIT_OK, EXIT_REFUSED, InvalidInput
from quorker_sim.cases.report import is_own_failure
from quorker_sim.cases.subjects import UsersSimulation
from quorker_sim.cluster.cases.broken_guarantees import breach_label
from quorker_sim.cluster.files.doubtful_cases import warn_of_stand_ins
from quorker_sim.commands.failures import print_failure
from quorker_sim.commands.replay import (
    Bug,
    Counts,
    Judged,
    Output,
    Trace,
    exit_code_of,
    note_course,
    print_counts,
    print_documents,
    print_problems,
    print_sometimes,
    print_story,
    replay_hint,
    run_traced,
    title_of,
    warn_unused,
)
from quorker_sim.runner.failure_story import retold, without_story
from quorker_sim.scenario_files.arguments import ArgumentKind, require_kind
from quorker_sim.scenario_files.heading import ExpectedOutcome
from quorker_sim.scenario_files.limits import checked_seed
from quorker_sim.scenario_files.scenario import Scenario, judge, load, unreached
from quorker_sim.scenario_files.untested import untested
from quorker_sim.world.phrases import counted
from quorker_sim.world.violation import plain_name
from quorker_sim.world.warning import printed_warnings
lazy from quorker_sim.commands.mutants import lost_bug, run_with_mutant
lazy from quorker_sim.verification.mutants.catalogue import mutant_named


@printed_warnings()
def run(
    file: Annotated[str, option("A scenario file, or the name of a shipped scenario.")],
    *,
    seed: Annotated[int | None, option("Run only this seed.")] = None,
    processes: Annotated[bool, option("Run one seed on real processes, in real time.", negative="")] = False,
    report: Annotated[
        Path | None, option("With --processes: keep the run and a report in this directory.")
    ] = None,
    seconds: Annotated[float | None, option("With --processes: squeeze the faults into this time.")] = None,
    mutant: Bug = "",
    trace: Trace = False,
    counts: Counts = False,
    output: Output = "table",
) -> int:
    """Run a scenario over its seeds, and tell one run. Exit code 1 means an unexpected outcome.

    The exit code is also 1 if the verdict is "not tested", for example because a planned fault
    struck nobody, or a key has no effect.

    With `--mutant`, it succeeds if one of the seeds shows that bug. Without it, the seeds also run
    with the bug of `expect.mutant`, and one of them must show that bug.

    It tells the first run that goes wrong, or else the one that reaches most of `sometimes`.

    With `--processes`, exit code 1 means a broken guarantee, or a kind of fault without an effect.
    """
    require_kind(file, ArgumentKind.SCENARIO)
    require_assertions()
    if processes:
        if mutant or output != "table":
            raise InvalidInput("only the simulator has --mutant and --output: leave them or --processes out")
        warn_unused("nothing is simulated", trace=trace, counts=counts)
        return _run_on_processes(file, seed=seed, report=report, seconds=seconds)
    warn_unused("it needs --processes", report=report, seconds=seconds)
    scenario = load(file)
    if scenario.expect.mutant:
        mutant_named(scenario.expect.mutant, f"{file}.expect.mutant")
    cases = scenario.cases() if seed is None else [replace(scenario.case, seed=checked_seed(seed, "--seed"))]
    warn_of_stand_ins(scenario.case)
    if mutant:
        return run_with_mutant(mutant, scenario, cases, trace=trace, output=output)
    reports = [run_traced(case, trace=trace, output=output) for case in cases]
    runs = [Judged(report, judge(scenario, report)) for report in reports]
    missed = unreached(scenario, reports) if seed is None else []
    missing = untested(scenario if seed is None else replace(scenario, sometimes=()), reports)
    change = note_course(scenario, reports)
    lost = ""
    checks_bug = scenario.expect.mutant and seed is None and exit_code_of(runs) == EXIT_OK
    if checks_bug:
        lost = lost_bug(scenario)
    if lost:
        missing.append(
            f"{scenario.name} no longer finds its bug: {lost}. Raise `seeds.count`, or change its faults, "
            f"until `quorker sim run {shlex.quote(scenario.source)} --mutant {scenario.expect.mutant}` succeeds"
        )
    if exit_code_of(runs) != EXIT_OK:
        missing = []
    if output != "table":
        about = {"scenario": scenario.name, "unreached": missed, "course": change, "overlooked": lost}
        print_documents(runs, {**about, "missing": missing}, output)
    else:
        _print_runs(scenario, runs, missing, counts=counts or trace)
        if checks_bug and not lost:
            print(
                f"With the bug {scenario.expect.mutant}, it {breach_label(scenario.expect.oracle)}. "
                f"To see that, add --mutant {scenario.expect.mutant}."
            )
    return EXIT_REFUSED if missed or missing else exit_code_of(runs)


def _run_on_processes(file: str, **options: object) -> int:
    """Start the runner as a program, because its package imports this one."""
    given = [f"--{name}={value}" for name, value in options.items() if value is not None]
    command = [sys.executable, "-P", "-m", "quorker_jepsen_like.real.run", *given, "--", file]
    runner = subprocess.Popen(command)
    before = signal.signal(signal.SIGTERM, lambda _number, _frame: runner.terminate())
    try:
        return runner.wait()
    finally:
        runner.wait()  # Ctrl-C also reaches the runner, which must stop its members.
        signal.signal(signal.SIGTERM, before)


def _print_runs(scenario: Scenario, runs: Sequence[Judged], missing: Sequence[str], *, counts: bool) -> None:
    """Tell the first wrong run, or else the one that reaches most of what the scenario is about."""
    told = min(runs, key=lambda each: -1 if each.wrong else len(unreached(scenario, [each.report])))
    report = told.report
    case = told.report.case
    if counts:
        print(f"{scenario.name}\n{scenario.description.strip()}".strip(), end="\n\n")
        print_counts(runs)
        print_sometimes(runs)
        if told.wrong and is_own_failure(report):
            print_failure(without_story(report), title_of(scenario, case))
    else:
        if is_own_failure(report):
            print_failure(retold(report), title_of(scenario, case))
        else:
            print_story(scenario, case, f"use `quorker sim replay` with --seed {case.seed} --full")
        if not missing:
            print(
                f"{sum(not each.wrong for each in runs)} of {counted(len(runs), 'seed')} ended as expected."
            )
    if isinstance(case.subject, UsersSimulation):
        print_problems(runs, scenario.source)
    elif told.wrong:
        if scenario.expect.outcome is ExpectedOutcome.VIOLATION:
            print(f"This run lacks the expected violation (oracle: {plain_name(scenario.expect.oracle)}).")
        print(replay_hint(scenario, case.seed))
    if missing:
        print(NotTested(*missing))
