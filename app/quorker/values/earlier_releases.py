"""Reads stored values as earlier releases read them.

The step records of a sleeping job may depend on how its first worker converted a value, for example
on which member of a union it chose. So this module is part of the format of step records, and what
it returns must never change. `tests/released/sleeping/` checks it against the releases themselves.
"""

from collections.abc import Generator, Iterator
from contextlib import contextmanager, suppress
from contextvars import ContextVar
from typing import Annotated, Any, Final, Literal, TypeAlias, Union, get_args, get_origin

from quorker.errors import BadPayload
from quorker.values.aliases import Annotation
from quorker.values.conversion import despite_unknown_defaults, pairs_by_position, to_type
from quorker.values.differences import without_warnings
from quorker.values.hints import is_object, item_types, type_name
from quorker.values.marks import Mark, Marked, replaced, with_mark, without_extras
from quorker.values.objects import from_data, is_secret
from quorker.values.plain_classes import reads_as_0_12_0
from quorker_core.packing import Decoded, UserValue

Release: TypeAlias = Literal["", "0.12.0", "0.6.0", "0.4.0", "0.3.0"]
"""The release whose rules convert a value, or "" for this one. Each also stands for the releases
between it and the next one in this list."""
RELEASES: Final[tuple[Release, ...]] = ("0.12.0", "0.6.0", "0.4.0", "0.3.0")
release_in_use: Final = ContextVar[Release]("release_in_use", default="")


@contextmanager
def reading_as(release: Release) -> Generator[None]:
    """Let `typed_values.py` convert as this release did, inside the block."""
    with (
        reads_as_0_12_0.set(bool(release)),
        pairs_by_position.set(release not in ("", "0.12.0")),
        release_in_use.set(release if release in ("0.4.0", "0.3.0") else ""),
        without_warnings(),
    ):
        yield


def was_converted(hint: Annotation) -> bool:
    """Return whether releases up to 0.4.0 converted values with this annotation. They did not look
    into aliases and TypedDicts."""
    return any(map(is_object, _written_leaves(hint)))


def _written_leaves(hint: Any) -> Iterator[Annotation]:
    if get_origin(hint) is Annotated:
        hint = get_args(hint)[0]
    yield get_origin(hint) or hint
    for part in get_args(hint):
        yield from _written_leaves(part)


def to_type_as(release: Release, data: Decoded, wanted: Annotation, where: str) -> UserValue:
    """Return decoded data as the value that this release made of it. Raises `BadPayload`."""
    if release == "0.3.0":
        return _first_fit(without_extras(data), wanted, where)
    if release:
        return to_type(replaced(data, _as_0_4_0_saw_it), wanted, where)
    return despite_unknown_defaults(to_type, data, wanted, where)


def _as_0_4_0_saw_it(extra: Decoded) -> Decoded:
    if extra.__class__ is not Marked:
        return str(extra)
    if is_secret(extra):
        return extra
    mark = extra.mark
    fields = replaced(dict(mark.fields), _as_0_4_0_saw_it)
    seen = Mark(mark.classes, fields, is_assembled=mark.is_assembled, is_loose=True)
    return with_mark(replaced(extra.data, _as_0_4_0_saw_it), seen)


def _first_fit(data: Decoded, wanted: Annotation, where: str) -> UserValue:
    """Convert as 0.3.0 did: take the first member of a union that fits, primitive types first."""
    if data is None:
        return None
    with suppress(TypeError, NameError):
        try:
            return from_data(data, wanted, where)
        except ValueError as error:
            raise BadPayload(f"{where} is no {type_name(wanted)}: {error}") from error
    kinds: tuple[Any, Any] = get_origin(wanted), data.__class__
    parts = get_args(wanted)
    if kinds == (list, list):
        return [_first_fit(each, parts[0], where) for each in data]
    if kinds == (tuple, list):
        return tuple(
            [_first_fit(*each, where) for each in zip(data, item_types(parts, len(data)), strict=True)]
        )
    if kinds == (dict, dict):
        return {
            _first_fit(key, parts[0], where): _first_fit(each, parts[1], where) for key, each in data.items()
        }
    if kinds[0] is Union:
        for part in sorted(parts, key=was_converted):
            with suppress(BadPayload):
                return _first_fit(data, part, where)
    raise BadPayload(f"{where} is no {type_name(wanted)}")
