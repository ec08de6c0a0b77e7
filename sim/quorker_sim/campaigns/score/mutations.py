"""Generates mutants from functions, and compiles them as switches.

* A dropped condition: a guard never leaves, an `if` always takes one branch, or one operand of
  `and` or `or` is ignored. The condition is still evaluated, so its side effects stay.
* A dropped statement: a call, a `del`, an augmented assignment, or an assignment to an attribute or
  an item is skipped.
* A moved bound: `<` and `<=` are exchanged, or `>` and `>=`.

Assignments to local names and in `__init__` are not dropped. Nearly all such mutants would crash at
once, and flatter the score. Assertions and invariants are not mutated, because they are checks.
Calls of a logger are left out too.
"""

import ast
import operator
from collections import Counter
from collections.abc import Container, Generator, Iterable, Sequence
from contextlib import contextmanager
from copy import deepcopy
from dataclasses import dataclass
from typing import Any, Final, TypeAlias

from quorker_sim.verification.instrument import (
    compile_functions,
    core_files,
    installed,
    parse,
    path_of,
    probe_call,
)
from quorker_sim.world.randomness import key

NOT_SIMULATED: Final = (
    "client/direct_sender.py", "member/machine_*", "member/memory.py", "member/shared_member.py",
    "network/certificate*", "network/credential_files.py", "network/sockets.py", "network/tls.py",
)  # fmt: skip
"""The stack engine runs little or nothing of these files of the transport."""
WORKER_FILES: Final = (
    "locks.py", "worker/attempts.py", "worker/prefetch_backlog.py", "worker/executor.py", "worker/cancelled_jobs.py",
    "worker/large_results.py", "worker/large_value_sweep.py", "worker/reports.py", "worker/timeouts.py", "worker/worker.py",
)  # fmt: skip
"""The stack engine runs these files of the worker. It has no child processes and no watchdog."""
CHECKING_FILES: Final = ("raft/invariants.py",)
CHECKING_FUNCTIONS: Final = ("problems",)
LEAVING: Final = (ast.Return, ast.Raise, ast.Continue, ast.Break)
BOUNDS: Final[dict[type[ast.cmpop], tuple[str, str]]] = {
    ast.Lt: ("<", "<="),
    ast.LtE: ("<=", "<"),
    ast.Gt: (">", ">="),
    ast.GtE: (">=", ">"),
}
COMPARISONS: Final = {"<": operator.lt, "<=": operator.le, ">": operator.gt, ">=": operator.ge}

Function: TypeAlias = ast.FunctionDef | ast.AsyncFunctionDef


@dataclass(frozen=True, slots=True)
class Mutation:
    """Describes a mutant. Its name is its file, its line, and its number within that line."""

    name: str
    function: str
    change: str

    @property
    def file(self) -> str:
        return self.name.partition(":")[0]


class Switches:
    """Decides at each compiled mutant whether the original or the mutant runs.

    Only the mutant named `active` is switched on. `effects` has each mutant that was reached, and
    counts how often it differed from the original, or would have differed.
    """

    def __init__(self) -> None:
        self.active = ""
        self.effects: Counter[str] = Counter()

    def keeps(self, name: str) -> bool:
        self.effects[name] += 1
        return name != self.active

    def condition(self, name: str, value: object, mutated: bool) -> object:
        differs = bool(value) != mutated
        self.effects[name] += differs
        return mutated if differs and name == self.active else value

    def compare(self, name: str, left: Any, right: Any, original: str, moved: str) -> object:
        return self.condition(name, COMPARISONS[original](left, right), COMPARISONS[moved](left, right))


