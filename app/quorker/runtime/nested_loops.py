"""Finds out whether an async function starts an asyncio loop of its own, as `asyncio.run` does.

That works on trio and fails on asyncio. The search reads the source of the function, and of the
functions that it calls by a global or imported name. It does not follow a function that is only
passed on, as in `asyncio.to_thread(helper)`, because that function runs elsewhere.

A wrong "yes" would take a working asyncio task away from its loop. So the answer is "no" if the
code uses asyncio in any other way. It is also "no" if the call depends on a condition and the code
awaits something unknown, which may need asyncio.
"""

from __future__ import annotations

import ast
import inspect
import sys
import textwrap
from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from functools import lru_cache
from types import CodeType, FunctionType
from typing import Final, NamedTuple

DEPTH_MAX: Final = 4
_STARTS: Final = frozenset({"asyncio.run", "asyncio.Runner", "asgiref.sync.async_to_sync"})
_PREPARES: Final = frozenset({"asyncio.new_event_loop", "asyncio.set_event_loop"})
_NEEDS_ASYNCIO: Final = ("asyncio.", "asgiref.sync.sync_to_async")
_NEVER_ENTERED: Final = sys.stdlib_module_names | {"anyio", "asgiref", "django", "quorker", "trio"}
_METHODS_FOR_ANY_LOOP: Final = frozenset({"aenqueue", "aenqueue_many", "aresult"})
_BRANCHES: Final = (ast.If, ast.IfExp, ast.BoolOp, ast.Match, ast.Try, ast.While)
_DEFINITIONS: Final = (ast.FunctionDef, ast.AsyncFunctionDef, ast.Lambda, ast.ClassDef)


class _NamedCall(NamedTuple):
    """Describes a call in source code by its dotted name, such as `asyncio.run`. The name begins
    with a dot if the call is a method call on an unknown object."""

    name: str
    is_conditional: bool
    is_awaited: bool


def starts_asyncio_loop(function: Callable[..., object]) -> bool:
    """Return whether the function starts an asyncio loop, and seems to need no running one."""
    calls = list(_reached_calls(inspect.unwrap(function), DEPTH_MAX, set()))
    starts = [call for call in calls if call.name in _STARTS or call.name.endswith(".run_until_complete")]
    others = [call for call in calls if call not in starts and call.name not in _PREPARES]
    if not starts or any(call.name.startswith(_NEEDS_ASYNCIO) for call in others):
        return False
    return not all(call.is_conditional for call in starts) or not any(map(_may_need_asyncio, others))


def _may_need_asyncio(call: _NamedCall) -> bool:
    is_for_any_loop = call.name.startswith("anyio.") or call.name.rpartition(".")[2] in _METHODS_FOR_ANY_LOOP
    return call.is_awaited and not is_for_any_loop


def _reached_calls(function: object, depth: int, seen: set[CodeType]) -> Iterator[_NamedCall]:
    """Yield the calls that a function makes. If it calls a function whose source can be analyzed,
    yield that function's calls instead, up to `depth` levels deep."""
    if type(function) is not FunctionType or function.__code__ in seen:
        return
    seen.add(function.__code__)
    for call in _written_calls(function.__code__):
        name, target = _resolve(call.name, function)
        if not depth or type(target) is not FunctionType or not _is_entered(target):
            yield call._replace(name=name)
        elif call.is_awaited or not inspect.iscoroutinefunction(target):
            for inner in _reached_calls(target, depth - 1, seen):
                yield inner._replace(is_conditional=inner.is_conditional or call.is_conditional)


def _is_entered(function: FunctionType) -> bool:
    """Return whether to analyze the calls inside this function. A decorated function is skipped,
    because its decorator may run it in another thread."""
    package = str(function.__module__).partition(".")[0]
    return package not in _NEVER_ENTERED and not hasattr(function, "__wrapped__")


def _resolve(name: str, function: FunctionType) -> tuple[str, object]:
    """Return the public name and the object behind a dotted name, without running any code."""
    first, *attributes = name.split(".")
    scope: dict[str, object] = {}
    for variable, cell in zip(function.__code__.co_freevars, function.__closure__ or (), strict=True):
        with suppress(ValueError):  # The variable has no value yet.
            scope[variable] = cell.cell_contents
    is_local = first in function.__code__.co_varnames
    found = scope.get(first, None if is_local else function.__globals__.get(first, sys.modules.get(first)))
    for attribute in attributes:
        found = inspect.getattr_static(found, attribute, None)
    # `isinstance` would evaluate Django's lazy objects.
    if type(found) is FunctionType or issubclass(type(found), type):
        module = str(getattr(found, "__module__", ""))
        last = getattr(found, "__name__", "")
        name = f"{'asyncio' if module.startswith('asyncio.') else module}.{last}"
    return name, found


@lru_cache(maxsize=4096)
def _written_calls(code: CodeType) -> list[_NamedCall]:
    try:
        definition = ast.parse(textwrap.dedent(inspect.getsource(code))).body[0]
    except (OSError, SyntaxError, IndexError):
        return []
    if not isinstance(definition, ast.FunctionDef | ast.AsyncFunctionDef):
        return []
    imported = dict(_imports_in(definition))
    return [call for statement in definition.body for call in _calls_in(statement, imported, False, False)]


def _imports_in(definition: ast.AST) -> Iterator[tuple[str, str]]:
    """Yield each name that a function imports, with its full name."""
    for node in ast.walk(definition):
        if isinstance(node, ast.Import | ast.ImportFrom):
            prefix = f"{node.module}." if isinstance(node, ast.ImportFrom) else ""
            yield from [(each.asname or each.name, prefix + each.name) for each in node.names]


def _calls_in(
    node: ast.AST, imported: Mapping[str, str], is_conditional: bool, is_awaited: bool
) -> Iterator[_NamedCall]:
    if isinstance(node, _DEFINITIONS):
        return
    if isinstance(node, ast.AsyncWith | ast.AsyncFor) or (is_awaited and not isinstance(node, ast.Call)):
        yield _NamedCall(".", is_conditional, True)
    if isinstance(node, ast.Call):
        name = _dotted_name(node.func, imported)
        yield _NamedCall(name, is_conditional, is_awaited)
        if name.rpartition(".")[2] in ("run", "run_until_complete"):
            # Skip the arguments: they run in the new loop, as in `asyncio.run(asyncio.sleep(1))`.
            return
    for child in ast.iter_child_nodes(node):
        is_in_branch = is_conditional or isinstance(node, _BRANCHES)
        yield from _calls_in(child, imported, is_in_branch, isinstance(node, ast.Await))


def _dotted_name(node: ast.expr, imported: Mapping[str, str]) -> str:
    if isinstance(node, ast.Attribute):
        return f"{_dotted_name(node.value, imported)}.{node.attr}"
    return imported.get(node.id, node.id) if isinstance(node, ast.Name) else ""
