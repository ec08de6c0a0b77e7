"""Prepares the arguments of a job, and finds out before the call whether the task can take them.

During a deploy, another worker may have a version of the task that can. The errors raised here are
marked as `UNFIT`, so the worker knows that the body has not begun, and may leave the job.

Such a job is postponed by 1 to 30 seconds, up to 120 times, and then the attempt fails. The job's
log and the worker's log name the mismatch, and Sentry gets no event.
"""

from functools import lru_cache
from types import FunctionType
from typing import Final

from quorker.errors import BadPayload
from quorker.values.aliases import Args, Kwargs, UserFunction
from quorker.values.failure import UNFIT
from quorker.values.payload import decode_call
from quorker.values.typed_values import whole_arguments
from quorker_core.signatures import signature_of

_SHAPES_MAX: Final = 4096


def job_arguments(function: UserFunction, packed: bytes) -> tuple[Args, Kwargs]:
    """Return stored arguments in the annotated types. Raises `BadPayload` or `TypeError`."""
    args, kwargs = decode_call(packed)  # If this fails, other code could not read them either.
    require_parameters(function, len(args), *kwargs)
    try:
        return whole_arguments(function, packed, (args, kwargs))
    except (TypeError, BadPayload) as error:
        setattr(error, UNFIT, True)
        raise


@lru_cache(_SHAPES_MAX)
def require_parameters(function: UserFunction, positional: int, *keywords: str) -> None:
    """Raise `TypeError` if Python would refuse such a call. A decorator may accept other arguments
    than the function that it wraps, or than the signature that it shows, so neither counts."""
    if type(getattr(function, "__func__", function)) is not FunctionType or hasattr(
        function, "__signature__"
    ):
        return
    try:
        signature_of(function, follow_wrapped=False).bind(*range(positional), **dict.fromkeys(keywords))
    except TypeError as error:
        unfit = TypeError(f"{function.__name__}() cannot take the job's arguments: {error}")
        setattr(unfit, UNFIT, True)
        raise unfit from None
