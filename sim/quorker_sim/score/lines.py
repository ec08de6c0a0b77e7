"""Measures which share of the lines in functions simulated runs execute.

Every statement in the body of a function counts, also in code that the simulator cannot run.
Imports, definitions and the `...` of protocols do not count, and neither does what runs while a
module is imported.
"""

from __future__ import annotations

import ast
from collections.abc import Iterator, Mapping, Sequence
from concurrent.futures import ProcessPoolExecutor
from dataclasses import dataclass
from importlib import import_module
from importlib.util import find_spec
from pathlib import Path
from typing import Final, TypeAlias

from quorker_core.errors import ConfigurationError
from quorker_sim.cases.expansion import PROFILES, expand
from quorker_sim.runs.cluster import run_case
from quorker_sim.score.measure import RAFT_RUNS

Lines: TypeAlias = dict[str, set[int]]
"""Maps the paths of files to line numbers."""
GOALS: Final = {"quorker_core": 90, "quorker.durable": 85, "quorker_transport": 75}
"""The percentage of each package that runs must execute."""


@dataclass(frozen=True, slots=True)
class Share:
    """Counts the statements in the functions of a package. `missed` lists the lines by file."""

    package: str
    statements: int
    missed: Mapping[str, Sequence[int]]

    @property
    def executed(self) -> int:
        return self.statements - sum(map(len, self.missed.values()))

    @property
    def percent(self) -> float:
        return 100 * self.executed / self.statements


def _directory(package: str) -> Path:
    return Path(import_module(package).__path__[0])


def _statements(node: ast.AST, *, in_function: bool = False) -> Iterator[range]:
    """Yield the lines of each statement in a function, without those of nested statements."""
    for child in ast.iter_child_nodes(node):
        is_function = isinstance(child, ast.FunctionDef | ast.AsyncFunctionDef)
        if in_function and isinstance(child, ast.stmt) and _does_something(child):
            nested = [
                each.lineno for each in ast.walk(child) if isinstance(each, ast.stmt) and each is not child
            ]
            yield range(child.lineno, max(child.lineno + 1, min(nested, default=(child.end_lineno or 0) + 1)))
        yield from _statements(child, in_function=in_function or is_function)


def _does_something(statement: ast.stmt) -> bool:
    is_text = isinstance(statement, ast.Expr) and isinstance(statement.value, ast.Constant)
    is_annotation = isinstance(statement, ast.AnnAssign) and statement.value is None
    return not (is_text or is_annotation or isinstance(statement, ast.Nonlocal | ast.Global))


def executed_lines(profile: str, seeds: int) -> Lines:
    """Run the first seeds of a profile, and return the lines of the packages that they execute."""
    if find_spec("coverage") is None:
        raise ConfigurationError("measuring lines needs the package coverage: pip install coverage")
    for package in GOALS:
        for path in _directory(package).rglob("[!_]*.py"):
            import_module(".".join((package, *path.relative_to(_directory(package)).with_suffix("").parts)))
    patterns = [f"{_directory(package)}/*" for package in GOALS]
    tracer = import_module("coverage").Coverage(data_file=None, config_file=False, include=patterns)
    tracer.start()
    try:
        for seed in range(seeds if PROFILES[profile].jobs else RAFT_RUNS * seeds):
            run_case(expand(seed, PROFILES[profile]))
    finally:
        tracer.stop()
    data = tracer.get_data()
    return {path: {*data.lines(path)} for path in data.measured_files()}


def shares_of(executed: Sequence[Lines]) -> list[Share]:
    """Return the share of each package that these runs have executed together."""
    shares: list[Share] = []
    for package in GOALS:
        count, missed = 0, dict[str, list[int]]()
        for path in sorted(_directory(package).rglob("*.py")):
            ran = set[int]().union(*(lines.get(str(path.resolve()), ()) for lines in executed))
            statements = [*_statements(ast.parse(path.read_text(encoding="utf-8")))]
            count += len(statements)
            if lines := sorted(each.start for each in statements if ran.isdisjoint(each)):
                missed[path.relative_to(_directory(package)).as_posix()] = lines
        shares.append(Share(package, count, missed))
    return shares


def measure_lines(profiles: Sequence[str], seeds: int, jobs: int) -> list[Share]:
    """Run the seeds of each profile in up to `jobs` processes, and return the shares."""
    if jobs == 1:
        return shares_of([executed_lines(profile, seeds) for profile in profiles])
    with ProcessPoolExecutor(jobs) as pool:
        return shares_of([*pool.map(executed_lines, profiles, [seeds] * len(profiles))])
