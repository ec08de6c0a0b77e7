"""Reads the annotations of users' functions and classes. No other module evaluates them.

Each annotation is evaluated alone, so one that cannot be evaluated becomes `Any` and leaves the
others intact. A name that the module imports only under `if TYPE_CHECKING:` is imported here, when
an annotation first needs it. That works alike for annotations in quotes, for
`from __future__ import annotations`, and for lazy annotations.
"""

import ast
import inspect
import sys
from annotationlib import Format, call_evaluate_function, get_annotations
from collections.abc import Iterator, Mapping
from contextlib import suppress
from functools import lru_cache
from importlib import import_module
from types import NoneType, SimpleNamespace
from typing import Any, Final, NamedTuple, TypeVar, Union, get_args, get_origin, get_type_hints

from quorker.values.aliases import Annotation

_OWNERS_MAX: Final = 4096
_QUALIFIERS: Final = frozenset({"Required", "NotRequired", "ReadOnly", "Final"})
_ALIASES_MAX: Final = 100  # This ends an alias that stands for itself.


class Annotations(NamedTuple):
    """The evaluated annotations of a function or class, by name. `is_complete` says whether Python
    could evaluate all of them without help."""

    hints: Mapping[str, Annotation]
    is_complete: bool


@lru_cache(_OWNERS_MAX)
def annotations_of(owner: Any) -> Annotations:
    """Return the annotations of a function, or of a class and its base classes."""
    with suppress(Exception):  # An annotation is an expression, which may raise anything.
        return Annotations(get_type_hints(owner, include_extras=True), is_complete=True)
    hints: dict[str, Annotation] = {}
    owners = reversed(owner.__mro__) if inspect.isclass(owner) else [owner]
    for each in owners:
        hints |= {name: _evaluated(written, each) for name, written in _as_written(each).items()}
    return Annotations(hints, is_complete=False)


def is_alias(hint: Any) -> bool:
    """Return whether this is a `type` alias, with or without type arguments."""
    return type(get_origin(hint) or hint).__name__ == "TypeAliasType"  # typing_extensions has its own class.


def resolved(hint: Any) -> Annotation:
    """Return the type that a `type` alias, a `NewType` or a qualifier such as `NotRequired` stands
    for. Only the outermost type is resolved, because an alias may contain itself."""
    if inspect.isclass(hint):
        return hint
    for _ in range(_ALIASES_MAX):
        origin = get_origin(hint)
        head = origin or hint
        if is_alias(head):
            hint = filled(_value_of(head), dict(zip(head.__type_params__, get_args(hint), strict=False)))
        elif type(head).__name__ == "NewType":
            hint = head.__supertype__
        elif origin and not inspect.isclass(origin) and getattr(origin, "__name__", "") in _QUALIFIERS:
            hint = get_args(hint)[0]
        else:
            return NoneType if hint is None else hint
    return Any


def filled(hint: Any, given: Mapping[Annotation, Annotation]) -> Annotation:
    """Replace the type variables in an annotation by the `given` types, or else by their bounds."""
    if isinstance(hint, TypeVar):
        return given[hint] if hint in given else _bound_of(hint)
    variables = getattr(hint, "__parameters__", ()) if get_origin(hint) else ()
    if not variables:
        return hint
    return hint[tuple([filled(each, given) if isinstance(each, TypeVar) else Any for each in variables])]


def with_bounds(hint: Any, owner: Any) -> Annotation:
    """Like `filled`, for an annotation of a function, whose module knows the names in bounds."""
    variables = [hint] if isinstance(hint, TypeVar) else getattr(hint, "__parameters__", ())
    bounds = {each: _bound_of(each, owner) for each in variables if isinstance(each, TypeVar)}
    return filled(hint, bounds) if any(each is not Any for each in bounds.values()) else hint


@lru_cache(_OWNERS_MAX)
def _bound_of(variable: Any, owner: Any = None) -> Annotation:
    """Return the bound of a type variable, or the union of its constraints, or `Any`."""
    try:
        written: Any = variable.__constraints__ or variable.__bound__
    except NameError:
        lazy = variable.evaluate_constraints or variable.evaluate_bound
        text = call_evaluate_function(lazy, Format.STRING)
        parts = ast.parse(text, mode="eval").body
        written = tuple(map(ast.unparse, parts.elts)) if isinstance(parts, ast.Tuple) else text
    choices: Any = written if written.__class__ is tuple else (written or Any,)
    return _evaluated(Union[choices], owner or variable)  # noqa: UP007


@lru_cache(_OWNERS_MAX)
def _value_of(alias: Any) -> Annotation:
    with suppress(Exception):
        return _evaluated(alias.__value__, alias)
    with suppress(Exception):  # The value has an undefined name.
        return _evaluated(call_evaluate_function(alias.evaluate_value, Format.STRING), alias)
    return Any


def _as_written(owner: Any) -> Mapping[str, object]:
    with suppress(Exception):
        return get_annotations(owner, format=Format.FORWARDREF)
    return {}


def _evaluated(written: object, owner: Any) -> Annotation:
    """Evaluate one annotation of a function, class or alias. An unknown name stands for `Any`."""
    module = sys.modules.get(getattr(owner, "__module__", ""))
    known: dict[str, Any] = getattr(inspect.unwrap(owner), "__globals__", getattr(module, "__dict__", {}))
    names = (
        {name: each for name, each in vars(owner).items() if inspect.isclass(each)}
        if inspect.isclass(owner)
        else {}
    )
    names |= {each.__name__: each for each in getattr(owner, "__type_params__", ())}
    holder = SimpleNamespace(__annotations__={"value": written})
    while True:
        try:
            return get_type_hints(holder, known, names, include_extras=True)["value"]
        except NameError as error:
            if not error.name or error.name in names:
                return Any
            names[error.name] = _imported_for_checkers(sys.modules.get(known.get("__name__", "")), error.name)
        except Exception:  # noqa: BLE001  # An annotation is an expression, which may raise anything.
            return Any


def _imported_for_checkers(module: Any, name: str) -> Annotation:
    """Import what a module imports as `name` under `if TYPE_CHECKING:`, or return `Any`."""
    found: Annotation = Any
    for statement, alias in _imports_for_checkers(module):
        top = alias.name.partition(".")[0]
        if (alias.asname or top) != name:
            continue
        with suppress(Exception):  # The module may exist only as a stub.
            if isinstance(statement, ast.Import):
                imported = import_module(alias.name)
                found = imported if alias.asname else sys.modules[top]
            else:
                source = import_module("." * statement.level + (statement.module or ""), module.__package__)
                has_name = hasattr(source, alias.name)  # Otherwise the name is that of a submodule.
                found = (
                    getattr(source, alias.name)
                    if has_name
                    else import_module(f".{alias.name}", source.__name__)
                )
    return found


@lru_cache(_OWNERS_MAX)
def _imports_for_checkers(module: Any) -> list[tuple[ast.Import | ast.ImportFrom, ast.alias]]:
    try:
        tree = ast.parse(inspect.getsource(module))
    except OSError, TypeError, SyntaxError:
        return []
    imports = [each for each in _for_checkers(tree) if isinstance(each, (ast.Import, ast.ImportFrom))]
    return [(each, alias) for each in imports for alias in each.names]


def _for_checkers(tree: ast.Module) -> Iterator[ast.AST]:
    for block in tree.body:
        if isinstance(block, ast.If) and ast.unparse(block.test).rpartition(".")[2] == "TYPE_CHECKING":
            for statement in block.body:
                yield from ast.walk(statement)
