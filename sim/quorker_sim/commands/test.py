"""Implements `quorker sim test`, which runs a user's own simulation."""

import shlex
import sys
import traceback
from contextlib import closing
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Annotated, Final, NamedTuple

from quorker.cli.output import print_json, print_note, print_result
from quorker.cli.values import DurationOption, option
from quorker.isolation.not_tested import NotTested, require_assertions
from quorker.values.printable import printable
from quorker.values.remote_errors import formattable
from quorker_core.errors import EXIT_OK, EXIT_REFUSED, InvalidInput
from quorker_sim.cases.report import RunReport
from quorker_sim.cluster.cases.subjects import OnStack
from quorker_sim.commands.failures import failure_lines
from quorker_sim.commands.races import Show, refuse_options, search_races
from quorker_sim.commands.replay import (
    Jobs,
    Output,
    Scheduler,
    Time,
    check_budget,
    check_writable,
    process_count,
    require_written,
)
from quorker_sim.harness.tracebacks import traceback_lines
from quorker_sim.runner.case_failure import CaseFailure
from quorker_sim.runner.named_searches import left_out, searches_at
from quorker_sim.scenario_files.limits import checked_seed
from quorker_sim.scenario_files.replay_tokens import file_line
from quorker_sim.search.failures import shrink_and_save
from quorker_sim.search.processes import interrupts_wait
from quorker_sim.search.remote import remote_of
from quorker_sim.search.shrink import describe
from quorker_sim.simulation.run import BEFORE_REQUESTS, SHRINK_RUNS, SHRINK_SECONDS, SimulationRun
from quorker_sim.simulation.search import CHEAP_SEEDS, SEEDS, Search
from quorker_sim.simulation.seed_runs import Budget, SeedDied, seed_range, stop_after
from quorker_sim.simulation.simulation import Simulation, search_within
from quorker_sim.simulation.stalls import watching_runs
from quorker_sim.world.violation import Violation
from quorker_sim.world.warning import printed_warnings, warn

SHRUNK_FILE = Path("shrunk.toml")
RACES_FILE = Path("races.toml")
EARLY_LINES_MAX: Final = 300  # of the story that a terminal shows before shrinking


@printed_warnings()
def run_tests(
    simulation: Annotated[str, option("Your simulation, as FILE.py or FILE.py:NAME.")],
    /,
    *,
    seeds: Annotated[
        int | None,
        option(
            f"Number of seeds to try. Default, unless --time is given: {CHEAP_SEEDS} for a state machine or "
            f"Hosts, and {SEEDS} for an App or Programs."
        ),
    ] = None,
    time: Time = None,
    first: Annotated[int, option("The first seed.")] = 0,
    jobs: Jobs = 1,
    scheduler: Scheduler = None,
    env: Annotated[
        tuple[str, ...],
        option("Send the environment variable of this name to the Dask workers. Repeatable.", negative=""),
    ] = (),
    runs: Annotated[
        int | None, option(f"Maximum number of runs for shrinking. Default: {SHRINK_RUNS}.")
    ] = None,
    shrink_time: Annotated[
        DurationOption, option("Stop shrinking after this time. Default, unless --runs is given: 1m.")
    ] = None,
    to: Annotated[
        Path | None, option(f"File for the failure. Default: {SHRUNK_FILE}, or {RACES_FILE} for Races.")
    ] = None,
    output: Output = "table",
) -> int:
    """Test your protocol, state machine, App, programs or Races. Exit code 1 means no pass.

    The first failing run is shrunk, printed as a story, and saved as a scenario file. A run that
    fails before its first request and its first fault is not shrunk. A terminal also shows the
    story before shrinking. A pass says what was tested. The exit code is also 1 if the verdict is
    "not tested", for example because a fault that you named never struck. A search of fewer than
    100 runs first goes on with further seeds.

    If the file has `races = Races(...)`, the command tries its pairs of calls, and prints and saves
    all reports. If it also has `simulation`, each gets half of --time. The reports are then under
    `races` in the JSON, and `--to X.toml` saves them in X-races.toml. FILE.py:NAME runs only one.
    A warning names the other simulations of the file, which are left out.

    Ctrl-C stops after the current runs, and reports what was found.
    """
    require_assertions()
    check_budget(seeds, time, jobs)
    checked_seed(first, "--first")
    check_writable(to or SHRUNK_FILE)
    remote = remote_of(scheduler, env, None if jobs == 1 else jobs)
    with printed_warnings() as warnings, closing(_Results(output)) as results, watching_runs():
        tested, races = searches_at(simulation)
        if remote is not None and races is not None:
            raise InvalidInput(
                "Races cannot run on a Dask cluster: leave out --scheduler, or name a simulation as FILE.py:NAME"
            )
        if others := left_out(simulation, tested, races):
            command = shlex.join(["quorker", "sim", "test", f"{simulation}:{others[0]}"])
            warn(f"this command leaves out {', '.join(others)}: name each one, as in `{command}`")
        jobs = process_count(jobs)
        code = EXIT_OK
        seconds = time / 2 if time and tested is not None and races is not None else time
        if tested is None:
            given = {"--seeds": seeds, "--first": first or None, "--runs": runs, "--shrink-time": shrink_time}
            refuse_options({name: value is not None for name, value in given.items()})
        else:
            usual = SEEDS if isinstance(tested.case(first).subject, OnStack) else CHEAP_SEEDS
            wanted = seed_range(first, seeds, seconds, usual)
            shrinking = _Shrinking(to or SHRUNK_FILE, runs, shrink_time)
            budget = Budget(wanted, seconds, jobs, is_of_command=True, remote=remote)
            code = _search(tested, budget, shrinking, warnings, results.show)
            to = to.with_stem(f"{to.stem}-races") if to and to.suffix else None
        if races is not None:
            code = search_races(races, seconds, jobs, to or RACES_FILE, results.show) or code
        return code