class Mutator(ast.NodeTransformer):
    """Lists the mutants of one file in `found`, and adds a switch for each `chosen` name."""

    def __init__(self, file: str, chosen: Container[str] = ()) -> None:
        self.found: list[Mutation] = []
        self._file = file
        self._chosen = chosen
        self._function: Function | None = None
        self._in_line: Counter[int] = Counter()

    def _offer(self, node: ast.expr | ast.stmt, change: str) -> str:
        """List a mutant. Return its name if it is chosen, and otherwise an empty string."""
        if self._function is None:
            return ""
        self._in_line[node.lineno] += 1
        name = f"{self._file}:{node.lineno}:{self._in_line[node.lineno]}"
        self.found.append(Mutation(name, self._function.name, f"`{ast.unparse(node)}` {change}"))
        return name if name in self._chosen else ""

    def visit(self, node: ast.AST) -> Any:
        match node:
            case ast.Assert() | ast.Expr(ast.Call(ast.Attribute(ast.Name("log" | "logger")))):
                return node
            case ast.FunctionDef() | ast.AsyncFunctionDef():
                return self._enter(node)
            case ast.Compare():
                return self._comparison(node)
            case ast.stmt() if self._is_droppable(node):
                name = self._offer(node, "is dropped")
                self.generic_visit(node)
                return (
                    ast.copy_location(ast.If(probe_call("keeps", name), [node], []), node) if name else node
                )
            case _:
                self._drop_conditions(node)
                return self.generic_visit(node)

    def _enter(self, function: Function) -> Function:
        if not function.name.endswith(CHECKING_FUNCTIONS):
            outer, self._function = self._function, function
            function.body = [self.visit(each) for each in function.body]
            self._function = outer
        return function

    def _is_droppable(self, node: ast.stmt) -> bool:
        if isinstance(node, ast.Assign):
            stored = [each for target in node.targets for each in getattr(target, "elts", [target])]
            initializes = self._function is not None and self._function.name == "__init__"
            return not initializes and not any(isinstance(each, ast.Name) for each in stored)
        is_call = isinstance(node, ast.Expr) and isinstance(node.value, ast.Call | ast.Await)
        return is_call or isinstance(node, ast.AugAssign | ast.Delete)

    def _drop_conditions(self, node: ast.AST) -> None:
        returns = self._function and self._function.returns
        match node:
            case ast.If(orelse=[]):
                node.test = self._condition(node.test, not isinstance(node.body[-1], LEAVING))
            case ast.If() | ast.IfExp():
                node.test = self._condition(node.test, True, False)
            case ast.While():
                node.test = self._condition(node.test)
            case ast.comprehension():
                node.ifs = [self._condition(each, True) for each in node.ifs]
            case ast.Return(ast.expr() as value) if isinstance(returns, ast.Name) and returns.id == "bool":
                node.value = self._condition(value)
            case ast.Assign(value=ast.BoolOp(values=[*_, ast.Compare() | ast.UnaryOp(ast.Not())])):
                node.value = self._condition(node.value)
            case _:
                pass

    def _condition(self, node: ast.expr, *values: bool) -> ast.expr:
        """List the mutants that replace a condition with each of `values`, and those that ignore
        one of its operands. Return the condition with the chosen mutants compiled in."""
        names = {value: self._offer(node, f"is always {value}") for value in values}
        if isinstance(node, ast.BoolOp):
            node.values = [self._condition(each, isinstance(node.op, ast.And)) for each in node.values]
        elif isinstance(node, ast.UnaryOp):
            node.operand = self._condition(node.operand)
        for value, name in names.items():
            if name:
                node = ast.copy_location(probe_call("condition", name, node, value), node)
        return node

    def _comparison(self, node: ast.Compare) -> ast.expr:
        """List a mutant for each bound of a comparison, such as `<=` for `<`. If one is chosen, `a
        < b < c` is split into `a < b and b < c`."""
        bounds = [BOUNDS.get(type(each)) for each in node.ops]
        names = [each and self._offer(node, f"has {each[1]} for {each[0]}") for each in bounds]
        self.generic_visit(node)
        if not any(names):
            return node
        lefts = deepcopy([node.left, *node.comparators[:-1]])
        pairs: list[ast.expr] = [
            probe_call("compare", name, left, right, *bound)
            if name and bound
            else ast.Compare(left, [op], [right])
            for name, bound, left, op, right in zip(
                names, bounds, lefts, node.ops, node.comparators, strict=True
            )
        ]
        return ast.copy_location(ast.BoolOp(ast.And(), pairs) if pairs[1:] else pairs[0], node)


def simulated_files() -> list[str]:
    """Return the files of the core, and those around it that the stack engine runs."""
    folder = path_of("transport")
    paths = sorted(path.relative_to(folder) for path in folder.rglob("*.py"))
    transport = [f"transport/{path.as_posix()}" for path in paths if not any(map(path.match, NOT_SIMULATED))]
    return [*core_files(), *transport, *(f"app/{file}" for file in WORKER_FILES)]


def generate(prefixes: tuple[str, ...] = ("",), files: Sequence[str] = ()) -> list[Mutation]:
    """Return all mutants whose names begin with one of the prefixes, from `files` or else from the
    core."""
    paths = tuple(each.partition(":")[0] for each in prefixes)
    found: list[Mutation] = []
    for file in files or core_files():
        if file.startswith(paths) and file not in CHECKING_FILES:
            mutator = Mutator(file)
            mutator.visit(parse(file))
            found += mutator.found
    return [each for each in found if each.name.startswith(prefixes)]


def sample(mutations: Iterable[Mutation], count: int, seed: int) -> list[Mutation]:
    """Return a uniform random sample. A larger sample of the same seed begins with this one."""
    return sorted(mutations, key=lambda each: key(seed, "mutant", each.name))[:count]


@contextmanager
def switchable(mutations: Sequence[Mutation]) -> Generator[Switches]:
    """Compile these mutants into the core for the block, all switched off."""
    names = {each.name for each in mutations}
    switches = Switches()
    trees = {
        file: Mutator(file, names).visit(parse(file)) for file in sorted({each.file for each in mutations})
    }
    with installed(compile_functions(trees, switches)):
        yield switches
