"""Turns the JSON that a user has edited back into the arguments of a job.

The user edits the arguments as JSON, which cannot show every value exactly. A hidden argument is
shown as `<hidden>`. Bytes, infinite floats and dictionary keys that are not strings have no JSON
form, so they are shown as something similar. Storing such a stand-in would silently corrupt the
argument.

The rule is therefore that a stand-in which comes back unchanged and in place keeps the stored
value, and that a stand-in which was moved or modified is refused. `edited_secrets` has the rules
for the secrets inside an argument.
"""

import json
import operator
from bisect import bisect_left
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from datetime import datetime
from typing import Final, cast

from quorker.admin import kinds, reads
from quorker.admin.changes import submit_audited
from quorker.admin.declared_tasks import find_task
from quorker.admin.edited_secrets import (
    SecretFields,
    confusable_keys,
    has_secrets,
    uncertain_field,
    uncertain_place,
    without_secrets,
)
from quorker.admin.text import jsonable
from quorker.client.operations import Operation
from quorker.errors import BadPayload
from quorker.values.checks import shortened
from quorker.values.differences import is_plain
from quorker.values.exact import has_exact_form, in_zone, needs_exact_form, parsed_like, text_of
from quorker.values.hidden import SHOWN, hidden_in, shown_values, without_hidden
from quorker.values.marks import Marked, Zoned, is_as_annotated, marks_in, storable, with_mark, with_zone
from quorker.values.objects import SHOWN_SECRET, is_secret
from quorker.values.payload import (
    PAYLOAD_BYTES_MAX,
    as_unchecked,
    decode_call,
    encode_call,
    has_strict_keys,
    readable_call,
    with_strict_keys,
)
from quorker.values.printable import printable
from quorker.values.references import reference_in
from quorker.values.secret_places import UNDECLARED, Position, SecretPlaces, argument_name
from quorker.values.tables import with_table
from quorker_core.errors import InvalidInput, Rejected
from quorker_core.jobs.commands.catalogue import EditJob
from quorker_core.jobs.queries.rows import JobDetailRow
from quorker_core.jobs.records.lifecycle import FAILED, QUARANTINED, WAITING
from quorker_core.packing import Decoded

EDITED_STATES: Final = (*WAITING, FAILED, QUARANTINED)
HAS_STEPS: Final = "it has recorded steps with its arguments. Enqueue a new job instead"
_KINDS: Final[Mapping[type, str]] = {
    bool: "a boolean",
    int: "a number",
    float: "a number",
    str: "text",
    list: "a list",
    dict: "an object",
}
DOUBTS_CHARS_MAX: Final = 500
MESSAGE_FIELDS: Final = frozenset({"args", "kwargs", "message"})
"""The names of the keyword arguments of a job that stores a Celery or Dramatiq message. The real
arguments are inside `message`; `args` and `kwargs` are only text for display."""


class DoubtfulEdit(InvalidInput):
    """An edit is valid, but the task may not accept it. The text lists the doubts."""


