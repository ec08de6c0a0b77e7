"""Defines the options that decide when the jobs of a task may start: `Limit`, `Rate`, `Ordered` and
`Debounce`. Their keys can contain arguments of the call."""

import inspect
import re
from collections import Counter, defaultdict
from collections.abc import Callable, Collection, Iterator
from copy import copy, deepcopy
from dataclasses import dataclass
from functools import lru_cache, partial
from string import Formatter
from typing import Final, Literal, TypeAlias
lazy import hashlib

from quorker.values.aliases import Annotation, Args, Kwargs
from quorker.values.checks import Duration, checked_option, milliseconds
from quorker.values.hints import fields_of, is_record, positional, with_fields
from quorker.values.objects import secret_class
from quorker.values.reasons import without_values
from quorker_core.durations import SECOND_NS, UNIT_NS, UNIT_PATTERN
from quorker_core.errors import InvalidInput
from quorker_core.frozen import record
from quorker_core.jobs.commands import bounds
from quorker_core.jobs.commands.catalogue import NewJob, StartOptions
from quorker_core.packing import UserValue
from quorker_core.signatures import signature_of

ArgumentKey: TypeAlias = str | Callable[..., object]
"""A format string with arguments of the task, or a function that gets them."""
_RATE: Final = re.compile(rf"(\d+)\s*/\s*(\d*)\s*({UNIT_PATTERN})")
TENANT_NAME: Final = bounds.text("name", 1, bounds.NAME_CHARS_MAX)
_LIMIT: Final = bounds.whole("limit", 1, bounds.START_LIMIT_MAX)
_BURST: Final = bounds.whole("burst", 1, bounds.BURST_MAX)


