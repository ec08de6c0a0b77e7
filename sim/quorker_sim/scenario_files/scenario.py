"""Scenarios: a case with a name, a description and an expectation, in a TOML file.

A file is checked completely before anything runs. Each message names the file, the key and the
allowed values.
"""

import tomllib
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Final, cast

from quorker_core.errors import InvalidInput
from quorker_core.optional import installed_by
from quorker_core.text_files import decode_text
from quorker_sim.cases.case import Case
from quorker_sim.cases.report import RunReport
from quorker_sim.cases.subjects import UsersSimulation
from quorker_sim.cases.units import Table
from quorker_sim.scenario_files.case_codec import CODEC, as_toml, slots_of
from quorker_sim.scenario_files.formats import format_for, format_of
from quorker_sim.scenario_files.heading import (
    Expect,
    ExpectedOutcome,
    Found,
    Heading,
    Seeds,
    problems_of_expect,
)
from quorker_sim.scenario_files.limits import out_of_range, refuse
from quorker_sim.world.violation import plain_name
from quorker_sim.world.warning import warn

with installed_by("quorker[sim]"):
    import tomli_w

SUFFIX: Final = ".toml"
SAYS_NOTHING: Final = frozenset({"name", "description", "seed", "seeds", "guarantees", "found"})
"""These keys describe no fault, operation or setting, so a file with only these keys is refused."""
FILE_BYTES_MAX: Final = 64 << 20
TOO_DEEP: Final = "its lists or tables are nested too deeply"
SHIPPED: Final = Path(__file__).parents[1] / "scenarios"
DRAWN_MIN: Final = 1 << 20


@dataclass(frozen=True, slots=True)
class Scenario:
    """A case with the results that its runs must have. It runs with `seeds` seeds, starting at that
    of `case`. At least one run must reach each event in `sometimes`.

    `source` is what a command takes to load the scenario, or "" if it has no file. `written` has
    the keys of its text, such as `jobs.ttl` or `ops.lock.wait`, or is None if it has no text.
    """

    name: str
    case: Case
    description: str = ""
    seeds: int = 1
    expect: Expect = field(default_factory=Expect)
    sometimes: tuple[str, ...] = ()
    guarantees: tuple[str, ...] = ()
    found: Found = field(default_factory=Found)
    source: str = field(default="", compare=False, repr=False)
    written: frozenset[str] | None = field(default=None, compare=False, repr=False)

    def cases(self) -> list[Case]:
        """Return one case for each seed."""
        first = self.case.seed
        return [replace(self.case, seed=seed) for seed in range(first, first + self.seeds)]


def find(name: str | Path) -> Path:
    """Return the file at that path, or the shipped scenario of that name. Raises `InvalidInput`."""
    path = Path(name)
    if path.exists():
        return path
    shipped = SHIPPED / path.with_suffix(SUFFIX).name
    if path.parent == Path() and shipped.exists():
        return shipped
    raise InvalidInput(
        f"{name}: no such file, and no shipped scenario of that name; see `quorker sim ls --all`"
    )


def shipped() -> list[Path]:
    """Return the files that come with the simulator, by name."""
    return sorted(SHIPPED.glob(f"*{SUFFIX}"))


def load(name: str | Path) -> Scenario:
    """Reads a scenario file, or a shipped scenario by name. Raises `InvalidInput`."""
    path = find(name)
    scenario = _moved(parse(_read_text(path), str(path), path.stem), path.parent, Path())
    return replace(scenario, source=_argument_for(path))


def read_table(path: Path) -> Table:
    """Read any TOML file, with the errors of a scenario. Raises `InvalidInput`."""
    try:
        return _table_of(_read_text(path), str(path))
    except RecursionError:
        raise InvalidInput(f"{path}: {TOO_DEEP}") from None


def _read_text(path: Path) -> str:
    try:
        with path.open("rb") as file:
            data = file.read(FILE_BYTES_MAX + 1)
        if len(data) > FILE_BYTES_MAX:
            raise InvalidInput(
                f"it has more than {FILE_BYTES_MAX >> 20} MiB: repeat lines with `every` and `times`"
            )
        return decode_text(data)
    except InvalidInput as error:
        raise InvalidInput(f"{path}: {error}. For a recording use `quorker sim replay-recording`") from None
    except OSError as error:
        raise InvalidInput(f"{path}: {error}") from None


def _argument_for(path: Path) -> str:
    """Return the shortest argument with which a command finds this file."""
    if path.parent == SHIPPED and not Path(path.stem).exists():
        return path.stem
    return f"./{path}" if str(path).startswith("-") else str(path)


def save(scenario: Scenario, path: Path) -> None:
    """Write a scenario file. Raises `OSError`."""
    path.write_text(dump(_moved(scenario, Path(), path.parent)), encoding="utf-8")


def _moved(scenario: Scenario, source: Path, target: Path) -> Scenario:
    """Return the scenario with the path of its simulation or App relative to another folder."""
    return replace(scenario, case=format_of(scenario.case).moved(scenario.case, source, target))


