"""Implements `quorker sim test` and `quorker sim replay` for `Races`."""

from collections.abc import Callable, Mapping
from functools import partial
from pathlib import Path
from typing import TypeAlias

from quorker.cli.output import Format, print_result
from quorker.isolation.not_tested import NotTested
from quorker_core.errors import EXIT_OK, EXIT_REFUSED, InvalidInput
from quorker_sim.harness.tracebacks import traceback_lines
from quorker_sim.runner.named_searches import searches_at
from quorker_sim.scenario_files.replay_tokens import file_line
from quorker_sim.search.processes import interrupts_wait
from quorker_sim.simulation.saved_races import read_saved
from quorker_sim.simulation.seed_runs import Budget
from quorker_sim.world.violation import Violation, hints_of, plain_name
lazy from quorker_sim.races.races import Races
lazy from quorker_sim.races.search import RaceSearch

Show: TypeAlias = Callable[..., None]
"""Takes the JSON document of a result, and then its lines."""


def refuse_options(are_given: Mapping[str, bool]) -> None:
    for name in (name for name, is_given in are_given.items() if is_given):
        raise InvalidInput(f"{name} does not apply to Races: leave it out")


def search_races(races: Races, seconds: float | None, jobs: int, to: Path, show: Show) -> int:
    with interrupts_wait(once=True) as came:
        budget = Budget((), seconds, jobs, lambda: bool(came), is_of_command=True)
        return _report(partial(races.search_topics, None, budget), to, show, budget.is_stopped)


def replay_races(file: Path, output: Format) -> int:
    reference = read_saved(file).simulation
    if not reference or (races := searches_at(reference)[1]) is None:
        raise InvalidInput(
            f"{file}: simulation is {reference!r}: name your Races as FILE.py:NAME, or call `races.replay(FILE)`"
        )
    replay = partial(races.search_topics, races.saved_topics(file))
    return _report(replay, None, partial(print_result, output), lambda: False)


def _report(
    run: Callable[[], RaceSearch], to: Path | None, show: Show, is_stopped: Callable[[], bool]
) -> int:
    try:
        search = run()
    except Violation as violation:
        cause = traceback_lines(violation.__cause__) if violation.__cause__ else ()
        verdict = f'the run breaks the guarantee "{plain_name(violation.oracle)}": {violation.detail}'
        show({"wrong": str(violation), "reports": []}, verdict, *cause, *hints_of(violation))
        return EXIT_REFUSED
    except NotTested as error:
        show({"wrong": "", "reports": [], "not_tested": error.missing}, *str(error).splitlines())
        return EXIT_REFUSED
    document = search.as_dict() | {"wrong": str(search.violation or ""), "interrupted": is_stopped()}
    lines = str(search).splitlines()
    if search.reports and to is not None:
        try:
            search.save(to)
        except OSError as error:  # The reports may have taken minutes, so they are still printed.
            lines.append(f"cannot write {to}: {error.strerror}; choose another file with --to")
        else:
            document["file"] = str(to)
            lines.append(f"written: {to} ({file_line(to)})")
    show(document, *lines)
    is_replay = to is None  # There, what is missing is only data.
    return EXIT_REFUSED if search.reports or (search.missing and not is_replay) else EXIT_OK
