"""Runs the seeds of a search within its budget, in this process or in several.

Other processes only save time. Their results count in the order of the seeds, so any number of
processes finds the same first failure. As soon as a result is not a pass, they all end, and this
process runs that seed again. A failure or an error thus has its real traceback and history.

Importing a simulation may rebuild a real file that its runs read. So the processes import it one
after the other, and no seed runs meanwhile. A failed import or the exit of a process may also
damage that file, so the search never continues after either.

On a Dask cluster, each process has its own copy of the user's files. The first seed runs both here
and there, and any difference is an error, because a file or a variable may be missing there.
"""

import sys
import time
import warnings
from collections.abc import Callable, Iterable, Iterator
from contextlib import closing
from dataclasses import dataclass, replace
from functools import cache, partial
from itertools import chain, islice, takewhile
from multiprocessing import current_process
from typing import Any, Final, Protocol, TypeAlias, TypeGuard

from quorker_core.errors import InvalidInput, QuorkerError
from quorker_sim.cases.case import Case, UsersCase
from quorker_sim.cases.subjects import SimulationOfHosts
from quorker_sim.scenario_files.replay_tokens import simulation_seed_line
from quorker_sim.search.processes import JOBS_MAX, Died, Pool, Preparation
from quorker_sim.search.remote import SEND_MORE, Remote, Work, differs_on_a_worker
from quorker_sim.simulation.run import UNNAMED, SimulationRun, Source
from quorker_sim.simulation.search import SEEDS_END, Result, Search
from quorker_sim.world.violation import Violation, error_words
from quorker_sim.world.warning import SimulationWarning, warn

ALONE_SECONDS: Final = 1.0  # A search that ends sooner would only lose time by starting processes.
_USE_ONE_JOB: Final = "search in one process, with --jobs 1 or jobs=1"
_Task: TypeAlias = tuple[int, bool]  # a seed, and whether to repeat it even if it passes
_Answer: TypeAlias = Result | str | Died  # A text describes an error.


class Searched(Source, Protocol):
    """Describes the `Simulation` whose seeds run."""

    fingerprint: str
    requires_determinism: bool

    def judge(self, case: UsersCase, *, repeats: bool, is_suspect: bool = False) -> Result: ...


class SeedDied(QuorkerError):
    """Says that the process which ran `seed` has ended without a result."""

    seed: int


@dataclass(frozen=True, slots=True)
class Budget:
    """Says which seeds a search runs, for how many real seconds, and in how many processes. The
    search runs at least one seed, and finishes the runs that it has begun."""

    seeds: Iterable[int]
    seconds: float | None = None
    jobs: int = 1
    is_stopped: Callable[[], bool] = lambda: False
    is_of_command: bool = False  # `__main__` is quorker's command, and not a user's script
    remote: Remote | None = None  # the cluster that runs the seeds, instead of `jobs` processes

    def __post_init__(self) -> None:
        if type(self.jobs) is not int or not 1 <= self.jobs <= JOBS_MAX:
            raise InvalidInput(f"jobs is {self.jobs!r}: it must be a whole number from 1 to {JOBS_MAX}")


def seed_range(first: int, count: int | None, seconds: float | None, default: int) -> range:
    """Return `count` seeds. Without a count, only the time limits them, or else `default`."""
    if count is None and seconds is not None:
        return range(first, SEEDS_END)
    return range(first, first + (default if count is None else count))


def stop_after(seconds: float | None) -> Callable[[], bool]:
    """Return a function that says whether this much real time has passed. None is no limit."""
    clock = time.monotonic  # A run replaces this attribute, and `Races` asks during a run.
    begun = clock()
    return lambda: seconds is not None and clock() - begun >= seconds


def can_be_parallel(jobs: int, subject: str, *, is_named: bool) -> bool:
    """Return whether a search uses other processes. Warn if it should, but cannot."""
    if jobs == 1:
        return False
    if not is_named:
        reason = f"other processes cannot import {subject}: make it a variable of a module"
    elif current_process().daemon:
        reason = "a daemon process cannot start other processes: search with one job"
    else:
        return True
    warn(f"the search runs in one process instead of {jobs}, because {reason}")
    return False