class _Results:
    """Prints the result of a search, and that of `Races` after it. JSON has one document."""

    def __init__(self, output: Output) -> None:
        self._output: Output = output
        self._document: dict[str, object] = {}

    def show(self, document: dict[str, object], *lines: str) -> None:
        if first := self._document:
            either = {key: first[key] or document.get(key, first[key]) for key in ("wrong", "interrupted")}
            if either["wrong"] and not first["wrong"]:
                either["verdict"] = document.get("verdict", "broken")
            document = {**first, **either, "races": document}
            lines = ("", "The file also has `races`:", *lines)
        self._document = document
        if self._output == "table":
            print_result(self._output, document, *lines)

    def close(self) -> None:
        if self._document and self._output != "table":
            print_json(self._document, self._output)


class _Shrinking(NamedTuple):
    to: Path
    runs: int | None
    seconds: float | None


def _search(
    tested: Simulation, budget: Budget, shrinking: _Shrinking, warnings: list[str], show: Show
) -> int:
    with interrupts_wait(once=True) as came:
        budget = replace(budget, is_stopped=lambda: bool(came))
        found = _search_or_save_death(tested, budget, shrinking.to)
        for warning in found.warnings:
            warn(warning)
        document = _document(found, warnings)
        if found.failure is not None:
            smallest = _shrunk(found.failure, shrinking, budget)
            document["interrupted"] = bool(came)
            return _report_failure(found.failure, smallest, shrinking.to, document, show)
        if came:
            next_first = next(iter(budget.seeds)) + found.runs
            lines = f"interrupted: {found.evidence()}\nto continue, pass --first {next_first}"
            show({**document, "interrupted": True}, *lines.splitlines())
    return _judge_pass(found, document, show, was_remote=budget.remote is not None)


def _search_or_save_death(tested: Simulation, budget: Budget, to: Path) -> Search:
    """A run that has ended its process is saved as it is, because it could end this one too."""
    try:
        return search_within(tested, budget)
    except SeedDied as death:
        report = RunReport(tested.case(death.seed), "", Violation("exception", str(death)), 0, 0, 0)
        if shrink_and_save(CaseFailure(report), to, 0)[1] is None:
            print_note(f"written: {to} ({file_line(to)})")
        raise


