"""Computes the digest of a call's arguments, by which a replay notices that they have changed.

The digest must be the same in every process and after harmless changes of the code. So dicts and
sets are sorted, arguments count by name, and parameters and fields with their default are left out.
Digests are stored with running jobs: a change to this format would quarantine all of them.
"""

from __future__ import annotations

import inspect
from collections.abc import Iterable, Mapping
from dataclasses import fields, is_dataclass
from enum import Enum
from hashlib import blake2b
from typing import Final

from quorker.errors import BadPayload
from quorker.jobs import JobHandle
from quorker.values.aliases import Annotation, Args, Kwargs
from quorker.values.hints import URL_MARK, is_object
from quorker.values.payload import DEPTH_MAX, measure_depth
from quorker_core.packing import UserValue

SCALARS: Final = frozenset({str, bytes, int, float, bool, type(None)})
_EMPTY_FACTORIES: Final[tuple[Annotation, ...]] = (list, dict, set, tuple, frozenset)
_DIGEST_BYTES: Final = 8


def digest_of(value: object) -> bytes:
    """Return the digest of a value. Raises `BadPayload` if it is not data."""
    return blake2b(_text(value, 0).encode(), digest_size=_DIGEST_BYTES).digest()


def call_digest(signature: inspect.Signature, args: Args, kwargs: Kwargs) -> bytes:
    """Return the digest of a call. Raises `TypeError` if the call does not fit the signature."""
    given, parameters = signature.bind(*args, **kwargs).arguments, signature.parameters
    if not SCALARS.issuperset(map(type, given.values())):
        measure_depth(given, "the arguments")
    return digest_of(_without_defaults((name, given[name], parameters[name].default) for name in given))


def _without_defaults(named: Iterable[tuple[str, object, object]]) -> dict[str, object]:
    return {
        name: value for name, value, default in named if type(value) is not type(default) or value != default
    }


def _text(value: UserValue, depth: int) -> str:
    kind = value.__class__
    if kind in SCALARS:
        return ascii(value)
    if depth > DEPTH_MAX:
        raise BadPayload(f"the arguments are nested more than {DEPTH_MAX} levels deep")
    if issubclass(kind, dict):
        return _dict_text({key: _text(item, depth + 1) for key, item in value.items()}, depth)
    if kind is JobHandle:
        raise BadPayload("a job handle is not data: pass job.id, and call app.job(job_id) in the step")
    if hasattr(kind, "model_dump"):
        return _model_text(value, depth)
    if (defaults := _field_defaults(kind)) is not None:
        named = [(name, getattr(value, name), default) for name, default in defaults.items()]
        return _text(_without_defaults(named), depth)
    if issubclass(kind, (list, tuple, set, frozenset)):
        items = [_text(item, depth + 1) for item in value]
        return "[" + ",".join(items if issubclass(kind, (list, tuple)) else sorted(items)) + "]"
    return _text(_plain(value), depth + 1)


def _dict_text(texts: Mapping[UserValue, str], depth: int) -> str:
    return "{" + ",".join(sorted([f"{_text(key, depth + 1)}:{text}" for key, text in texts.items()])) + "}"


def _model_text(model: UserValue, depth: int) -> str:
    """Return the text from which the digest of a pydantic model is computed. Pydantic's
    `exclude_defaults` is not used: it calls default factories and includes computed fields, so the
    digest of a stored model could change from one day to the next."""
    named = [
        (name, getattr(model, name), _default(field.default, field.default_factory))
        for name, field in model.__class__.model_fields.items()
        if not field.exclude
    ]
    texts: dict[str, str] = {}
    extra: dict[str, UserValue] = model.model_extra or {}
    for name, value in (_without_defaults(named) | extra).items():
        try:
            texts[name] = _text(value, depth + 1)
        except BadPayload:  # Only the model knows how to serialize this type.
            texts[name] = _text(model.model_dump(mode="json", include={name}), depth + 1)
    return _dict_text(texts, depth)


def _plain(value: UserValue) -> object:
    """Convert a value that is not a container to simpler data, such as text or bytes."""
    kind = value.__class__
    if issubclass(kind, Enum):
        return value.value
    if issubclass(kind, (bytes, bytearray, memoryview)):
        return bytes(value)
    if issubclass(kind, (str, int, float)) or is_object(kind) or hasattr(kind, URL_MARK):
        return "".join(str(value))  # This covers times, decimals and UUIDs.
    raise BadPayload(
        f"a {kind.__name__} cannot be an argument of a step, because a replay could not compare it: pass "
        f"plain data or a dataclass, or pass a key and load the object in the step"
    )


def _field_defaults(kind: Annotation) -> Mapping[str, object] | None:
    """Return the default of each field of a class, or None if the class has no fields."""
    if hasattr(kind, "_field_defaults"):
        return {name: kind._field_defaults.get(name, inspect.Parameter.empty) for name in kind._fields}
    if hasattr(kind, "__attrs_attrs__"):
        return {
            each.name: _default(each.default, getattr(each.default, "factory", None))
            for each in kind.__attrs_attrs__
        }
    if hasattr(kind, "__struct_fields__"):
        import msgspec

        return {
            each.name: _default(each.default, each.default_factory) for each in msgspec.structs.fields(kind)
        }
    if is_dataclass(kind):
        return {each.name: _default(each.default, each.default_factory) for each in fields(kind)}
    return None


def _default(value: object, factory: UserValue) -> object:
    """Return the default of a field. Only factories of empty containers are called, because other
    factories may return a different value each time."""
    return factory() if factory in _EMPTY_FACTORIES else value
