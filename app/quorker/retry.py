"""Defines the option `Retry`, which says when a failed attempt is repeated, and converts it to
fields and headers of a job."""

import inspect
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import Final, Literal, TypeAlias

from quorker.values.aliases import UserFunction
from quorker.values.checks import Duration, checked_option, items_of, milliseconds
from quorker.values.failure import Failure, qualified_name, types_of_each_error
from quorker_core.errors import InvalidInput
from quorker_core.jobs.commands import bounds
from quorker_core.jobs.commands.catalogue import RetryPolicy
from quorker_core.signatures import signature_of


def wants_failure(function: UserFunction) -> bool:
    """Return whether the function takes the failure too, or only the number of the retry. Raises
    `InvalidInput` if it takes neither."""
    if inspect.iscoroutinefunction(function):
        raise InvalidInput(
            f"Retry(delays={function!r}): an async function cannot be used here: write it with `def`"
        )
    try:
        signature = signature_of(function)
    except ValueError:  # some functions written in C have no signature
        return False
    for arguments in ((1,), (1, None)):
        with suppress(TypeError):
            signature.bind(*arguments)
            return len(arguments) == 2
    raise InvalidInput(
        f"Retry(delays={function!r}): it is called with the number of the retry, or with that and the failure"
    )


def chosen_delay_ms(function: UserFunction, retry: int, failure: Failure) -> int | None:
    """Call a `DelayFunction`. Raises its errors, and `InvalidInput` for a wrong answer."""
    delay = function(retry, failure) if wants_failure(function) else function(retry)
    return None if delay is None else milliseconds(delay, "its answer")


def require_own(function: UserFunction | None, own: UserFunction | None) -> None:
    """Raise `InvalidInput` if `function` is a delay function other than `own`, which the task
    declares. A single job cannot have its own function, because a function cannot be stored."""
    if function is not None and function is not own:
        raise InvalidInput(
            "Retry(delays=function) belongs to a task, whose workers call it: give it to @app.task(retry=...), and single "
            "jobs a list of waits"
        )


DelayFunction: TypeAlias = Callable[[int], Duration | None] | Callable[[int, Failure], Duration | None]
"""Returns the delay of a retry. It gets the number of the retry (from 1), and also the failure if
it has a second required parameter."""
ErrorKind: TypeAlias = type[BaseException] | str
RETRY_ON: Final = "retry-on"
RETRY_NOT_ON: Final = "retry-not-on"
# If a function computes the retry delays, this header has the number of retries that it covers.
RETRIES_ASKED_FOR: Final = "quorker-retries"
OWN_HEADER_PREFIX: Final = "quorker-"
MANAGED: Final = "quorker-managed"


