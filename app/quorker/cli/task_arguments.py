"""Reads the arguments of a task from the command line.

A word has up to three readings: as JSON, as text, and as a Python constant such as `False`. The
annotation of its parameter chooses among them, so `15550100` is text for a `str` and a number for
an `int`. If no reading fits, or if it is not clear which one was meant, a note says so, and the
word is read as JSON or else as text. Annotations are only hints, so the task may well accept it.
Only a word that begins like a list or an object, but is no valid JSON, is refused.
"""

import inspect
import json
import os
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from types import NoneType
from typing import Any, Final, Literal, NamedTuple, Optional, get_args, get_origin, is_typeddict

from quorker.admin.declared_tasks import text_parameters
from quorker.admin.parsing import BYTE_ORDER_MARK, argument, exact_json
from quorker.cli.output import print_note
from quorker.values.annotations import annotations_of
from quorker.values.conversion import is_convertible
from quorker.values.hints import is_object, item_types, plain_members, positional
from quorker.values.plain_classes import is_path
from quorker_core.errors import InvalidInput
from quorker_core.packing import UserValue
from quorker_core.signatures import signature_of

_CONSTANTS: Final = {"True": True, "False": False, "None": None}
_AS_TEXT: Final = "To pass it as text, write it as a JSON string: '\"...\"'"
_SCALARS: Final[Mapping[object, tuple[type, ...]]] = {
    **{kind: (kind,) for kind in (bool, int, str, bytes, NoneType)},
    float: (float, int),
}


def read_call(
    words: Sequence[str], keywords: Sequence[str], function: Callable[..., object] | None
) -> tuple[list[object], dict[str, object]]:
    """Parse command line words into a task's positional and keyword arguments. `function` is the
    task's function, or None if the app was not loaded. Raises `InvalidInput`."""
    signature = inspect.Signature() if function is None else signature_of(function)

    def read(word: str, parameter: inspect.Parameter | None, name: str) -> object:
        wanted = object if function is None or parameter is None else _annotation_of(parameter, function)
        try:
            return _read_word(word, wanted, name)
        except RecursionError:
            raise InvalidInput(f"argument {name} is nested too deeply") from None
        except InvalidInput as doubt:
            value = argument(word)
            print_note(f"{doubt}. The job gets a value of the type {type(value).__name__}")
            return value

    if function is not None:
        refuse_broken_call(words, keywords, signature, text_parameters(function))
    by_position, by_name = _with_parameters(words, keywords, signature)
    return [read(*each) for each in by_position], {each.name: read(*each) for each in by_name}


def refuse_broken_call(
    words: Sequence[str], keywords: Sequence[str], signature: inspect.Signature, texts: Collection[str]
) -> None:
    """Apply `refuse_broken_json` to all arguments, except those of the parameters in `texts`."""
    by_position, by_name = _with_parameters(words, keywords, signature)
    for word, parameter, name in (*by_position, *by_name):
        if parameter is None or parameter.name not in texts:
            refuse_broken_json(word, f"argument {name}")


def refuse_broken_json(word: str, what: str) -> None:
    """Raise `InvalidInput` if a word begins like a list or an object, but is no valid JSON. The
    error omits the word, because it may be hidden."""
    word = word.removeprefix(BYTE_ORDER_MARK)
    if not word.lstrip().startswith(("{", "[")):
        return
    try:
        json.loads(word)
    except RecursionError:
        raise InvalidInput(f"{what} is nested too deeply for JSON") from None
    except ValueError as error:
        raise InvalidInput(
            f'{what} is not valid JSON ({error}): write ["a"] or {{"a": 1}}, inside single quotes for the '
            f"shell. {_AS_TEXT}"
        ) from None


class _Word(NamedTuple):
    text: str
    parameter: inspect.Parameter | None
    name: str