def _shrunk(failure: SimulationRun, shrinking: _Shrinking, budget: Budget) -> SimulationRun:
    to, runs, seconds = shrinking
    if runs is None:
        runs = SHRINK_RUNS
        seconds = SHRINK_SECONDS if seconds is None else seconds
    is_late = stop_after(seconds)
    smallest, error = shrink_and_save(
        failure,
        to,
        0 if failure.report.fails_early else runs,
        lambda: budget.is_stopped() or is_late(),
        partial(_show_early, failure, to, runs, seconds),
    )
    require_written(to, error)
    return smallest


def _show_early(failure: SimulationRun, to: Path, runs: int, seconds: float | None) -> None:
    """Shrinking takes time, so show the failure first to a person at a terminal."""
    if sys.stderr.isatty():
        story = failure.outline(saved_as=to).splitlines()
        if len(story) > EARLY_LINES_MAX:
            story[:-EARLY_LINES_MAX] = [f"… {len(story) - EARLY_LINES_MAX} earlier lines: {file_line(to)}"]
        print(*map(printable, story), sep="\n", file=sys.stderr)
        limit = f"{runs} runs" + ("" if seconds is None else f" and {seconds:g} seconds")
        saved = f"seed {failure.case.seed} fails, and is saved in {to}"
        print_note(f"{saved}; shrinking it with up to {limit}, or until Ctrl-C")


def _document(found: Search, warnings: list[str]) -> dict[str, object]:
    return {
        "runs": found.runs,
        "faults": found.faults,
        "calls": dict(found.calls),
        "wrong": "",
        "verdict": found.verdict,
        "missing": found.missing,
        "struck": dict(found.struck),
        "sometimes": dict(found.sometimes),
        "errors": dict(found.errors),
        "unknown": dict(found.unknown),
        "server_errors": dict(found.server_errors),
        "datagrams": dict(found.datagrams),
        "jobs": dict(found.jobs),
        "runs_without_success": found.runs_without_success,
        "notes": found.notes,
        "warnings": warnings,
        "interrupted": False,
    }


def _judge_pass(found: Search, document: dict[str, object], show: Show, *, was_remote: bool) -> int:
    try:
        found.repeat_in_other_processes(was_remote=was_remote)
    except Violation as violation:
        show(
            {**document, "wrong": str(violation), "verdict": "broken"}, f"another process breaks {violation}"
        )
        return EXIT_REFUSED
    if found.missing:
        lines = f"not tested: {found.evidence()}".splitlines()
        verdict = {
            "wrong": str(NotTested(*found.missing)),
            "verdict": found.verdict,
            "missing": found.missing,
        }
        show({**document, **verdict}, *lines)
        return EXIT_REFUSED
    show(document, *f"every guarantee held: {found.evidence()}".splitlines())
    return EXIT_OK


def _report_failure(
    failure: SimulationRun, smallest: SimulationRun, to: Path, document: dict[str, object], show: Show
) -> int:
    seed = failure.case.seed
    file = shlex.quote(to.as_posix())
    again = smallest.replay if smallest.needs_two_runs else file_line(to)
    further = f"quorker sim shrink {file} --to {file}" if smallest.is_shrunk_in_part else ""
    document |= {"shrink_further": further}
    story = smallest.outline(saved_as=to).splitlines()
    heading = f"seed {seed} breaks {failure.violation}"
    raised = "\n".join(_traceback_of(smallest))
    size = BEFORE_REQUESTS if failure.report.fails_early else f"shrunk to {describe(smallest.case)}"
    show(
        {**document, "wrong": str(smallest.violation), "seed": seed, "story": story, "file": str(to)},
        *failure_lines(heading, smallest.report, story=[f"{size}:", "", *story], raised=raised),
        "",
        *([f"shrinking was stopped; to continue, run {further}"] if further else []),
        f"written: {to} ({again})",
    )
    return EXIT_REFUSED


def _traceback_of(run: SimulationRun) -> list[str]:
    """Return the lines of the traceback, if an error other than a failed `assert` ended the run."""
    error = run.violation.__cause__ if run.violation is not None else None
    if error is None or isinstance(error, AssertionError):
        return []
    if run.report.fails_early:  # The story says little, and libraries wrap the errors of a start.
        return ["", *traceback_lines(error)]
    return ["", *"".join(traceback.format_exception(formattable(error), limit=-3, chain=False)).splitlines()]