class StoredArguments:
    """Holds the stored arguments of a job and the version of them that the editor shows. Raises
    `BadPayload` if the arguments cannot be decoded."""

    def __init__(self, job: JobDetailRow) -> None:
        as_text = readable_call(job.args)
        self._args, self._kwargs = decode_call(job.args)
        self._hidden_words = hidden_in(job)
        self.shown_args, self.shown_kwargs = without_hidden(*as_text, self._hidden_words)
        self._values = _by_position(self._args, self._kwargs)
        shown = _by_position(self.shown_args, self.shown_kwargs)
        self._hidden = {position for position, value in shown.items() if value is SHOWN}
        self._inexact = [position for position, value in shown.items() if jsonable(value) != value]
        self._shown_texts = {position: _text(jsonable(value)) for position, value in shown.items()}

    def inexact_names(self) -> list[str]:
        """Return the names of the arguments that JSON cannot express."""
        return [argument_name(position) for position in self._inexact]

    def doubts(self, args: list[object] | None, kwargs: dict[str, object] | None) -> str:
        """Describe the changes that the task may not accept, or return "". Only its code can
        tell."""
        shown = _by_position(self.shown_args, self.shown_kwargs)
        doubts = [
            doubt
            for position, value in _by_position(args or [], kwargs or {}).items()
            if position not in self._inexact
            for doubt in _doubts(shown.get(position), value, argument_name(position))
        ]
        return printable(shortened("; ".join(doubts), DOUBTS_CHARS_MAX))

    def edited(
        self, args: list[object] | None, kwargs: dict[str, object] | None, declared: SecretPlaces
    ) -> tuple[list[object], dict[str, object]]:
        """Return the positional and keyword arguments to store after an edit. `args` or `kwargs` is
        None if the request left that field out.

        Raises `InvalidInput` if the edit would lose or corrupt an argument, or show a secret.
        """
        for field, given, stored, empty in (
            ("args", args, self._args, "[]"),
            ("kwargs", kwargs, self._kwargs, "{}"),
        ):
            if given is None and stored:
                raise InvalidInput(
                    f"{field} is missing, and an edit replaces all arguments: "
                    f"send the {field} that the job should have, or {empty} to remove them"
                )
        args = args or []
        kwargs = kwargs or {}
        positions = _by_position(args, kwargs)
        for position in self._inexact:
            if position not in positions:
                raise _inexact_error(position)
        visible = {position: each for position, each in self._values.items() if position not in self._hidden}
        confusable = confusable_keys(visible, lambda position: self._is_unchanged(position, positions))
        values = {
            position: self._value_to_store(position, positions, is_certain=position not in confusable)
            for position in positions
        }
        self._require_certain_positions(args, kwargs)
        for position, shown in _by_position(*without_hidden(args, kwargs, self._hidden_words)).items():
            if shown is not SHOWN and not self._is_unchanged(position, positions):
                before = self._values.get(position)
                values[position] = declared.in_edited_argument(position, values[position], before)
        return [values[position] for position in range(len(args))], {name: values[name] for name in kwargs}

    def _is_unchanged(self, position: Position, edited: Mapping[Position, object]) -> bool:
        return position in edited and _text(edited[position]) == self._shown_texts.get(position)

    def _require_certain_positions(self, args: list[object], kwargs: dict[str, object]) -> None:
        """Raise `InvalidInput` if an argument that is hidden or has secrets was removed, and
        another argument may have taken its place."""
        edited = _by_position(args, kwargs)
        removed = [
            position
            for position, value in self._values.items()
            if position not in edited and (position in self._hidden or has_secrets(value))
        ]
        if not removed:
            return
        texts = {self._shown_texts[position] for position in removed if isinstance(position, int)}
        for index, value in enumerate(args):
            if _text(value) in texts:
                raise uncertain_place(argument_name(index))
        for position, value in _by_position(*without_hidden(args, kwargs, self._hidden_words)).items():
            if position not in self._values and value is not SHOWN:
                raise uncertain_field(argument_name(position))

    def _value_to_store(
        self, position: Position, edited: Mapping[Position, object], *, is_certain: bool
    ) -> object:
        stored = self._values.get(position)
        if self._is_unchanged(position, edited):
            return stored
        value = edited[position]
        name = argument_name(position)
        if position in self._inexact and isinstance(value, (str, list, dict)):
            raise _inexact_error(position)
        stand_ins = {self._shown_texts[each]: each for each in self._inexact}
        for part in _parts(value) if stand_ins else ():
            if (origin := stand_ins.get(_text(part))) is not None:
                raise InvalidInput(
                    f"{name} contains the JSON that is shown for {argument_name(origin)}, which only stands for the stored "
                    "value of an argument: leave that argument where it was, or enter the real value"
                )
        value = _with_marks_of(stored if is_certain else without_secrets(stored, name), value, position)
        placeholders = [SHOWN_SECRET, SHOWN] if self._hidden or has_secrets(stored) else [SHOWN_SECRET]
        if any(part in placeholders and not is_secret(part) for part in _parts(value)):
            raise uncertain_place(name)
        return SecretFields([stored], name).hiding(value)


def _doubts(shown: Decoded, edited: Decoded, name: str) -> Iterator[str]:
    """Yield each value that has changed its type, and each field that an object has lost."""
    if shown is SHOWN or is_secret(shown):
        return
    before = next((text for kind, text in _KINDS.items() if isinstance(shown, kind)), "")
    after = _KINDS.get(edited.__class__, "")
    if before and after and before != after:
        yield f"{name} was {before} and would become {after}"
    elif before and edited.__class__ is list and len(shown) == len(edited):
        for index, item in enumerate(edited):
            yield from _doubts(shown[index], item, f"{name}[{index}]")
    elif before and edited.__class__ is dict:
        for key, field in shown.items():
            if key in edited:
                yield from _doubts(field, edited[key], f"{name}.{key}")
            elif shown.__class__ is Marked:
                yield f"{name} would lack its field {key}"


