"""`quorker sim fuzz` runs the simulator with many seeds, on all cores."""

import sys
from collections.abc import Callable, Generator, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import asdict, dataclass, field
from pathlib import Path
from typing import Annotated, Final, TypeAlias

from cyclopts import Parameter

from quorker.cli.output import print_fields, print_json, print_note
from quorker.cli.values import DurationOption, option
from quorker.isolation.not_tested import require_assertions
from quorker_core.errors import EXIT_INTERRUPTED, EXIT_OK, EXIT_REFUSED, InvalidInput
from quorker_sim.cases.case import Case
from quorker_sim.cases.units import duration_text
from quorker_sim.cluster.cases.broken_guarantees import breach_label
from quorker_sim.cluster.cases.lease_situations import OF_LEASES
from quorker_sim.commands.failures import print_failure
from quorker_sim.commands.progress import campaign_progress
from quorker_sim.commands.replay import (
    Jobs,
    Output,
    Scheduler,
    Time,
    check_budget,
    process_count,
    with_bug,
    writing,
)
from quorker_sim.runner.failure_story import retold
from quorker_sim.scenario_files.limits import checked_seed
from quorker_sim.scenario_files.replay_tokens import file_line, replay_line, seed_line
from quorker_sim.search.failures import shrink_and_save
from quorker_sim.search.remote import remote_of
from quorker_sim.search.shrink import RUNS_MAX, describe
from quorker_sim.simulation.seed_runs import stop_after
from quorker_sim.verification.functions import FLOOR_PERCENT, function_probe
from quorker_sim.verification.guarantees.seed_campaign import (
    DEFAULT_PERCENT,
    Chunk,
    FailedSeed,
    FuzzCampaign,
    FuzzPlan,
    Totals,
    chunks_of,
    failure_path,
    load_state,
    save_state,
    try_folder,
    write_failure,
)
from quorker_sim.verification.guarantees.table import GUARANTEES
from quorker_sim.workloads.profiles import PROFILES
from quorker_sim.workloads.wanted_situations import never_seen
from quorker_sim.world.phrases import counted
from quorker_sim.world.warning import printed_warnings

SEEDS: Final = 1000  # Each profile runs this many seeds unless --seeds or --time is given.
SHRINK_SECONDS: Final = 30
FAULTS_LISTED: Final = 3
ShrinkTime: TypeAlias = Annotated[
    DurationOption, option(f"Stop shrinking after this time. Default: {SHRINK_SECONDS}s.")
]


@Parameter(name="*")
@dataclass(frozen=True, slots=True, kw_only=True)
class FuzzOptions:
    """The options that select the seeds, profiles and duration of a fuzzing campaign."""

    seeds: Annotated[
        int | None,
        option(f"Seeds of each --profile, or else of short. Default: {SEEDS}, unless --time is given."),
    ] = None
    time: Time = None
    profile: Annotated[
        str | None,
        option(
            f"Profiles, separated by commas: {','.join(PROFILES)}. Default: short, with fewer seeds of leases and real."
        ),
    ] = None
    start: Annotated[int, option("First seed.")] = 0
    jobs: Jobs = 0
    scheduler: Scheduler = None
    keep_going: Annotated[bool, option("Continue after the first failing seed.", negative="")] = False
    state: Annotated[Path | None, option("File that remembers finished seeds, to continue later.")] = None
    failures: Annotated[Path, option("Directory for the cases that fail.")] = Path("failures")
    require_coverage: Annotated[
        bool, option("Fail if a situation worth testing never came up.", negative="")
    ] = False
    require_functions: Annotated[
        bool, option(f"Fail if less than {FLOOR_PERCENT} % of the core's functions ran.", negative="")
    ] = False

    def plan(self) -> FuzzPlan:
        """Return the plan of the fuzzing campaign. Raises `InvalidInput`."""
        names = [*DEFAULT_PERCENT] if self.profile is None else self.profile.split(",")
        profiles = tuple(dict.fromkeys(names))
        for name in profiles:
            if name not in PROFILES:
                raise InvalidInput(f"--profile {name!r} does not exist. Known: {','.join(PROFILES)}")
        require_assertions()
        check_budget(self.seeds, self.time, self.jobs)
        seeds = SEEDS if self.seeds is None and self.time is None else self.seeds
        start = checked_seed(self.start, "--start")
        return FuzzPlan(
            profiles=profiles,
            seeds=seeds,
            start=start,
            seconds=self.time,
            jobs=process_count(self.jobs),
            keep_going=self.keep_going,
            watches_functions=self.require_functions,
            has_shares=self.profile is None,
            remote=remote_of(self.scheduler, jobs=self.jobs or None),
        )

    def begin(self) -> Totals:
        """Return the totals that earlier runs saved in the --state file. Raises `InvalidInput` if
        results cannot be written."""
        totals = Totals() if self.state is None else load_state(self.state)
        with writing(f"--failures {self.failures}", "name another path"):
            try_folder(self.failures)
        if self.state is not None:
            with writing(f"--state {self.state}", "name another path"):
                save_state(self.state, totals)
        return totals


