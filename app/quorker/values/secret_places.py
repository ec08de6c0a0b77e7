"""Finds plain data that was given for a secret field, so that no page or command shows it.

A dict or JSON does not say which values are secret, and stored arguments say nothing about a field
that is null or absent. So a worker publishes the places that the annotations of each task have
(`places_of`), and `SecretPlaces` follows a value through them. The places form a graph, because a
model may contain itself. A part of a value has several places if its annotation is a union.

A new job keeps its values, because validators may expect plain text, and hides the argument. An
edit stores a new value as a secret, like the value that it replaces.

A place is unknown if no worker has published it, or if it belongs to a class that the worker did
not know. An edit may change what such a place already shows, but may not fill it.
"""

import inspect
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import asdict, dataclass, field
from types import NoneType
from typing import Any, Final, TypeAlias

from quorker.values.aliases import Annotation, UserFunction
from quorker.values.annotations import annotations_of, with_bounds
from quorker.values.hints import (
    fields_of,
    is_model,
    is_object,
    is_record,
    is_root_model,
    is_typed_dict,
    leaves,
    members,
    positional,
    split,
)
from quorker.values.marks import Marked, class_name, with_mark
from quorker.values.objects import empty_secret, is_secret, secret_base, secret_like
from quorker.values.payload import decode_call
from quorker_core.errors import InvalidInput
from quorker_core.packing import Decoded

Position: TypeAlias = int | str
"""The index of a positional argument, or the name of a keyword argument."""
_Path: TypeAlias = tuple[Decoded, ...]
"""The keys that lead to a part of an argument. All items of a list have the key None."""

PLACES_MAX: Final = 2000  # A generic class can grow without end.


@dataclass(slots=True)
class Place:
    """Describes one type. The numbers are the indexes of the places of its parts."""

    secret: str = ""  # the name of the class, if this is a secret
    is_unknown: bool = False
    keys: dict[str, list[int]] = field(default_factory=dict[str, list[int]])
    other_keys: list[int] = field(default_factory=list[int])
    indexes: list[list[int]] = field(default_factory=list[list[int]])
    other_indexes: list[int] = field(default_factory=list[int])

    def of_key(self, key: Decoded) -> list[int]:
        return self.keys.get(key, self.other_keys)

    def of_index(self, index: int) -> list[int]:
        return self.indexes[index] if index < len(self.indexes) else self.other_indexes


_PLAIN: Final = 0
_UNKNOWN: Final = 1
_UNKNOWN_ARGUMENT: Final = 2  # Only the fields of an object can be secret, and not an argument itself.
_CALL: Final = 3
_COMMON: Final = (
    Place(other_keys=[_PLAIN], other_indexes=[_PLAIN]),
    Place(is_unknown=True, other_keys=[_UNKNOWN], other_indexes=[_UNKNOWN]),
    Place(other_keys=[_UNKNOWN], other_indexes=[_UNKNOWN_ARGUMENT]),
)


@dataclass(frozen=True, slots=True)
class SecretPlaces:
    """Holds the places of a task's arguments, and the names of the classes that they describe."""

    places: Sequence[Place]
    classes: frozenset[str] = frozenset()

    @classmethod
    def from_json(cls, found: Any) -> SecretPlaces:
        own = [Place(**each) for each in found.get("places", [{}])]
        return cls([*_COMMON, *own], frozenset(found.get("classes", ())))

    def to_json(self) -> dict[str, Any]:
        """Leave out all that is empty, and all places if each of them may be shown."""
        own = [{name: part for name, part in asdict(each).items() if part} for each in self.places[_CALL:]]
        places = {"places": own} if self.may_have_secrets() else {}
        return places | ({"classes": sorted(self.classes)} if self.classes else {})

    def may_have_secrets(self) -> bool:
        own = self.places[_CALL:]
        parts = [[*each.keys.values(), each.other_keys, *each.indexes, each.other_indexes] for each in own]
        used = {index for lists in parts for indexes in lists for index in indexes}
        return any(each.secret for each in own) or not used.isdisjoint((_UNKNOWN, _UNKNOWN_ARGUMENT))

    def has_secrets(self) -> bool:
        """Return whether a field or a parameter is known to be secret."""
        call = self.places[_CALL]
        parameters = [*call.keys.values(), call.other_keys, call.other_indexes]
        return [_UNKNOWN] in parameters or any(each.secret for each in self.places)

    def shown_secrets(self, packed: bytes) -> list[str]:
        """Return the positions and keywords of the arguments that have plain data for a secret."""
        args, kwargs = decode_call(packed)
        arguments: list[tuple[Position, Decoded]] = [*enumerate(args), *kwargs.items()]
        return [str(position) for position, value in arguments if self._argument_shows(position, value)]

    def in_edited_argument(self, position: Position, value: Decoded, stored: Decoded) -> Decoded:
        """Return an edited argument with its new secrets stored as secrets. Raises `InvalidInput`,
        also for a value that fills an unknown place."""
        return _Hiding(self, position, stored).of_argument(value)

    def of_argument(self, position: Position) -> list[int]:
        call = self.places[_CALL]
        return call.of_index(position) if isinstance(position, int) else call.of_key(position)

    def _argument_shows(self, position: Position, value: Decoded) -> bool:
        indexes = self.of_argument(position)
        if indexes == [_UNKNOWN]:  # The parameter itself is secret; see `of_parameter`.
            return value is not None
        return self._shows(value, indexes)

    def _shows(self, value: Decoded, indexes: list[int]) -> bool:
        places = [self.places[index] for index in {*indexes} if index >= _CALL]
        if not places or value is None or is_secret(value):
            return False
        if any(each.secret for each in places):
            return True
        if value.__class__ is list:
            return any(
                self._shows(item, [part for each in places for part in each.of_index(index)])
                for index, item in enumerate(value)
            )
        return issubclass(value.__class__, dict) and any(
            self._shows(entry, [part for each in places for part in each.of_key(key)])
            for key, entry in value.items()
        )


