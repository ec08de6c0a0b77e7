"""Draws the calls of tasks: their options, their typed arguments, and how their jobs behave.

Each seed turns some options on, and each call gets a random combination of those.
"""

from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass, field, replace
from datetime import UTC, datetime, timedelta
from decimal import Decimal
from enum import Enum
from typing import Any, Final, TypeAlias
from zlib import crc32

from quorker import Debounce, Limit, Ordered, Rate, Retry
from quorker.task_options import LimitOptions
from quorker.values.aliases import Kwargs
from quorker_sim.world.randomness import Stream
from quorker_transport.clock import wall_ms

Options: TypeAlias = dict[str, Any]
"""Holds keyword arguments for the App, such as the options of a task. Each has its own type."""
PAYLOAD_BYTES_MAX: Final = 700
KEYS: Final = ("a", "b")
TAGS: Final = ("red", "blue")
IDLE: Final = "idle"  # No worker serves this queue, so its jobs stay until they are deleted.
BRIEF_SECONDS: Final = 0.3
RETRY: Final = Retry(max=2, delays=[0.03])
PLAIN_TASKS: Final = ("plain", "fancy")
DURABLE_TASKS: Final = ("workflow", "fancy_workflow")


class Colour(Enum):
    RED = "red"
    BLUE = "blue"


@dataclass(frozen=True, slots=True)
class Parcel:
    """Serves as a typed argument and as a typed result."""

    colour: Colour
    price: Decimal
    sent: datetime
    content: bytes
    sizes: frozenset[int] = frozenset()


def parcel_of(text: str, *, is_large: bool) -> Parcel:
    """Return a value that differs for each text. If `is_large` is true, the value is too large for
    the log."""
    number = crc32(text.encode())
    content = text.encode() + (PAYLOAD_BYTES_MAX * b"." if is_large else b"")
    sent = datetime.fromtimestamp(number, UTC)
    return Parcel([*Colour][number % 2], Decimal(number) / 100, sent, content, frozenset({number % 7, 8}))


def instant_in(ms: int) -> datetime:
    """Return the time `ms` milliseconds from now, by the wall clock of the calling process."""
    return datetime.fromtimestamp((wall_ms() + ms) / 1000, UTC)


def wt_of(instant: datetime | None) -> int | None:
    return None if instant is None else round(1000 * instant.timestamp())


def written(ms: int, style: int) -> float | timedelta | str:
    """Return a duration in one of the four styles in which users write it."""
    return (ms / 1000, timedelta(milliseconds=ms), f"{ms}ms", f"{ms / 1000}s")[style]


def ms_of(duration: float | timedelta | str) -> int:
    if isinstance(duration, str):
        return int(duration[:-2]) if duration.endswith("ms") else ms_of(float(duration[:-1]))
    return round(1000 * (duration.total_seconds() if isinstance(duration, timedelta) else duration))


def states_of(given: str | Sequence[str]) -> tuple[str, ...]:
    return (given,) if isinstance(given, str) else tuple(given)


def _seconds(draw: Stream) -> float:
    return draw.log_uniform(10, 400) / 1000


