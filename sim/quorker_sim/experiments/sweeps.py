"""Runs a scenario with many settings and seeds, and measures each run.

The caller's process builds all scenarios, so a wrong one is refused before any run. Only the
function that measures must travel. cloudpickle sends it by value if it comes from a notebook's
cell, so the processes can be new interpreters instead of forks.
"""

import sys
import traceback
import warnings
from collections.abc import Callable, Generator, Iterable, Iterator, Mapping
from contextlib import AbstractContextManager, closing, nullcontext
from dataclasses import replace
from functools import partial
from importlib import import_module
from itertools import product
from pathlib import Path
from typing import Any, Final, NamedTuple, TypeAlias

from quorker.runtime.cpus import usable_cpus
from quorker_core.errors import InvalidInput, QuorkerError
from quorker_sim.cases.subjects import UsersSimulation
from quorker_sim.experiments.experiment import Run, has_used_its_story, recorded_run, run, scenario_of
from quorker_sim.scenario_files.formats import format_of
from quorker_sim.scenario_files.limits import checked_seed
from quorker_sim.scenario_files.scenario import Scenario, judge
from quorker_sim.scenario_files.simulation_files import import_file
from quorker_sim.scenario_files.untested import untested
from quorker_sim.search.processes import JOBS_MAX, Died, Pool
from quorker_sim.search.remote import Work, remote_of
from quorker_sim.world.warning import SimulationWarning, warn

_cloudpickle, _tqdm = map(import_module, ("cloudpickle", "tqdm.auto"))  # They have no type annotations.
Measure: TypeAlias = Callable[[Run], Mapping[str, object]]
OWN_COLUMNS: Final = ("seed", "violation")


class _Task(NamedTuple):
    scenario: Scenario
    seed: int
    settings: str  # such as "lease=5, "

    @property
    def title(self) -> str:
        return f"{self.settings}seed {self.seed}"


class _Measured(NamedTuple):
    violation: str | None
    figures: dict[str, object] | None  # None if the run has failed
    warnings: list[tuple[str, type[Warning]]]


class _Finished(NamedTuple):
    task: _Task
    result: _Measured
    row: dict[str, Any]


class _Recorder:
    """Makes the runs of one process, and records their events for the tables of `measure`.
    Recording takes time, so it stops if the first measurement has needed no events."""

    def __init__(self) -> None:
        self._has_measured = False
        self._needs_events = False

    def run(self, task: _Task) -> AbstractContextManager[Run]:
        if self._has_measured and not self._needs_events:
            return nullcontext(run(task.scenario, task.seed))
        return recorded_run(task.scenario, task.seed)

    def learn_from(self, measured: Run) -> None:
        self._has_measured = True
        self._needs_events |= has_used_its_story(measured)


