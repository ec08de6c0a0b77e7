"""Words the remedies for values that cannot be stored, and the errors of other libraries without
the values that they quote.

A conversion does not know which arguments are hidden, and its errors reach logs and pages. So they
name the place and the reason, and never the value. The keys of a dict are values too, unless a
type declares them as fields. Raise them `from None`, because the traceback
would show the original error.
"""

import re
from collections.abc import Collection, Iterator, Mapping
from typing import Final

from quorker_core.packing import UserValue

_VALUE: Final = "<value>"
_KEY: Final = "<key>"
_BARE_CHARS_MIN: Final = 4  # A shorter text without quotes is more likely a word of the message.
_PROBLEMS_MAX: Final = 3
_REMEDIES: Final = {
    "complex": "pass [value.real, value.imag]",
    "JobHandle": "pass value.id",
    "NaTType": "pass None",
    "NAType": "pass None",
    "DataFrame": 'pass value.to_dict("list")',
    "to_pydatetime": "pass value.isoformat()",
    "to_pytimedelta": "pass value.isoformat()",
    "tolist": "pass value.tolist()",
    "get_secret_value": "put it in a field of a dataclass or a model, and annotate that class",
    "_field_defaults": "annotate its class, or pass value._asdict()",
    "_asdict": "pass value._asdict()",
    "model_dump": "annotate its class, or pass value.model_dump()",
    "__dataclass_fields__": "annotate its class, or pass dataclasses.asdict(value)",
    "__attrs_attrs__": "annotate its class, or pass attrs.asdict(value)",
    "_generate_next_value_": "annotate its class, or pass value.value",
    "__struct_fields__": "annotate its class, or pass msgspec.structs.asdict(value)",
    "multi_items": "pass value.multi_items()",  # the form data of Starlette; a dict would drop values
    "getall": "pass list(value.items())",  # that of aiohttp
    "lists": "pass dict(value.lists())",  # that of Django and Flask
    "keys": "pass dict(value)",
    "_proxy____cast": "pass str(value)",  # a lazy translation of Django
    "unicode_string": "pass str(value)",  # a URL of pydantic
    "compressed": "pass str(value)",  # an IP address or network
    "pk": "pass value.pk, and load the object in the task",
    "__iter__": "pass list(value)",
}
"""By the name of a class, or by an attribute that it has. The first entry that fits counts."""
_OTHERWISE: Final = "pass plain data (None, bool, int, float, str, bytes, list, dict), or pass a key and load the object in the task"


def remedy_for(value: object) -> str:
    """Return what to do about a value that cannot be stored."""
    kind = type(value)
    names = {kind.__name__, *[name for each in kind.__mro__ for name in vars(each)]}
    return next((remedy for name, remedy in _REMEDIES.items() if name in names), _OTHERWISE)


def remedy_for_json(value: object) -> str:
    """Like `remedy_for`, where no annotation can help."""
    remedy = remedy_for(value).removeprefix("annotate its class, or ")
    return remedy if remedy.startswith("pass ") else _OTHERWISE


def entry_of(where: str, index: int) -> str:
    """Return the place of a dict's entry by its position, as in `tokens[<key 1>]`."""
    return f"{where}[<key {index + 1}>]"


def problems_of(refusal: UserValue, data: object, fields: Collection[str]) -> str:
    """Return the text of a `ValidationError` of pydantic without its input, which pydantic
    shortens so that `without_values` could not find it. `fields` has the keys that may be named."""
    keys = {str(key) for key in _keys_in(data, fields)}

    def place_of(problem: UserValue) -> str:
        return ".".join(_KEY if part in keys else part for part in map(str, problem["loc"]))

    found = [(place_of(each), each["msg"]) for each in refusal.errors()[:_PROBLEMS_MAX]]
    return "; ".join(f"{place}: {text}" if place else text for place, text in found)


def without_values(text: str, data: object, fields: Collection[str] = ()) -> str:
    """Return the text of an error, with each string and number of `data` replaced, and each key
    that is not in `fields`."""
    masks = dict.fromkeys(_texts_in([*_keys_in(data, fields)]), _KEY) | dict.fromkeys(_texts_in(data), _VALUE)
    for value in sorted(masks, key=len, reverse=True):
        if value in text:
            text = re.sub(rf"(?<!\w){re.escape(value)}(?!\w)", masks[value], text)
    return text


def _keys_in(data: object, fields: Collection[str]) -> Iterator[object]:
    for part in _all_parts(data):
        if issubclass(part.__class__, Mapping):
            yield from (key for key in part if key not in fields)


def _texts_in(data: object) -> Iterator[str]:
    """Yield each form in which a message may quote a part of the data."""
    for part in _all_parts(data):
        if isinstance(part, str | bytes):
            yield repr(part)
        if isinstance(part, str | int | float) and len(bare := str(part)) >= _BARE_CHARS_MIN:
            yield bare


def _all_parts(data: object) -> Iterator[UserValue]:
    left: list[UserValue] = [data]
    seen: dict[int, object] = {}
    while left:
        part = left.pop()
        if id(part) not in seen:
            seen[id(part)] = part
            yield part
            left += _parts_of(part)


def _parts_of(value: UserValue) -> list[UserValue]:
    kind: type = value.__class__
    if issubclass(kind, Mapping):
        return [*value.values()]
    if issubclass(kind, list | tuple | set | frozenset):
        return [*value]
    return [value.get_secret_value()] if hasattr(value.__class__, "get_secret_value") else []
