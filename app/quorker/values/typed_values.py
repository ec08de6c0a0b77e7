"""Converts arguments and results that are objects: dataclasses, attrs and pydantic models, named
tuples, datetimes, UUIDs and enums.

They are stored as primitive data, which every program can read. The annotations of a task tell how
to convert them back.
"""

from __future__ import annotations

import inspect
import sys
from collections.abc import Awaitable, Callable, Generator, Mapping, Sequence
from contextlib import suppress
from dataclasses import is_dataclass
from datetime import date, time, timedelta
from enum import Enum
from functools import lru_cache, partial
from types import NoneType, UnionType
from typing import Annotated, Any, Final, NamedTuple, TypeAlias, Union, get_args, get_origin, get_type_hints

from quorker.errors import BadPayload, ResultNotStored
from quorker.limits import positional
from quorker.values.failure import qualified_name
from quorker.values.payload import PRIMITIVE_TYPES, encode_result, measure_depth
from quorker_core.errors import ConfigurationError, QuorkerError

Function: TypeAlias = Callable[..., Any]
Arguments: TypeAlias = tuple[Sequence[Any], Mapping[str, Any]]
_VALUES: Final = (date, time, timedelta, Enum, set, frozenset)  # a datetime is a date
_IMPORTED_VALUES: Final = (("decimal", "Decimal"), ("uuid", "UUID"))  # code that names one has imported it
URL_MARK: Final = "unicode_string"  # Only the URL classes of pydantic have this method.
_MARKS: Final = (
    *("__attrs_attrs__", "__struct_fields__", "model_validate"),  # of attrs, msgspec and pydantic
    "_fields",  # of named tuples
)
_UNITS: Final[dict[type[Any], str]] = {
    str: "characters",
    bytes: "bytes",
    **dict.fromkeys((list, tuple, dict, set), "items"),
}
_FUNCTIONS_MAX: Final = 4096


class _Tuples(NamedTuple):
    """Wraps an annotation for which the only conversion is from lists back to tuples."""

    hint: Any


class _Types(NamedTuple):
    """Holds the types to which a function's arguments and result are converted. None means that no
    conversion is needed."""

    positions: tuple[Any, ...]
    rest: Any  # of *args
    names: Mapping[str, Any]
    others: Any  # of **kwargs
    result: Any


_NO_OBJECTS: Final = _Types((), None, {}, None, None)


def takes_objects(function: Function) -> bool:
    """Return whether an annotation names more than primitive data."""
    types = _types_of(function)
    return any(not isinstance(each, (_Tuples, NoneType)) for each in types.names.values())


def primitive_arguments(
    function: Function, args: Sequence[Any], kwargs: Mapping[str, Any], bytes_max: int = 0
) -> Arguments:
    """Return the arguments with objects as primitive data. Raises `BadPayload`."""
    return _converted(_types_of(function), args, kwargs, partial(_to_primitive, bytes_max=bytes_max))


def typed_arguments(function: Function, args: Sequence[Any], kwargs: Mapping[str, Any]) -> Arguments:
    """Return the arguments converted to the annotated types of the function. Raises
    `BadPayload`."""
    types = _types_of(function)
    return (args, kwargs) if types is _NO_OBJECTS else _converted(types, args, kwargs, _to_type)


def packed_result(function: Function, value: Any, bytes_max: int, of: str = "job") -> bytes:
    """Return the bytes of the result of a job or step. Raises `ResultNotStored`, which nothing
    retries, because the work is done."""
    try:
        return encode_result(primitive_result(function, value, bytes_max), bytes_max=bytes_max)
    except Exception as error:  # noqa: BLE001  # properties and serializers of its class may raise anything
        why = str(error) if isinstance(error, QuorkerError) else repr(error)
        raise ResultNotStored(
            f"the {of} did its work, but its result ({_kind_and_size(value)}) cannot be stored: {why}"
        ) from None