def _with_marks_of(stored: Decoded, edited: Decoded, position: Position) -> Decoded:
    """Return an edited value whose objects keep the classes that they have in the stored value.
    Raises `InvalidInput` where that would give other objects than the JSON shows."""
    if is_plain(stored):
        return edited
    if _text(jsonable(stored)) == _text(edited):
        return stored
    if is_as_annotated(stored):
        value = _with_marks_of(stored.data, edited, position)
        return with_mark(value, stored.mark) if value.__class__ is stored.data.__class__ else value
    if needs_exact_form(stored.__class__) and edited.__class__ is str:
        return _value_like(stored, edited, position)
    if stored.__class__ is Zoned and edited.__class__ is str:
        return _in_zone_of(stored, edited)
    if stored.__class__ is list and edited.__class__ is list:
        return _items_with_marks(stored, edited, position)
    if stored.__class__ not in (dict, Marked) or edited.__class__ is not dict or is_secret(stored):
        return edited
    keys = {text_of(key): key for key in stored if needs_exact_form(key.__class__)}
    if keys and keys.keys() != edited.keys():
        raise _inexact_error(position)
    edited = {keys.get(key, key): each for key, each in edited.items()}
    confusable = confusable_keys(stored, lambda key: _text(jsonable(stored[key])) == _text(edited.get(key)))
    origins = stored | {key: without_secrets(stored[key], argument_name(position)) for key in confusable}
    entries = {key: _with_marks_of(origins.get(key), each, position) for key, each in edited.items()}
    if not isinstance(stored, Marked):
        return entries
    mark = stored.mark
    shown = {key: jsonable(each) for key, each in stored.items()}
    changed = {key for key in {*stored, *edited} if shown.get(key, ()) != edited.get(key, ())}
    # A mark has the names of fields, which may differ from their keys.
    is_corrected = any(name in changed or name not in stored for name in mark.fields)
    if is_corrected or stored.data != stored:
        raise _class_error(position, mark.classes[0])
    unset = [name for name in mark.unset if _without_case(name) not in map(_without_case, changed)]
    return with_mark(entries, mark._replace(unset=unset))


def _in_zone_of(stored: Zoned, edited: str) -> Decoded:
    """Return an edited datetime in the zone of the stored one, unless it has a foreign offset."""
    with suppress(ValueError, LookupError, OverflowError):
        moment = datetime.fromisoformat(edited)
        offset = moment.utcoffset()
        is_unchanged = offset == datetime.fromisoformat(stored).utcoffset()
        if is_unchanged or (offset is not None and offset == in_zone(moment, stored.zone).utcoffset()):
            return with_zone(moment.isoformat(), stored.zone)
    return edited


def _value_like(stored: Decoded, text: str, position: Position) -> Decoded:
    try:
        return parsed_like(stored, text)
    except ValueError:
        raise InvalidInput(
            f"{argument_name(position)} has a {type(stored).__name__} whose new text is none: write it in the "
            "form in which it was shown"
        ) from None


def _without_case(name: object) -> str:
    """Return the same text for a field and its usual aliases, such as `pet_name` and `petName`."""
    return str(name).replace("_", "").replace("-", "").lower()


def _items_with_marks(stored: list[Decoded], edited: list[Decoded], position: Position) -> list[Decoded]:
    """Items may have moved. So an unchanged item is found by its text, and a changed item takes
    its class from the others only if all have the same class. An item keeps its secrets if its text
    identifies it, or if no other item was changed or moved."""
    before = [_text(jsonable(each)) for each in stored]
    after = [_text(each) for each in edited]
    old_places = _places_of(before)
    new_places = _places_of(after)
    classes = sorted({mark.classes[0] for mark in marks_in(stored)})
    is_single_change = len(before) == len(after) and sum(map(operator.ne, before, after, strict=True)) == 1

    def origin(index: int, *, is_certain: bool) -> Decoded:
        each = stored[min(index, len(stored) - 1)]
        return each if is_certain else without_secrets(each, argument_name(position))

    def item(index: int, text: str) -> Decoded:
        if alike := old_places.get(text):
            found = alike[min(bisect_left(new_places[text], index), len(alike) - 1)]
            if not has_secrets(stored[found]):
                return stored[found]
            if alike == new_places[text] or len(alike) == len(new_places[text]) == 1:
                return stored[found]
            raise uncertain_place(argument_name(position))
        if classes[1:]:
            raise _class_error(position, classes[0])
        return _with_marks_of(origin(index, is_certain=is_single_change), edited[index], position)

    return [item(index, text) for index, text in enumerate(after)]