OPTIONS: Final[Mapping[str, Callable[[Stream], Any]]] = {
    "queue": lambda _: "other",
    "priority": lambda draw: draw.between(-1, 2),
    "timeout": lambda draw: draw.choice((0.05, 0.3, 5)),
    "retry": lambda draw: draw.choice(
        (Retry(max=0), Retry(max=1, base=0.05, cap=0.1), Retry(max=1, delays=[0.1], on_exceed="delete"),
         Retry(max=2, delays=[0.02], not_on=[LookupError]), Retry(max=1, delays=[0.02], on=[OSError]),
         Retry(max=2, delays=[0.02, 0.05], on=[OSError, LookupError], jitter=True))
    ),
    "retention": lambda draw: draw.choice((BRIEF_SECONDS, {"Succeeded": BRIEF_SECONDS}, 7200)),
    "unique": lambda _: "job:{key}",
    "tenant": lambda draw: draw.choice(("{key}", "{key}", "acme")),
    "unique_group": lambda _: "shared",
    "unique_for": _seconds,
    "unique_while": lambda draw: draw.choice(("queued", "incomplete")),
    "concurrency": lambda _: Limit(2, "{key}", "pool"),
    "mutex": lambda _: True,
    "rate": lambda draw: Rate(40, burst=draw.between(1, 2)),
    "ordered": lambda draw: Ordered("{key}", draw.choice(("hold", "continue")), "line"),
    "debounce": lambda draw: draw.choice((0, _seconds(draw), Debounce(0.1, at_most=0.25))),
    "expires": lambda draw: draw.choice((0.2, 2)),
    "tags": lambda draw: draw.sample(TAGS, draw.between(1, 2)),
    "headers": lambda draw: {"request": str(draw.below(100))},
    "delay": _seconds,
    "at": lambda draw: instant_in(draw.between(-50, 300)),
    "enqueue_timeout": lambda draw: draw.choice((0.05, 0.4)),
}  # fmt: skip
"""Maps each task option that needs no other job to a function that draws its value. Chains and
batches add `after`, `on` and `batch`."""
EXCLUSIVE: Final = (
    ("delay", "at", "debounce", "after"),
    ("unique_for", "unique_while", "debounce"),
    ("concurrency", "mutex", "ordered"),
)
NEED_A_KEY: Final = ("unique_group", "unique_for", "unique_while", "debounce")
SHARED: Final = ("unique", *NEED_A_KEY)
"""With these options, one job may stand for several calls."""
DURATIONS: Final = ("timeout", "retention", "unique_for", "debounce", "expires", "delay", "enqueue_timeout")
KEPT_BY_MERGE: Final = ("retry", "timeout", "retention")
"""A debounced job keeps these options of its first call, so all such calls have the same values."""


@dataclass(frozen=True, slots=True)
class ChildWait:
    """Describes a wait for a child that works for `work_ms`. The wait ends with the result, with
    its `timeout`, or when the waiting job cancels it after `patience` seconds."""

    work_ms: int
    timeout: float
    patience: float
    lend: bool


@dataclass(frozen=True, slots=True)
class TaskCall:
    """Describes one call of a task. `using` has the call's own options, and `options` has those
    together with the task's options. In a chain, the option `behind` names the call before it.

    The first `failures` attempts of its job raise. A filter deletes the job if `is_vetoed` is true.
    """

    name: str
    task: str
    key: str = KEYS[0]
    using: Kwargs = field(default_factory=Options)
    options: Kwargs = field(default_factory=Options)
    inherited_tenant: str | None = None
    failures: int = 0
    work_ms: int = 1
    is_endless: bool = False  # It works until it is stopped, or all faults end.
    is_large: bool = False
    is_vetoed: bool = False
    waits_for_child: bool = False
    waits: tuple[ChildWait, ...] = ()  # With `waits_for_child`, it has these waits and not a random one.
    changes_code: bool = False
    of_body: Kwargs = field(default_factory=Options)  # a durable task's `children` and `deadline`

    @property
    def parcel(self) -> Parcel:
        return parcel_of(self.name, is_large=self.is_large)

    @property
    def arguments(self) -> tuple[str, str, Parcel]:
        return self.name, self.key, self.parcel

    @property
    def as_written(self) -> Options:
        """Return `using`, with its durations in a style that depends on the name of the call."""
        style = crc32(self.name.encode()) % 4
        return {
            name: written(ms_of(value), style) if name in DURATIONS and type(value) in (int, float) else value
            for name, value in self.using.items()
        }

    @property
    def is_durable(self) -> bool:
        return self.task in DURABLE_TASKS

    @property
    def tenant(self) -> str | None:
        template: str | None = self.options.get("tenant")
        return self.inherited_tenant if template is None else template.format(key=self.key)

    @property
    def retry(self) -> Retry:
        retry: Retry = self.options.get("retry", RETRY)
        return retry

    @property
    def is_retried(self) -> bool:
        """Return whether its `Retry` allows a retry after a planned failure."""
        return not self.retry.not_on and (not self.retry.on or LookupError in self.retry.on)

    @property
    def limit(self) -> tuple[str, int] | None:
        """Return the key of the job's limit, and how many jobs of that key may run at a time."""
        if "ordered" in self.options:
            return f"line/{self.key}", 1
        if "concurrency" in self.options:
            return f"pool/{self.key}", 2
        return (self.task, 1) if "mutex" in self.options else None

    @property
    def is_brief(self) -> bool:
        return bool(self.options.get("retention", 7200) != 7200)


