"""`quorker sim run|ls|keys|mutants` run and list scenarios and mutants."""

from __future__ import annotations

import re
import shlex
import signal
import subprocess
import sys
import textwrap
from collections.abc import Mapping, Sequence
from dataclasses import asdict, replace
from functools import partial
from itertools import zip_longest
from pathlib import Path
from typing import Annotated, Final

from quorker.cli.output import Format, print_json, print_table
from quorker.cli.values import option
from quorker.isolation.not_tested import NotTested, require_assertions
from quorker_core.errors import EXIT_OK, EXIT_REFUSED, InvalidInput
from quorker_sim.cases.arguments import ArgumentKind, require_kind
from quorker_sim.cases.blame import breach_words
from quorker_sim.cases.case import Case, OpKind, Point
from quorker_sim.cases.fault_table import KINDS
from quorker_sim.cases.keys import NOTES, Section, common_sections, deployment_sections, sections
from quorker_sim.cases.limits import checked_seed
from quorker_sim.cases.nearby import SCHEDULES
from quorker_sim.cases.oracle_names import ORACLES
from quorker_sim.cases.profiles import PROFILES
from quorker_sim.cases.real_processes import obstacles
from quorker_sim.cases.replay import file_line
from quorker_sim.cases.scenario import (
    ExpectedOutcome,
    Scenario,
    is_saved_failure,
    judge,
    load,
    shipped,
    unreached,
)
from quorker_sim.cases.subjects import Deployment
from quorker_sim.cases.untested import untested
from quorker_sim.commands.failures import print_failure
from quorker_sim.commands.runs import (
    Bug,
    Counts,
    Judged,
    Output,
    Trace,
    document_of,
    exit_code_of,
    is_own_failure,
    note_course,
    print_counts,
    print_documents,
    print_problems,
    print_sometimes,
    print_story,
    run_traced,
    title_of,
    warn_unused,
)
from quorker_sim.experiments.experiment import warn_of_twins
from quorker_sim.runs.determinism import can_run_app, everywhere
from quorker_sim.runs.failure_story import retold, without_story
from quorker_sim.verification.mutants import matrix
from quorker_sim.verification.mutants.catalogue import MUTANTS, fast, mutant_named, with_bug
from quorker_sim.verification.mutants.hunt import lost_mutant, overlooked, replay, run_with
from quorker_sim.verification.mutants.matrix import Row
from quorker_sim.verification.mutants.mutant import Mutant
from quorker_sim.world.phrases import counted
from quorker_sim.world.violation import plain_name
from quorker_sim.world.warning import warn

SCREEN_COLUMNS: Final = 80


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
    warn_of_twins(scenario.case)
    if mutant:
        return _run_with(mutant_named(mutant, "--mutant"), scenario, cases, trace=trace, output=output)
    reports = [run_traced(case, trace=trace, output=output) for case in cases]
    runs = [Judged(report, judge(scenario, report)) for report in reports]
    missed = unreached(scenario, reports) if seed is None else []
    missing = untested(scenario if seed is None else replace(scenario, sometimes=()), reports)
    change = note_course(scenario, reports)
    lost = _lost_bug(scenario) if seed is None and exit_code_of(runs) == EXIT_OK else ""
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
    return EXIT_REFUSED if missed or missing else exit_code_of(runs)


def _lost_bug(scenario: Scenario) -> str:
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


def _run_on_processes(file: str, **options: object) -> int:
    """Start the runner as a program, because its package imports this one."""
    given = [f"--{name}={value}" for name, value in options.items() if value is not None]
    command = [
        sys.executable,
        "-P",
        "-m",
        "quorker_jepsen_like.real.run",
        *given,
        "--",
        file,
    ]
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
    if case.subject.has_users_code:
        print_problems(runs, scenario.source)
    elif told.wrong:
        if scenario.expect.outcome is ExpectedOutcome.VIOLATION:
            print(f"This run lacks the expected violation (oracle: {plain_name(scenario.expect.oracle)}).")
        print(_replay_hint(scenario, case.seed))
    if missing:
        print(NotTested(*missing))


def _replay_hint(scenario: Scenario, seed: int, mutant: str = "") -> str:
    return f"Replay it: {file_line(scenario.source, mutant, seed)}"


def _run_with(
    mutant: Mutant, scenario: Scenario, cases: Sequence[Case], *, trace: bool, output: Output
) -> int:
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
        print(_replay_hint(scenario, report.case.seed, mutant.name))
    else:
        print(f"{scenario.name} with {mutant.name}: {mutant.wrong}")
        for report in reports:
            print(f"seed {report.case.seed}: {report.violation or 'breaks nothing'}")
    if missed and output == "table":
        print(f"overlooked: {missed}")
    return EXIT_REFUSED if missed else EXIT_OK


