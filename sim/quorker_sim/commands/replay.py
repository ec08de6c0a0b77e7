"""Implements the commands about one run: `replay`, `explain`, `html`, `shrink` and
`replay-recording`.

The other `sim` commands also use this module to select a run, plant a mutant and print reports.
It imports mutants, profiles and simulations late, because a scenario needs none of them.
"""

import shlex
import sys
from collections import Counter
from collections.abc import Callable, Generator, Mapping, Sequence
from contextlib import AbstractContextManager, contextmanager, nullcontext
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from typing import Annotated, Final, TypeAlias

from cyclopts import Parameter

from quorker.cli.output import Format, print_fields, print_json, print_note, print_result, print_table
from quorker.cli.values import DurationOption, check_range, option
from quorker.isolation.not_tested import SKIPS_ASSERTIONS
from quorker.runtime.cpus import usable_cpus
from quorker_core.errors import EXIT_INTERRUPTED, EXIT_OK, EXIT_REFUSED, InvalidInput
from quorker_core.wire.recording import Recording, read_recording
from quorker_sim.cases.case import Case, with_reference
from quorker_sim.cases.report import RunReport, breach_words, is_own_failure
from quorker_sim.cases.subjects import SimulationOfHosts, UsersSimulation
from quorker_sim.cases.units import duration_text
from quorker_sim.cluster.cases.subjects import Members
from quorker_sim.cluster.files.doubtful_cases import warn_of_stand_ins
from quorker_sim.cluster.stories.recordings.story import MemberStory, ending_of, merged, tell
from quorker_sim.commands.failures import failure_lines, print_failure
from quorker_sim.commands.progress import progress_line
from quorker_sim.harness.tracebacks import users_traceback
from quorker_sim.runner.any_case import run_case
from quorker_sim.runner.case_failure import CaseFailure, failure_to_shrink
from quorker_sim.runner.failure_story import retold, without_story
from quorker_sim.runner.narrated import narrated, told
from quorker_sim.scenario_files.arguments import ArgumentKind, kind_of, require_kind
from quorker_sim.scenario_files.changed_course import change_of_course
from quorker_sim.scenario_files.heading import Expect, ExpectedOutcome
from quorker_sim.scenario_files.limits import checked_seed
from quorker_sim.scenario_files.replay_tokens import PREFIX, case_of, file_line, replay_line, seed_line
from quorker_sim.scenario_files.scenario import Scenario, is_handwritten, load
from quorker_sim.scenario_files.untested import misses, mistakes_in
from quorker_sim.search.failures import shrink_and_save
from quorker_sim.search.processes import JOBS_MAX
from quorker_sim.search.reductions import has_part, part_of
from quorker_sim.search.shrink import RESEEDS, RUNS_MAX, ShrinkStep, describe
from quorker_sim.stories.diagram import page_of
from quorker_sim.stories.explain import EVENTS_MAX, NothingToExplain
from quorker_sim.stories.explain import explain as explanation
from quorker_sim.stories.story import Story
from quorker_sim.world.phrases import counted
from quorker_sim.world.warning import printed_warnings, warn
lazy from quorker_sim.commands.races import refuse_options, replay_races
lazy from quorker_sim.simulation.simulation import simulation_at
lazy from quorker_sim.verification.mutants import catalogue
lazy from quorker_sim.workloads.profiles import PROFILES, expand

USUAL_PROFILE: Final = "short"
COLUMNS: Final = ("recording", "member", "inputs", "ends_because", "outcome")
Output: TypeAlias = Annotated[
    Format, option("A table, one JSON document, or one JSON document a line.", "--output", "-o")
]
Trace: TypeAlias = Annotated[bool, option("Print every event.", "--trace", negative="")]
Counts: TypeAlias = Annotated[
    bool, option("Print counts and digests instead of the story.", "--counts", negative="")
]
Bug: TypeAlias = Annotated[
    str, option("Plant this mutant (a deliberate bug) first. `quorker sim ls --all` lists them.", "--mutant")
]
Time: TypeAlias = Annotated[DurationOption, option("Stop after this time: 90s, 10m, 2h.")]
Jobs: TypeAlias = Annotated[int, option("Number of processes. 0: one for each core.")]
Scheduler: TypeAlias = Annotated[
    str | None, option("Run the seeds on the workers of this Dask scheduler, such as tcp://10.0.0.1:8786.")
]
Source: TypeAlias = Annotated[str | None, option("A replay token (rs1:..., in single quotes) or a scenario.")]