def with_handles(calls: Sequence[TaskCall]) -> list[TaskCall]:
    """Return the calls for which an enqueue returns a handle. Of a chain, that is the last one."""
    followed = {call.options.get("behind") for call in calls}
    return [call for call in calls if call.name not in followed]


def _body_options(draw: Stream) -> Options:
    children = draw.choice(({}, {}, *({"children": each} for each in ("cancel", "wait", "leave"))))
    return children | draw.choice(({}, {}, {"deadline": draw.choice((0.1, 0.4, 3))}))


class Features:
    """Holds the task options that calls may use in the run of one seed, and the options that each
    task declares."""

    def __init__(self, seed: int) -> None:
        draw = Stream(seed, "features")
        self._seed = seed
        self._names = draw.sample([*OPTIONS], draw.between(5, len(OPTIONS)))
        self._has_large_values = bool(draw.below(3))
        not_declared = {*OPTIONS} - LimitOptions.__optional_keys__ | {"debounce", "expires"}
        self._of_shared_jobs = self._options(draw, {}, {*OPTIONS} - {*KEPT_BY_MERGE})
        self.declared: dict[str, Options] = {
            task: self._options(draw, {}, not_declared | {*SHARED}) if task.startswith("fancy") else {}
            for task in (*PLAIN_TASKS, *DURABLE_TASKS)
        }
        self.of_bodies = {task: _body_options(Stream(seed, "body options", task)) for task in DURABLE_TASKS}

    def _options(self, draw: Stream, given: Kwargs, without: Collection[str]) -> Options:
        """Return random options that can be combined with the `given` ones."""
        options: Options = {}
        for name in draw.sample(self._names, draw.between(0, 6)):
            rivals = {rival for group in EXCLUSIVE if name in group for rival in group}
            if name not in without and rivals.isdisjoint((*given, *options)):
                options[name] = OPTIONS[name](draw)
        return options

    def call(
        self, name: str, task: str, without: Collection[str] = (), tenant: str | None = None, **given: object
    ) -> TaskCall:
        """Return the call with this name. It has the `given` options, and none of `without`."""
        draw = Stream(self._seed, "call", name)
        declared = self.declared[task]
        using = self._options(draw, declared | given, without) | given
        if any(option in using for option in SHARED):
            using = {option: using[option] for option in using if option not in KEPT_BY_MERGE}
            using |= {"unique": task + ":{key}", **self._of_shared_jobs}
        call = TaskCall(
            name,
            task,
            draw.choice(KEYS),
            using,
            declared | using,
            tenant,
            failures=draw.choice((0, 0, 0, 0, 0, 1, 1, 3)),
            work_ms=draw.choice((0, 2, 2, 20, 20, 100, 600)),
            is_large=self._has_large_values and not draw.below(5),
            is_vetoed=not draw.below(10 if task in DURABLE_TASKS else 40),
            waits_for_child=task not in DURABLE_TASKS and "/" not in name and not draw.below(12),
            changes_code=not draw.below(6),
            of_body=self.of_bodies.get(task, {}),
        )
        if call.waits_for_child and call.limit is None and "mutex" not in without:
            # Jobs that wait are rare, so each gets a limit whose place it must lend to its child.
            return replace(call, using={**using, "mutex": True}, options={**call.options, "mutex": True})
        return call
