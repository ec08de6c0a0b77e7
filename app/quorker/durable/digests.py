"""Computes the digest of a call's arguments, by which a replay notices that they have changed.

This is format 1 of the digest, which every release since 0.3.0 writes and compares. It is stored
with running jobs, so it must never change, and it uses no rule of `quorker.values`. Dicts and sets
are sorted, arguments count by name, and parameters and fields that have their default are left out.
`matching.py` makes sure that a replay does not depend on those defaults.
"""

import inspect
import re
from collections.abc import Iterable, Mapping
from collections.abc import Set as AbstractSet
from contextlib import suppress
from dataclasses import fields, is_dataclass
from datetime import date, time, timedelta
from decimal import Decimal
from enum import Enum
from hashlib import blake2b
from types import MappingProxyType
from typing import Final, NamedTuple
from uuid import UUID

lazy import msgspec

from quorker.errors import BadPayload
from quorker.jobs import JobHandle
from quorker.values.aliases import Annotation, Args, Kwargs
from quorker.values.hints import DICTS
from quorker.values.payload import DEPTH_MAX, measure_depth
from quorker_core.packing import UserValue

SCALARS: Final = frozenset({str, bytes, int, float, bool, type(None)})
_EMPTY_FACTORIES: Final[tuple[Annotation, ...]] = (list, *DICTS, set, tuple, frozenset)
_AS_TEXT: Final = (str, int, float, date, time, timedelta, Decimal, UUID)
_NUMPY_NUMBER: Final = re.compile(r"bool|u?(int\d+|longlong)|float(16|32)")  # Its float64 is a float.
_DIGEST_BYTES: Final = 8
_NO_NOTES: Final[Mapping[str, AbstractSet[str]]] = MappingProxyType({})


class Omission(NamedTuple):
    """A value that a digest may leave out. `name` is `reserve(quantity)` for a parameter, or
    `.quantity` for a field of any class. `value` is the digest of the value."""

    name: str
    value: str


def digest_of(value: object) -> bytes:
    """Return the digest of a value. Raises `BadPayload` if it is not data."""
    return Digester().digest(value)


