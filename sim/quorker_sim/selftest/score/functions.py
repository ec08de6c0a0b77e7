"""Records which functions of the core run, and finds those that never ran and are not listed as
exceptions."""

from __future__ import annotations

import ast
import tomllib
from collections.abc import Generator, Iterable
from contextlib import contextmanager
from fnmatch import filter as matching
from functools import cache
from pathlib import Path
from typing import Final

from quorker_sim.selftest.score.instrument import (
    compile_functions,
    core_files,
    functions_in,
    installed,
    parse,
    probe_call,
)

EXCUSES: Final = Path(__file__).with_name("not_simulated.toml")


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

    def unexcused(self, called: Iterable[str]) -> list[str]:
        """Return the functions that are not in `called`, except those that `excuses` says need not
        run."""
        missing = self.names.difference(called)
        return sorted(missing.difference(*(matching(missing, pattern) for pattern in excuses())))


@cache
def function_probe() -> FunctionProbe:
    """Return this process's `FunctionProbe`. It is cached, so that the core is compiled only
    once."""
    return FunctionProbe()


def excuses() -> dict[str, str]:
    """Return the patterns of the functions that need not run, each with its reason."""
    groups = tomllib.loads(EXCUSES.read_text(encoding="utf-8"))["excuse"]
    return {pattern: group["reason"] for group in groups for pattern in group["functions"]}
