"""Publishes and reads the description of each task, which has the task's parameters and options.

The dashboard, the HTTP API and the command line usually run without the app's code. So every worker
publishes a description of its tasks in a hash of the store when it starts, and the worker that
started last wins. With it, a search can name a positional argument, and a job that is enqueued by
name gets the queue, retries and limits of its task. `secret_places` adds the secret fields.

A description is data, never code. An option whose key only the app's code can compute is left out
and listed in `unknown`, so that a request must give that key. Default values of parameters are
published only if a key needs them.
"""

import json
from collections.abc import Callable, Mapping, Sequence
from dataclasses import asdict, dataclass, field, replace
from functools import partial
from inspect import Parameter, Signature
from itertools import batched
from string import Formatter
from types import NoneType
from typing import Final, Literal

from quorker.admin.parsing import Json
from quorker.client.gateway import QueryRequest, SubmitOne
from quorker.client.operations import Operation
from quorker.limits import ArgumentKey, Debounce, Limit, Ordered, Rate
from quorker.options import JobSettings
from quorker.tasks import RegisteredTask
from quorker.values.aliases import Annotation, UserFunction
from quorker.values.annotations import annotations_of
from quorker.values.checks import in_seconds
from quorker.values.hints import is_object, is_record, plain_members, positional, split
from quorker.values.secret_places import UNDECLARED, SecretPlaces, places_of
from quorker.values.typed_values import Arguments, is_lenient
from quorker_core.errors import InvalidInput, OutOfSpace, Rejected
from quorker_core.jobs.commands.catalogue import SetRangeInHash
from quorker_core.jobs.commands.new_job import RetentionByEnd, RetryPolicy
from quorker_transport.loggers import get_logger

logger = get_logger("quorker.tasks")

KEY: Final = "quorker:tasks"
TASKS_AT_A_TIME: Final = 100
_OPTION_NAMES: Final = {"unique_of": "unique", "tenant_of": "tenant", "debouncing": "debounce"}
_RECORDS: Final[Mapping[str, Callable[..., object]]] = {
    each.__name__: each for each in (RetryPolicy, RetentionByEnd, Limit, Rate, Ordered, Debounce)
}


@dataclass(frozen=True, slots=True)
class DeclaredTask:
    """Holds the description of a task that its workers have published. `unknown` names the options
    that cannot be applied without the app's code. `order` has the settings of the option `ordered`
    without the key, so `order` is set even if computing the key needs the app's code. `keyless` has
    the same for the limits and the debounce, by their fields in `JobSettings`. `texts` names the
    parameters that take only text. `is_lenient` is false if workers check all of a call's arguments
    without being told that it is new."""

    name: str
    signature: Signature
    options: JobSettings
    unknown: tuple[str, ...] = ()
    order: Ordered | None = None
    keyless: Mapping[str, Json] = field(default_factory=dict[str, Json])
    secrets: SecretPlaces = UNDECLARED
    texts: tuple[str, ...] = ()
    is_lenient: bool = True

    def mismatch(self, args: Sequence[object], kwargs: Mapping[str, object]) -> str:
        """Return why the task cannot be called with these arguments, or "" if it can."""
        try:
            self.signature.bind(*args, **kwargs)
        except TypeError as error:
            return f"{self.name}({', '.join(self.signature.parameters)}) cannot be called like this: {error}"
        return ""

    def check_edit(self, stored: Arguments, edited: Arguments) -> None:
        """Raise `InvalidInput` if the task cannot be called with the edited arguments, or if a key
        was made of a changed one. A job keeps its keys, so it would run under those of others."""
        if why := self.mismatch(*edited):
            raise InvalidInput(why)
        before = self._by_name(*stored)
        after = self._by_name(*edited)
        for option, key in _keys(self.options).items():
            for name in _names_in(key):
                if name in before and before[name] != after.get(name):
                    raise InvalidInput(
                        f"the job's key for {_OPTION_NAMES.get(option, option)}= was made of the argument {name}, and "
                        f"cannot change: leave {name} as it is, or cancel the job and enqueue a new one"
                    )

    def _by_name(self, args: Sequence[object], kwargs: Mapping[str, object]) -> dict[str, object]:
        parameters = self.signature.parameters.values()
        defaults = {each.name: each.default for each in parameters if each.default is not each.empty}
        names = [each.name for each in positional(self.signature)]
        return {**defaults, **dict(zip(names, args, strict=False)), **kwargs}

    def accepting_anything(self) -> DeclaredTask:
        """Return a copy of this description that accepts any arguments, because a newer version of
        the task may have other parameters. The copy lacks the options whose keys are computed from
        arguments."""
        named = [
            Parameter(each.name, Parameter.POSITIONAL_OR_KEYWORD, default=None)
            for each in positional(self.signature)
        ]
        # Keep the names of `*args` and `**kwargs`, because the option `hide` may use them.
        own = {each.kind: each.name for each in self.signature.parameters.values()}
        rest = [
            Parameter(own.get(kind, name), kind)
            for kind, name in ((Parameter.VAR_POSITIONAL, "_args"), (Parameter.VAR_KEYWORD, "_kwargs"))
        ]
        options, unknown = _without_keys(self.options, lambda key: not callable(key) and not _has_fields(key))
        return replace(
            self, signature=Signature([*named, *rest]), options=options, unknown=self.unknown + unknown
        )