@dataclass(frozen=True, slots=True)
class Limit:
    """At most `n` jobs with the same key run at a time, in the whole cluster.

    Use the same limit for a key in all queues, or the jobs with the higher limit can starve the
    others. After each job, its slot and its permit under the limit are idle for one commit.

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

    If a job has both a rate limit and a concurrency limit, the two share one key.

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


@dataclass(frozen=True, slots=True)
class Ordered:
    """Jobs with the same key run one at a time, in the order in which they were enqueued. A job
    keeps its position while it is delayed or waits for a retry.

    `ordered="{account}"` is short for `ordered=Ordered("{account}")`.

    A job has one key, which `ordered` shares with `rate`. So `ordered="{account}", rate="1/s"`
    starts one job a second for each account. `ordered` cannot be combined with `concurrency` or
    `mutex`. A job cannot wait for a later job with its own key, so `result()` raises
    `InvalidInput`. To move a job to another key, delete it and enqueue a new one.

    Args:
        key: Which jobs keep their order, as for `Limit`. Without a key, all jobs of the task do.
        on_failure: What happens when a job fails permanently or is quarantined. With "hold", the
            later jobs wait until it is requeued or deleted. With "continue", they run.
        group: Tasks that name the same group share their keys.
    """

    key: ArgumentKey | None = None
    on_failure: Literal["hold", "continue"] = "hold"
    group: str | None = None

    def __post_init__(self) -> None:
        if self.on_failure not in ("hold", "continue"):
            raise InvalidInput(f'Ordered(on_failure={self.on_failure!r}): write "hold" or "continue"')
        _check_names(self.key, self.group, "Ordered")


@dataclass(frozen=True, slots=True)
class Debounce:
    """Merges calls with the same `unique` key into one job, which has the last arguments.

    `debounce=5` is short for `debounce=Debounce(5)`.

    Calls are merged only if they also have the same task, queue, tenant, limit key and batch. Later
    calls of a chain and HTTP requests with an `Idempotency-Key` are never merged.

    `debounce` cannot be combined with `delay`, `at`, `after`, `unique_for` or `unique_while`.
    Recurring jobs and outboxes refuse it. A batch is refused with `key_held` while a job outside
    the batch holds the unique key of one of its jobs.

    Args:
        wait: The job starts this long after the last call.
        at_most: The job starts at the latest this long after the first call. Default: no limit.
    """

    wait: Duration
    at_most: Duration | None = None

    def __post_init__(self) -> None:
        least_ms = max(1, milliseconds(self.wait, "debounce"))
        if self.at_most is not None and milliseconds(self.at_most, "Debounce(at_most)") < least_ms:
            raise InvalidInput(
                f"Debounce({self.wait!r}, at_most={self.at_most!r}): at_most must be above 0 and no shorter "
                f"than the wait; leave it out for no limit"
            )


def read_rate(value: object) -> Rate:
    """Return the `Rate` for a rate or its text, such as "10/s" or "1/30s". Raises
    `InvalidInput`."""
    if isinstance(value, Rate):
        return value
    found = _RATE.fullmatch(value.strip()) if isinstance(value, str) else None
    if found is None:
        raise InvalidInput(
            f'rate={value!r}: write "10/s", "100/m", "1/30s" (ms, s, m, h, d) or Rate(10, per=1)'
        )
    return Rate(int(found[1]), int(found[2] or 1) * UNIT_NS[found[3]] / SECOND_NS)


def read_limit(value: Limit | int) -> Limit:
    """Return the `Limit` for a limit or a number. Raises `InvalidInput`."""
    if isinstance(value, Limit):
        return value
    return Limit(checked_option("concurrency", value, _LIMIT))


def _check_names(key: object, group: str | None, what: str) -> None:
    if key is not None and not callable(key) and not _is_text(key):
        raise InvalidInput(f"{what}(key={key!r}): give a format string such as '{{customer}}' or a function")
    if group is not None:
        checked_option(f"{what}(group)", group, bounds.TASK)


@record
class StartPlan:
    """Builds the start conditions of a task's jobs, such as concurrency and rate limits. `start`
    has all conditions except the limit key, which `key` builds from the arguments of each call."""

    start: StartOptions
    group: str
    key: KeyMaker | None

    @property
    def fixed(self) -> StartOptions | None:
        """Return the start conditions that all jobs of the task share, or None if the conditions
        depend on a job's arguments."""
        if self.key is None:
            is_limited = self.start.limit or self.start.rate or self.start.ordered
            return self.start._replace(key=self.group if is_limited else "")
        return None

    def of_call(self, args: Args, kwargs: Kwargs) -> StartOptions:
        """Return the start conditions for a valid call. Raises `InvalidInput` for a wrong key."""
        assert self.key is not None
        text = f"{self.group}/{self.key.key_of(args, kwargs)}"
        return self.start._replace(key=checked_key(f"limit key of {self.group}", text))


def _one_of(task: str, what: str, limit: Limit | Ordered | None, rate: Rate | None) -> UserValue:
    """Return the `key` or the `group` (as `what` selects) of a task's limit and rate. They must not
    differ, because a job has only one limit key."""
    of_limit = getattr(limit, what, None)
    of_rate = getattr(rate, what, None)
    if of_limit and of_rate and of_limit != of_rate:
        option = "order" if isinstance(limit, Ordered) else "concurrency"
        raise InvalidInput(
            f"task {task}: its {option} has the {what} {of_limit!r}, its rate {of_rate!r}; a job has one limit key, so "
            f"name it once"
        )
    return of_limit or of_rate


def start_plan(
    task: str,
    signature: inspect.Signature,
    concurrency: Limit | None,
    rate: Rate | None,
    ordered: Ordered | None,
    expires_ms: int,
    expires_wt: int,
) -> StartPlan | None:
    """Return how a task's jobs get their start conditions, or None if nothing limits them. Raises
    `InvalidInput`."""
    if concurrency is None and rate is None and ordered is None and not expires_ms and not expires_wt:
        return None
    if concurrency and ordered:
        raise InvalidInput(
            f"task {task} has both ordered= and a concurrency or mutex, but a job has one limit key, and the "
            f"jobs of an ordered key run one at a time: remove one of the options"
        )
    start = StartOptions(
        limit=concurrency.n if concurrency else 0,
        rate=rate.n if rate else 0,
        rate_ms=milliseconds(rate.per, "Rate(per)") if rate else 0,
        burst=rate.burst if rate else 1,
        within_ms=expires_ms,
        by_wt=expires_wt,
        ordered=ordered.on_failure if ordered else "",
    )
    key = _one_of(task, "key", concurrency or ordered, rate)
    group = _one_of(task, "group", concurrency or ordered, rate)
    return StartPlan(start, group or task, key and KeyMaker("limit key", task, key, signature))