@Parameter(name="*")
@dataclass(frozen=True, slots=True, kw_only=True)
class WhichRun:
    """The options that select a run by its seed."""

    seed: Annotated[int | None, option("Seed of a campaign, or of the scenario.")] = None
    profile: Annotated[str | None, option(f"Profile of the campaign. Default: {USUAL_PROFILE}.")] = None
    simulation: Annotated[str, option("Your own simulation, as FILE.py or FILE.py:NAME.")] = ""

    def case(self, source: str | None) -> Case:
        return self.read(source)[0]

    def read(self, source: str | None, mutant: str = "") -> tuple[Case, Scenario | None]:
        """Return the case to run, and its scenario if it has one. `source` is a replay token or a
        scenario, or None to generate the case from --seed. `mutant` names the bug that will be
        planted. Raises `InvalidInput`."""
        if self.profile is not None:
            _drawing(self.profile)
        seed = None if self.seed is None else checked_seed(self.seed, "--seed")
        if source is None:
            if seed is None:
                raise InvalidInput("give a replay token (rs1:...), a scenario, or --seed with --profile")
            if self.simulation:
                require_kind(self.simulation, ArgumentKind.PYTHON)
                warn_unused("a simulation draws its own cases", profile=self.profile)
                return with_reference(simulation_at(self.simulation).case(seed), self.simulation), None
            return _drawing(self.profile or USUAL_PROFILE)(seed), None
        if require_kind(source, ArgumentKind.TOKEN, ArgumentKind.SCENARIO) is ArgumentKind.TOKEN:
            warn_unused("a replay token describes the whole run", seed=seed, profile=self.profile)
            return read_token(source, self.simulation), None
        warn_unused(
            "a scenario has its own workload and faults",
            profile=self.profile,
            simulation=self.simulation or None,
        )
        scenario = load(source)
        if scenario.expect.mutant and not mutant:
            print_note(
                f"no mutant is planted; to plant the one of this scenario, add --mutant {scenario.expect.mutant}"
            )
        return scenario.case if seed is None else replace(scenario.case, seed=seed), scenario

    def replay(self, source: str | None, case: Case, mutant: str) -> str:
        """Return the command that repeats the run, with a token only if nothing else can."""
        if isinstance(case.subject, UsersSimulation) or (source or "").startswith(PREFIX):
            return replay_line(case, mutant)
        if source is None:
            return seed_line(case.seed, self.profile or USUAL_PROFILE, mutant)
        return file_line(source, mutant, self.seed)

    def name(self, source: str | None) -> str:
        if source is None:
            return f"seed {self.seed} of {self.simulation or self.profile or USUAL_PROFILE}"
        return "a replayed run" if source.startswith(PREFIX) else source


def _drawing(profile: str) -> Callable[[int], Case]:
    """Return the function that draws the cases of a profile. Raises `InvalidInput`."""
    if profile not in PROFILES:
        raise InvalidInput(f"--profile {profile!r} does not exist. Known: {', '.join(PROFILES)}")
    return partial(expand, profile=PROFILES[profile])


def check_budget(seeds: int | None, time: float | None, jobs: int) -> None:
    """Raise `InvalidInput` if --seeds, --time or --jobs is out of range."""
    check_range("--seeds", seeds, 1)
    check_range("--jobs", jobs, 0, JOBS_MAX)
    if time is not None and not time:
        raise InvalidInput("--time is 0: nothing would run")


def process_count(jobs: int) -> int:
    return jobs or min(JOBS_MAX, usable_cpus())


def warn_unused(reason: str, **options: object) -> None:
    """Warn about each option that was given although it has no effect. Options that are None or
    False were not given."""
    for name, value in options.items():
        if value is not None and value is not False:
            print_note(f"--{name} has no effect, because {reason}")


