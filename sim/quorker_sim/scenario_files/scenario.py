"""Scenarios: a case with a name, a description and an expectation, in a TOML file.

A file is checked completely before anything runs. Each message names the file, the key and the
allowed values.

A failure of a `Simulation` that 0.5.0 or earlier has saved runs with `cold_start = true`. Its
network is bad from the start of the run, and its times count from there, as when it was found.
"""

import re
import tomllib
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field, replace
from difflib import get_close_matches
from enum import StrEnum
from pathlib import Path
from typing import Final, cast

from quorker_core.errors import InvalidInput
from quorker_core.jobs.commands.bounds import FIRST_LEVEL
from quorker_core.optional import installed_by
from quorker_core.text_files import decode_text
from quorker_sim.cases.case import DURATION_MAX_NS, Case, RunReport, within
from quorker_sim.cluster.cases.coverage import NOTED
from quorker_sim.cluster.cases.deployments.values import advice
from quorker_sim.cluster.cases.deployments.vocabulary import CLUSTER, SEARCH_SETTINGS
from quorker_sim.cases.fault_table import rule_of
from quorker_sim.cluster.cases.oracle_names import ORACLES
from quorker_sim.cluster.cases.subjects import Deployment
from quorker_sim.cases.units import BadValue, Table, duration_ns, duration_text, is_list
from quorker_sim.scenario_files.case_codec import as_toml, from_table, slots_of, to_table
from quorker_sim.cluster.files.case_keys import CaseKeys
from quorker_sim.cluster.files.deployments.cluster_table import ClusterTable
from quorker_sim.cluster.files.deployments.plan_and_ops import case_of_deployment, word_of_deployments
from quorker_sim.scenario_files.limits import AFTER_CHAOS_NS, check_keys
from quorker_sim.scenario_files.simulation_files import DEFAULT_NAME, moved, reference_to
from quorker_sim.cluster.files.timing import doubts_of_timing, fitting_budget, keep_timeouts, with_timing
from quorker_sim.world.units import MS
from quorker_sim.world.violation import plain_name
from quorker_sim.world.warning import warn

with installed_by("quorker[sim]"):
    import tomli_w

SUFFIX: Final = ".toml"
REPEATED: Final = ("plan", "ops", "custom")
SAYS_NOTHING: Final = frozenset({"name", "description", "seed", "seeds", "guarantees", "found"})
"""These keys describe no fault, operation or setting, so a file with only these keys is refused."""
REPEATS_MAX: Final = 10_000
COPIES_MAX: Final = 100_000  # the most items that `times` may add to one list
FILE_BYTES_MAX: Final = 64 << 20
OF_DEPLOYMENT: Final = ("cluster", "plan", "ops", "seed", "keep_going")
TOO_DEEP: Final = "its lists or tables are nested too deeply"
SHIPPED: Final = Path(__file__).parents[1] / "scenarios"
DRAWN_MIN: Final = 1 << 20
FORMER_CODE: Final = re.compile(r" \[[JLR]\d+\]$")  # after an oracle, in files up to version 0.11.0
DESCRIPTION_OF_0_4: Final = re.compile(
    r"This case broke |Breaks a guarantee: |Seed \d+ of profile \S+ breaks "
)
"""Failures that were saved up to version 0.4.0 have no `[found]`, and their description begins like
this."""


class ExpectedOutcome(StrEnum):
    PASS = "pass"
    VIOLATION = "violation"


@dataclass(frozen=True, slots=True)
class Expect:
    """Says how each run must end. If `mutant` is set, the expected outcome applies to the runs
    without that mutant, and at least one seed must reveal the mutant once it is planted."""

    outcome: ExpectedOutcome = ExpectedOutcome.PASS
    oracle: str = ""  # the oracle of the violation; `quorker sim ls --all` lists them
    mutant: str = ""  # a mutant that this scenario must find

    def names(self, oracle: str) -> bool:
        """Return whether this is the expected oracle, named with or without its code."""
        return FORMER_CODE.sub("", self.oracle) in (oracle, plain_name(oracle))


@dataclass(frozen=True, slots=True)
class Found:
    """Says how a saved failure went when it was found. A replay warns if another version runs
    it differently."""

    version: str = ""  # of quorker
    sources: str = ""  # a hash of the simulator and the core
    digest: str = ""  # of all events of the run
    oracle: str = ""  # the oracle that reported the failure
    profile: str = ""  # the profile of the campaign that found it
    idle: tuple[str, ...] = ()  # the faults that did not strike in that run, such as "plan[2]"


