"""Tries generated mutants on ordinary runs, each mutant in a forked process."""

import signal
import time
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from importlib import import_module
from operator import itemgetter
from typing import Final

from quorker_core.errors import InvalidInput
from quorker_sim.campaigns.score.mutations import Mutation, Switches, switchable
from quorker_sim.campaigns.score.verdicts import MutantVerdict, Result
from quorker_sim.cases.case import Case
from quorker_sim.runner.any_case import run_case
from quorker_sim.scenario_files.replay_tokens import replay_line, seed_line
from quorker_sim.search.processes import Died, Start, answers_to
from quorker_sim.workloads.profiles import PROFILES, expand
from quorker_transport.systems import refuse_windows

RAFT_RUNS: Final = 10
"""Profiles without a job store run this many times more seeds, because their runs are short."""
HANG_FACTOR: Final = 20
HANG_S: Final = 3.0
"""A run hangs if it needs `HANG_FACTOR` times its usual CPU time, and this much more."""
CRASHES: Final = ("exception", "entries make sense", "event budget")
"""These oracles only report an exception, an exception that the store caught, or a livelock."""


@dataclass(frozen=True, slots=True)
class Runs:
    """Names some seeds of a profile, or of another source that makes a case from a seed."""

    source: str
    case: Callable[[int], Case]
    seeds: Sequence[int]


@dataclass(frozen=True, slots=True)
class Baseline:
    """Describes a run without an active mutant. `effects` counts how often each mutant would have
    behaved differently from the original code."""

    profile: str
    seed: int
    digest: str
    events: int
    cpu_s: float
    effects: Mapping[str, int]
    is_clean: bool = True
    weight: int = 1  # `RAFT_RUNS` for a run with a job store


def measure(
    mutations: Sequence[Mutation], profiles: Sequence[str], seeds: int, runs: int, jobs: int = 1
) -> Iterator[Result]:
    """Yield the verdict on each mutant, which is tried on up to `runs` of the profiles' runs."""
    counts = {name: seeds if PROFILES[name].jobs else RAFT_RUNS * seeds for name in profiles}
    sources = [Runs(name, partial(expand, profile=PROFILES[name]), range(counts[name])) for name in counts]
    return measure_on(mutations, sources, runs, jobs)


def measure_on(
    mutations: Sequence[Mutation], sources: Sequence[Runs], runs: int, jobs: int
) -> Iterator[Result]:
    """Yield the verdict on each mutant, which is tried on up to `runs` of the sources' runs.

    Raise `InvalidInput` if a run fails without a mutant, because it would detect every mutant.
    """
    import_module("quorker_sim.workloads.jobs_on_stack.run")  # Otherwise each fork would import it.
    with switchable(mutations) as switches:
        baselines: list[Baseline] = []
        for source, recorded in in_forks(partial(_record, switches), sources, jobs):
            baselines += _require_clean(source, recorded)
        by_name = {each.source: each for each in sources}
        for mutation, result in in_forks(partial(_try, switches, by_name, baselines, runs), mutations, jobs):
            yield result or Result(mutation, MutantVerdict.CRASHED, "its process hung or died")


def _record(switches: Switches, runs: Runs) -> list[Baseline]:
    found: list[Baseline] = []
    for seed in runs.seeds:
        switches.effects = effects = Counter[str]()
        case = runs.case(seed)
        begun = time.process_time()
        report = run_case(case)
        cpu_s = time.process_time() - begun
        is_clean = report.violation is None
        weight = RAFT_RUNS if case.subject.clients else 1
        found.append(
            Baseline(runs.source, seed, report.digest, report.events, cpu_s, effects, is_clean, weight)
        )
    return found


def _require_clean(runs: Runs, recorded: list[Baseline] | None) -> list[Baseline]:
    is_profile = runs.source in PROFILES
    if recorded is None:
        command = f"fuzz --profile {runs.source}" if is_profile else "verify"
        raise InvalidInput(f"a run crashes without a mutant. Find it: quorker sim {command}")
    for run in recorded:
        if not run.is_clean:
            replay = seed_line(run.seed, runs.source) if is_profile else replay_line(runs.case(run.seed))
            raise InvalidInput(f"a run fails without a mutant. Fix it first: {replay}")
    return recorded


def runs_for(name: str, baselines: Iterable[Baseline], runs: int) -> Iterator[Baseline]:
    """Yield up to `runs` runs that the mutant affects. Runs without a job store are short, so
    `RAFT_RUNS` of them count as one.

    Runs come first if the mutant takes effect often in relation to their cost. The nth run of a
    profile counts as n times as costly, so that the other profiles are tried too.
    """
    priced = [
        (run.events * run.weight / run.effects[name], run) for run in baselines if run.effects.get(name)
    ]
    ranks: Counter[str] = Counter()
    turns: list[tuple[float, str, int, Baseline]] = []
    for price, run in sorted(priced, key=itemgetter(0)):
        ranks[run.profile] += 1
        turns.append((price * ranks[run.profile], run.profile, run.seed, run))
    left = runs * RAFT_RUNS
    for *_, run in sorted(turns):
        if run.weight <= left:
            left -= run.weight
            yield run


def _try(
    switches: Switches,
    sources: Mapping[str, Runs],
    baselines: Sequence[Baseline],
    runs: int,
    mutation: Mutation,
) -> Result:
    if not any(mutation.name in each.effects for each in baselines):
        return Result(mutation, MutantVerdict.UNREACHED)
    switches.active = mutation.name
    signal.signal(signal.SIGPROF, signal.SIG_DFL)  # The signal ends the process.
    changed = ""
    tried = 0
    for run in runs_for(mutation.name, baselines, runs):
        tried += 1
        where = f"{run.profile} seed {run.seed}"
        signal.setitimer(signal.ITIMER_PROF, HANG_FACTOR * run.cpu_s + HANG_S)
        try:
            report = run_case(sources[run.profile].case(run.seed))
        except Exception as error:  # noqa: BLE001  a mutant can raise anything
            return Result(mutation, MutantVerdict.CRASHED, f"{where}: {type(error).__name__}")
        if report.violation is not None:
            oracle = report.violation.oracle
            return Result(
                mutation,
                MutantVerdict.CRASHED if oracle in CRASHES else MutantVerdict.FOUND,
                f"{where}: {oracle}",
            )
        if report.digest != run.digest:
            changed = changed or f", changed {where}"
    return Result(
        mutation, MutantVerdict.SURVIVED if changed else MutantVerdict.UNCHANGED, f"runs: {tried}{changed}"
    )


def in_forks[T, R](work: Callable[[T], R], items: Sequence[T], jobs: int) -> Iterator[tuple[T, R | None]]:
    """Call `work` for each item in a new forked process, `jobs` at a time.

    Yield each item with its result, or with None if its process died. No process is used again,
    because a mutant can damage its caches.
    """
    refuse_windows("measuring the simulator")
    for item, answer in answers_to(work, items, jobs, Start.FORK_PER_TASK):
        yield item, None if isinstance(answer, Died) else answer