@printed_warnings()
def fuzz(
    *, options: FuzzOptions = FuzzOptions(), shrink_time: ShrinkTime = None, output: Output = "table"
) -> int:
    """Run many seeds and look for broken guarantees. Ctrl-C stops after the current runs.

    Each failure is saved. Unless the output is JSON, the first one is also shrunk and told.

    Exit code 1 means a broken guarantee, or, with --require-coverage, that a situation worth
    testing never came up, or, with --require-functions, that too few functions of the core ran.
    """
    plan = options.plan()
    totals = options.begin()
    runs_before = totals.runs
    keeper = run_campaign(options, plan, totals)
    if totals.runs == runs_before and not totals.failures and not keeper.is_interrupted:
        _require_no_seeds_left(plan, totals)
    missing = never_seen(plan.profiles, totals.sometimes)
    unused = sorted(function_probe().names.difference(totals.functions)) if plan.watches_functions else None
    ran_few = plan.watches_functions and function_probe().is_below_floor(totals.functions)
    if output != "table":
        print_json(_document(plan, totals, missing) | {"never_ran": unused}, output)
    else:
        if not totals.failures or plan.keep_going:  # An early end says nothing about coverage.
            _print_coverage(plan, totals, missing)
            if unused is not None:
                _print_functions(totals, unused)
        if totals.failures:
            shrink_and_tell(totals, keeper, shrink_time, output)
            _print_further_failures(totals.failures[1:])
    keeper.warn_of_unwritten()
    if keeper.is_interrupted:
        return EXIT_INTERRUPTED
    is_wrong = totals.failures or keeper.unwritten or ran_few or (missing and options.require_coverage)
    return EXIT_REFUSED if is_wrong else EXIT_OK


def _require_no_seeds_left(plan: FuzzPlan, totals: Totals) -> None:
    """A campaign may pass without a run only if its --state has all its seeds."""
    if next(chunks_of(plan, totals.done), None) is not None:
        remedy = "give more" if plan.remote is None else "give more, or wait until the Dask workers are free"
        raise InvalidInput(f"--time was over after {plan.seconds:g} s, before the first run: {remedy}")


def run_campaign(
    options: FuzzOptions, plan: FuzzPlan, totals: Totals, chunks: Iterator[Chunk] | None = None
) -> ResultKeeper:
    """Run a campaign until its end or Ctrl-C, show its progress, and add its runs to `totals`."""
    with campaign_progress(plan, totals.runs) as show:
        keeper = ResultKeeper(options, show)
        try:
            FuzzCampaign(plan, totals, keeper.on_chunk, chunks).run()
        except KeyboardInterrupt:
            keeper.is_interrupted = True
    return keeper


@dataclass(slots=True)
class ResultKeeper:
    """Writes the failing cases and the progress of a fuzzing campaign to files. A full disk does
    not stop the campaign."""

    options: FuzzOptions
    show_progress: Callable[[Totals], None]
    unwritten: dict[Path, OSError] = field(default_factory=dict[Path, OSError])
    is_interrupted: bool = False

    def on_chunk(self, totals: Totals, chunk: Totals) -> None:
        folder = self.options.failures
        state = self.options.state
        for failure in chunk.failures:
            with self._noting(folder):
                write_failure(folder, failure)
        if state is not None:
            self.unwritten.pop(state, None)  # A newer state replaces the unwritten one.
            with self._noting(state):
                save_state(state, totals)
        self.show_progress(totals)

    def warn_of_unwritten(self) -> None:
        for path, error in self.unwritten.items():
            print_note(f"cannot write {path}: {error.strerror}")

    @contextmanager
    def _noting(self, path: Path) -> Generator[None]:
        try:
            yield
        except OSError as error:
            self.unwritten[path] = error


