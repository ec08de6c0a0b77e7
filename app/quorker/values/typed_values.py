"""Converts arguments and results that are objects: dataclasses, attrs and pydantic models, named
tuples, datetimes, UUIDs and enums.

They are stored as primitive data, which every program can read. The annotations of a task tell how
to convert them back. `conversion.py` converts single values, and `marking.py` makes sure that they
arrive as they were sent.
"""

from __future__ import annotations

import inspect
import sys
from collections.abc import Awaitable, Callable, Mapping
from functools import lru_cache, partial
from types import NoneType
from typing import Any, Final, NamedTuple, TypeAlias, get_type_hints

from quorker.errors import BadPayload, ResultNotStored
from quorker.values.aliases import Annotation, Args, Kwargs, UserFunction
from quorker.values.conversion import rivals, to_data, to_type, warn_once
from quorker.values.failure import qualified_name
from quorker.values.hints import UNIONS, is_object, leaves, positional, split, type_name, with_tuples
from quorker.values.marking import marked_data, marked_for_any_type
from quorker.values.marks import Marked
from quorker.values.payload import PAYLOAD_BYTES_MAX, PRIMITIVE_TYPES, encode_result, measure_depth
from quorker_core.errors import ConfigurationError, QuorkerError
from quorker_core.packing import Decoded, UserValue
from quorker_core.signatures import signature_of

Arguments: TypeAlias = tuple[Args, Kwargs]
_UNITS: Final[dict[type, str]] = {
    str: "characters",
    bytes: "bytes",
    **dict.fromkeys((list, tuple, dict, set), "items"),
}
_FUNCTIONS_MAX: Final = 4096


class _Tuples(NamedTuple):
    """Wraps an annotation for which the only conversion is from lists back to tuples."""

    hint: Annotation


class _Types(NamedTuple):
    """Holds the types to which a function's arguments and result are converted. None means that no
    conversion is needed."""

    positions: tuple[Annotation, ...]
    rest: Annotation  # the type of *args
    names: Mapping[str, Annotation]
    others: Annotation  # the type of **kwargs
    result: Annotation


_NO_OBJECTS: Final = _Types((), None, {}, None, None)


def takes_objects(function: UserFunction) -> bool:
    """Return whether a parameter is annotated with a class that needs conversion, such as a
    dataclass."""
    types = _types_of(function)
    return any(not isinstance(each, (_Tuples, NoneType)) for each in types.names.values())


def primitive_arguments(function: UserFunction, args: Args, kwargs: Kwargs, bytes_max: int = 0) -> Arguments:
    """Return the arguments with objects as primitive data. Raises `BadPayload`."""
    return _converted(_types_of(function), args, kwargs, partial(_to_primitive, bytes_max=bytes_max))


def typed_arguments(function: UserFunction, args: Args, kwargs: Kwargs) -> Arguments:
    """Return the arguments converted to the annotated types of the function. Raises
    `BadPayload`."""
    types = _types_of(function)
    return (args, kwargs) if types is _NO_OBJECTS else _converted(types, args, kwargs, _to_type)


def packed_result(function: UserFunction, value: object, bytes_max: int, of: str = "job") -> bytes:
    """Return the bytes of the result of a job or step. Raises `ResultNotStored`, which nothing
    retries, because the work is done."""
    try:
        return encode_result(primitive_result(function, value, bytes_max), bytes_max=bytes_max)
    except Exception as error:  # noqa: BLE001  # properties and serializers of its class may raise anything
        why = str(error) if isinstance(error, QuorkerError) else repr(error)
        raise ResultNotStored(
            f"the {of} did its work, but its result ({_kind_and_size(value)}) cannot be stored: {why}"
        ) from None


def _kind_and_size(value: UserValue) -> str:
    """Describe a value as `list of 3 items` or `shop.models.Order`. Counting other objects could
    run code."""
    kind: type = value.__class__
    unit = next((_UNITS[each] for each in kind.__mro__ if each in _UNITS), "")
    return f"{qualified_name(kind)} of {len(value)} {unit}" if unit else qualified_name(kind)


@lru_cache(_FUNCTIONS_MAX)
def require_storable_result(function: UserFunction) -> None:
    """Raise `BadPayload` if the function is annotated to return what can never be stored."""
    try:
        wanted = get_type_hints(function).get("return")
    except (NameError, TypeError, AttributeError):
        return
    if is_never_stored(wanted):
        raise BadPayload(
            f"{function.__name__} returns {type_name(wanted)}, which can never be stored as a result: "
            f"return None, plain data or a key, and annotate it"
        )


def is_never_stored(wanted: Annotation) -> bool:
    """Return whether no value of this type can be stored. A list of anything can, because it may be
    empty."""
    kind, parts = split(wanted)
    if kind in UNIONS:
        return all(map(is_never_stored, parts))
    if kind is tuple:
        return Ellipsis not in parts and any(map(is_never_stored, parts))
    return inspect.isclass(kind) and wanted is not Any and not _may_be_stored(kind)


def _may_be_stored(kind: type[UserValue]) -> bool:
    try:
        is_primitive = issubclass(kind, PRIMITIVE_TYPES) or any(
            issubclass(each, kind) for each in PRIMITIVE_TYPES
        )
    except TypeError:  # `issubclass` refuses most protocols.
        return True
    return (
        is_primitive
        or issubclass(kind, Awaitable)
        or is_object(kind)
        or any(map(_may_be_stored, type.__subclasses__(kind)))
    )