UNDECLARED: Final = SecretPlaces(
    [*_COMMON, Place(other_keys=[_UNKNOWN_ARGUMENT], other_indexes=[_UNKNOWN_ARGUMENT])]
)


def argument_name(position: Position) -> str:
    return f"args[{position}]" if isinstance(position, int) else position


# Following a value ------------------------------------------------------------------------------


class _Hiding:
    """Hides the secrets in one argument. `stored` is the argument before an edit."""

    def __init__(self, declared: SecretPlaces, position: Position, stored: Decoded) -> None:
        self._declared = declared
        self._position = position
        self._shown = {(path, repr(each)) for path, each in _plain_parts(stored, ())}
        self._shown_paths = {path for path, _ in self._shown}

    def of_argument(self, value: Decoded) -> Decoded:
        return self._hidden(value, self._declared.of_argument(self._position), ())

    def _hidden(self, value: Decoded, indexes: list[int], path: _Path) -> Decoded:
        if value is None or is_secret(value):
            return value
        places = [self._declared.places[index] for index in dict.fromkeys(indexes)]
        is_container = isinstance(value, dict | list)
        if secrets := {each.secret for each in places if each.secret}:
            if all(each.secret for each in places) and len(secrets) == 1:
                return secret_like(empty_secret(*secrets), value, argument_name(self._position))
            if not is_container and (path, repr(value)) not in self._shown:
                raise self._refusal("a field that is secret in only some of its types")
        if value.__class__ is list:
            return [
                self._hidden(item, [part for each in places for part in each.of_index(index)], (*path, None))
                for index, item in enumerate(value)
            ]
        if is_container:
            return self._in_map(value, places, path)
        is_new = path not in self._shown_paths
        if is_new and any(each.is_unknown for each in places):
            raise self._refusal(
                "a field that was empty and may be secret, because no worker has declared its type",
                "start a worker of this version that has the task and imports its classes, or ",
            )
        return value

    def _in_map(self, value: Decoded, places: list[Place], path: _Path) -> Decoded:
        is_marked = value.__class__ is Marked
        if is_marked and value.data != value:  # Other data than a map is only wrapped in one.
            return value
        is_known = not is_marked or value.mark.classes[0].partition(":")[2] in self._declared.classes
        entries: dict[object, object] = {}
        for key, entry in value.items():
            indexes = [part for each in places for part in each.of_key(key)]
            if not is_known and set(indexes) <= {_PLAIN}:
                indexes = [_UNKNOWN]
            entries[key] = self._hidden(entry, indexes, (*path, key))
        return with_mark(entries, value.mark) if is_marked else entries

    def _refusal(self, where: str, remedy: str = "") -> InvalidInput:
        return InvalidInput(
            f"{argument_name(self._position)} has a new value that would be shown, in {where}: "
            f"{remedy}enqueue a new job from your code, with objects instead of dicts"
        )


def _plain_parts(value: Decoded, path: _Path) -> Iterator[tuple[_Path, Decoded]]:
    """Yield the texts, numbers and other single values that an argument shows."""
    if value is None or is_secret(value):
        return
    if issubclass(value.__class__, dict):
        for key, each in value.items():
            yield from _plain_parts(each, (*path, key))
    elif value.__class__ is list:
        for each in value:
            yield from _plain_parts(each, (*path, None))
    else:
        yield path, value


# Reading annotations ----------------------------------------------------------------------------


def places_of(function: UserFunction, signature: inspect.Signature) -> SecretPlaces:
    """Return the places of the arguments of a task."""
    hints = annotations_of(function).hints
    graph = _Graph()
    call = graph.places[_CALL]
    for name, parameter in signature.parameters.items():
        indexes = graph.of_parameter(with_bounds(hints.get(name), function))
        if parameter.kind is parameter.VAR_POSITIONAL:
            call.other_indexes = indexes
        elif parameter.kind is parameter.VAR_KEYWORD:
            call.other_keys = indexes
        else:
            call.keys[name] = indexes
    call.indexes = [call.keys[each.name] for each in positional(signature)]
    graph.complete()
    return SecretPlaces(graph.places, frozenset(graph.classes))


