"""`Limit` and `Rate` limit how many jobs of a task run at a time and start in a period. Their keys
can contain arguments of the call."""

from __future__ import annotations

import inspect
import re
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from string import Formatter
from typing import Any, Final, TypeAlias

from quorker.values.checks import UNIT_MS, Duration, checked_option, milliseconds
from quorker_core.errors import InvalidInput
from quorker_core.frozen import record
from quorker_core.jobs.commands import bounds
from quorker_core.jobs.commands.catalogue import StartRules

ArgumentKey: TypeAlias = str | Callable[..., object]
"""A format string with arguments of the task, or a function that gets them."""
_RATE: Final = re.compile(r"(\d+)\s*/\s*(\d*)\s*(ms|s|m|h|d)")
_LIMIT: Final = bounds.whole("limit", 1, bounds.START_LIMIT_MAX)
_BURST: Final = bounds.whole("burst", 1, bounds.BURST_MAX)


@dataclass(frozen=True, slots=True)
class Limit:
    """At most `n` jobs with the same key run at a time, in the whole cluster.

    Args:
        n: How many jobs may run at a time.
        key: A format string with arguments of the task (`"{customer}"`), or a function that is
            called with the arguments. Without a key, all jobs of the task count together.
        group: Tasks that name the same group share their keys.
    """

    n: int
    key: ArgumentKey | None = None
    group: str | None = None

    def __post_init__(self) -> None:
        checked_option("Limit(n)", self.n, _LIMIT)
        _check_names(self.key, self.group, "Limit")


@dataclass(frozen=True, slots=True)
class Rate:
    """At most `n` jobs with the same key start in any period of `per` (a duration), evenly
    spread.

    `"10/s"` is short for `Rate(10, per=1)`. The units are ms, s, m, h and d.

    Args:
        n: How many jobs may start in a period.
        per: The length of the period.
        burst: How many jobs may start at once after a pause. A period can then have `n + burst - 1`
            starts.
        key: Which jobs count together, as for `Limit`.
        group: Tasks that name the same group share their keys.
    """

    n: int
    per: Duration = 1
    burst: int = 1
    key: ArgumentKey | None = None
    group: str | None = None

    def __post_init__(self) -> None:
        checked_option("Rate(n)", self.n, _LIMIT)
        checked_option("Rate(burst)", self.burst, _BURST)
        ms = milliseconds(self.per, "Rate(per)")
        if not self.n <= ms <= bounds.RATE_MS_MAX:
            raise InvalidInput(
                f"Rate({self.n}, per={self.per!r}): at most one start a millisecond, and at most 31 days to count over"
            )
        _check_names(self.key, self.group, "Rate")


def read_rate(value: Any) -> Rate:
    """Return the `Rate` for a rate or its text, such as "10/s" or "1/30s". Raises
    `InvalidInput`."""
    if isinstance(value, Rate):
        return value
    found = _RATE.fullmatch(value.strip()) if isinstance(value, str) else None
    if found is None:
        raise InvalidInput(
            f'rate={value!r}: write "10/s", "100/m", "1/30s" (ms, s, m, h, d) or Rate(10, per=1)'
        )
    return Rate(int(found[1]), int(found[2] or 1) * UNIT_MS[found[3]] / 1000)


def read_limit(value: Limit | int) -> Limit:
    """Return the `Limit` for a limit or a number. Raises `InvalidInput`."""
    if isinstance(value, Limit):
        return value
    return Limit(checked_option("concurrency", value, _LIMIT))


def _check_names(key: Any, group: str | None, what: str) -> None:
    if key is not None and not callable(key) and (not isinstance(key, str) or not key):
        raise InvalidInput(f"{what}(key={key!r}): give a format string such as '{{customer}}' or a function")
    if group is not None:
        checked_option(f"{what}(group)", group, bounds.TASK)


@record
class StartPlan:
    """Makes the start rules of a task's jobs. `rules` has everything but the key, which `key` makes
    from the arguments."""

    rules: StartRules
    group: str
    key: KeyMaker | None

    @property
    def fixed(self) -> StartRules | None:
        """Return the rules of every job, if they do not depend on arguments."""
        if self.key is None:
            return self.rules._replace(key=self.group if self.rules.limit or self.rules.rate else "")
        return None

    def rules_of(self, args: Sequence[Any], kwargs: Mapping[str, Any]) -> StartRules:
        """Return the rules of a valid call. Raises `InvalidInput` if its key cannot be made."""
        assert self.key is not None
        text = f"{self.group}/{self.key.key_of(args, kwargs)}"
        return self.rules._replace(key=checked_option(f"limit key of {self.group}", text, bounds.KEY))


def _one_of(task: str, what: str, of_limit: Any, of_rate: Any) -> Any:
    """Return the key or group that a limit and a rate share, because a job has only one."""
    if of_limit and of_rate and of_limit != of_rate:
        raise InvalidInput(
            f"task {task}: its concurrency has the {what} {of_limit!r}, its rate {of_rate!r}; a job has one limit key, so "
            f"name it once"
        )
    return of_limit or of_rate


def start_plan(
    task: str,
    signature: inspect.Signature,
    concurrency: Limit | None,
    rate: Rate | None,
    expires_ms: int,
    expires_wt: int,
) -> StartPlan | None:
    """Return how a task's jobs get their start rules, or None if nothing limits them. Raises
    `InvalidInput`."""
    if concurrency is None and rate is None and not expires_ms and not expires_wt:
        return None
    rules = StartRules(
        "",
        concurrency.n if concurrency else 0,
        rate.n if rate else 0,
        milliseconds(rate.per, "Rate(per)") if rate else 0,
        rate.burst if rate else 1,
        expires_ms,
        expires_wt,
    )
    key = _one_of(task, "key", concurrency and concurrency.key, rate and rate.key)
    group = _one_of(task, "group", concurrency and concurrency.group, rate and rate.group)
    return StartPlan(rules, group or task, key and KeyMaker("limit key", task, key, signature))