def ls(
    *,
    everything: Annotated[
        bool, option("Also list the test cases and the parts of the search.", "--all", negative="")
    ] = False,
    output: Output = "table",
) -> int:
    """List the shipped scenarios with `[cluster]`, which predict what a deployment does.

    `--all` adds the test cases, which are the files without `[cluster]`, and says which files run
    on real processes. It also lists oracles, profiles, faults, operations, crash points and
    mutants. A mutant is a bug that `--mutant` plants on purpose. JSON always has everything.
    """
    loaded = {path.stem: load(path) for path in shipped()}
    deployments = {name: each for name, each in loaded.items() if isinstance(each.case.subject, Deployment)}
    if output == "table" and not everything:
        _print_deployments(deployments)
        return EXIT_OK
    scenarios = deployments | loaded
    hindered = {name: obstacles(scenario) for name, scenario in scenarios.items()}
    if output != "table":
        document = {
            "scenarios": {name: scenario.description for name, scenario in scenarios.items()},
            "real_processes": {
                name: {"runs": not found, "obstacles": found} for name, found in hindered.items()
            },
            "profiles": {name: asdict(profile) for name, profile in PROFILES.items()},
            "faults": list(map(str, KINDS)),
            "operations": list(map(str, OpKind)),
            "points": list(map(str, Point)),
            "oracles": ORACLES,
            "mutants": {name: mutant.wrong for name, mutant in MUTANTS.items()},
        }
        print_json(document, output)
        return EXIT_OK
    rows = [
        (
            name,
            "deployment" if name in deployments else "test case",
            each.expect.outcome.value,
            "no" if hindered[name] else "yes",
            _first_sentence(each.description),
        )
        for name, each in scenarios.items()
    ]
    print_table(("SCENARIO", "KIND", "EXPECTED", "REAL PROCESSES", "WHAT HAPPENS"), rows)
    print("\nA test case has no [cluster], and does not predict what your cluster will do.\n")
    reasons = [(name, "; ".join(dict.fromkeys(found.values()))) for name, found in hindered.items() if found]
    print_table(("ONLY SIMULATED", "BECAUSE"), reasons)
    print()
    print_table(("ORACLE", "CHECKS"), [(plain_name(name), checks) for name, checks in ORACLES.items()])
    print()
    print(f"profiles:   {', '.join(PROFILES)}")
    print(f"faults:     {', '.join(KINDS)}")
    print(f"operations: {', '.join(OpKind)}")
    print(f"points:     {', '.join(Point)}")
    print()
    print_table(("MUTANT", "WHAT IS WRONG"), [(name, mutant.wrong) for name, mutant in MUTANTS.items()])
    return EXIT_OK


def _print_deployments(scenarios: Mapping[str, Scenario]) -> None:
    width = SCREEN_COLUMNS - max(map(len, scenarios)) - 2
    rows: list[tuple[str, str]] = []
    for name, scenario in scenarios.items():
        rows += zip_longest([name], textwrap.wrap(_first_sentence(scenario.description), width), fillvalue="")
    print_table(("SCENARIO", "WHAT HAPPENS"), rows)
    print(f"\nTo replay a scenario: quorker sim replay {rows[0][0]}")
    print("For test cases, oracles and mutants: quorker sim ls --all")


def _first_sentence(text: str) -> str:
    return re.split(r"(?<=[.?!]) ", " ".join(text.split()), maxsplit=1)[0]


def keys(
    *,
    everything: Annotated[
        bool, option("Also list the rare keys, and those of files without `[cluster]`.", "--all", negative="")
    ] = False,
    output: Output = "table",
) -> int:
    """List the keys of a scenario file, with their defaults and meanings."""
    of_deployments = [*deployment_sections()]
    others = [*sections()]
    if output != "table":
        document = {
            "notes": NOTES,
            "sections": [*map(asdict, others)],
            "cluster": [*map(asdict, of_deployments)],
        }
        print_json(document, output)
        return EXIT_OK
    print("\n".join(NOTES))
    if everything:
        _print_sections(of_deployments)
        print("\nA file without [cluster] is a test case of the search, and has these keys.")
        _print_sections(others)
    else:
        common, special = common_sections()
        _print_sections(common)
        print(f"\nFor an App and for lessons: {', '.join(special)}")
        print("For these, and for saved failures and your own simulations: quorker sim keys --all")
    return EXIT_OK


def _print_sections(sections: Sequence[Section]) -> None:
    for section in sections:
        print(f"\n{section.title}\n{section.meaning}".rstrip())
        print_table(section.heads, section.rows)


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
        option("Repeat the run that shows each mutant with every interpreter and hash seed.", "--everywhere"),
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
    shown = [MUTANTS[row.name].case(row.seed) for row in rows if row.seed is not None]
    counts = f"{len(shown)} runs in each of {len(environments)} environments, {len(differences)} differences"
    with_app = sum(case.subject.runs_built_in_app for case in shown)
    if with_app and (unable := [each.python for each in environments if not can_run_app(each)]):
        counts += (
            f"; the {with_app} with an App did not run on {', '.join(unable)}, for lack of compiled packages"
        )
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