def sweep(
    scenario: Callable[..., Any] | str | Path | Mapping[str, object],
    values: Mapping[str, Iterable[object]],
    measure: Callable[[Run], Mapping[str, object]],
    *,
    seeds: int | Iterable[int] | None = None,
    jobs: int = 0,
    scheduler: str | None = None,
    env: Iterable[str] = (),
) -> list[dict[str, Any]]:
    """Run a scenario with each combination of values and each seed, and return a row for each run.

    A row has the values, `seed`, `violation`, and the figures of `measure`. The rows follow the
    order of the values, and then that of the seeds. `violation` is None, or says which guarantee
    the run broke. A run that does not end as its scenario expects is not measured, and causes a
    `SimulationWarning`.

    A terminal or a notebook shows a progress bar. An interrupt ends the processes, and raises
    `KeyboardInterrupt`, whose attribute `rows` has the finished rows. Raises `InvalidInput` for a
    bad argument or scenario, and `QuorkerError` if a run raises an error in another process, or
    ends that process.

    Args:
        scenario: A function that takes the names of `values` as keyword arguments, and returns
            what `run` takes. If `values` is empty, you can pass the scenario itself.
        values: The values to try, by name.
        measure: A function that takes a `Run`, and returns a dict of figures.
        seeds: The seeds, or the number of seeds from 0 on. The default is those of the scenario.
        jobs: The number of processes, or 0 for one on each core. With 1, all runs take place in
            your own process. In a script, call `sweep` under `if __name__ == "__main__":`.
        scheduler: The address of a Dask scheduler, whose workers then make the runs.
        env: The names of the environment variables to send to the Dask workers.
    """
    if type(jobs) is not int or not 0 <= jobs <= JOBS_MAX:
        raise InvalidInput(f"jobs is {jobs!r}: it must be a whole number from 0 to {JOBS_MAX}")
    if not callable(measure):
        raise InvalidInput(f"measure is {measure!r:.80}: pass a function that takes a run")
    remote = remote_of(scheduler, env, jobs or None)
    rows, tasks = _planned(scenario, _combinations(values), _seeds_of(seeds))
    answers: Generator[tuple[_Task, _Measured | bytes | Died]]
    early: dict[int, bytes | Died] = {}
    if remote is not None:
        tasks = [*map(_for_workers, tasks)]
        answers = remote.answers(
            Work(partial(_run_slice, _packed(measure), _Recorder()), _slow_words), iter(tasks)
        )
    elif jobs == 1:
        recorder = _Recorder()
        answers = ((task, _measured(measure, recorder, task)) for task in tasks)
    else:
        answers = _answers_of_pool(
            _packed(measure), tasks, min(jobs or usable_cpus(), JOBS_MAX, len(tasks)), early
        )
    finished: dict[int, _Finished] = {}
    try:
        with closing(answers), _tqdm.tqdm(total=len(tasks), unit="run", leave=False, disable=None) as bar:
            for number, (task, answer) in zip(range(len(tasks)), answers, strict=True):
                finished[number] = _finished(rows[number], task, answer)
                bar.update()
    except KeyboardInterrupt as interrupt:
        for number, answer in sorted(early.items()):
            if not isinstance(answer, Died):
                finished[number] = _finished(rows[number], tasks[number], answer)
        vars(interrupt)["rows"] = [each.row for each in finished.values()]
        interrupt.add_note(
            f"{len(finished)} of {len(tasks)} runs have finished. This exception has their `rows`; "
            "in a notebook, use `import sys; rows = sys.last_value.rows`."
        )
        _warn_of([*finished.values()])
        raise
    _warn_of([*finished.values()])
    return [each.row for each in finished.values()]


def _combinations(values: Any) -> list[dict[str, object]]:
    if not hasattr(values, "items"):
        raise InvalidInput(f"values is {values!r:.80}: pass a dict of lists, such as {{'workers': [1, 2]}}")
    _add_columns(dict.fromkeys(OWN_COLUMNS), values)
    lists = [_list_of(each, f"values[{name!r}]") for name, each in values.items()]
    return [dict(zip(values, each, strict=True)) for each in product(*lists)]


def _seeds_of(seeds: Any) -> list[int]:
    """Return no seeds if each scenario shall have its own."""
    if seeds is None:
        return []
    if type(seeds) is int and seeds > 0:
        return [*range(seeds)]
    return [checked_seed(seed, "a seed") for seed in _list_of(seeds, "seeds")]


def _list_of(given: Any, name: str) -> list[Any]:
    if isinstance(given, str) or not hasattr(given, "__iter__") or not (found := [*given]):
        raise InvalidInput(f"{name} is {given!r:.80}: pass a list or a range with at least one value")
    return found


def _add_columns(row: dict[str, Any], more: Mapping[str, object]) -> None:
    for name in row.keys() & more.keys():
        raise InvalidInput(f"each row already has the column {name!r}: choose another name")
    row.update(more)


def _planned(
    scenario: Any, combinations: list[dict[str, object]], seeds: list[int]
) -> tuple[list[dict[str, Any]], list[_Task]]:
    rows = list[dict[str, Any]]()
    tasks = list[_Task]()
    for given in combinations:
        if given and not callable(scenario):
            raise InvalidInput(f"scenario must be a function that takes {', '.join(given)}, to vary them")
        settings = "".join(f"{name}={value!r}, " for name, value in given.items())
        written: Any = scenario(**given) if callable(scenario) else scenario
        try:
            built = scenario_of(written)
        except InvalidInput as error:
            raise InvalidInput(f"{settings}{error}") from None
        for seed in seeds or range(built.case.seed, built.case.seed + built.seeds):
            rows.append({**given, "seed": seed})
            tasks.append(_Task(built, seed, settings))
    return rows, tasks