def _kind_and_size(value: Any) -> str:
    """Describe a value as `list of 3 items` or `shop.models.Order`. Counting other objects could
    run code."""
    kind: type[Any] = value.__class__
    unit = next((_UNITS[each] for each in kind.__mro__ if each in _UNITS), "")
    return f"{qualified_name(kind)} of {len(value)} {unit}" if unit else qualified_name(kind)


@lru_cache(_FUNCTIONS_MAX)
def require_storable_result(function: Function) -> None:
    """Raise `BadPayload` if the function is annotated to return what can never be stored."""
    try:
        wanted = get_type_hints(function).get("return")
    except (NameError, TypeError, AttributeError):
        return
    if is_never_stored(wanted):
        raise BadPayload(
            f"{function.__name__} returns {_name(wanted)}, which can never be stored as a result: "
            f"return None, plain data or a key, and annotate it"
        )


def is_never_stored(wanted: Any) -> bool:
    """Return whether no value of this type can be stored. A list of anything can, because it may be
    empty."""
    kind, parts = _split(wanted)
    if kind in UNIONS:
        return all(map(is_never_stored, parts))
    if kind is tuple:
        return Ellipsis not in parts and any(map(is_never_stored, parts))
    return inspect.isclass(kind) and wanted is not Any and not _may_be_stored(kind)


def _may_be_stored(kind: type[Any]) -> bool:
    try:
        is_primitive = issubclass(kind, PRIMITIVE_TYPES) or any(
            issubclass(each, kind) for each in PRIMITIVE_TYPES
        )
    except TypeError:  # a protocol
        return True
    return (
        is_primitive
        or issubclass(kind, Awaitable)
        or is_object(kind)
        or any(map(_may_be_stored, type.__subclasses__(kind)))
    )


def primitive_result(function: Function, value: Any, bytes_max: int = 0) -> Any:
    """Return the result as primitive data, if the annotation names an object. Raises
    `ConfigurationError` for a coroutine."""
    require_no_coroutine(value)
    wanted = _types_of(function).result
    return value if wanted is None else _to_primitive(value, wanted, "result", bytes_max)


def typed_result(function: Function, value: Any) -> Any:
    """Return the result converted to the annotated type of the function. Raises `BadPayload`."""
    wanted = _types_of(function).result
    return value if wanted is None else _to_type(value, wanted, "result")


def primitive_value(value: Any, where: str) -> Any:
    """Return a value that has no annotation as primitive data. Sets are sorted, so that each
    process gets the same data. Raises `BadPayload`."""
    if _is_primitive(value):
        return value
    measure_depth(value, where)
    try:
        to_builtins = _msgspec(where, value.__class__).to_builtins
        return to_builtins(value, builtin_types=(bytes,), enc_hook=_dumped, order="deterministic")
    except (TypeError, ValueError, RecursionError) as error:
        raise BadPayload(f"{where}: {type(value).__name__} is not encodable: {error}") from None


def _is_primitive(value: Any) -> bool:
    try:
        return bool(encode_result(value, bytes_max=sys.maxsize))
    except BadPayload:
        return False


def checked_value(value: Any, wanted: Any, where: str) -> Any:
    """Return primitive data as a value of this type. Unlike for arguments, primitive types are
    checked too. Raises `BadPayload`."""
    if wanted in (Any, object, value.__class__):
        return value
    if wanted is float and value.__class__ is int:
        return float(value)
    kind, parts = _split(wanted)
    allows_none = wanted is None or (kind in UNIONS and NoneType in parts)
    if wanted in (None, NoneType, bool, int, float, str, bytes, list, dict) or value is None:
        if value is None and allows_none:
            return None
        raise BadPayload(f"{where} is no {_name(wanted)}: {value!r:.100}")
    return _to_type(value, wanted, where)


def _converted(
    types: _Types, args: Sequence[Any], kwargs: Mapping[str, Any], convert: Callable[[Any, Any, str], Any]
) -> Arguments:
    positions = types.positions + (types.rest,) * (len(args) - len(types.positions))
    return (
        [convert(value, positions[position], f"args[{position}]") for position, value in enumerate(args)],
        {name: convert(value, types.names.get(name, types.others), name) for name, value in kwargs.items()},
    )