def primitive_result(function: UserFunction, value: object, bytes_max: int = 0) -> UserValue:
    """Return the result as primitive data, if the annotation names an object. Raises
    `ConfigurationError` for a coroutine."""
    require_no_coroutine(value)
    wanted = _types_of(function).result
    return value if wanted is None else _to_primitive(value, wanted, "result", bytes_max)


def typed_result(function: UserFunction, value: object) -> UserValue:
    """Return the result converted to the annotated type of the function. Raises `BadPayload`."""
    wanted = _types_of(function).result
    return value if wanted is None else _to_type(value, wanted, "result")


def primitive_value(value: object, where: str) -> Decoded:
    """Return a value that has no annotation as primitive data. Sets are sorted, so that each
    process gets the same data. Raises `BadPayload`."""
    if _fits(value, sys.maxsize):
        return value
    measure_depth(value, where)
    data = to_data(value, value.__class__, where, "deterministic")
    marked = marked_for_any_type(value, data, where)
    if _fits(marked, PAYLOAD_BYTES_MAX) or not _fits(data, PAYLOAD_BYTES_MAX):
        return marked
    warn_once(f"{where} is too large to store the classes of its objects: its receiver goes by their fields")
    return data


def _fits(data: object, bytes_max: int) -> bool:
    try:
        return bool(encode_result(data, bytes_max=bytes_max))
    except BadPayload:
        return False


def checked_value(value: UserValue, wanted: Annotation, where: str) -> UserValue:
    """Return primitive data as a value of this type. Unlike for arguments, primitive types are
    checked too. Raises `BadPayload`."""
    if value.__class__ is Marked and wanted in (Any, object, dict):
        return dict(value)
    if wanted in (Any, object, value.__class__):
        return value
    if wanted is float and value.__class__ is int:
        return float(value)
    kind, parts = split(wanted)
    allows_none = wanted is None or (kind in UNIONS and NoneType in parts)
    if wanted in (None, NoneType, bool, int, float, str, bytes, list, dict) or value is None:
        if value is None and allows_none:
            return None
        raise BadPayload(f"{where} is no {type_name(wanted)}: {value!r:.100}")
    if kind in UNIONS and value.__class__ is not Marked and len(equal := rivals(value, wanted)) > 1:
        names = " and ".join(map(type_name, equal))
        warn_once(f"a signal that does not name its class fits {names}, and arrives as the first of them")
    return to_type(value, wanted, where)


def _converted(
    types: _Types, args: Args, kwargs: Kwargs, convert: Callable[[object, Annotation, str], object]
) -> Arguments:
    positions = types.positions + (types.rest,) * (len(args) - len(types.positions))
    return (
        [convert(value, positions[position], f"args[{position}]") for position, value in enumerate(args)],
        {name: convert(value, types.names.get(name, types.others), name) for name, value in kwargs.items()},
    )


@lru_cache(_FUNCTIONS_MAX)
def _types_of(function: UserFunction) -> _Types:
    """Return the types to convert, or `_NO_OBJECTS` itself if there are none. Annotations that
    cannot be resolved are ignored."""
    try:
        hints = get_type_hints(function, include_extras=True)
    except (NameError, TypeError, AttributeError):
        return _NO_OBJECTS
    wanted = {name: found for name, hint in hints.items() if (found := _wanted(hint)) is not None}
    if not wanted:
        return _NO_OBJECTS
    signature = signature_of(function)
    parameters = signature.parameters.values()
    rest = next((wanted.get(each.name) for each in parameters if each.kind is each.VAR_POSITIONAL), None)
    others = next((wanted.get(each.name) for each in parameters if each.kind is each.VAR_KEYWORD), None)
    names = {each.name: wanted.get(each.name) for each in parameters}
    positions = tuple([wanted.get(each.name) for each in positional(signature)])
    return _Types(positions, rest=rest, names=names, others=others, result=wanted.get("return"))


def _wanted(hint: Annotation) -> Annotation:
    """Return the type to which values with this annotation must be converted: the annotation itself
    if it contains classes such as dataclasses, a `_Tuples` if only tuples need converting, and None
    for primitive data."""
    found = list(leaves(hint))
    if any(map(is_object, found)):
        return hint
    return _Tuples(hint) if tuple in found else None


def _to_primitive(value: object, wanted: Annotation, where: str, bytes_max: int = 0) -> object:
    if wanted is None or value is None or isinstance(wanted, _Tuples):
        return value
    # Check the size first, because the conversion copies a shared part of the value each time that
    # the part occurs.
    measure_depth(value, where, bytes_max)
    return marked_data(value, wanted, where)


def _to_type(value: object, wanted: Annotation, where: str) -> UserValue:
    if wanted is None:
        return value
    return with_tuples(value, wanted.hint) if isinstance(wanted, _Tuples) else to_type(value, wanted, where)


def require_no_coroutine(returned: object) -> None:
    """Raise `ConfigurationError` if a function returned a coroutine that nothing awaits."""
    if inspect.iscoroutine(returned):
        returned.close()
        raise ConfigurationError(
            f"the function returned the coroutine of {returned.__qualname__}, which nothing awaits: make its wrapper an "
            f'`async def` too, or use @app.task(runs_in="trio") or "asyncio"'
        )