def _with_parameters(
    words: Sequence[str], keywords: Sequence[str], signature: inspect.Signature
) -> tuple[list[_Word], list[_Word]]:
    """Return the positional and the keyword arguments, without a byte order mark."""
    by_kind = {each.kind: each for each in signature.parameters.values()}
    rest = by_kind.get(inspect.Parameter.VAR_POSITIONAL)
    others = by_kind.get(inspect.Parameter.VAR_KEYWORD)
    by_index = dict(enumerate(positional(signature)))
    by_position = [
        _Word(
            word.removeprefix(BYTE_ORDER_MARK),
            by_index.get(index, rest),
            by_index[index].name if index in by_index else f"args[{index}]",
        )
        for index, word in enumerate(words)
    ]
    by_name = [
        _Word(word.removeprefix(BYTE_ORDER_MARK), signature.parameters.get(name, others), name)
        for name, word in _split_keywords(keywords).items()
    ]
    return by_position, by_name


def _split_keywords(texts: Sequence[str]) -> dict[str, str]:
    found: dict[str, str] = {}
    for text in texts:
        name, equals, word = text.partition("=")
        if not equals or not name.isidentifier():
            raise InvalidInput(f"{text!r} is not a keyword argument: write name=value")
        if name in found:
            raise InvalidInput(f"keyword argument {name!r} is given twice")
        found[name] = word
    return found


def _annotation_of(parameter: inspect.Parameter, function: Callable[..., object]) -> object:
    wanted = annotations_of(function).hints.get(parameter.name, Any)
    if wanted is Any:
        return object
    return Optional[wanted] if parameter.default is None else wanted  # noqa: UP045  # `|` refuses some types


def _read_word(word: str, wanted: object, name: str) -> object:
    """Parse a command line word as JSON, text or a Python constant, whichever fits the type
    annotation `wanted`. Raises `InvalidInput` if the intended value is unclear. The error omits the
    word, because the argument may be hidden."""
    is_text = _fits(word, wanted)
    if is_text and any(map(is_object, plain_members(wanted))) and str not in plain_members(wanted):
        return word  # Keep it as text, because a Decimal would lose digits as a JSON number.
    try:
        value = exact_json(word)
    except InvalidInput as error:
        if any(option is not str and option is not NoneType for option in plain_members(wanted)):
            raise InvalidInput(f"argument {name}: {error}") from None
    except ValueError:
        if word in _CONSTANTS and _fits(_CONSTANTS[word], wanted):
            if not is_text:
                return _CONSTANTS[word]
            raise InvalidInput(
                f"argument {name} is not valid JSON: write true, false or null. {_AS_TEXT}"
            ) from None
    else:
        if _fits(value, wanted):
            return value
    if is_text:
        return word
    if bytes in plain_members(wanted):
        return os.fsencode(word)
    shown = wanted.__name__ if inspect.isclass(wanted) else str(wanted).replace("typing.", "")
    raise InvalidInput(
        f"argument {name} does not fit, because the task takes {shown}: write a value of that type, with "
        f"numbers, booleans, lists and objects as in JSON"
    )


def _fits(value: object, wanted: object) -> bool:
    return any(_fits_option(value, option) for option in plain_members(wanted))


def _fits_option(value: UserValue, wanted: object) -> bool:
    """Return whether a primitive value has this type. An unknown type accepts every value."""
    kind: object = get_origin(wanted) or wanted
    parts = get_args(wanted)
    given = value.__class__
    if kind is Literal:
        return any(given is type(part) and value == part for part in parts)
    if kind is Any or not inspect.isclass(kind):
        return True
    if kind in _SCALARS:
        return given in _SCALARS[kind]
    if is_path(kind):
        return given is str
    if is_object(kind):
        return is_convertible(value, wanted)
    if is_typeddict(kind) or issubclass(kind, Mapping):
        key_type, item_type = parts if len(parts) == 2 else (object, object)
        return given is dict and all(_fits(key, key_type) and _fits(value[key], item_type) for key in value)
    if kind is tuple:
        is_of_length = given is list and (not parts or Ellipsis in parts or len(parts) == len(value))
        return is_of_length and all(map(_fits, value, item_types(parts, len(value)), strict=True))
    if issubclass(kind, Iterable) and issubclass(list, kind):
        return given is list and all(_fits(item, parts[0] if parts else object) for item in value)
    return True
