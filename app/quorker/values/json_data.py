"""Applies the rule of `django.tasks`: any mapping becomes a dict, and any sequence a list.

Unlike in Django, bytes stay bytes, and form data must not lose values.
"""

from collections.abc import Mapping, Sequence
from typing import Final

from quorker.errors import BadPayload
from quorker.values.exact import JsonText, needs_exact_form
from quorker.values.payload import DEPTH_MAX, fault_of_scalar, measure_depth
from quorker.values.reasons import entry_of, remedy_for_json
from quorker_core.packing import UserValue

TAKES_JSON: Final = "quorker_takes_json"
"""A function with this attribute has its arguments and its result converted by `json_data`."""


def json_data(value: UserValue, where: str, bytes_max: int) -> object:
    """Return the data to encode. Raises `BadPayload`."""
    measure_depth(value, where, bytes_max)
    return _converted(value, where, 0)


def _converted(value: UserValue, where: str, depth: int) -> object:
    kind = value.__class__
    if depth > DEPTH_MAX:
        return value  # The encoder refuses it.
    if value is None or issubclass(kind, (str, int, float)):
        return JsonText(value) if fault_of_scalar(value, where) else value
    if issubclass(kind, (bytes, bytearray, memoryview)):
        return value
    if issubclass(kind, Mapping):
        if hasattr(value, "getlist") and any(len(value.getlist(key)) > 1 for key in value):
            raise BadPayload(
                f"{where} arrives with only one of the values of a key: {remedy_for_json(value)}"
            )
        return {
            _converted(key, where, depth + 1): _converted(each, entry_of(where, index), depth + 1)
            for index, (key, each) in enumerate(value.items())
        }
    if issubclass(kind, Sequence):
        return [_converted(each, f"{where}[{index}]", depth + 1) for index, each in enumerate(value)]
    remedy = "pass str(value)" if needs_exact_form(kind) else remedy_for_json(value)
    raise BadPayload(f"{where}: {kind.__name__} is no JSON data, which a task of Django needs; {remedy}")