class Digester:
    """Computes digests, and collects the values that they have left out or could leave out.

    `noted` has the values that earlier calls of the job have left out, by name. Each value in
    `flipped` is kept although it equals its default, or left out although it does not.
    """

    def __init__(
        self, noted: Mapping[str, AbstractSet[str]] = _NO_NOTES, flipped: AbstractSet[Omission] = frozenset()
    ) -> None:
        self._noted = noted
        self._flipped = flipped
        self._is_in_model = False
        self.parts = 0  # how many values it has visited
        self.defaults: dict[Omission, None] = {}  # the values that equal their default, in order
        self.former_defaults: dict[Omission, None] = {}  # the other values that are in `noted`
        self.not_passed: list[tuple[str, object]] = []  # the name and default of other parameters

    def digest(self, value: object) -> bytes:
        return blake2b(self._text(value, 0).encode(), digest_size=_DIGEST_BYTES).digest()

    def call(self, name: str, signature: inspect.Signature, args: Args, kwargs: Kwargs) -> bytes:
        """Return the digest of a call. Raises `TypeError` if it does not fit the signature."""
        given = signature.bind(*args, **kwargs).arguments
        parameters = signature.parameters
        if not SCALARS.issuperset(map(type, given.values())):
            measure_depth(given, "the arguments")
        kept = self._kept([(key, given[key], parameters[key].default) for key in given], name)
        if len(given) >= len(parameters):
            return self.digest(kept)
        for each in parameters.values():
            if each.name not in given and each.default is not each.empty:
                self.not_passed.append((label := f"{name}({each.name})", each.default))
                if self._flipped and omission(label, each.default) in self._flipped:
                    kept[each.name] = each.default
        return self.digest(kept)

    def _kept(self, named: Iterable[tuple[str, object, object]], call: str = "") -> dict[str, object]:
        """Return the fields, or the arguments of `call`, that the digest does not leave out."""
        kept: dict[str, object] = {}
        for name, value, default in named:
            is_left_out = is_default = type(value) is type(default) and not value != default  # noqa: SIM202  # frozen
            label = f"{call}({name})" if call else f".{name}"
            if (is_default or label in self._noted) and (found := omission(label, value)):
                if is_default or found.value in self._noted[label]:
                    (self.defaults if is_default else self.former_defaults)[found] = None
                is_left_out ^= found in self._flipped
            if not is_left_out:
                kept[name] = value
        return kept

    def _text(self, value: UserValue, depth: int) -> str:
        kind = value.__class__
        self.parts += 1
        if kind in SCALARS:
            return ascii(value)
        if depth > DEPTH_MAX:
            raise BadPayload(f"the arguments are nested more than {DEPTH_MAX} levels deep")
        if issubclass(kind, DICTS):
            return self._dict_text({key: self._text(item, depth + 1) for key, item in value.items()}, depth)
        if kind is JobHandle:
            raise BadPayload("a job handle is not data: pass job.id, and call app.job(job_id) in the step")
        if hasattr(kind, "model_dump"):
            return self._model_text(value, depth)
        if (defaults := _field_defaults(kind)) is not None:
            named = [(name, getattr(value, name), default) for name, default in defaults.items()]
            return self._text(self._kept(named), depth)
        if issubclass(kind, (list, tuple, set, frozenset)):
            items = [self._text(item, depth + 1) for item in value]
            return "[" + ",".join(items if issubclass(kind, (list, tuple)) else sorted(items)) + "]"
        return self._text(self._plain(value), depth + 1)

    def _dict_text(self, texts: Mapping[UserValue, str], depth: int) -> str:
        return (
            "{"
            + ",".join(sorted([f"{self._text(key, depth + 1)}:{text}" for key, text in texts.items()]))
            + "}"
        )

    def _model_text(self, model: UserValue, depth: int) -> str:
        """Return the text from which the digest of a pydantic model is computed. Pydantic's
        `exclude_defaults` is not used: it calls default factories and includes computed fields, so
        the digest of a stored model could change from one day to the next."""
        named = [
            (name, getattr(model, name), _default(field.default, field.default_factory))
            for name, field in model.__class__.model_fields.items()
            if not field.exclude
        ]
        texts: dict[str, str] = {}
        extra: dict[str, UserValue] = model.model_extra or {}
        was_in_model, self._is_in_model = self._is_in_model, True
        try:
            for name, value in (self._kept(named) | extra).items():
                try:
                    texts[name] = self._text(value, depth + 1)
                except BadPayload:  # Only the model knows how to serialize this type.
                    texts[name] = self._text(model.model_dump(mode="json", include={name}), depth + 1)
        finally:
            self._is_in_model = was_in_model
        return self._dict_text(texts, depth)

    def _plain(self, value: UserValue) -> object:
        """Convert a value that is not a container to simpler data, such as text or bytes."""
        kind = value.__class__
        if issubclass(kind, Enum):
            return value.value
        if issubclass(kind, (bytes, bytearray, memoryview)):
            return bytes(value)
        if issubclass(kind, _AS_TEXT) or hasattr(kind, "unicode_string"):  # the URLs of pydantic
            return "".join(str(value))
        if not self._is_in_model and kind.__module__.partition(".")[0] in (
            "pathlib",
            "ipaddress",
            "pydantic",
        ):
            return "".join(str(value))  # A secret counts as its mask, as in a model.
        if not self._is_in_model and kind.__module__ == "numpy" and _NUMPY_NUMBER.fullmatch(kind.__name__):
            return value.item()
        raise BadPayload(
            f"a {kind.__name__} cannot be an argument of a step, because a replay could not compare it: pass "
            f"plain data or a dataclass, or pass a key and load the object in the step"
        )


def omission(name: str, value: object) -> Omission | None:
    """Return None for a value without a digest, such as a sentinel. It is always left out."""
    with suppress(BadPayload):
        return Omission(name, digest_of(value).hex())
    return None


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
