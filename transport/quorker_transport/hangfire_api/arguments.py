"""Checks the arguments of the storage API with the store's own bounds, before anything is sent."""

import reprlib
from collections.abc import Iterable, Mapping
from dataclasses import fields
from typing import Any, get_args

from quorker_core.errors import InvalidInput
from quorker_core.jobs.commands.bounds import BadCommand, Check, Pairs
from quorker_core.jobs.commands.catalogue import Command, CreateJob, JobInState, Precondition
from quorker_core.jobs.commands.wire_form import field_checks
from quorker_transport.hangfire_api.records import Invocation, State


def checked[RecordT: Command | Precondition](record: RecordT) -> RecordT:
    """Return a call or a precondition as the store decodes it. Raises `InvalidInput` if the store
    would refuse it."""
    kind: Any = type(record)
    checks = zip(fields(kind), field_checks(kind), strict=True)
    result: RecordT = kind(
        *[_checked_field(each.name, getattr(record, each.name), check) for each, check in checks]
    )
    return result


def _checked_field(name: str, value: object, check: Check[object]) -> object:
    try:
        return check(value)
    except BadCommand as error:
        what, _, why = error.reason.partition(": ")
        raise InvalidInput(f"{name} is {_shown(value)}: the {what} {why}") from None


def checked_precondition(precondition: Precondition) -> Precondition:
    kinds = get_args(Precondition)
    if type(precondition) not in kinds:
        raise InvalidInput(
            f"precondition is {_shown(precondition)}: the store tests it at the commit, so give one of "
            f"{', '.join(kind.__name__ for kind in kinds)} from {Invocation.__module__}"
        )
    if isinstance(precondition, JobInState):
        require_type("states", precondition.states, (tuple, list), 'a tuple of names, such as ("Enqueued",)')
    return checked(precondition)


def job_to_create(
    job_id: str, invocation: Invocation, parameters: Mapping[str, str | None], expire_in_ms: int
) -> CreateJob:
    require_type("invocation", invocation, Invocation, "Invocation(task, args)")
    require_type("args", invocation.args, bytes, "bytes, such as json.dumps(value).encode()")
    named = pairs("parameters", parameters)
    return CreateJob(job_id, invocation.task, invocation.args, invocation.queue, named, expire_in_ms)


def state_parts(state: State) -> tuple[str, str, Pairs]:
    require_type("state", state, State, 'a State, such as State("Enqueued")')
    return state.name, state.reason, pairs("data", state.data)


def pairs(name: str, values: Mapping[str, str | None]) -> Pairs:
    require_type(name, values, Mapping, "a mapping of names to text")
    return tuple(values.items())


def texts(name: str, values: str | Iterable[str]) -> tuple[str, ...]:
    """Return the items of an iterable. A string is one item, and not its characters."""
    require_type(name, values, Iterable, "a string, or a list of strings")
    return (values,) if isinstance(values, str) else tuple(values)


def require_type(name: str, value: object, kind: type | tuple[type, ...], wanted: str) -> None:
    if not isinstance(value, kind):
        raise InvalidInput(f"{name} is {_shown(value)}: give {wanted}")


def require(condition: bool, problem: str) -> None:
    """Raise `InvalidInput` unless the condition holds."""
    if not condition:
        raise InvalidInput(problem)


def _shown(value: object) -> str:
    return f"{reprlib.repr(value)} ({type(value).__name__})"