def failure_document(failure: FailedSeed) -> dict[str, object]:
    return {**asdict(failure), "replay": replay_line(failure.case, failure.mutant)}


def shrink_and_tell(
    totals: Totals, keeper: ResultKeeper, seconds: float | None, output: Output
) -> dict[str, object] | None:
    """Save a shrunk run beside the file of the first failure, print it, and return its JSON. A run
    that has not ended is printed as it is."""
    failure = totals.failures[0]
    found = failure.as_failure()
    file = failure_path(keeper.options.failures, failure)
    where = f"{failure.title}, within {counted(totals.runs, 'run')}"
    is_saved = file.exists()
    if keeper.is_interrupted:
        seconds = 0
    elif seconds is None:
        seconds = SHRINK_SECONDS
    with with_bug(failure.mutant):
        if failure.has_ended:
            if seconds and sys.stderr.isatty():
                print_note(
                    f"{failure.title} fails; shrinking it for up to {seconds:g} seconds, or until Ctrl-C"
                )
            file = file.with_stem(f"{file.stem}-shrunk")
            found, error = shrink_and_save(found, file, RUNS_MAX, stop_after(seconds))
            is_saved = error is None
            if error is not None:
                print_note(f"cannot write {file}: {error.strerror}")
        case = found.report.case
        replay = file_line(file, failure.mutant) if is_saved else replay_line(case, failure.mutant)
        if output == "table":
            size = [] if case == failure.case else [f"Shrunk to {_size_of(case)}."]
            print_failure(retold(found.report), where, *size, f"Replay it: {replay}", raised=failure.raised)
    return {"file": str(file) if is_saved else "", "replay": replay} if failure.has_ended else None


def _size_of(case: Case) -> str:
    faults = len(case.plan) + len(case.traps)
    if faults <= FAULTS_LISTED:
        return describe(case)
    return f"{counted(faults, 'fault')} and {counted(len(case.subject.request_times()), 'operation')}"


def _print_further_failures(failures: Sequence[FailedSeed]) -> None:
    if failures:
        print(f"\n{counted(len(failures), 'other run')} failed too. The first of each kind:")
    for each in {each.oracle: each for each in reversed(failures)}.values():
        print(f"  {seed_line(each.seed, each.profile)}  # {breach_label(each.oracle)}")


def _document(plan: FuzzPlan, totals: Totals, missing: dict[str, str]) -> dict[str, object]:
    return {
        "profiles": plan.profiles,
        "runs": totals.runs,
        "events": totals.events,
        "time_ns": totals.true_ns,
        "cpu_s": round(totals.cpu_s, 3),
        "sometimes": dict(sorted(totals.sometimes.items())),
        "at_stake": {name: totals.at_stake[name] for name in GUARANTEES},
        "never": missing,
        "failures": [failure_document(each) for each in totals.failures],
    }


def _print_coverage(plan: FuzzPlan, totals: Totals, missing: dict[str, str]) -> None:
    spent = max(totals.cpu_s, 1e-9)
    print(
        f"{totals.runs} runs, {totals.events} events, {duration_text(totals.true_ns // 10**9 * 10**9)} simulated: "
        f"{totals.runs / spent:.1f} runs/s, {totals.events / spent:,.0f} events/s per core"
    )
    if reached := sorted(totals.sometimes):
        print_fields({what: f"in {totals.sometimes[what]} runs" for what in reached})
    for what, description in missing.items():
        if what not in OF_LEASES:
            print(f"never came up: {what}: {description}")
    if of_leases := [what for what in missing if what in OF_LEASES]:
        print(f"never came up: {'; '.join(of_leases)}")
    for name, guarantee in GUARANTEES.items():
        if {*guarantee.profiles} & {*plan.profiles}:
            print(f"guarantee {name} was exercised in {totals.at_stake[name]} runs: {guarantee.condition}")


def _print_functions(totals: Totals, unused: Sequence[str]) -> None:
    ran = len(totals.functions)
    total = len(function_probe().names)
    for name in unused:
        print(f"never ran: {name}")
    print(f"{ran} of {total} functions of the core ran; at least {FLOOR_PERCENT} % must.")