class SeedRuns:
    """Adds the runs of one budget to a search. `load` imports a simulation by its reference."""

    def __init__(
        self, simulation: Searched, search: Search, budget: Budget, load: Callable[[str], Searched]
    ) -> None:
        self._simulation = simulation
        self._search = search
        self._budget = budget
        self._load = load
        self._is_late = stop_after(budget.seconds)

    def run(self) -> None:
        seeds = iter(self._budget.seeds)
        if self._budget.remote is not None:
            self._run_remotely(self._budget.remote, seeds)
        elif can_be_parallel(
            self._budget.jobs, "this simulation", is_named=self._simulation.reference != UNNAMED
        ):
            is_long = stop_after(ALONE_SECONDS)
            self._run_here(seeds, lambda: self._is_over() or is_long())
            if not self._is_over():
                self._run_elsewhere(seeds)
        else:
            self._run_here(seeds, self._is_over)

    def _is_over(self) -> bool:
        return self._is_late() or self._search.failure is not None or self._budget.is_stopped()

    def _run_here(self, seeds: Iterator[int], is_over: Callable[[], bool]) -> None:
        simulation = self._simulation
        search = self._search
        for seed in seeds:
            search.add(simulation.judge(simulation.case(seed), repeats=search.should_repeat(search.runs)))
            if is_over():
                return

    def _run_elsewhere(self, seeds: Iterator[int]) -> None:
        """Run seeds in other processes while they pass."""
        first = [*islice(seeds, self._budget.jobs)]
        tasks = self._tasks(chain(first, seeds))
        with closing(Pool(partial(_answer, self._load, self._simulation.reference), tasks)) as pool:
            self._import_in(pool, len(first))
            suspect = self._add_passes(pool.answers(self._tell_of_slow_run))
        if suspect is not None:
            self._confirm(*suspect)

    def _tasks(self, seeds: Iterator[int]) -> Iterator[_Task]:
        numbered = enumerate(takewhile(lambda _: not self._is_over(), seeds), self._search.runs)
        return ((seed, self._search.should_repeat(number)) for number, seed in numbered)

    def _add_passes(self, answers: Iterable[tuple[_Task, _Answer]]) -> tuple[int, _Answer] | None:
        """Return the first seed that has not passed, with its answer."""
        for (seed, _), answer in answers:
            if not _is_pass(answer):
                return seed, answer
            for text in answer.warnings:
                warn(text)
            self._search.add(answer)
        return None

    def _run_remotely(self, remote: Remote, seeds: Iterator[int]) -> None:
        """Disconnect before each run in this process, because a run may replace Dask's clock."""
        simulation = self._simulation
        reference = self._simulation.reference
        first = next(seeds)
        self._search.add(own := simulation.judge(simulation.case(first), repeats=True))
        if own.failure is not None:
            return
        work: Work[_Task, _Answer] = Work(
            partial(_run_slice, self._load, reference),
            self._slow_words,
            partial(_prepare_slice, self._load, reference, simulation.fingerprint),
        )
        with closing(
            remote.answers(work, chain([(first, False)], self._tasks(seeds)), self._is_over)
        ) as answers:
            suspect = self._add_passes(self._counting(answers, own))
        if suspect is not None:
            self._confirm(*suspect)

    def _counting(
        self, answers: Iterator[tuple[_Task, _Answer]], own: Result
    ) -> Iterator[tuple[_Task, _Answer]]:
        """Leave out the second pass of the first seed. After Ctrl-C, also leave out the passes
        behind a seed that has not run, because the user will continue there."""
        first = own.report.case.seed
        has_answer = False
        for task, answer in answers:
            has_answer = True
            is_next = task[0] == first + self._search.runs
            if not _is_pass(answer) or (task[0] != first and (is_next or not self._budget.is_stopped())):
                yield task, answer
            elif task[0] == first and answer.report.digest != own.report.digest and not own.difference:
                raise differs_on_a_worker(first)
        if not (has_answer or self._budget.is_stopped()):
            raise QuorkerError(
                "the search's time ran out before a worker had finished a run: allow more time"
            )

    def _import_in(self, pool: Pool[Any, Any], jobs: int) -> None:
        reference = self._simulation.reference
        begun = time.monotonic()
        prepare = partial(_prepare, self._load, reference, self._simulation.fingerprint)
        imports = Preparation(prepare, self._tell_of_slow_import, self._is_over, self._budget.is_of_command)
        problem = pool.prepare(jobs, imports)
        if isinstance(problem, Died):
            problem = f"the process ended with exit code {problem.exit_code}"
        if problem is not None:
            raise QuorkerError(f"another process cannot import {reference} ({problem}): {_USE_ONE_JOB}")
        self._warn_of_slow_imports(time.monotonic() - begun)

    def _warn_of_slow_imports(self, spent: float) -> None:
        seconds = self._budget.seconds
        if self._is_late():
            warn(
                "the search's time ran out during the imports in other processes, so they ran no seed, and a "
                "file that an import writes may be incomplete: allow more time, or use fewer jobs"
            )
        elif seconds is not None and spent > seconds / 2:
            warn(
                f"imports in other processes took {spent:.1f} of the search's {seconds:g} seconds, "
                f"and no seed ran meanwhile: allow more time, or use fewer jobs"
            )

    def _tell_of_slow_import(self) -> None:
        sys.stderr.write(f"another process is still importing {self._simulation.reference}; try one job\n")

    def _tell_of_slow_run(self, task: _Task) -> None:
        sys.stderr.write(f"{self._slow_words(task)}\n")

    def _slow_words(self, task: _Task) -> str:
        return f"seed {task[0]} is still running; to see why, run {self._command(task[0])}"

    def _command(self, seed: int) -> str:
        return f"`{simulation_seed_line(seed, self._simulation.reference)}`"

    def _confirm(self, seed: int, answer: _Answer) -> None:
        """Run a seed that has not passed in another process."""
        simulation = self._simulation
        remedy = _USE_ONE_JOB if self._budget.remote is None else f"search without --scheduler; {SEND_MORE}"
        if isinstance(answer, Died):  # The seed might end this process too, and even with code 0.
            death = SeedDied(
                f"the process that ran seed {seed} ended with exit code {answer.exit_code}: try that seed "
                f"with {self._command(seed)}, or use fewer jobs if memory ran out"
            )
            death.seed = seed
            raise death
        result = simulation.judge(simulation.case(seed), repeats=True, is_suspect=True)
        outcome = f"broke {answer.report.violation}" if isinstance(answer, Result) else f"raised {answer}"
        if result.failure is not None:
            self._search.add(result)
            if isinstance(answer, str) or _broken_oracle(answer) != _broken_oracle(result):
                warn(f"seed {seed} fails differently in another process, where it {outcome}: {remedy}")
        elif isinstance(answer, Result) and (result.difference or simulation.requires_determinism):
            run = SimulationRun(simulation, answer.report, [])  # A failure by chance must not get lost.
            run.difference = result.difference or "it fails only in another process"
            self._search.add(replace(answer, failure=run, difference=run.difference))
        else:
            raise QuorkerError(
                f"seed {seed} passes twice in this process, but in another it {outcome}. Look for real files "
                f"or ports that the processes share, `random`, or the order of a set, or {remedy}"
            )