def read_token(token: str, simulation: str) -> Case:
    """Return the simulator case in a replay token, and warn if another version of the source code
    made the token. A simulation file or an App that the token names is never imported unless
    --simulation is given. Raises `InvalidInput`."""
    case, warning = case_of(token)
    imported = case.subject.imported
    if isinstance(case.subject, UsersSimulation):
        if not simulation:
            raise InvalidInput(f"this token is for the simulation {imported!r}: name it with --simulation")
        case = with_reference(case.of(UsersSimulation), simulation)
    elif imported and simulation != imported:
        raise InvalidInput(
            f"this token imports the App {imported!r}: if you trust it, add --simulation {shlex.quote(imported)}"
        )
    if not imported:
        warn_unused("this token is not for a simulation of your own", simulation=simulation or None)
    if warning:
        print_note(warning)
    return case


def story_of(case: Case) -> tuple[Story, RunReport]:
    story = Story()
    return story, narrated(case, story)[0]


# Files ------------------------------------------------------------------------------------------


def check_writable(path: Path) -> None:
    """Raise `InvalidInput` if no file can be written at this path."""
    is_new = not path.exists() and not path.is_symlink()
    with writing(path):
        path.open("a").close()
        if is_new:
            path.unlink()


@contextmanager
def writing(target: object, remedy: str = "choose another with --to") -> Generator[None]:
    """Turn an `OSError` inside the block into `InvalidInput`."""
    try:
        yield
    except OSError as error:
        raise InvalidInput(f"cannot write {target}: {error.strerror}: {remedy}") from None


def require_written(path: Path, error: OSError | None) -> None:
    if error is not None:
        with writing(path):
            raise error


# Reports ----------------------------------------------------------------------------------------


@dataclass(frozen=True, slots=True)
class Judged:
    """Pairs the report of a simulated run with its verdict. `wrong` describes the problem, and is
    "" if the run went as expected. `mutant` names the mutant."""

    report: RunReport
    wrong: str
    mutant: str = ""


def run_traced(case: Case, *, trace: bool, output: Format) -> RunReport:
    """Run one simulator case. With `trace`, print its events, to stderr if stdout is JSON."""
    if trace:
        return run_case(case, partial(print, file=sys.stdout if output == "table" else sys.stderr))
    with progress_line(case) as show:
        return run_case(case, on_progress=show)


def document_of(judged: Judged) -> dict[str, object]:
    report = judged.report
    violation = report.violation
    return {
        "seed": report.case.seed,
        "wrong": judged.wrong,
        "oracle": violation.oracle if violation else "",
        "detail": violation.detail if violation else "",
        "lessons": [lesson.violation.oracle for lesson in report.lessons],
        "digest": report.digest,
        "events": report.events,
        "committed": report.committed,
        "time_ns": report.true_ns,
        "sometimes": report.sometimes,
        "replay": replay_line(report.case, judged.mutant) if judged.wrong else "",
    }


def print_documents(runs: Sequence[Judged], about: Mapping[str, object], output: Format) -> None:
    """Print the runs and their summary, `about`, as one JSON document. In the format jsonl, print
    one line for each run and then one for the summary."""
    rows = [document_of(each) for each in runs]
    if output == "json":
        print_json({**about, "runs": rows}, output)
    else:
        for document in [*rows, about]:
            print_json(document, output)