def with_tenant(job: NewJob, tenant: str | None) -> NewJob:
    """Return the job with this tenant, or without one. Raises `InvalidInput`."""
    if tenant is None:
        return job._replace(start=job.start and job.start._replace(tenant=""))
    if tenant in ("", bounds.ALL_TENANTS):
        raise InvalidInput(f'tenant={tenant!r}: a name cannot be empty or "*", which stands for the defaults')
    name = checked_option("tenant", tenant, TENANT_NAME)
    return job._replace(start=(job.start or StartOptions())._replace(tenant=name))


def debounced(job: NewJob, debounce: Debounce) -> NewJob:
    """Return the job with a debounce. Raises `InvalidInput` if its other options forbid that."""
    if not job.unique_key:
        raise InvalidInput(
            f"task {job.task} has debounce= without a unique key, which says which calls are merged: "
            f'add a key such as unique="{{argument}}"'
        )
    if job.delay_ms or job.at_wt is not None or job.parent_id:
        raise InvalidInput(
            f"task {job.task}: debounce= decides when the job starts, so it cannot have delay=, at= or "
            f"after=. Leave that option out, or enqueue from Python with using(debounce=None, unique=None)"
        )
    at_most_ms = milliseconds(debounce.at_most or 0, "at_most")
    return job._replace(
        delay_ms=milliseconds(debounce.wait, "debounce"),
        unique_ms=bounds.UNTIL_START,
        start=(job.start or StartOptions())._replace(debounce=True, debounce_max_ms=at_most_ms),
    )


# ---------------------------------------- keys with arguments

# This matches what may follow a field's name in a format string, such as `.id`, `[0]` or `:03d`.
_FORM: Final = r"\s*+(?:[.\[!:](?:[^{}]|\{\w*\})*+)?"
_BRACES: Final = re.compile(
    rf"(\{{)?\{{\s*+(?P<name>[^\W\d]\w*+)(?:(?P<form>{_FORM})|[^{{}}]*+)\}}(?(1)\}})|[{{}}]"
)
"""This pattern matches `{name...}`, `{{name...}}`, or a single brace."""
# Keys may contain untrusted data. Refuse fields that could read secrets through attributes such as
# `.__class__`, or fill the memory with a width of four or more digits.
_UNFIT: Final = re.compile(r"\.__|:.*\d{4}")


def checked_key(what: str, key: str) -> str:
    """Return a key that was made of arguments. The error omits it, as it may have a hidden one."""
    try:
        return bounds.KEY(key)
    except bounds.BadCommand as error:
        raise InvalidInput(
            f"the {what} has {len(key)} characters: it {error.reason.removeprefix('key: ')}"
        ) from None