@dataclass(frozen=True, slots=True)
class Seeds:
    """The seeds of the runs."""

    first: int = 0  # the same as `seed`
    count: int = within(1, 1, REPEATS_MAX)


@dataclass(frozen=True, slots=True)
class Heading:
    """The keys of a scenario file that are not part of its case."""

    name: str = ""  # default: the name of the file
    description: str = ""  # what happens, and what it is for
    sometimes: tuple[str, ...] = ()  # situations that at least one seed must reach
    seeds: Seeds = field(default_factory=Seeds)
    expect: Expect = field(default_factory=Expect)
    guarantees: tuple[str, ...] = ()  # the oracles that the scenario is about; its story ends with them
    found: Found = field(default_factory=Found)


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
    case = scenario.case
    if isinstance(case.subject, Deployment) and (knobs := case.subject.deployment).app:
        folder = reference_to(source / knobs.folder, DEFAULT_NAME, target)
        case = case.changed(deployment=replace(knobs, folder=folder))
    return replace(scenario, case=case.changed(simulation=moved(case.subject.simulation, source, target)))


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


def _refuse_misplaced(table: Table, where: str) -> None:
    """Raise `InvalidInput` for a key of the top that stands below the heading of a table, where
    TOML makes it a key of that table."""
    top = {*OF_DEPLOYMENT, *(slot.key for slot in slots_of(Heading))} - {"name"}
    places = [(f"{where}.cluster", table["cluster"])]
    for key in (each for each in ("plan", "ops") if is_list(table.get(each))):
        places += [(f"{where}.{key}[{number}]", line) for number, line in enumerate(table[key])]
    for place, inner in places:
        for key in sorted(top & {*cast("Table", inner)}) if isinstance(inner, dict) else ():
            raise InvalidInput(
                f"{place}: unknown key {key!r}; move it to the top of the file, above each line "
                "such as `[cluster]` or `[[ops]]`"
            )


def _keys_of_deployment(body: Table, where: str) -> CaseKeys:
    for key in body:
        if key not in OF_DEPLOYMENT:
            reason = SEARCH_SETTINGS.get(key, "it does only what a deployment can do; leave the key out")
            raise InvalidInput(
                f"{where}.{key}: this is a setting of the search. This file has [cluster], so {reason}"
            )
    cluster = ClusterTable(body["cluster"], f"{where}.cluster")
    lines = [each for key in ("ops", "plan") for each in _with_places(body.get(key, []), f"{where}.{key}")]
    given = from_table(CaseKeys, {key: body[key] for key in ("seed", "keep_going") if key in body}, where)
    return CaseKeys.of(
        case_of_deployment(cluster, lines).changed(seed=given.seed, keep_going=given.keep_going)
    )


def _refuse_missing_cluster(body: Table, where: str) -> None:
    """Raise `InvalidInput` if an invalid file seems to be a deployment without its `[cluster]`."""
    if not {*body} <= {"plan", "ops", "seed", "keep_going"}:
        return
    remedy = "add a line `[cluster]` at the end of the file. `quorker sim keys` lists its words"
    for key in ("plan", "ops"):
        for number, line in enumerate(body[key] if is_list(body.get(key)) else ()):
            if word := word_of_deployments(line):
                raise InvalidInput(
                    f"{where}.{key}[{number}]: {word!r} needs the table [cluster]; {remedy}"
                ) from None
    try:
        check_keys(_keys_of_deployment({**body, "cluster": {}}, where), where)
    except InvalidInput:
        return
    raise InvalidInput(f"{where}: these lines need the table [cluster]; {remedy}") from None


def _keys_of_search(body: Table, heading: Heading, where: str) -> CaseKeys:
    body = body | {key: _repeated(body[key], f"{where}.{key}") for key in REPEATED if key in body}
    if "simulation" in body:
        body.setdefault("jobs", {})
    keys = from_table(CaseKeys, body, where)
    is_drawn = is_saved_failure(heading)
    if is_drawn and keys.simulation and heading.found.version in ("", "0.5.0"):
        keys = replace(keys, cold_start=body.get("cold_start", True))
    if keys.timing:
        keys = with_timing(keys, body, where)
    if "chaos" not in body and not is_drawn and not keys.deployment:
        keys = _with_room(keys, has_budget="events_max" in body)
    if keys.case.changes_versions and "supports" not in body.get("jobs", {}):
        keys = keys.with_jobs(supports=FIRST_LEVEL)  # so that members can be upgraded
    return keys


