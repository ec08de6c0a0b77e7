"""Shares the topics of a search between several processes."""

import math
import time
from collections.abc import Callable, Sequence
from contextlib import closing
from functools import partial
from itertools import chain, takewhile
from typing import Final, Protocol, cast

from quorker_core.errors import InvalidInput, QuorkerError
from quorker_sim.programs.programs import Programs
from quorker_sim.races.plan import Plan
from quorker_sim.races.runs import Runs
from quorker_sim.races.tally import Tally
from quorker_sim.scenario_files.simulation_files import import_variable
from quorker_sim.search.processes import Died, Pool, Preparation
from quorker_sim.simulation.saved_races import Topic
from quorker_sim.simulation.seed_runs import Budget, stop_after
from quorker_sim.world.violation import Violation, error_words

SHARES_PER_JOB: Final = 3  # Each share costs a start of the programs.
USE_ONE_JOB: Final = "search in one process, with --jobs 1 or jobs=1"


class Importable(Protocol):
    """Describes the `Races` that each process imports by its `reference`."""

    programs: Programs
    plan: Plan
    fingerprint: str

    @property
    def reference(self) -> str: ...


def search_in_processes(
    races: Importable, topics: Sequence[Topic], budget: Budget, tally: Tally, on_progress: Callable[[], None]
) -> None:
    """Add to `tally` what other processes find. They import `races` one after the other."""
    deadline = time.time() + (budget.seconds or math.inf)
    shares = shares_of(topics, budget.jobs)
    count = len(shares)
    numbers = takewhile(
        lambda at: not (at and (tally.error or budget.is_stopped() or time.time() >= deadline)), range(count)
    )
    work = partial(_search, races.reference, deadline, topics)
    prepare = partial(_import, races.reference, races.fingerprint)
    with closing(Pool(work, (shares[at] for at in numbers))) as pool:
        imports = Preparation(prepare, on_progress, lambda: False, budget.is_of_command)
        if (problem := pool.prepare(min(budget.jobs, count), imports)) is not None:
            raise QuorkerError(f"another process cannot import {races.reference} ({problem}): {USE_ONE_JOB}")
        for _, answer in pool.answers(lambda _: on_progress()):
            if isinstance(answer, Died):
                raise QuorkerError(f"another process ended with exit code {answer.exit_code}: {USE_ONE_JOB}")
            tally.add(answer)
            on_progress()


def shares_of(topics: Sequence[Topic], jobs: int) -> list[list[Topic]]:
    """All pairs come before the interruptions, in case the time runs out."""
    pairs, calls = ([each for each in topics if len(each) == size] for size in (2, 1))
    counts = (pairs, jobs * SHARES_PER_JOB - min(len(calls), jobs)), (calls, jobs)
    return [part[at::count] for part, count in counts for at in range(min(len(part), count))]


def _import(reference: str, fingerprint: str) -> str | None:
    try:
        is_same = getattr(import_variable(reference), "fingerprint", None) == fingerprint
    except BaseException as error:  # noqa: BLE001  # The parent reports it.
        return error_words(error)
    return None if is_same else "the import gives other Races, so assign the variable only once"


def _search(reference: str, deadline: float, topics: Sequence[Topic], share: Sequence[Topic]) -> Tally:
    """The first share prints what each call does alone."""
    races = cast("Importable", import_variable(reference))
    tally = Tally()
    is_late = stop_after(deadline - time.time())
    shown = [*chain(*topics)] if topics[0] in share else []
    try:
        Runs(races.programs, races.plan, tally, lambda: None).search(share, is_late, shown)
    except (InvalidInput, Violation) as error:  # The programs cannot even be prepared.
        tally.error = error
    return tally