class KeyMaker:
    """Builds a unique key or limit key from the arguments of each call. `what` names the key in
    errors. With a `salt`, secrets become digests. Raises `InvalidInput` for a format string with an
    unknown argument."""

    def __init__(
        self, what: str, task: str, key: ArgumentKey, signature: inspect.Signature, salt: str = ""
    ) -> None:
        self.what = what
        self.task = task
        self.key = key
        self.signature = signature
        self._for_key = partial(in_fixed_order, salt=salt) if salt else in_fixed_order
        parameters = signature.parameters.values()
        self._positional = [each.name for each in positional(signature)]
        self._defaults = {each.name: each.default for each in parameters if each.default is not each.empty}
        self._is_variadic = any(each.kind in (each.VAR_POSITIONAL, each.VAR_KEYWORD) for each in parameters)
        if callable(self.key):
            self._names = _keywords_of(self.key)
            return
        if not _is_text(self.key):
            raise InvalidInput(
                f"task {self.task}: the {self.what} is {self.key!r}: give a format string such as '{{customer}}' or a function"
            )
        self._names = self._checked_names(self.key)

    def avoids(self, hidden: Collection[str]) -> bool:
        """Return whether the key is certainly made without these arguments. A function gets all
        arguments, and the caller may have put any value into a text without fields."""
        if callable(self.key) or not self._names:
            return False
        parameters = self.signature.parameters
        named = {name for name, each in parameters.items() if each.kind is not each.VAR_KEYWORD}
        return self._names <= named - {*hidden}

    def key_of(self, args: Args, kwargs: Kwargs) -> str:
        """Return the key of a valid call. Raises `InvalidInput` if it cannot be made of the
        arguments."""
        try:
            if isinstance(self.key, str):
                values = self._by_name(args, kwargs)
                for name in self._names & values.keys():
                    values[name] = self._for_key(values[name])
                return self.key.format_map(values)
            omitted = (self._names & self._defaults.keys()) - {*self._positional[: len(args)]}
            keywords = {name: self._defaults[name] for name in omitted} | dict(kwargs)
            made = self.key(*map(self._for_key, args), **self._for_key(keywords))
        except Exception as error:  # noqa: BLE001  # A key function may raise anything.
            why = without_values(str(error), [args, kwargs], fields=kwargs)
            raise InvalidInput(
                f"the {self.what} of this call cannot be made: {type(error).__name__}: {why}"
            ) from None
        if isinstance(made, bool) or not isinstance(made, (str, int)):
            raise InvalidInput(
                f"the {self.what} of this call is a {type(made).__name__}: its function must return a string or an int"
            )
        return str(made)

    def _by_name(self, args: Args, kwargs: Kwargs) -> dict[str, UserValue]:
        if not self._is_variadic:  # This avoids `Signature.bind`, which is slow.
            return {**self._defaults, **dict(zip(self._positional, args, strict=False)), **kwargs}
        bound = self.signature.bind(*args, **kwargs)
        bound.apply_defaults()
        return _with_keywords(bound, self.signature)

    def _checked_names(self, template: str) -> set[str]:
        """Return the arguments that a format string names."""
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
        return set(names)


def _keywords_of(function: Callable[..., object]) -> set[str]:
    """Return the parameters of a key function that can be given by name."""
    try:
        parameters = signature_of(function).parameters.values()
    except ValueError:  # Some builtins, such as `str`, have no signature.
        return set()
    return {each.name for each in parameters if each.kind in (each.POSITIONAL_OR_KEYWORD, each.KEYWORD_ONLY)}


def _is_text(key: object) -> bool:
    return isinstance(key, str) and bool(key)


def _with_keywords(bound: inspect.BoundArguments, signature: inspect.Signature) -> dict[str, UserValue]:
    """Return all arguments by name, also those in `**kwargs`."""
    found = dict(bound.arguments)
    for name, parameter in signature.parameters.items():
        if parameter.kind is parameter.VAR_KEYWORD:
            found.update(bound.arguments.get(name, {}))
    return found