def _measured(measure: Measure, recorder: _Recorder, task: _Task) -> _Measured:
    figures = None
    with (
        warnings.catch_warnings(record=True, action="always", category=SimulationWarning) as warned,
        recorder.run(task) as done,
    ):
        if not (wrong := judge(task.scenario, done.report)):
            for miss in untested(task.scenario, [done.report]):
                warn(miss)
            returned: Any = measure(done)
            if not hasattr(returned, "keys"):
                raise InvalidInput(f"measure returned {returned!r:.80}: return a dict of figures by name")
            figures = dict(returned)
            recorder.learn_from(done)
    texts = [(str(each.message), each.category) for each in warned or ()]
    return _Measured(str(done.violation or wrong) or None, figures, texts)


def _finished(planned: dict[str, Any], task: _Task, answer: _Measured | bytes | Died) -> _Finished:
    result = _unpacked(task, answer)
    row = {**planned, "violation": result.violation}
    _add_columns(row, result.figures or {})
    return _Finished(task, result, row)


def _warn_of(finished: list[_Finished]) -> None:
    """Repeat each warning of a setting once, with the first seed that has caused it."""
    firsts: dict[tuple[str, str, type[Warning]], _Task] = {}
    for task, result, _ in finished:
        for text, category in result.warnings:
            firsts.setdefault((task.settings, text, category), task)
    for (_, text, category), task in firsts.items():
        warnings.warn(f"{task.title}: {text}", category, stacklevel=3)
    if failed := [each.task for each in finished if each.result.figures is None]:
        warn(
            f"{len(failed)} of {len(finished)} runs failed and have no figures, such as {failed[0].title}: "
            "see the column `violation`"
        )


# ---------------------------------------------------------------------- in other processes


def _for_workers(task: _Task) -> _Task:
    """Name a user's simulation by its path in the current folder, of which workers get a copy. The
    import lets the search refuse a file that is not sent."""
    case = task.scenario.case
    if not isinstance(case.subject, UsersSimulation):
        return task
    import_file(case.subject.simulation)
    case = format_of(case).moved(case, Path(), Path())
    return task._replace(scenario=replace(task.scenario, case=case))


def _packed(measure: Measure) -> bytes:
    try:
        return bytes(_cloudpickle.dumps(measure))
    except Exception as error:
        raise InvalidInput(f"measure cannot be sent to other processes ({error}): pass jobs=1") from error


def _answers_of_pool(
    measure: bytes, tasks: list[_Task], jobs: int, early: dict[int, bytes | Died]
) -> Generator[tuple[_Task, bytes | Died]]:
    """Yield the answers in order. At the end, `early` gets those that still wait for their turn."""
    with closing(Pool(partial(_answer, measure, _Recorder()), iter(tasks))) as pool:
        pool.start(jobs, remedy='call `sweep` under `if __name__ == "__main__":`, or pass jobs=1')
        try:
            yield from pool.answers(lambda task: print(_slow_words(task), file=sys.stderr))
        finally:
            early.update(pool.early_answers())


def _run_slice(
    measure: bytes, recorder: _Recorder, tasks: Iterator[_Task], _: Callable[[], bool]
) -> Iterator[bytes]:
    return (_answer(measure, recorder, task) for task in tasks)


def _slow_words(task: _Task) -> str:
    return f"{task.title} is still running"


def _answer(measure: bytes, recorder: _Recorder, task: _Task) -> bytes:
    try:
        return bytes(_cloudpickle.dumps(_measured(_cloudpickle.loads(measure), recorder, task)))
    except QuorkerError:
        raise
    except Exception:  # noqa: BLE001  # The caller gets its traceback.
        raise QuorkerError(f"{task.title} raised an error:\n{traceback.format_exc()}") from None


def _unpacked(task: _Task, answer: _Measured | bytes | Died) -> _Measured:
    if isinstance(answer, Died):
        raise QuorkerError(f"the process that ran {task.title} {answer.words}: try that run with jobs=1")
    result: _Measured = _cloudpickle.loads(answer) if isinstance(answer, bytes) else answer
    return result