@dataclass(frozen=True, slots=True)
class Retry:
    """Says when a failed attempt is repeated. Durations are seconds, timedeltas or text such as
    "10m".

    By default, retry n waits `round((n-1)**4 + 15 + r*n)` seconds, where r is a random number from
    0 to 29. This is Hangfire's curve.

    A delay function belongs in `@app.task`, not in `using`.

    Args:
        max: How many retries may follow the first attempt.
        base: Use exponential backoff, in which retry n waits `base * 2**(n-1)`.
        cap: The longest delay of the exponential backoff.
        delays: A list of delays, whose last one repeats. The task's own `Retry` can also have a
            function, such as `lambda n: 60 * n`, which runs on the worker. If the function raises
            or returns None, `base` or the default curve gives the delay.
        on: Retry only these exception types and their subclasses. Names work as well:
            `"requests.exceptions.Timeout"`.
        not_on: Retry all exception types except these. With `on` or `not_on`, an exception group
            is retried only if each of its errors would be retried alone. That also holds for nested
            groups, and for the steps of durable jobs.
        on_exceed: After the last retry, "fail" keeps the job as Failed, and "delete" deletes it.
        jitter: Make each delay a random value between 50% and 100% of the computed one. By default,
            jitter is on for `base` and off for a list.
    """

    max: int = 10
    base: Duration | None = None
    cap: Duration | None = None
    delays: Sequence[Duration] | DelayFunction = ()
    on: Sequence[ErrorKind] = ()
    not_on: Sequence[ErrorKind] = ()
    on_exceed: Literal["fail", "delete"] = "fail"
    jitter: bool | None = None

    @property
    def function(self) -> DelayFunction | None:
        """Return the function that computes the waits, if `delays` is one."""
        return self.delays if callable(self.delays) else None

    def policy(self) -> RetryPolicy:
        """Return the retry settings that the job store applies. Raises `InvalidInput`."""
        listed = self._listed()
        if listed and self.base is not None:
            raise InvalidInput("Retry takes either base (and cap) or a list of delays, not both")
        if self.cap is not None and self.base is None:
            raise InvalidInput("Retry(cap=...) needs a base: without one the waits are Hangfire's")
        if self.jitter is False and self.base is None and not listed:
            raise InvalidInput(
                "Retry(jitter=False) needs a base or a list of delays: Hangfire's waits are always spread"
            )
        if len(listed) > bounds.PAIRS_MAX:
            raise InvalidInput(
                f"Retry(delays) has {len(listed)} waits, at most {bounds.PAIRS_MAX}: the last one repeats, and a function may "
                f"say how long each is"
            )
        jitter = self.base is not None if self.jitter is None else self.jitter
        base_ms = 0 if self.base is None else milliseconds(self.base, "Retry(base)")
        cap_ms = 0 if self.cap is None else milliseconds(self.cap, "Retry(cap)")
        if (self.base is not None and not base_ms) or (self.cap is not None and not cap_ms):
            # The store takes a base or cap of 0 for "not set".
            listed = (0,)
            base_ms = 0
            cap_ms = 0
        return RetryPolicy(
            attempts=checked_option("Retry(max)", self.max, bounds.whole("attempts", 0, bounds.RETRIES_MAX)),
            delays_ms=tuple(milliseconds(delay, "Retry(delays)") for delay in listed),
            base_ms=base_ms,
            cap_ms=cap_ms,
            on_exceed=checked_option("Retry(on_exceed)", self.on_exceed, bounds.on_exceed),
            jitter=checked_option("Retry(jitter)", jitter, bounds.flag("jitter")),
        )

    def _listed(self) -> tuple[Duration, ...]:
        if callable(self.delays):
            wants_failure(self.delays)
            return ()
        if isinstance(self.delays, str):  # Each character would count as a delay.
            raise InvalidInput(f"Retry(delays={self.delays!r}): give a list of waits, [{self.delays!r}]")
        try:
            return tuple(self.delays)
        except TypeError:
            raise InvalidInput(
                f"Retry(delays={self.delays!r}): give a list of waits, or a function"
            ) from None

    def headers(self) -> tuple[tuple[str, str], ...]:
        """Return the retry settings that the worker applies, as headers of the job: the names of
        exception types, and whether a function computes the delays."""
        requested = "" if self.function is None else str(self.max)
        on = _names("Retry(on)", self.on)
        not_on = _names("Retry(not_on)", self.not_on)
        found = ((RETRY_ON, on), (RETRY_NOT_ON, not_on), (RETRIES_ASKED_FOR, requested))
        headers = tuple((name, value) for name, value in found if value)
        checked_option("Retry(on, not_on)", headers, bounds.HEADERS)
        return headers


NO_RETRY: Final = Retry(max=0)
"""Pass this as `retry` to let a job fail at its first failed attempt."""


def may_retry_after(headers: Sequence[tuple[str, str]], failure: Failure) -> bool:
    """Return whether the job's `Retry` allows a retry after a failure. An exception group is
    retried only if each of its errors would be retried alone."""
    return all(may_retry(headers, error_types) for error_types in types_of_each_error(failure))


def may_retry(headers: Sequence[tuple[str, str]], error_types: Sequence[str]) -> bool:
    """Return whether the job's `Retry(on=..., not_on=...)` allows a retry after an error.
    `error_types` names the error's class and its base classes."""
    for name, value in headers:
        hit = any(kind in error_types for kind in value.split())
        if (name == RETRY_ON and not hit) or (name == RETRY_NOT_ON and hit):
            return False
    return True


def own_headers(headers: Iterable[tuple[str, str]]) -> dict[str, str]:
    """Return the headers of the user, without those of quorker."""
    return {name: value for name, value in headers if not is_own_header(name)}


def is_own_header(name: object) -> bool:
    """Return whether quorker owns this header."""
    return name in (RETRY_ON, RETRY_NOT_ON) or str(name).startswith(OWN_HEADER_PREFIX)


def _names(what: str, kinds: Sequence[ErrorKind]) -> str:
    return " ".join([_name(what, kind) for kind in items_of(what, kinds)])


def _name(what: str, kind: object) -> str:
    if isinstance(kind, str):
        return kind
    if isinstance(kind, type) and issubclass(kind, BaseException):
        return qualified_name(kind)
    raise InvalidInput(f"{what}: {kind!r} is no exception type: write ConnectionError, or its name")