def find_task(name: str) -> Operation[DeclaredTask | None]:
    """Return the description of a task, or None if no worker has published a readable one."""
    text = yield QueryRequest("hash_value", {"key": KEY, "field": name})
    try:
        return _parse(name, json.loads(text)) if text else None
    except (ValueError, TypeError, KeyError, AttributeError, RecursionError) as error:
        logger.warning(
            "the stored description of task %s is ignored, because it is unreadable: %r", name, error
        )
        return None


def parameter_names(task: str) -> Operation[list[str]]:
    """Return the names of a task's positional parameters, or [] if they are unknown."""
    found = yield from find_task(task)
    return [each.name for each in positional(found.signature)] if found else []


def text_parameters(function: UserFunction) -> list[str]:
    """Return the names of the parameters whose annotation allows no list and no object of JSON."""
    hints = annotations_of(function).hints
    return [name for name, hint in hints.items() if name != "return" and _is_text(hint)]


def _is_text(hint: Annotation) -> bool:
    return all(
        each in (str, bytes, NoneType)
        or split(each)[0] is Literal
        or (is_object(each) and not is_record(each))
        for each in plain_members(hint)
    )


def publish(tasks: Mapping[str, RegisteredTask]) -> Operation[None]:
    """Store the descriptions of these tasks. A full store or disk only causes a warning."""
    descriptions = [(name, _describe(task)) for name, task in tasks.items()]
    try:
        for part in batched(descriptions, TASKS_AT_A_TIME, strict=False):
            yield SubmitOne(SetRangeInHash(KEY, part))
    except (Rejected, InvalidInput, OutOfSpace) as error:
        logger.warning(
            "jobs that are enqueued by name may not get the current options of their tasks: %s", error
        )


# The stored form --------------------------------------------------------------------------------


def _describe(task: RegisteredTask) -> str:
    options, unknown = _without_keys(task.options, partial(_is_computable, task.signature))
    needed = {name for key in _keys(options).values() for name in _names_in(key)}
    parameters = [
        {"name": each.name, "kind": each.kind.name}
        | ({} if each.default is each.empty else {"default": each.default if each.name in needed else None})
        for each in task.signature.parameters.values()
    ]
    defaults = JobSettings()
    own = {
        name: _to_json(value) for name, value in options._asdict().items() if value != getattr(defaults, name)
    }
    order = {"order": _to_json(replace(task.options.ordered, key=None))} if task.options.ordered else {}
    keyless = {name: _to_json(value) for name, value in keyless_options(task.options).items()}
    description: dict[str, object] = {
        "parameters": parameters,
        "options": own,
        "unknown": unknown,
        "keyless": keyless,
    }
    description["is_lenient"] = is_lenient(task.function)
    secrets = places_of(task.function, task.signature).to_json()
    return json.dumps({**description, "secrets": secrets, "texts": text_parameters(task.function), **order})


