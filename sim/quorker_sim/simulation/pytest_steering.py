"""Lets a test runner change the searches of the tests, and learn of their failures.

The pytest plugin writes its options into `STEERING`. A test may have several searches, so they are
numbered, and a saved failure has its test and that number as its name. A replay replaces only that
search, and the rest of the test runs as usual.
"""

import re
from collections.abc import Callable
from dataclasses import dataclass, field
from hashlib import blake2b
from pathlib import Path
from typing import Any, Final, NamedTuple, Protocol

from quorker_core.errors import InvalidInput
from quorker_sim.cases.case import Case
from quorker_sim.cases.subjects import UsersSimulation
from quorker_sim.harness.injection import Duration, read_duration
from quorker_sim.scenario_files.arguments import ArgumentKind, require_kind
from quorker_sim.scenario_files.limits import checked_seed
from quorker_sim.scenario_files.replay_tokens import PREFIX, case_of
from quorker_sim.scenario_files.scenario import load
from quorker_sim.scenario_files.simulation_files import split
from quorker_sim.simulation.saved_races import read_saved
from quorker_sim.world.units import SECOND
from quorker_sim.world.violation import Violation

SEARCH_NAME: Final = re.compile(r"search \d+ of .*::")
FILE_NAME_CHARS: Final = 60


class Replay:
    """Holds a token or the path of a scenario file, and knows the search that it belongs to. Raises
    `InvalidInput`."""

    def __init__(self, source: str) -> None:
        name, reference = _origin_of(source)
        self.source = source if source.startswith(PREFIX) else str(Path(source).absolute())
        self._search = name if SEARCH_NAME.match(name) else ""
        self._place = _place_of(reference)
        self.owner = self._search or f"the simulation {reference!r}"

    def belongs_to(self, search: str, reference: str) -> bool:
        return search == self._search if self._search else _place_of(reference) == self._place


def _origin_of(source: str) -> tuple[str, str]:
    """Return the name of a saved failure, and the reference to its simulation."""
    kind = require_kind(source, ArgumentKind.TOKEN, ArgumentKind.RACES, ArgumentKind.SCENARIO)
    if kind is ArgumentKind.TOKEN:
        return "", _simulation_of(case_of(source)[0])
    if kind is ArgumentKind.RACES:
        races = read_saved(Path(source))
        return races.name, races.simulation
    saved = load(source)
    return saved.name, _simulation_of(saved.case)


def _simulation_of(case: Case) -> str:
    return case.subject.simulation if isinstance(case.subject, UsersSimulation) else ""


def _place_of(reference: str) -> tuple[Path, str] | None:
    file, name = split(reference)
    return (file.resolve(), name) if file.suffix == ".py" else None


class Failure(Protocol):
    """Describes a `SimulationRun` or a `RacesFailure`."""

    @property
    def violation(self) -> Violation | None: ...

    @property
    def search_number(self) -> int: ...

    @property
    def case(self) -> object: ...

    @property
    def save_scenario(self) -> Callable[..., None]: ...


class Examples(Protocol):
    """Describes the `Search` that sums up the examples of a Hypothesis test."""

    failure: Any


class RacesFailure(NamedTuple):
    """Lets a test runner save the reports of `Races` as it saves a `SimulationRun`."""

    violation: Violation
    search_number: int
    case: str  # tells two failures of one test apart
    save_scenario: Callable[..., None]


@dataclass(slots=True)
class Steering:
    seeds: int | None = None
    first: int | None = None
    seconds: float | None = None
    replay: Replay | None = None
    shrink_seconds: float | None = None
    test: str = ""
    searches: int = 0  # how many the current test has begun
    was_used: bool = False  # whether a search of the current test has taken the replay, or else the limits
    raised: Failure | None = None  # the last failure that the current test has raised
    # Raises unless the examples of Hypothesis that the current test has checked have held together.
    judge_examples: Callable[[], object] | None = None
    examples: Examples | None = None
    passes: list[str] = field(default_factory=list[str])  # what pytest prints if the current test passes

    def set_options(
        self,
        seeds: int | None = None,
        first: int | None = None,
        time: str | None = None,
        replay: str | None = None,
        shrink_time: str | None = None,
    ) -> None:
        """Take the options of pytest. Raises `InvalidInput`."""
        if seeds is not None and seeds < 1:
            raise InvalidInput(f"--quorker-seeds is {seeds}: give at least 1")
        self.seeds = seeds
        self.first = None if first is None else checked_seed(first, "--quorker-first")
        self.seconds = None if time is None else read_seconds(time, "--quorker-time")
        self.replay = None if replay is None else Replay(replay)
        self.shrink_seconds = (
            None if shrink_time is None else read_seconds(shrink_time, "--quorker-shrink-time")
        )

    def begin_test(self, test: str) -> None:
        self.test = test
        self.searches = 0
        self.was_used = False
        self.raised = None
        self.judge_examples = None
        self.examples = None
        self.passes.clear()

    def begin_search(self, reference: str) -> str:
        """Count a search of this simulation, and return what to replay instead of it, or ""."""
        self.searches += 1
        if self.replay is None or not self.replay.belongs_to(_name_of(self.searches, self.test), reference):
            return ""
        self.was_used = True
        return self.replay.source

    def time_limit(self, seconds: float | None) -> float | None:
        """Return the time for a search without seeds that asks for this limit."""
        self.was_used |= self.replay is None and self.seconds is not None
        return self.seconds or seconds

    def limits(self, count: int | None, seconds: float | None) -> tuple[int, int | None, float | None]:
        """Return the first seed, the count and the time for a search that asks for these limits."""
        has_limits = self.seeds is not None or self.seconds is not None
        self.was_used |= self.replay is None
        return (
            (self.first or 0, self.seeds, self.seconds) if has_limits else (self.first or 0, count, seconds)
        )


STEERING: Final = Steering()


def read_seconds(given: Duration, where: str) -> float:
    """Return the time limit of a search. Raises `InvalidInput`."""
    if isinstance(given, str) and re.fullmatch(r"\d+(\.\d+)?", given):
        given = float(given)
    if (seconds := read_duration(given, where) / SECOND) <= 0:
        raise InvalidInput(f"{where} is {given!r}, so nothing would run: give a time such as 90s or 10m")
    return seconds


def _name_of(number: int, test: str) -> str:
    return f"search {number} of {test}"


def save_failure(run: Failure, test: str, folder: Path) -> Path:
    """Save the failure of a test's search. No other test or case gets the same file. Raises
    `OSError`."""
    name = _name_of(run.search_number, test)
    words = re.sub(r"\W+", "_", test.partition("::")[2], flags=re.ASCII).strip("_")[:FILE_NAME_CHARS]
    path = folder / f"{words}-{blake2b(repr((name, run.case)).encode(), digest_size=4).hexdigest()}.toml"
    folder.mkdir(parents=True, exist_ok=True)
    run.save_scenario(path, name=name)
    return path