class _Graph:
    """Makes one place for each type. Types may refer to each other, so `complete` fills them."""

    def __init__(self) -> None:
        self.places = [*_COMMON, Place()]
        self.classes = set[str]()
        self._indexes: dict[int, int] = {}
        self._added: list[tuple[Annotation, Place]] = []  # This also keeps the ids of the hints valid.

    def of_parameter(self, hint: Annotation) -> list[int]:
        if any(map(is_object, leaves(hint))):
            return self._of(hint)
        # An argument without objects is not converted, so it cannot be stored as a secret.
        return [_UNKNOWN if any(map(secret_base, leaves(hint))) else _PLAIN]

    def complete(self) -> None:
        for hint, place in self._added:
            self._fill(place, hint)

    def _of(self, hint: Annotation, roots: tuple[Annotation, ...] = ()) -> list[int]:
        choices = [each for each in members(hint) if each is not NoneType]
        subclasses = [each for choice in choices for each in _subclasses(split(choice)[0])]
        return [index for each in (*choices, *subclasses) for index in self._of_class(each, roots)]

    def _of_class(self, hint: Annotation, roots: tuple[Annotation, ...]) -> list[int]:
        """A root model is stored as its only field. `roots` has those that have led here."""
        kind = split(hint)[0]
        if not is_root_model(kind) or not _is_defined(kind):
            return [self._index(hint)]
        if kind in roots:
            return []
        self.classes.add(kind.__qualname__)
        return self._of(kind.model_fields["root"].annotation, (*roots, kind))

    def _index(self, hint: Annotation) -> int:
        if id(hint) not in self._indexes:
            if len(self.places) >= PLACES_MAX:
                return _UNKNOWN
            self._indexes[id(hint)] = len(self.places)
            self.places.append(Place())
            self._added.append((hint, self.places[-1]))
        return self._indexes[id(hint)]

    def _fill(self, place: Place, hint: Annotation) -> None:
        kind, parts = split(hint)
        if not inspect.isclass(kind):
            return
        if base := secret_base(kind):
            place.secret = class_name(base)
        elif is_model(kind):
            self._fill_model(place, kind)
        elif is_record(kind):
            self.classes.add(kind.__qualname__)
            place.keys = {each.key: self._of(each.hint) for each in fields_of(hint)}
            place.indexes = [*place.keys.values()]
        elif is_typed_dict(kind):
            hints = annotations_of(split(hint)[0]).hints
            place.keys = {key: self._of(each) for key, each in hints.items()}
        elif kind is tuple and Ellipsis not in parts:
            place.indexes = [self._of(each) for each in parts]
        elif parts and issubclass(kind, Mapping):
            place.other_keys = self._of(parts[-1])
        elif parts:
            place.other_indexes = self._of(parts[0])

    def _fill_model(self, place: Place, model: Annotation) -> None:
        if not _is_defined(model):
            place.other_keys = [_UNKNOWN]
            return
        self.classes.add(model.__qualname__)
        for name, info in model.model_fields.items():
            indexes = self._of(info.annotation)
            aliases = getattr(info.validation_alias, "choices", [info.validation_alias])
            for alias in filter(None, (name, info.serialization_alias, *aliases)):
                self._add_path(place, getattr(alias, "path", [alias]), indexes)

    def _add_path(self, place: Place, path: Sequence[str | int], indexes: list[int]) -> None:
        """Add the places of a field whose alias may be a path through dicts and lists."""
        for step in reversed(path[1:]):
            inner = Place(keys={step: indexes}) if isinstance(step, str) else Place(other_indexes=indexes)
            indexes = [len(self.places)]
            self.places.append(inner)
        key = str(path[0])
        place.keys[key] = [*dict.fromkeys([*place.keys.get(key, ()), *indexes])]


def _is_defined(model: Annotation) -> bool:
    """Resolve the forward references of a model, as pydantic does at its first use. `BaseModel` and
    `RootModel` themselves stand for any model."""
    if model.__module__.startswith("pydantic.") and model.__name__ in ("BaseModel", "RootModel"):
        return False
    try:
        return bool(model.__pydantic_complete__ or model.model_rebuild(raise_errors=False))
    except Exception:  # noqa: BLE001  # Building a schema runs the user's code.
        return False


def _subclasses(kind: Annotation) -> list[type]:
    """Return the subclasses of a user's record class, whose objects its annotation also accepts."""
    if (
        not inspect.isclass(kind)
        or not is_record(kind)
        or kind.__module__.startswith(("pydantic", "msgspec"))
    ):
        return []
    family = [kind]
    for each in family:
        family += type.__subclasses__(each)
    return family[1:]