def _parse(name: str, found: Mapping[str, Json]) -> DeclaredTask:
    parameters = [
        Parameter(
            each["name"], getattr(Parameter, each["kind"]), default=each.get("default", Parameter.empty)
        )
        for each in found["parameters"]
    ]
    options = {
        option: _from_json(value)
        for option, value in found["options"].items()
        if option in JobSettings._fields
    }
    newer = [option for option in found["options"] if option not in options]
    unknown = (*found["unknown"], *newer)
    order = _from_json(found.get("order"))
    settings = JobSettings(**options)
    keyless = {option: _from_json(value) for option, value in found.get("keyless", {}).items()}
    keyless |= keyless_options(settings)  # Earlier releases publish no `keyless`.
    secrets = SecretPlaces.from_json(found["secrets"]) if "secrets" in found else UNDECLARED
    texts = tuple(found.get("texts", ()))
    return DeclaredTask(
        name,
        Signature(parameters),
        settings,
        unknown,
        order,
        keyless,
        secrets,
        texts,
        found.get("is_lenient", True),
    )


def _to_json(value: object) -> object:
    if isinstance(value, Rate):
        value = replace(value, per=in_seconds(value.per, "per"))
    if isinstance(value, Limit | Rate | Ordered | Debounce):
        return {
            next(kind.__name__ for kind in type(value).__mro__ if kind.__name__ in _RECORDS): asdict(value)
        }
    return (
        {type(value).__name__: value._asdict()} if isinstance(value, RetryPolicy | RetentionByEnd) else value
    )


def _from_json(value: Json) -> Json:
    if value.__class__ is dict:
        ((kind, values),) = value.items()
        return _RECORDS[kind](**{name: _from_json(each) for name, each in values.items()})
    return tuple(map(_from_json, value)) if value.__class__ is list else value


# Keys that are made of arguments ----------------------------------------------------------------


def _keys(options: JobSettings) -> dict[str, ArgumentKey]:
    """Map the name of each task option that has a key to its key template or key function. The
    options `concurrency`, `rate` and `ordered` share one key, and debouncing uses the unique
    key."""
    limits = {"concurrency": options.concurrency, "rate": options.rate, "ordered": options.ordered}
    shared = next((each.key for each in limits.values() if each and each.key), None)
    keys = {"unique_of": options.unique_of, "tenant_of": options.tenant_of}
    keys |= {"debouncing": options.unique_of} if options.debouncing else {}
    keys |= {name: shared for name, each in limits.items() if each}
    return {name: key for name, key in keys.items() if key}


def keyless_options(options: JobSettings) -> dict[str, Json]:
    """Return the limits and the debounce of a task without their keys."""
    limits = {"concurrency": options.concurrency, "rate": options.rate}
    found: dict[str, Json] = {name: replace(each, key=None) for name, each in limits.items() if each}
    return found | ({"debouncing": options.debouncing} if options.debouncing else {})


def _without_keys(
    options: JobSettings, is_computable: Callable[[ArgumentKey], bool]
) -> tuple[JobSettings, tuple[str, ...]]:
    """Remove the options whose key cannot be computed. Return the remaining options and the names
    of the removed options."""
    dropped: dict[str, Json] = {name: None for name, key in _keys(options).items() if not is_computable(key)}
    remaining = options._replace(**dropped, is_key_removed=options.is_key_removed or "unique_of" in dropped)
    return remaining, tuple([_OPTION_NAMES.get(name, name) for name in dropped])


def _has_fields(template: str) -> bool:
    return any(name is not None for _, name, _, _ in Formatter().parse(template))


def _names_in(key: ArgumentKey) -> list[str]:
    return [name.partition("[")[0] for _, name, _, _ in Formatter().parse(str(key)) if name]


def _is_computable(signature: Signature, key: ArgumentKey) -> bool:
    """Return whether a key can be computed from JSON arguments alone. That is impossible for a key
    function, and for a template that uses attributes, date formats or complex default values."""
    if callable(key) or any(
        "." in (name or "") or "%" in (form or "") for _, name, form, _ in Formatter().parse(key)
    ):
        return False
    defaults = [each.default for each in signature.parameters.values() if each.name in _names_in(key)]
    return all(
        each is Parameter.empty or each is None or type(each) in (str, int, float, bool) for each in defaults
    )