@lru_cache(_FUNCTIONS_MAX)
def _types_of(function: Function) -> _Types:
    """Return the types to convert, or `_NO_OBJECTS` itself if there are none. Annotations that
    cannot be resolved are ignored."""
    try:
        hints = get_type_hints(function, include_extras=True)
    except (NameError, TypeError, AttributeError):
        return _NO_OBJECTS
    wanted = {name: found for name, hint in hints.items() if (found := _wanted(hint)) is not None}
    if not wanted:
        return _NO_OBJECTS
    signature = inspect.signature(function)
    parameters = signature.parameters.values()
    rest = next((wanted.get(each.name) for each in parameters if each.kind is each.VAR_POSITIONAL), None)
    others = next((wanted.get(each.name) for each in parameters if each.kind is each.VAR_KEYWORD), None)
    names = {each.name: wanted.get(each.name) for each in parameters}
    positions = tuple([wanted.get(each.name) for each in positional(signature)])
    return _Types(positions, rest, names, others, wanted.get("return"))


def _wanted(hint: Any) -> Any:
    """Return the annotation if it names objects, a `_Tuples` if only tuples need converting, and
    None for primitive data."""
    leaves = list(_leaves(hint))
    if any(map(is_object, leaves)):
        return hint
    return _Tuples(hint) if tuple in leaves else None


def _leaves(hint: Any) -> Generator[Any]:
    """Yield the types that an annotation consists of."""
    if get_origin(hint) is Annotated:
        hint = get_args(hint)[0]
    yield get_origin(hint) or hint
    for part in get_args(hint):
        yield from _leaves(part)


def is_object(leaf: Any) -> bool:
    """Return whether this is a class whose values are converted to primitive data and back."""
    if not inspect.isclass(leaf):
        return False
    values = (*_VALUES, *[getattr(sys.modules.get(module), name, ()) for module, name in _IMPORTED_VALUES])
    return is_dataclass(leaf) or issubclass(leaf, values) or any(hasattr(leaf, mark) for mark in _MARKS)


def _to_primitive(value: Any, wanted: Any, where: str, bytes_max: int = 0) -> Any:
    if wanted is None or value is None or isinstance(wanted, _Tuples):
        return value
    measure_depth(value, where, bytes_max)  # the conversion copies every part as often as it occurs
    try:
        return _msgspec(where, wanted).to_builtins(value, builtin_types=(bytes,), enc_hook=_dumped)
    except (TypeError, ValueError, RecursionError) as error:
        raise BadPayload(f"{where}: {type(value).__name__} is not encodable: {error}") from None


def _to_type(value: Any, wanted: Any, where: str) -> Any:
    if wanted is None or value is None:
        return value
    if isinstance(wanted, _Tuples):
        return with_tuples(value, wanted.hint)
    try:
        return _msgspec(where, wanted).convert(value, wanted, builtin_types=(bytes,), dec_hook=_validated)
    except TypeError as error:
        return _to_one_of(value, wanted, where, error)
    except ValueError as error:
        names_value = not isinstance(value, (str, int, float)) or repr(value) in str(error)
        got = "" if names_value else f": {value!r:.100}"
        raise BadPayload(f"{where} is no {_name(wanted)}: {error}{got}") from error


def is_convertible(value: Any, wanted: Any) -> bool:
    """Return whether primitive data can be made an object of this type."""
    try:
        return _to_type(value, wanted, "the value") is not None
    except BadPayload:
        return False