def _places_of(texts: list[str]) -> dict[str, list[int]]:
    places: dict[str, list[int]] = {}
    for index, text in enumerate(texts):
        places.setdefault(text, []).append(index)
    return places


def _class_error(position: Position, name: str) -> InvalidInput:
    return InvalidInput(
        f"{argument_name(position)} contains a {name}, which would become another object if it were edited as JSON: "
        "leave this argument as it is shown, or cancel the job and enqueue a new one"
    )


def _by_position(args: Sequence[object], kwargs: Mapping[str, object]) -> dict[Position, object]:
    return dict([*enumerate(args), *kwargs.items()])


def _text(value: object) -> str:
    """Return text by which JSON values are compared, because `==` confuses 1, 1.0 and true."""
    return json.dumps(value, sort_keys=True)


def _parts(value: object) -> Iterator[object]:
    """Yield a JSON value and every value inside it, except inside a stored secret."""
    yield value
    if isinstance(value, dict) and not is_secret(value):
        for each in cast("dict[str, object]", value).values():
            yield from _parts(each)
    elif isinstance(value, list):
        for each in cast("list[object]", value):
            yield from _parts(each)


def _inexact_error(position: Position) -> InvalidInput:
    return InvalidInput(
        f"{argument_name(position)} contains a value that JSON cannot express, such as bytes or a key that is not a "
        "string: leave this argument as it is shown, or cancel the job and enqueue a new one"
    )


def why_not(found: JobDetailRow) -> str:
    """Return why a job cannot be edited, or "" if it can."""
    if found.state not in EDITED_STATES:
        return f"it is {found.state}"
    if reference_in(found.args):
        return "its arguments are a large value in a file. Cancel the job and enqueue a new one"
    args, kwargs = shown_values(found)
    if args is None or kwargs is None:
        return "its arguments are in a format that the dashboard cannot read"
    if not args and kwargs.keys() == MESSAGE_FIELDS and "message" in hidden_in(found):
        return (
            "it is a message of Celery or Dramatiq, whose worker reads the arguments from the serialized "
            "message. Cancel the job and send the task again"
        )
    return ""


def not_editable(job_id: str, why: str) -> Rejected:
    return Rejected("not_editable", f"job {job_id} cannot be edited: {why}")


def edit_job(
    actor: str,
    job_id: str,
    args: list[object] | None,
    kwargs: dict[str, object] | None,
    known_doubts: str | None = None,
) -> Operation[None]:
    """Replace the arguments of a job. None stands for a field that the request does not have.

    Raises `JobNotFound`, `InvalidInput`, and `Rejected` if the job cannot be edited. If
    `known_doubts` is given, raises `DoubtfulEdit` unless there are no doubts or exactly these.
    """
    job = yield from reads.find_job(job_id)
    if job is None:
        raise kinds.JOB.not_found([job_id])
    if why := why_not(job):
        raise not_editable(job_id, why)
    # This raises if the arguments are nested too deeply.
    encode_call(args or [], kwargs or {}, bytes_max=8 * PAYLOAD_BYTES_MAX)
    task = yield from find_task(job.task)
    stored = StoredArguments(job)
    call = stored.edited(args, kwargs, task.secrets if task else UNDECLARED)
    try:
        packed = encode_call(
            *map(storable, call), bytes_max=PAYLOAD_BYTES_MAX, is_exact=has_exact_form(job.args)
        )
    except BadPayload:
        brief = [storable(with_table(each, moves_all=True)) for each in call]
        packed = encode_call(*brief, bytes_max=PAYLOAD_BYTES_MAX, is_exact=has_exact_form(job.args))
    if has_strict_keys(job.args):
        packed = with_strict_keys(packed, PAYLOAD_BYTES_MAX)
    if task is None or task.is_lenient:
        packed = as_unchecked(packed, PAYLOAD_BYTES_MAX)
    if task:
        task.check_edit(decode_call(job.args), call)
    if known_doubts is not None and (doubts := stored.doubts(args, kwargs)) not in ("", known_doubts):
        raise DoubtfulEdit(doubts)
    try:
        yield from submit_audited(actor, EditJob(job_id, packed), f"Edit: job {job_id}", f"/jobs/{job_id}")
    except Rejected as refused:
        if refused.reason != "wrong_state":
            raise
        raise not_editable(job_id, "a worker has it") from None
