"""Keeps an edit from moving, losing or showing a pydantic secret.

The editor shows every secret as the same placeholder, so only its place says which secret it stands
for. A placeholder keeps the stored secret if nothing else could have moved to its place. Otherwise
it gets no value, and `editing` refuses the edit.

A new value for a field that holds a stored secret is stored as a secret too, even if no worker has
declared the task. `secret_places` covers the fields that hold none.
"""

from collections.abc import Callable, Mapping
from functools import cached_property

from quorker.values.marks import Marked, extras_in, with_mark
from quorker.values.objects import is_secret, secret_like
from quorker_core.errors import InvalidInput
from quorker_core.packing import Decoded


def has_secrets(data: Decoded) -> bool:
    """Return whether the data has a secret at any depth, also in the marks of its objects."""
    marked = (each for each in extras_in(data) if isinstance(each, Marked))
    return any(is_secret(each) or has_secrets([each.data, *_in_mark(each)]) for each in marked)


def _in_mark(marked: Marked) -> list[Decoded]:
    return [*marked.mark.fields.values(), *marked.mark.private.values()]


def without_secrets(data: Decoded, name: str) -> Decoded:
    """Return the data of the argument `name` with None for each secret. Raises `InvalidInput` if
    the user could not enter a secret again, because the editor does not show its field."""
    if is_secret(data):
        return None
    if data.__class__ is list:
        return [without_secrets(each, name) for each in data]
    if data.__class__ is dict:
        return {key: without_secrets(each, name) for key, each in data.items()}
    if data.__class__ is not Marked:
        return data
    if has_secrets(_in_mark(data)):
        raise uncertain_place(name)
    return with_mark(without_secrets(data.data, name), data.mark)


def confusable_keys(
    stored: Mapping[Decoded, Decoded], is_unchanged: Callable[[Decoded], bool]
) -> set[Decoded]:
    """Return the keys whose values may have taken each other's places, with their secrets."""
    changed = {
        key
        for key, each in stored.items()
        if has_secrets(each) and not is_secret(each) and not is_unchanged(key)
    }
    return changed if len(changed) > 1 else set()


def uncertain_place(name: str) -> InvalidInput:
    return InvalidInput(
        f"{name} contains <hidden> in a place where it is not certain which stored value it stands for: "
        "leave it where it was, save one change at a time, or enter the real value"
    )


def uncertain_field(name: str) -> InvalidInput:
    return InvalidInput(
        f"{name} may have taken the place of a hidden value, and would be shown: enter a new hidden value "
        "in the place of the old one, or first save the removal of the old one"
    )


class SecretFields:
    """Knows the secret fields of one place in an argument, from the stored values of that place.
    All items of a list count as one place, unless the list mixes secrets with other values."""

    def __init__(self, examples: list[Decoded], name: str) -> None:
        self._examples = [each for each in examples if each is not None]
        self._name = name
        self._inner: dict[tuple[type, Decoded], SecretFields] = {}

    def hiding(self, value: Decoded) -> Decoded:
        """Return an edited value in which each new value of a secret field is a secret. Raises
        `InvalidInput` if it is not certain that a new value may be shown."""
        if value is None or not self._has_secrets or id(value) in self._stored_ids:
            return value
        if self._secret is not None:
            return secret_like(self._secret, value, self._name)
        kind: type = value.__class__
        if issubclass(kind, dict) and self._maps:
            return self._hiding_in_map(value)
        if kind is list and self._lists:
            return self._hiding_in_list(value)
        if kind not in self._classes:
            raise uncertain_field(self._name)
        return value

    def _hiding_in_map(self, value: Decoded) -> Decoded:
        is_extended = not value.keys() <= self._by_key.keys()
        if is_extended and self._any_value is None and not self._secret_keys <= value.keys():
            raise uncertain_field(self._name)
        entries = {key: self._of_key(key).hiding(each) for key, each in value.items()}
        if value.__class__ is not Marked:
            return entries
        # Other data than a map is only wrapped in one, and `editing` has left it unchanged.
        return with_mark(entries, value.mark) if value.data == value else value

    def _hiding_in_list(self, value: list[Decoded]) -> list[Decoded]:
        if not self._is_mixed:
            return [self._any_item.hiding(each) for each in value]
        if len(value) not in self._lengths:
            raise uncertain_field(self._name)
        return [self._of_index(index).hiding(each) for index, each in enumerate(value)]

    def _of_key(self, key: Decoded) -> SecretFields:
        if key not in self._by_key:
            return self._any_value or SecretFields([], self._name)
        if (dict, key) not in self._inner:
            self._inner[dict, key] = SecretFields(self._by_key[key], self._name)
        known = self._inner[dict, key]
        return known if known._examples else self._any_value or known

    def _of_index(self, index: int) -> SecretFields:
        if (list, index) not in self._inner:
            examples = [each[index] for each in self._lists if index < len(each)]
            self._inner[list, index] = SecretFields(examples, self._name)
        return self._inner[list, index]

    @cached_property
    def _has_secrets(self) -> bool:
        return has_secrets(self._examples)

    @cached_property
    def _stored_ids(self) -> set[int]:
        return {id(each) for each in self._examples}

    @cached_property
    def _classes(self) -> set[type]:
        return {each.__class__ for each in self._examples}

    @cached_property
    def _secret(self) -> Marked | None:
        return next(filter(is_secret, self._examples), None)

    @cached_property
    def _maps(self) -> list[Decoded]:
        return [each for each in self._examples if isinstance(each, dict)]

    @cached_property
    def _by_key(self) -> dict[Decoded, list[Decoded]]:
        by_key: dict[Decoded, list[Decoded]] = {}
        for each in self._maps:
            for key, value in each.items():
                by_key.setdefault(key, []).append(value)
        return by_key

    @cached_property
    def _secret_keys(self) -> set[Decoded]:
        return {key for key, values in self._by_key.items() if has_secrets(values)}

    @cached_property
    def _any_value(self) -> SecretFields | None:
        """The fields for a new key, if this is a plain dict in which all values have secrets."""
        values = [value for each in self._maps for value in each.values() if value is not None]
        if Marked in self._classes or not all(map(has_secrets, values)):
            return None
        return SecretFields(values, self._name)

    @cached_property
    def _lists(self) -> list[list[Decoded]]:
        return [each for each in self._examples if each.__class__ is list]

    @cached_property
    def _lengths(self) -> set[int]:
        return set(map(len, self._lists))

    @cached_property
    def _any_item(self) -> SecretFields:
        return SecretFields([item for each in self._lists for item in each], self._name)

    @cached_property
    def _is_mixed(self) -> bool:
        return len(set(map(is_secret, self._any_item._examples))) > 1