def _is_pass(answer: _Answer) -> TypeGuard[Result]:
    return isinstance(answer, Result) and answer.report.violation is None


def _broken_oracle(result: Result) -> str | None:
    """Identify a failure without its message, which may show an address or the order of a set."""
    return None if (violation := result.report.violation) is None else violation.oracle


_warnings: list[str] = []  # the texts of `SimulationWarning` from the current run of another process


@cache
def _imported(load: Callable[[str], Searched], reference: str) -> Searched:
    return load(reference)


def _prepare(load: Callable[[str], Searched], reference: str, fingerprint: str) -> str | None:
    """Import the simulation in another process, and keep its warnings for the parent. Return what
    went wrong."""
    usual = warnings.showwarning

    def show(message: Warning | str, category: type[Warning], *place: Any, **more: Any) -> None:
        if category is SimulationWarning:
            _warnings.append(str(message))
        else:
            usual(message, category, *place, **more)

    warnings.showwarning = show
    try:
        is_same = _imported(load, reference).fingerprint == fingerprint
    except BaseException as error:  # noqa: BLE001  # The parent reports it.
        return error_words(error)
    return None if is_same else "the import gives another simulation, so assign the variable only once"


def _prepare_slice(load: Callable[[str], Searched], reference: str, fingerprint: str) -> str | None:
    problem = _prepare(load, reference, fingerprint)
    return problem and f"cannot import {reference} ({problem}): {SEND_MORE}"


def _run_slice(
    load: Callable[[str], Searched], reference: str, tasks: Iterator[_Task], _: Callable[[], bool]
) -> Iterator[Result | str]:
    for task in tasks:
        yield (answer := _answer(load, reference, task))
        if not _is_pass(answer):
            return


def _answer(load: Callable[[str], Searched], reference: str, task: _Task) -> Result | str:
    """Run a seed in another process. Return its result without users' objects, or its error."""
    simulation = _imported(load, reference)
    (seed, repeats) = task
    try:
        _warnings.clear()
        result = simulation.judge(simulation.case(seed), repeats=repeats)
    except BaseException as error:  # noqa: BLE001  # The parent raises it, by running the seed again.
        return error_words(error)
    broken = result.report.violation
    report = replace(result.report, violation=broken and Violation(broken.oracle, broken.detail))
    if broken is None and not result.is_repeated:  # Only its seed counts, and a whole case is slow to send.
        report = replace(report, case=Case(SimulationOfHosts(hosts=1), seed))
    return replace(result, report=report, failure=None, warnings=tuple(_warnings))