def _to_one_of(value: Any, wanted: Any, where: str, refusal: TypeError) -> Any:
    """Convert to a union like `UUID | str`, which msgspec refuses because both are stored as text.
    A value stays unchanged if the union has its type; otherwise the first type that fits is used.
    """
    parts = get_args(wanted)
    kinds: tuple[Any, Any] = get_origin(wanted), value.__class__
    if kinds == (list, list):
        return [_to_type(each, parts[0], f"{where}[{position}]") for position, each in enumerate(value)]
    if kinds == (tuple, list):
        items = zip(value, item_types(parts, len(value)), strict=True)
        return tuple(
            [_to_type(each, part, f"{where}[{position}]") for position, (each, part) in enumerate(items)]
        )
    if kinds == (dict, dict):
        return {
            _to_type(key, parts[0], where): _to_type(each, parts[1], f"{where}[{key!r}]")
            for key, each in value.items()
        }
    if kinds[0] not in UNIONS:
        raise BadPayload(f"{where} cannot be made a {_name(wanted)}: {refusal}") from refusal
    for part in sorted(parts, key=lambda part: any(map(is_object, _leaves(part)))):
        with suppress(BadPayload):
            return _to_type(value, part, where)
    raise BadPayload(f"{where} is no {_name(wanted)}")


def _dumped(value: Any) -> Any:
    """Return the primitive data of a pydantic model or URL; msgspec converts all other objects."""
    if hasattr(value, "model_dump"):
        return value.model_dump(by_alias=True, round_trip=True)
    if hasattr(value, URL_MARK):
        return str(value)
    raise TypeError(f"{type(value).__name__} is no dataclass, attrs or pydantic object")


def _validated(wanted: Any, value: Any) -> Any:
    if hasattr(wanted, "model_validate"):
        return wanted.model_validate(value)
    if hasattr(wanted, URL_MARK):
        return wanted(value)
    raise TypeError(f"nothing makes a {_name(wanted)} of plain data")


def _name(wanted: Any) -> str:
    return str(getattr(wanted, "__name__", wanted))


def _msgspec(where: str, wanted: Any) -> Any:
    try:
        import msgspec  # late: apps that pass only primitive data need not install it
    except ImportError:
        raise ConfigurationError(
            f"{where} is a {_name(wanted)}: objects need `pip install 'quorker[typed]'`"
        ) from None
    return msgspec


def require_no_coroutine(returned: object) -> None:
    """Raise `ConfigurationError` if a function returned a coroutine that nothing awaits."""
    if inspect.iscoroutine(returned):
        returned.close()
        raise ConfigurationError(
            f"the function returned the coroutine of {returned.__qualname__}, which nothing awaits: make its wrapper an "
            f'`async def` too, or use @app.task(runs_in="trio") or "asyncio"'
        )


UNIONS: Final = (Union, UnionType)


def with_tuples(value: Any, wanted: Any) -> Any:
    """Return the value with tuples instead of lists where the annotation has tuples. Other plain
    data is unchanged."""
    kind, parts = _split(wanted)
    if kind in UNIONS:
        return with_tuples(value, _part_for(value, parts))
    given = value.__class__
    if given is list and kind is tuple:
        return tuple(map(with_tuples, value, item_types(parts, len(value))))
    if given is list and len(parts) == 1:
        return [with_tuples(each, parts[0]) for each in value]
    if given is dict and len(parts) == 2 and kind is not tuple:
        return {key: with_tuples(each, parts[1]) for key, each in value.items()}
    return value


def item_types(parts: tuple[Any, ...], count: int) -> tuple[Any, ...]:
    """Return the types of `count` items of `tuple[parts]`; `Any` for items without one."""
    if parts[1:] == (Ellipsis,):
        return parts[:1] * count
    return (*parts, *(Any,) * count)[:count]


def _split(wanted: Any) -> tuple[Any, tuple[Any, ...]]:
    if get_origin(wanted) is Annotated:
        wanted = get_args(wanted)[0]
    return get_origin(wanted) or wanted, get_args(wanted)


def _part_for(value: Any, parts: tuple[Any, ...]) -> Any:
    """Return the part of a union that fits. A list stays a list if the union has lists."""
    kinds = {_split(part)[0]: part for part in parts if part is not NoneType}
    return next(iter(kinds.values())) if len(kinds) == 1 else kinds.get(type(value), kinds.get(tuple))
