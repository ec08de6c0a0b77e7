"""Measures which share of the lines in functions simulated runs execute.

Every statement in the body of a function counts, also in code that the simulator cannot run.
Imports, definitions and the `...` of protocols do not count, and neither does what runs while a
module is imported. Each statement gets a probe, which is several times cheaper than tracing.
"""

import ast
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from functools import cache, partial
from importlib import import_module
from pathlib import Path
from types import CodeType
from typing import Final, TypeAlias

from quorker_sim.campaigns.score.measure import RAFT_RUNS
from quorker_sim.runner.any_case import run_case
from quorker_sim.search.processes import map_names
from quorker_sim.verification.instrument import PLACEHOLDER, Place, compile_files, installed
from quorker_sim.workloads.profiles import PROFILES, expand

Lines: TypeAlias = set[tuple[Path, int]]
"""Holds statements by their file and their first line."""
GOALS: Final = {"quorker_core": 90, "quorker.durable": 85, "quorker_transport": 75}
"""The percentage of each package's statements that the simulation must execute."""


@dataclass(frozen=True, slots=True)
class LineCoverage:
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


def _files(package: str) -> list[Path]:
    return sorted(_directory(package).rglob("*.py"))


def _blocks(node: ast.AST, *, in_function: bool = False) -> Iterator[list[ast.stmt]]:
    """Yield each list of statements that is inside a function."""
    in_function = in_function or isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef)
    for child in ast.iter_child_nodes(node):
        if not isinstance(child, ast.expr):
            yield from _blocks(child, in_function=in_function)
    if in_function:
        for name in ("body", "orelse", "finalbody"):
            yield getattr(node, name, [])


def _does_something(statement: ast.stmt) -> bool:
    is_text = isinstance(statement, ast.Expr) and isinstance(statement.value, ast.Constant)
    is_annotation = isinstance(statement, ast.AnnAssign) and statement.value is None
    return not (is_text or is_annotation or isinstance(statement, ast.Nonlocal | ast.Global))


class _Hits(bytearray):
    """Has a byte for each statement, which records whether it ran. The object is embedded as a
    constant in compiled code, so it must be hashable."""

    __hash__ = object.__hash__  # type: ignore[assignment]


@cache
def _with_probes() -> tuple[list[tuple[Path, int]], _Hits, dict[Place, CodeType]]:
    """Return all statements, a flag for each that says whether it ran, and the functions' code,
    changed to set these flags."""
    statements = list[tuple[Path, int]]()
    trees = dict[Path, ast.Module]()

    def with_probe(path: Path, statement: ast.stmt) -> Iterator[ast.stmt]:
        if _does_something(statement):
            hit = ast.Subscript(ast.Constant(PLACEHOLDER), ast.Constant(len(statements)), ast.Store())
            statements.append((path, statement.lineno))
            yield ast.copy_location(ast.Assign([hit], ast.Constant(1)), statement)
        yield statement

    for package, path in [(each, path) for each in GOALS for path in _files(each)]:
        parts = path.relative_to(_directory(package)).with_suffix("").parts
        import_module(".".join((package, *parts)).removesuffix(".__init__"))
        trees[path] = ast.parse(path.read_text(encoding="utf-8"))
        for block in [*_blocks(trees[path])]:
            block[:] = [each for statement in block for each in with_probe(path, statement)]
    hits = _Hits(len(statements))
    return statements, hits, compile_files(trees, hits)


def executed_lines(profile: str, seeds: int) -> Lines:
    """Run the first seeds of a profile, and return the statements that they execute."""
    statements, hits, codes = _with_probes()
    hits[:] = bytes(len(hits))
    with installed(codes):
        for seed in range(seeds if PROFILES[profile].jobs else RAFT_RUNS * seeds):
            run_case(expand(seed, PROFILES[profile]))
    return {statement for statement, hit in zip(statements, hits, strict=True) if hit}


def shares_of(executed: Sequence[Lines]) -> list[LineCoverage]:
    """Return the line coverage of each package, over all these runs together."""
    shares = list[LineCoverage]()
    ran = set[tuple[Path, int]]().union(*executed)
    for package in GOALS:
        directory = _directory(package)
        missed = dict[str, list[int]]()
        statements = sorted(each for each in _with_probes()[0] if each[0].is_relative_to(directory))
        for path, line in (each for each in statements if each not in ran):
            missed.setdefault(path.relative_to(directory).as_posix(), []).append(line)
        shares.append(LineCoverage(package, len(statements), missed))
    return shares


def measure_lines(profiles: Sequence[str], seeds: int, jobs: int) -> list[LineCoverage]:
    """Run the seeds of each profile in up to `jobs` processes, and return the line coverage."""
    return shares_of([*map_names(partial(executed_lines, seeds=seeds), profiles, jobs)])