# ---------------------------------------- keys with arguments

_FORM: Final = r"\s*+(?:[.\[!:](?:[^{}]|\{\w*\})*+)?"  # of a field, behind its name
_BRACES: Final = re.compile(
    rf"(\{{)?\{{\s*+(?P<name>[^\W\d]\w*+)(?:(?P<form>{_FORM})|[^{{}}]*+)\}}(?(1)\}})|[{{}}]"
)
"""This pattern matches `{name...}`, `{{name...}}`, or a single brace."""
# Keys may contain untrusted data: no field may fill the memory or read secrets from objects.
_UNFIT: Final = re.compile(r"\.__|:.*\d{4}")


class KeyMaker:
    """Builds a unique key or limit key from the arguments of each call. `what` names the key in
    errors. Raises `InvalidInput` for a format string with an unknown argument."""

    def __init__(self, what: str, task: str, key: ArgumentKey, signature: inspect.Signature) -> None:
        self.what, self.task, self.key, self.signature = what, task, key, signature
        parameters = signature.parameters.values()
        self._positional = [each.name for each in positional(signature)]
        self._defaults = {each.name: each.default for each in parameters if each.default is not each.empty}
        self._is_variadic = any(each.kind in (each.VAR_POSITIONAL, each.VAR_KEYWORD) for each in parameters)
        if callable(self.key):
            return
        if not _is_text(self.key):
            raise InvalidInput(
                f"task {self.task}: the {self.what} is {self.key!r}: give a format string such as '{{customer}}' or a function"
            )
        self._check_template(self.key)

    def key_of(self, args: Sequence[Any], kwargs: Mapping[str, Any]) -> str:
        """Return the key of a valid call. Raises `InvalidInput` if it cannot be made of the
        arguments."""
        try:
            if isinstance(self.key, str):
                return self.key.format_map(self._by_name(args, kwargs))
            made = self.key(*args, **kwargs)
        except Exception as error:
            raise InvalidInput(
                f"the {self.what} of this call cannot be made: {type(error).__name__}: {error}"
            ) from error
        if isinstance(made, bool) or not isinstance(made, (str, int)):
            raise InvalidInput(
                f"the {self.what} of this call is {made!r}: its function must return a string or an int"
            )
        return str(made)

    def _by_name(self, args: Sequence[Any], kwargs: Mapping[str, Any]) -> dict[str, Any]:
        if not self._is_variadic:  # `bind` is slow
            return {**self._defaults, **dict(zip(self._positional, args, strict=False)), **kwargs}
        bound = self.signature.bind(*args, **kwargs)
        bound.apply_defaults()
        return _with_keywords(bound, self.signature)

    def _check_template(self, template: str) -> None:
        subject = f"task {self.task}: the {self.what} {template!r}"
        try:
            fields = [(name, form) for _, name, form, _ in Formatter().parse(template) if name is not None]
        except ValueError as error:
            raise InvalidInput(f"{subject} is no format string: {error}") from None
        names = [re.split(r"[.\[]", field, maxsplit=1)[0] for field, _ in fields]
        known = self.signature.parameters
        takes_any = any(each.kind is each.VAR_KEYWORD for each in known.values())
        unknown = [name for name in names if name not in known and (not takes_any or not name)]
        if unknown:
            raise InvalidInput(
                f"{subject} names {unknown[0]!r}, which is no argument of {self.task}{self.signature}; if the braces belong "
                f"to the key, write {{{{{unknown[0]}}}}}"
            )
        unfit = [field for name, form in fields if _UNFIT.search(field := f"{name}:{form}")]
        if unfit:
            raise InvalidInput(f"{subject}: {{{unfit[0]}}} is no field for a key")


def _is_text(key: object) -> bool:
    return isinstance(key, str) and bool(key)


def _with_keywords(bound: inspect.BoundArguments, signature: inspect.Signature) -> dict[str, Any]:
    """Return all arguments by name, also those in `**kwargs`."""
    found = dict(bound.arguments)
    for name, parameter in signature.parameters.items():
        if parameter.kind is parameter.VAR_KEYWORD:
            found.update(bound.arguments.get(name, {}))
    return found


def template_of(text: str, signature: inspect.Signature) -> str | None:
    """Return a text that may contain data, such as JSON, as a format string; None if it has no
    field.

    A name in braces is a field; doubled braces stand for single ones. All other braces are text.
    """
    if not _is_text(text) or "{" not in text:
        return None
    is_template = False

    def escaped(found: re.Match[str]) -> str:
        nonlocal is_template
        if found["form"] is not None or found["name"] in signature.parameters:
            is_template = True
            return found[0]
        return found[0].replace("{", "{{").replace("}", "}}")

    template = _BRACES.sub(escaped, text)
    return template if is_template else None


def positional(signature: inspect.Signature) -> list[inspect.Parameter]:
    """Return the parameters that accept positional arguments, without `*args`."""
    kinds = inspect.Parameter.POSITIONAL_ONLY, inspect.Parameter.POSITIONAL_OR_KEYWORD
    return [each for each in signature.parameters.values() if each.kind in kinds]