def _table_of(source: object, where: str) -> Table:
    try:
        table = tomllib.loads(source) if isinstance(source, str) else as_toml(source)
    except InvalidInput as error:
        raise InvalidInput(f"{where}: {error}") from None
    except ValueError as error:  # also for a number with thousands of digits
        raise InvalidInput(f"{where}: not TOML: {error}") from None
    if not isinstance(table, dict):
        raise InvalidInput(f"{where}: {source!r:.80} is neither TOML text nor a dict")
    return cast("Table", table)


def parse(text: str | Mapping[str, object], where: str = "scenario", name: str = "unnamed") -> Scenario:
    """Return the scenario in a TOML text, or in a dict with the same keys. Each error message
    starts with `where`. The scenario gets `name` if it has no name. A setting that spoils the
    figures of the run causes a `SimulationWarning`."""
    try:
        return _scenario_of(_table_of(text, where), where, name)
    except RecursionError:  # from tomllib, or from a message that shows the value
        raise InvalidInput(f"{where}: {TOO_DEEP}") from None


def _scenario_of(table: Table, where: str, name: str) -> Scenario:
    file_format = format_for(table)
    of_heading = [slot.key for slot in slots_of(Heading)]
    file_format.refuse_unknown_keys(table, of_heading, where)
    given = {key: value for key, value in table.items() if key in of_heading}
    heading = CODEC.from_table(Heading, {"name": name, **given}, where)
    body = {"seed": heading.seeds.first} | {key: table[key] for key in table if key not in of_heading}
    case = file_format.read(body, heading, where)
    if "first" in given.get("seeds", {}) and case.seed != heading.seeds.first:
        raise InvalidInput(f"{where}.seeds.first: {heading.seeds.first} differs from `seed`, {case.seed}")
    refuse(problems_of_expect(heading.expect), where)
    refuse(file_format.problems_of_heading(heading, case), where)
    refuse((f"seeds.{each}" for each in out_of_range(heading.seeds)), where)
    if not {*table} - SAYS_NOTHING:
        raise InvalidInput(f"{where}: this scenario tests nothing: add `[[plan]]`, `[[ops]]` or other keys")
    written = frozenset(_keys_in(table))
    if heading.is_handwritten:
        for doubt in file_format.doubts_of_figures(case, written):
            warn(f"{where}.{doubt}")
    return Scenario(
        heading.name,
        case,
        heading.description,
        heading.seeds.count,
        heading.expect,
        heading.sometimes,
        heading.guarantees,
        heading.found,
        written=written,
    )


def _keys_in(table: Table, prefix: str = "") -> Iterator[str]:
    """Yield the keys of a valid scenario. Those of a fault or an operation include its kind."""
    for key, value in table.items():
        yield prefix + key
        if isinstance(value, dict):
            yield from _keys_in(cast("Table", value), f"{prefix}{key}.")
        elif key in ("plan", "ops"):
            for item in value:
                yield from _keys_in(item, f"{key}.{item['kind']}.")


def is_saved_failure(scenario: Scenario) -> bool:
    return _heading_of(scenario).is_saved_failure


def is_handwritten(scenario: Scenario) -> bool:
    """Return whether a person wrote this scenario. If 0.5.0 or earlier saved a run that passed,
    only the large random numbers of its requests show that."""
    subject = scenario.case.subject
    is_drawn = isinstance(subject, UsersSimulation) and any(step.draw >= DRAWN_MIN for step in subject.custom)
    return _heading_of(scenario).is_handwritten and not is_drawn


def _heading_of(scenario: Scenario) -> Heading:
    return Heading(
        scenario.name,
        scenario.description,
        scenario.sometimes,
        Seeds(count=scenario.seeds),
        scenario.expect,
        scenario.guarantees,
        scenario.found,
    )


def dump(scenario: Scenario) -> str:
    """Return the text of a file with this scenario."""
    table = CODEC.to_table(_heading_of(scenario)) | format_of(scenario.case).write(scenario.case)
    return tomli_w.dumps(dict(sorted(table.items(), key=_shape)), multiline_strings=True)


def _shape(item: tuple[str, object]) -> int:
    """Return a sort key that puts simple values first, then tables, then lists of tables, as TOML
    requires."""
    key, value = item
    return (
        1
        if isinstance(value, dict)
        else 2 * (isinstance(value, list) and key not in ("sometimes", "guarantees"))
    )


# ---------------------------------------------------------------------- verdicts


def judge(scenario: Scenario, report: RunReport) -> str:
    """Return what is wrong with a run of this scenario, or ""."""
    violation = report.violation
    expect = scenario.expect
    if expect.outcome is ExpectedOutcome.PASS:
        return "" if violation is None else f"breaks {violation}"
    if violation is None:
        return f"breaks nothing, but a violation was expected (oracle: {plain_name(expect.oracle)})"
    return (
        ""
        if expect.names(violation.oracle)
        else f"breaks {violation}; expected was {plain_name(expect.oracle)}"
    )


def unreached(scenario: Scenario, reports: list[RunReport]) -> list[str]:
    """Return the situations that the scenario requires and no run reached."""
    return [what for what in scenario.sometimes if not any(what in report.sometimes for report in reports)]
