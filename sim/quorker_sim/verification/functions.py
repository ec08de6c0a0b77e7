"""Records which functions of the core run."""

import ast
from collections.abc import Collection, Generator
from contextlib import contextmanager
from functools import cache
from typing import Final

from quorker_sim.verification.instrument import (
    compile_functions,
    core_files,
    functions_in,
    installed,
    parse,
    probe_call,
)

FLOOR_PERCENT: Final = 90
"""This share of the functions must run in a campaign with `--require-functions`."""


class FunctionProbe:
    """Watches the functions of the core. They have `names` such as `raft/log.py:RaftLog.append`."""

    def __init__(self) -> None:
        self.names: set[str] = set()
        self._called: set[str] = set()
        self.on_call = self._called.add
        trees = {file: parse(file) for file in core_files()}
        for file, tree in trees.items():
            for name, function in functions_in(tree):
                self._instrument(f"{file}:{name}", function)
        self._codes = compile_functions(trees, self)

    def _instrument(self, name: str, function: ast.FunctionDef) -> None:
        if not all(
            isinstance(each, ast.Expr) and isinstance(each.value, ast.Constant) for each in function.body
        ):
            self.names.add(name)
            function.body.insert(0, ast.Expr(probe_call("on_call", name)))

    @contextmanager
    def watching(self) -> Generator[set[str]]:
        """Yield a set that collects the names of the functions that run during the block."""
        self._called.clear()
        with installed(self._codes):
            yield self._called

    def is_below_floor(self, called: Collection[str]) -> bool:
        return 100 * len(called) < FLOOR_PERCENT * len(self.names)


@cache
def function_probe() -> FunctionProbe:
    """Return this process's `FunctionProbe`. It is cached, so that the core is compiled only
    once."""
    return FunctionProbe()