def _scenario_of(table: Table, where: str, name: str) -> Scenario:
    of_heading, of_case = ([slot.key for slot in slots_of(cls)] for cls in (Heading, CaseKeys))
    for key in table:
        if key not in (*of_heading, "cluster", *of_case):
            if key in CLUSTER:
                raise InvalidInput(f"{where}: unknown key {key!r}; write it below a line `[cluster]`")
            allowed = [*of_heading, "cluster", *of_case]
            if "cluster" in table or get_close_matches(str(key).lower(), allowed, n=1) == ["cluster"]:
                allowed = [*of_heading, "cluster", "seed", "plan", "ops"]
            raise InvalidInput(f"{where}: unknown key {key!r}; {advice(key, allowed)}")
    if "cluster" in table:
        _refuse_misplaced(table, where)
    given = {key: value for key, value in table.items() if key in of_heading}
    heading = from_table(Heading, {"name": name, **given}, where)
    body = {"seed": heading.seeds.first} | {key: table[key] for key in table if key not in of_heading}
    try:
        keys = (
            _keys_of_deployment(body, where) if "cluster" in body else _keys_of_search(body, heading, where)
        )
        check_keys(keys, where)
    except InvalidInput:
        _refuse_missing_cluster(body, where)
        raise
    if "first" in given.get("seeds", {}) and keys.seed != heading.seeds.first:
        raise InvalidInput(f"{where}.seeds.first: {heading.seeds.first} differs from `seed`, {keys.seed}")
    if (is_handwritten(heading) or "cluster" in body) and "events_max" not in body:
        keys = replace(keys, events_max=fitting_budget(keys))
    for problem in _problems(heading, has_own_oracles=bool(keys.simulation)):
        raise InvalidInput(f"{where}.{problem}")
    if not {*table} - SAYS_NOTHING:
        raise InvalidInput(f"{where}: this scenario tests nothing: add `[[plan]]`, `[[ops]]` or other keys")
    written = frozenset(_keys_in(table))
    if is_handwritten(heading) and not keys.deployment:
        for doubt in doubts_of_timing(keys, written):
            warn(f"{where}.{doubt}")
    return Scenario(
        heading.name,
        keys.case,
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


def is_saved_failure(scenario: Scenario | Heading) -> bool:
    """Return whether a search wrote this scenario, and not a person."""
    return bool(
        scenario.found.digest or scenario.found.oracle or DESCRIPTION_OF_0_4.match(scenario.description)
    )


def is_handwritten(scenario: Scenario | Heading) -> bool:
    """Return whether a person wrote this scenario. A saved run that passed has only a version. If
    0.5.0 or earlier saved it, only the large random numbers of its requests show that."""
    steps = scenario.case.subject.custom if isinstance(scenario, Scenario) else ()
    is_drawn = any(step.draw >= DRAWN_MIN for step in steps)
    return not (scenario.found.version or is_saved_failure(scenario) or is_drawn)


def _with_room(keys: CaseKeys, *, has_budget: bool) -> CaseKeys:
    """Return the case with a chaos phase in which all its faults end and all its requests begin. A
    phase that has to grow also outlasts the calls, which would else end on a healed network."""
    times = [
        *(fault.at_ns for fault in keys.plan),
        *(fault.at_ns + fault.for_ns for fault in keys.plan if rule_of(fault.kind).lasts),
        *(op.at_ns for op in keys.ops if op.at_ns > keys.chaos_ns + AFTER_CHAOS_NS),
        *(step.at_ns for step in keys.custom),
        # A delayed job must start before the recovery sets the clocks ahead.
        *(op.at_ns + (op.delay_ms + op.patience_ms) * MS for op in keys.ops if keys.timing and op.delay_ms),
    ]
    chaos_ns = max((ns + MS for ns in times if keys.chaos_ns < ns <= DURATION_MAX_NS), default=keys.chaos_ns)
    if chaos_ns > keys.chaos_ns:
        chaos_ns = max([chaos_ns, *(min(op.at_ns + op.patience_ms * MS, DURATION_MAX_NS) for op in keys.ops)])
    events_max = keys.events_max if has_budget else keys.events_max * chaos_ns // keys.chaos_ns
    return replace(keys, chaos_ns=chaos_ns, events_max=events_max)


def dump(scenario: Scenario) -> str:
    """Return the text of a file with this scenario."""
    seeds = Seeds(count=scenario.seeds)
    heading = Heading(
        scenario.name,
        scenario.description,
        scenario.sometimes,
        seeds,
        scenario.expect,
        scenario.guarantees,
        scenario.found,
    )
    keys = CaseKeys.of(scenario.case)
    table = {**to_table(heading), **to_table(keys)}
    if _with_room(keys, has_budget=True) != keys:
        table["chaos"] = duration_text(keys.chaos_ns)  # even if that is the default
    if fitting_budget(keys) != keys.events_max:
        table["events_max"] = keys.events_max
    if keys.timing:
        keep_timeouts(keys, table)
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


def _problems(heading: Heading, *, has_own_oracles: bool) -> Iterator[str]:
    expect = heading.expect
    count = heading.seeds.count
    fails = expect.outcome is ExpectedOutcome.VIOLATION
    if fails and not expect.oracle:
        yield "expect: a violation needs the oracle that sees it; see `quorker sim ls --all`"
    if not fails and bool(expect.oracle) != bool(expect.mutant):
        yield 'expect: an oracle goes with outcome = "violation" or a mutant, and a mutant with an oracle'
    if fails and expect.mutant:
        yield 'expect: a mutant goes with outcome = "pass", which is that of runs without it'
    names = dict.fromkeys(map(plain_name, ORACLES))
    if expect.oracle and not any(map(expect.names, ORACLES)) and not has_own_oracles:
        yield f"expect.oracle: {expect.oracle!r} is not allowed; one of: {', '.join(names)}"
    for name in heading.guarantees:
        if name not in names:
            yield f"guarantees: {name!r} is not allowed; one of: {', '.join(names)}"
    for what in heading.sometimes:
        if what not in NOTED and not has_own_oracles:
            near = ", ".join(sorted(get_close_matches(what, NOTED, n=3, cutoff=0.4))) or "nothing"
            yield f"sometimes: no run can come to {what!r}; near to it: {near}"
    if not 1 <= count <= REPEATS_MAX:
        yield f"seeds.count: {count} must be from 1 to {REPEATS_MAX}"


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


# ---------------------------------------------------------------------- repetition


def _repeated(items: object, where: str) -> list[object]:
    """Return the items sorted by time, with copies of each item that has the keys `every` and
    `times`."""
    return sorted((item for _, item in _with_places(items, where)), key=_when)


def _with_places(items: object, where: str) -> list[tuple[str, object]]:
    """Return the items and their copies, each after the place of its original in the file."""
    if not is_list(items):
        key = where.rpartition(".")[2]
        raise InvalidInput(
            f"{where}: {items!r:.80} is not a list; begin each line of it with [[{key}]], in two brackets"
        )
    copies: list[tuple[str, object]] = []
    for number, item in enumerate(items):
        copies += [(f"{where}[{number}]", each) for each in _copies(item, f"{where}[{number}]")]
        if len(copies) > len(items) + COPIES_MAX:
            raise InvalidInput(
                f"{where}[{number}].times: the repetitions so far add more than {COPIES_MAX} items; lower `times`"
            )
    return copies


def _copies(item: object, where: str) -> list[object]:
    if not isinstance(item, dict) or not {"every", "times"} & item.keys():
        return [item]
    table = dict(cast("Table", item))
    every = table.pop("every", None)
    times = table.pop("times", None)
    if times is None:
        raise InvalidInput(f"{where}.times: must be from 1 to {REPEATS_MAX}, together with `every`")
    if type(times) is not int:
        raise InvalidInput(f"{where}.times: {times!r} must be a whole number without quotes, such as 10")
    if not 1 <= times <= REPEATS_MAX:
        raise InvalidInput(f"{where}.times: must be from 1 to {REPEATS_MAX}, and is {times}")
    if every is None:
        raise InvalidInput(f'{where}.every: `times` needs `every`, such as every = "1s"')
    try:
        step = duration_ns(every)
        first = duration_ns(table.get("at"))
    except BadValue as wrong:
        given = f"{every!r}, with an `at` of {table.get('at')!r}"
        raise InvalidInput(f"{where}.every: {given}, {wrong}") from None
    return [{**table, "at": duration_text(first + step * number)} for number in range(times)]


def _when(item: object) -> int:
    try:
        return duration_ns(cast("Table", item).get("at")) if isinstance(item, dict) else 0
    except BadValue:
        return 0  # `from_table` reports the bad value later