def template_of(text: str, signature: inspect.Signature) -> str | None:
    """Convert a text to a format string, or return None if the text has no field. The text may
    contain braces that are data, as in JSON.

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
        return literal_key(found[0])

    template = _BRACES.sub(escaped, text)
    return template if is_template else None


def literal_key(text: str) -> str:
    """Return the format string whose result is this text, for a key that is data."""
    return text.replace("{", "{{").replace("}", "}}")


# ---------------------------------------- dicts and sets in keys
#
# Equal arguments must give the same key, so their dicts and sets are sorted. Sorted values are
# still formatted as Python formats them. This keeps keys compatible with earlier releases, for
# dicts that were already sorted and for all other values.

_SCALARS: Final = frozenset({type(None), bool, int, float, str, bytes})
_SEQUENCES: Final[tuple[Annotation, ...]] = (list, tuple)
_SECRET_CLASSES_MAX: Final = 256
_UNORDERED_DICTS: Final = (dict, defaultdict, Counter)  # An OrderedDict keeps its order.


class _SortedSet(frozenset[object]):
    __slots__ = ()

    def __iter__(self) -> Iterator[object]:
        return iter(sorted(super().__iter__(), key=_rank))

    def __repr__(self) -> str:
        return "{" + ", ".join(map(repr, self)) + "}" if self else "set()"


class _SortedFrozenDict(frozendict[object, object]):
    __slots__ = ()

    def __repr__(self) -> str:
        return repr(dict(self))


def in_fixed_order(value: UserValue, salt: str = "") -> UserValue:
    """Return an equal value in which all dicts and sets are sorted. The original is unchanged. With
    a `salt`, secrets are formatted as digests, so that different secrets give different keys."""
    kind = value.__class__
    if kind in _SCALARS:
        return value
    fixed = partial(in_fixed_order, salt=salt)
    if kind in _SEQUENCES:
        return kind(map(fixed, value))
    if kind in (set, frozenset):
        return _SortedSet(map(fixed, value))
    if kind is frozendict:
        return _SortedFrozenDict(fixed(dict(value)))
    if kind in _UNORDERED_DICTS:
        ordered = copy(value)
        ordered.clear()
        ordered.update({key: fixed(value[key]) for key in sorted(value, key=_rank)})
        return ordered
    if not is_record(kind):
        return _with_digest(value, salt) if salt and secret_class(value) else value
    given = {each.name: getattr(value, each.name, None) for each in fields_of(kind)}
    changed = {name: new for name, old in given.items() if (new := fixed(old)) is not old}
    return with_fields(copy(value), changed) if changed else value


def _with_digest(secret: UserValue, salt: str) -> UserValue:
    """Return a copy of a secret that differs only in its text. No constructor is called, because
    that of a subclass may take other arguments or change the value."""
    shown = copy(secret)
    shown.__class__ = _digest_class(secret.__class__, salt)
    return shown


@lru_cache(_SECRET_CLASSES_MAX)
def _digest_class(kind: type[UserValue], salt: str) -> type:
    """Return a subclass of a pydantic secret whose text is a digest instead of a mask. Keys are
    displayed, so the digest is slow to compute. Processes compare it, so it must never change."""

    def digest(secret: UserValue) -> str:
        text = repr(in_fixed_order(secret.get_secret_value(), salt))
        return f"<secret {hashlib.pbkdf2_hmac('sha256', text.encode(), salt.encode(), 10_000, 12).hex()}>"

    def equals(secret: UserValue, other: UserValue) -> bool:
        return isinstance(other, kind) and secret.get_secret_value() == other.get_secret_value()

    def reduce(secret: UserValue) -> object:  # `pickle` cannot find the subclass by its name.
        return object.__new__, (kind,), secret.__dict__

    def copied(secret: UserValue, memo: dict[int, object] | None = None) -> object:
        """Keep the subclass, which `copy` and `deepcopy` would lose through `reduce`."""
        new: UserValue = object.__new__(secret.__class__)
        new.__dict__.update(secret.__dict__ if memo is None else deepcopy(secret.__dict__, memo))
        return new

    with_digest = {"__str__": digest, "__repr__": digest, "__copy__": copied, "__deepcopy__": copied}
    like_original = {"__eq__": equals, "__hash__": kind.__hash__, "__reduce__": reduce}
    return type(kind.__name__, (kind,), with_digest | like_original)


def _rank(value: object) -> tuple[int, UserValue]:
    if isinstance(value, (int, float)):
        return 0, value
    return (1, value) if isinstance(value, str) else (2, repr(value))