def print_counts(runs: Sequence[Judged]) -> None:
    """Print a table with the counts and the digest of each run."""
    rows = [
        (
            judged.report.case.seed,
            "WRONG" if judged.wrong else "as expected",
            judged.report.events,
            judged.report.committed,
            duration_text(judged.report.true_ns // 1_000_000 * 1_000_000),
            judged.report.digest,
        )
        for judged in runs
    ]
    print_table(("SEED", "OUTCOME", "EVENTS", "COMMITTED", "TIME", "DIGEST"), rows)


def print_story(scenario: Scenario, case: Case, remedy: str, *, full: bool = False) -> RunReport:
    """Print the story of one run of a scenario, and return its report."""
    with progress_line(case) as show:
        run = told(scenario, case, remedy, full=full, on_progress=show)
    if is_own_failure(run.report):
        print_failure(run, title_of(scenario, case), full=full)
        return run.report
    print(title_of(scenario, case))
    if scenario.description:
        print(scenario.description.strip())
    print("", *run.lines, sep="\n")
    return run.report


def title_of(scenario: Scenario, case: Case) -> str:
    return f"{scenario.name}, seed {case.seed}"


def note_course(scenario: Scenario, reports: Sequence[RunReport], mutant: str = "") -> str:
    """Warn if a saved failure runs differently from when it was found, and return the warning.
    The execution of a mutant's failure is compared only if that mutant is planted."""
    change = change_of_course(scenario, reports[0]) if mutant == scenario.expect.mutant else ""
    if change:
        print_note(change)
    return change


def _note_missed_bug(saved: Scenario | None, report: RunReport, mutant: str) -> None:
    if saved is not None and report.violation is None:
        note_course(saved, [report], mutant)


def print_problems(runs: Sequence[Judged], file: str = "") -> None:
    """Print each wrong run of a user's simulation. `file` is the scenario that repeats the runs."""
    for judged in runs:
        if judged.wrong:
            _print_wrong(judged, file)


def _print_wrong(judged: Judged, file: str) -> None:
    """Print a problem, its traceback if it has one, and the command that repeats it."""
    report = judged.report
    heading = f"seed {report.case.seed} {judged.wrong}"
    raised = users_traceback(report.violation)
    others = (
        f"(`quorker sim explain` and `quorker sim html` take the same {'arguments' if file else 'token'})"
    )
    again = (
        file_line(file, judged.mutant, report.case.seed) if file else replay_line(report.case, judged.mutant)
    )
    commands = again, others
    print("", *failure_lines(heading, report, raised=raised, commands=commands), sep="\n")


def print_sometimes(runs: Sequence[Judged]) -> None:
    """Print each noteworthy situation that the simulator recorded (`report.sometimes`), with the
    number of runs in which it occurred."""
    seen = Counter(what for judged in runs for what in judged.report.sometimes)
    if seen:
        print()
        print_fields({what: f"in {count} of {len(runs)} runs" for what, count in sorted(seen.items())})


def exit_code_of(runs: Sequence[Judged]) -> int:
    return EXIT_REFUSED if any(judged.wrong for judged in runs) else EXIT_OK


# Verbs ------------------------------------------------------------------------------------------


@printed_warnings()
def replay(
    source: Source = None,
    /,
    *,
    which: WhichRun = WhichRun(),
    mutant: Bug = "",
    full: Annotated[bool, option("Print all lines of the story.", "--full", negative="")] = False,
    trace: Trace = False,
    counts: Counts = False,
    output: Output = "table",
) -> int:
    """Repeat one run exactly, and tell its story. Exit code 1 means that it breaks a guarantee.

    For a scenario, this command runs only the first seed, or --seed. `quorker sim run` runs all
    seeds, and compares them with what the scenario expects. For a file of `Races`, this command
    tries the saved calls again.
    """
    if source is not None and kind_of(source) is ArgumentKind.RACES:
        given = {"--mutant": bool(mutant), "--trace": trace, "--counts": counts}
        refuse_options({**given, "an option that chooses a run": which != WhichRun()})
        return replay_races(Path(source), output)
    case, saved = which.read(source, mutant)
    scenario = saved or Scenario(which.simulation or "a replayed run", case)
    with with_bug(mutant):
        if output == "table" and not (counts or trace):
            report = print_story(scenario, case, "add --full to this command", full=full)
        else:
            report = run_traced(case, trace=trace, output=output)
            warn_unused("no story is printed", full=full or None)
    if saved is not None and is_handwritten(scenario):
        warn_of_stand_ins(case)
        for miss in (*mistakes_in(scenario), *misses(scenario, [report])):
            warn(miss)
    if sys.flags.optimize:
        warn(SKIPS_ASSERTIONS)
    judged = Judged(report, f"breaks {report.violation}" if report.violation else "", mutant)
    change = note_course(scenario, [report], mutant)
    if output != "table":
        print_json(document_of(judged) | {"course": change}, output)
        return exit_code_of([judged])
    if counts or trace:
        print_counts([judged])
    if not is_own_failure(report):
        print_problems([judged], saved.source if saved else "")
    elif counts or trace:
        print_failure(without_story(report), title_of(scenario, case), full=True)
    elif not full:
        print("For all steps, add --full. `quorker sim explain` and `html` take the same arguments.")
    return exit_code_of([judged])


@printed_warnings()
def explain(
    source: Source = None,
    /,
    *,
    which: WhichRun = WhichRun(),
    mutant: Bug = "",
    event: Annotated[int | None, option("Explain this event instead of the violation.")] = None,
    limit: Annotated[int, option("Maximum number of events.")] = EVENTS_MAX,
    output: Output = "table",
) -> int:
    """Print the events that led to a violation. Exit code 1 means a broken guarantee."""
    case, saved = which.read(source, mutant)
    with with_bug(mutant):
        story, report = story_of(case)
    _note_missed_bug(saved, report, mutant)
    try:
        lines = list(explanation(story, event, limit))
    except NothingToExplain as error:
        raise InvalidInput(str(error)) from None
    document = {"wrong": str(report.violation or ""), "events": len(story.events), "lines": lines}
    print_result(output, document, *story.names.with_key("\n".join(lines)).split("\n"))
    return EXIT_REFUSED if report.violation else EXIT_OK


@printed_warnings()
def html(
    source: Source = None,
    /,
    *,
    which: WhichRun = WhichRun(),
    mutant: Bug = "",
    to: Annotated[Path, option("File to write.")] = Path("run.html"),
    output: Output = "table",
) -> int:
    """Draw a run as a space-time diagram. Exit code 1 means that it breaks a guarantee."""
    check_writable(to)
    case, saved = which.read(source, mutant)
    with with_bug(mutant):
        story, report = story_of(case)
    _note_missed_bug(saved, report, mutant)
    with writing(to):
        subtitle = _subtitle(report, which.replay(source, report.case, mutant))
        to.write_text(page_of(story, which.name(source), subtitle), encoding="utf-8")
    wrong = str(report.violation or "")
    text = f"{to}: {len(story.events)} events" + (f"; {breach_words(report)}" if wrong else "")
    print_result(output, {"file": str(to), "wrong": wrong, "events": len(story.events)}, text)
    return EXIT_REFUSED if report.violation else EXIT_OK


def _size_words(case: Case) -> list[str]:
    faults = counted(len(case.plan) + len(case.traps), "fault")
    match case.subject:
        case Members(voters=voters, spares=spares, clients=clients):
            members = f"{voters} members" + (f" and {spares} spares" if spares else "")
            return [members, f"{clients} clients" if clients else "bare Raft", faults]
        case SimulationOfHosts(hosts=hosts):
            return [counted(hosts, "host"), faults]
        case _:
            return [describe(case)]


def _subtitle(report: RunReport, command: str) -> str:
    parts = [
        *_size_words(report.case),
        duration_text(report.true_ns // 1_000_000 * 1_000_000),
        breach_words(report),
        command,
    ]
    return " · ".join(parts)


@printed_warnings()
def shrink(
    source: Source = None,
    /,
    *,
    which: WhichRun = WhichRun(),
    mutant: Bug = "",
    to: Annotated[Path, option("Scenario file to write.")] = Path("shrunk.toml"),
    regression: Annotated[
        bool, option("Write a regression test: a file that must pass after the fix.", negative="")
    ] = False,
    runs: Annotated[int, option("Maximum number of runs.")] = RUNS_MAX,
    reseeds: Annotated[int, option("Other seeds to try before giving up a candidate.")] = RESEEDS,
    output: Output = "table",
) -> int:
    """Find the smallest run that fails in the same way. Exits with 1.

    Without --regression, the new file keeps the expectation of a scenario. For a seed or a token of
    quorker's own cluster without --mutant, it expects the violation. Ctrl-C stops the search and
    writes the smallest run so far.
    """
    case, saved = which.read(source, mutant)
    check_writable(to)
    with with_bug(mutant):
        report = run_case(case)
        _note_missed_bug(saved, report, mutant)
        failure = failure_to_shrink(report, saved, mutant, which.profile or "")
        if regression and failure.expect.outcome is ExpectedOutcome.VIOLATION:
            failure = replace(failure, expect=Expect())
        failure = replace(failure, reseeds=reseeds, on_step=_print_step if output == "table" else None)
        smallest, error = shrink_and_save(failure, to, runs)
        _print_found(smallest, to, output, is_saved=error is None)
    require_written(to, error)
    if output == "table":
        if smallest.expect.outcome is ExpectedOutcome.VIOLATION:
            print("the file expects a violation; for a regression test, add --regression to this command")
        planting = f" --mutant {mutant}" if mutant else ""
        print(f"written: {to} (quorker sim run {shlex.quote(to.as_posix())}{planting})")
    return EXIT_INTERRUPTED if smallest.is_interrupted else EXIT_REFUSED


def _print_step(step: ShrinkStep) -> None:
    print(f"{step.runs:5} runs: {step.what}")


def _print_found(found: CaseFailure, to: Path, output: Format, *, is_saved: bool) -> None:
    violation = found.report.violation
    case = found.report.case
    mutant = found.mutant
    document = {
        "oracle": violation.oracle if violation else "",
        "faults": len(case.plan) + len(case.traps),
        "operations": sum(len(part_of(case, name)) for name in ("ops", "moves") if has_part(case, name)),
        "members": len(case.nodes),
        "runs": found.runs,
        "interrupted": found.is_interrupted,
        "replay": replay_line(case, mutant),
        "file": str(to),
    }
    after = "interrupted after" if found.is_interrupted else "after"
    size = f"{after} {found.runs} runs: {len(case.nodes)} members, {describe(case)}"
    if output != "table" or not is_own_failure(found.report):
        print_result(output, document, size, f"breaks {violation}", f"  {replay_line(case, mutant)}")
        return
    print(size, end="\n\n")
    token = [] if is_saved else [f"Replay it: {replay_line(case, mutant)}"]
    print_failure(retold(found.report), f"seed {case.seed}", *token)


@printed_warnings()
def replay_recording(
    *files: Annotated[Path, option("Recordings of the members of one cluster.")],
    to: Annotated[Path | None, option("Also draw them all as one space-time diagram.")] = None,
    output: Output = "table",
) -> int:
    """Repeat what `quorker node --record` recorded, with the current code.

    Exit code 1 means that a recorded input has different effects now. The output names the first
    such input.
    """
    if not files:
        raise InvalidInput("name at least one recording: `quorker node --record FILE` writes them")
    if to is not None:
        check_writable(to)
    recordings = [read_recording(_content(path), str(path)) for path in files]
    parts = [tell(recording) for recording in recordings]
    if to is not None:
        names = ", ".join(path.name for path in files)
        with writing(to):
            to.write_text(page_of(merged(parts), "recorded members", names), encoding="utf-8")
    rows = [_row(recording, replayed) for recording, replayed in zip(recordings, parts, strict=True)]
    events = sum(len(replayed.story.events) for replayed in parts)
    if output != "table":
        named = [dict(zip(COLUMNS, row, strict=True)) for row in rows]
        print_json({"recordings": named, "events": events, "file": "" if to is None else str(to)}, output)
    else:
        print_table([column.replace("_", " ").upper() for column in COLUMNS], rows)
        if to is not None:
            print(f"{to}: {events} events")
    return EXIT_REFUSED if any(replayed.difference for replayed in parts) else EXIT_OK


def _row(recording: Recording, replayed: MemberStory) -> tuple[object, ...]:
    outcome = f"differs at {replayed.difference}" if replayed.difference else "the same"
    return recording.name, replayed.node_id, len(recording.inputs), ending_of(recording), outcome


def _content(path: Path) -> bytes:
    require_kind(path, ArgumentKind.RECORDING)
    try:
        return path.read_bytes()
    except OSError as error:
        raise InvalidInput(f"cannot read recording {path}: {error.strerror}") from None


def with_bug(name: str) -> AbstractContextManager[None]:
    """Return a context in which this mutant is planted, or none for "". Raises `InvalidInput`."""
    if not name:
        return nullcontext()
    return catalogue.with_bug(name)


def replay_hint(scenario: Scenario, seed: int, mutant: str = "") -> str:
    return f"Replay it: {file_line(scenario.source, mutant, seed)}"
