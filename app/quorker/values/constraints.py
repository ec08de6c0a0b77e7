"""Tells an invalid pydantic model from a valid one that only refuses its own data.

A valid model refuses its data if it has a one-way alias, or a validator that takes another type
than it returns. Its receiver sets the fields without validation. So the sender must validate them.
That is certain only for a field without a validator of its own, whose value must meet the declared
type and constraints. A validator that raises may just be unable to take its own output, and
code that runs after the fields are validated may give them any value.

A field's own default is always valid, as in `note: str = None`. An invalid model is stored with a
warning in these cases:

* The field has a validator, or a model validator fails. There is no warning if the model has a
  `before`, `wrap` or `plain` validator.
* A constraint is broken, and the model's own code may have set the value: an `after` or `wrap`
  model validator, `model_post_init` or `__init__`.
* The model is a result, so the work is done.
* A durable job or a step sends the model, because they pass on stored values, or other code passes
  on a model as it has received it.
"""

import sys
import weakref
from collections.abc import Iterator
from contextlib import suppress
from enum import Enum
from functools import lru_cache
from typing import Annotated, Any, Final, get_args, get_origin

from quorker.values.aliases import Annotation
from quorker.values.annotations import resolved
from quorker.values.hints import is_model, leaves
from quorker_core.packing import UserValue

_CLASSES_MAX: Final = 4096
_DEPTH_MAX: Final = 20  # An alias may contain itself.
# A type with one of these attributes may have validators or aliases: the last two are those of a
# TypedDict and of a named tuple.
_OWN_RULES: Final = ("__get_pydantic_core_schema__", "__required_keys__", "_fields")
_INPUT_VALIDATORS: Final = frozenset({"BeforeValidator", "WrapValidator", "PlainValidator", "Json"})
_CONSTRAINTS: Final = frozenset(
    {
        "FieldInfo",
        "Strict",
        "StringConstraints",
        "_PydanticGeneralMetadata",
        "PlainSerializer",
        "WrapSerializer",
        "WithJsonSchema",
    }
)


_broken_on_arrival: Final[dict[int, set[str]]] = {}  # the fields, by the id of each living model


def noted_as_stored(record: UserValue) -> UserValue:
    """Note the invalid fields of a model that was assembled from stored data, and return it."""
    if is_model(record.__class__):
        fields: dict[str, object] = record.__dict__
        with suppress(Exception):  # Validators may raise anything.
            if broken := {name for name, each in fields.items() if broken_constraint(record, name, each)}:
                weakref.finalize(record, _broken_on_arrival.pop, id(record))
                _broken_on_arrival[id(record)] = broken
    return record


def has_arrived_invalid(model: UserValue, name: str) -> bool:
    """Return whether a field was already invalid when its model came from the store."""
    return name in _broken_on_arrival.get(id(model), ())


def broken_constraint(model: UserValue, name: str, value: object) -> str:
    """Return which constraint of a model's field a value breaks, or "". The text has no value,
    because that may be secret."""
    adapter = _adapters(model.__class__).get(name)
    if adapter is None or _is_untouched(model, name):
        return ""  # pydantic does not validate defaults either.
    try:
        adapter.validate_python(value)
    except sys.modules["pydantic"].ValidationError as error:
        return "" if _is_default(model, name, value) else str(error.errors()[0]["msg"])
    return ""


def may_change_its_fields(kind: Annotation) -> bool:
    """Return whether a model's own code runs after its fields are validated."""
    modes = {each.info.mode for each in kind.__pydantic_decorators__.model_validators.values()}
    modules = {each.__module__.partition(".")[0] for each in (kind.__init__, kind.model_post_init)}
    return bool(modes - {"before"} or modules - {"pydantic"})


def fails_a_validator(model: UserValue) -> bool:
    """Return whether a model refuses the fields that were set, although none of its validators
    expects another type of input."""
    kind = model.__class__
    decorators = kind.__pydantic_decorators__
    validators = [*decorators.field_validators.values(), *decorators.model_validators.values()]
    metadata = [each for field in kind.model_fields.values() for each in _metadata(_hint_of(field))]
    if any(each.info.mode != "after" for each in validators) or any(
        type(each).__name__ in _INPUT_VALIDATORS for each in metadata
    ):
        return False
    given = {name: getattr(model, name) for name in model.model_fields_set}
    with suppress(Exception):  # Validators may raise anything.
        try:
            kind.model_validate(given, strict=False, by_name=True, by_alias=False)
        except sys.modules["pydantic"].ValidationError as error:
            return any(each["type"] in ("value_error", "assertion_error") for each in error.errors())
    return False


def _is_untouched(model: UserValue, name: str) -> bool:
    if name in model.model_fields_set:
        return False
    return not hasattr(model, name) or _is_default(model, name, getattr(model, name))


def _is_default(model: UserValue, name: str, value: object) -> bool:
    field = model.__class__.model_fields[name]
    with suppress(Exception):  # A factory or a comparison may raise anything.
        return bool(value == field.get_default(call_default_factory=True))
    return name not in model.model_fields_set


@lru_cache(_CLASSES_MAX)
def _adapters(kind: Annotation) -> dict[str, Any]:
    """Return a `TypeAdapter` for each field that has no validator."""
    decorators = kind.__pydantic_decorators__
    validators = [*decorators.field_validators.values(), *decorators.validators.values()]
    validated = {name for each in validators for name in each.info.fields}
    changes_text = kind.model_config.get("str_to_upper") or kind.model_config.get("str_to_lower")
    adapters: dict[str, Any] = {}
    for name, field in kind.model_fields.items():
        hint = _hint_of(field)
        changes_enum = kind.model_config.get("use_enum_values") and any(map(_is_enum, leaves(hint)))
        if not (changes_text or changes_enum or validated & {name, "*"}) and _has_only_constraints(hint):
            with suppress(Exception):  # The type may need the configuration of its model.
                adapters[name] = sys.modules["pydantic"].TypeAdapter(hint)
    return adapters


def _hint_of(field: Any) -> Annotation:
    return Annotated[field.annotation, *field.metadata] if field.metadata else field.annotation


def _is_enum(leaf: Annotation) -> bool:
    return isinstance(leaf, Enum) or (isinstance(leaf, type) and issubclass(leaf, Enum))


def _has_only_constraints(hint: Annotation) -> bool:
    own_schemas = [each for each in leaves(hint) if any(hasattr(each, name) for name in _OWN_RULES)]
    return all(map(is_model, own_schemas)) and all(map(_is_constraint, _metadata(hint)))


def _is_constraint(metadata: object) -> bool:
    kind = type(metadata)
    changes_text = getattr(metadata, "to_upper", None) or getattr(metadata, "to_lower", None)
    is_known = kind.__module__ in ("annotated_types", "builtins") or kind.__name__ in _CONSTRAINTS
    return is_known and not changes_text


def _metadata(hint: Annotation, depth: int = 0) -> Iterator[object]:
    """Yield what `Annotated` adds to the types in an annotation."""
    parts = get_args(hint := resolved(hint))
    origin: Any = get_origin(hint)
    if origin is Annotated:
        yield from parts[1:]
        parts = parts[:1]
    if depth < _DEPTH_MAX:
        for part in parts:
            yield from _metadata(part, depth + 1)
