"""Draws the object and the arguments for any operation of the public API.

The operation's signature says which arguments exist, and `POOLS` has their values by name. Names
come from pools of two or three, so that calls meet each other. Jobs and batches come from earlier
calls of any process. Durations are written as numbers, as timedeltas or as text.
"""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from datetime import UTC, datetime
from typing import Any, Final
from zoneinfo import ZoneInfo

from quorker import Call, Rate
from quorker.client.step_records import NOTE_PREFIX
from quorker_core.jobs.records.lifecycle import ENDED, FAILED, SUCCEEDED, UNFINISHED, WAITING
from quorker_sim.cluster.cases.operations import QUEUES
from quorker_sim.workloads.an_app.bodies import STAGE
from quorker_sim.workloads.an_app.calls import (
    IDLE,
    KEYS,
    PLAIN_TASKS,
    SHARED,
    TAGS,
    TaskCall,
    instant_in,
    written,
)
from quorker_sim.workloads.an_app.timeline import HEADER
from quorker_sim.workloads.an_app.uses import UNKNOWN_ID, Use
from quorker_sim.world.randomness import Stream

SCHEDULES: Final = ("schedule-a", "schedule-b")
EACH_SECOND: Final = "* * * * * *"
ALWAYS: Final = ("timeout", "limit")  # Their defaults are longer than a run and than most lists.
TIMING: Final = ("debounce", "delay", "at", "enqueue_timeout")
NOT_FOR_FOLLOWERS: Final = (*SHARED, *TIMING)
IN_CHAINS: Final = (*PLAIN_TASKS, "workflow")


class Arguments:
    """Fills in one `Use`. `new_call` returns a new `TaskCall`, as `Actions` draws it."""

    def __init__(self, use: Use, draw: Stream, new_call: Callable[..., TaskCall]) -> None:
        self.use = use
        self.draw = draw
        self._new_call = new_call
        self._program = use.program

    def fill(self) -> None:
        """Draw what the use lacks. Each optional argument is passed to half of the calls."""
        use = self.use
        operation = self.use.operation
        use.target = use.target or TARGETS[operation.owner](self)
        parameters = [*operation.signature.parameters.values()][1:]
        is_required = {each.name: each.default is each.empty for each in parameters if _is_named(each)}
        fixed = {*use.given}
        for name in (*is_required, *operation.options):
            keys = (f"{operation.name}.{name}", f"{operation.owner}.{name}", name)
            pool = next(POOLS[key] for key in keys if key in POOLS)
            rarity = 4 if operation.name == "Monitoring.jobs" else 2  # Many criteria would match no job.
            if name not in fixed and (is_required.get(name) or name in ALWAYS or not self.draw.below(rarity)):
                use.given[name] = pool(self)
        if operation.name in FITTINGS:
            FITTINGS[operation.name](self)

    def duration(self, *ms: int) -> object:
        return written(self.draw.choice(ms), self.draw.below(4))

    def states(self, among: Sequence[str] = (*UNFINISHED, *ENDED)) -> object:
        """Return one state, or a list of states."""
        states = self.draw.sample(sorted(among), self.draw.between(1, 4))
        return states if states[1:] else states[0]

    def span(self) -> tuple[datetime | None, datetime | None]:
        start = instant_in(-self.draw.between(300, 1_500))
        end = instant_in(-self.draw.below(300))
        return self.draw.choice(((start, None), (None, end), (start, end)))

    def job_id(self) -> str:
        """Return the id of an unfinished job, a new job, a job on disk, any job, or no job."""
        timeline = self._program.timeline
        known = [*timeline.jobs]
        unfinished = [job.id for job in timeline.jobs.values() if job.state not in ENDED]
        group = (
            self.draw.choice((unfinished, unfinished, known[-6:], timeline.calls_on_disk(), known)) or known
        )
        return self.draw.choice(group) if group and self.draw.below(16) else UNKNOWN_ID

    def job(self) -> object:
        return self._program.app.job(self.job_id())

    def batch(self) -> object:
        ids = [job.spec.batch_id for job in self._program.timeline.jobs.values() if job.spec.batch_id]
        return self._program.app.batch_by_id(self.draw.choice([*ids[-12:], UNKNOWN_ID]))

    def task(self) -> object:
        self.use.calls.append(call := self._new_call())
        return self._program.task_for(call)

    def prepared(self, call: TaskCall, **using: object) -> Call[object]:
        self.use.calls.append(call)
        return self._program.prepare(call, **using)

    def call(self) -> Call[object]:
        return self.prepared(self._new_call())

    def chain(self) -> Call[object]:
        chain = self.prepared(self._new_call(IN_CHAINS, SHARED))
        for _ in range(self.draw.below(3)):
            on = POOLS["on"](self)
            call = self._new_call(IN_CHAINS, NOT_FOR_FOLLOWERS)
            behind = {"on": on, "behind": self.use.calls[-1].name}
            chain = chain.then(self.prepared(replace(call, options={**call.options, **behind})), on)
        return chain

    def scheduled(self) -> Call[object]:
        call = self._new_call(("plain",), (*NOT_FOR_FOLLOWERS, "headers", "expires"))
        call = replace(call, name=f"schedule-{call.name}", is_large=False, waits_for_child=False)
        return self.prepared(call, headers={HEADER: call.name})

    # ------------------------------------------------------------------ arguments that must fit

    def one_of(self, *names: str) -> str:
        """Keep exactly one of these arguments, and return its name."""
        kept = self.draw.choice(names)
        self.drop(*names)
        self.use.given[kept] = POOLS[kept](self)
        return kept

    def drop(self, *names: str) -> None:
        for name in names:
            self.use.given.pop(name, None)

    def fit_follower(self) -> None:
        call = self._new_call(IN_CHAINS, TIMING)
        link = {"after": self.use.target.id, "on": self.use["on"]}
        self.use.given["call"] = self.prepared(replace(call, options={**call.options, **link}))

    def fit_requeue(self) -> None:
        """Run a durable job again only after its end, because its oracle follows one run."""
        job_id = self.use.target.id
        given = self.use.given
        records = self._program.ledger.store.steps.of(job_id).records
        places = [place for place in records if not place.startswith(NOTE_PREFIX)]
        if given.pop("from_step", None) and places:
            given["from_step"] = self.draw.choice(places)
        if job_id in self._program.timeline.workflows:
            is_plain = self.use.operation.method == "requeue" and "from_step" not in given
            given["expected"] = sorted(ENDED) if is_plain else [SUCCEEDED, FAILED]

    def fit_reschedule(self) -> None:
        self.one_of("delay", "at")
        self.fit_requeue()

    def fit_timing(self) -> None:
        if self.one_of("cron", "every") == "every":
            self.drop("tz")
        misfire = self.use["misfire"]
        has_faults = self._program.ledger.world.case.plan
        if misfire != "skip":
            self.drop("grace")
        # With faults, a jump of the wall clock would make more jobs than a run can finish.
        if has_faults and misfire == "all":
            self.drop("misfire")
        if has_faults and misfire == "skip":
            self.use.given.setdefault("grace", 1)

    def fit_search(self) -> None:
        """Give each criterion once, either as an option or in the search language."""
        self.drop((self.use["search"] or "").partition(":")[0])

    def fit_rule(self) -> None:
        if len(self.use.given) == 1:
            self.use.given["concurrency"] = 1

    def fit_queue(self) -> None:
        """Leave the hand-written durable jobs in the default queue alone."""
        if self.use["name"] == "default":
            self.use.given["task"] = self.draw.choice(PLAIN_TASKS)


def _is_named(parameter: Any) -> bool:
    return parameter.kind not in (parameter.VAR_POSITIONAL, parameter.VAR_KEYWORD)


def _among(*values: object) -> Callable[[Arguments], Any]:
    return lambda a: a.draw.choice(values)


def _part_of_app(name: str) -> Callable[[Arguments], Any]:
    return lambda a: getattr(a.use.program.app, name)


TARGETS: Final[Mapping[str, Callable[[Arguments], Any]]] = {
    "App": lambda a: a.use.program.app,
    "Task": Arguments.task,
    "Call": Arguments.chain,
    "JobHandle": Arguments.job,
    "BatchHandle": Arguments.batch,
    **{
        owner: _part_of_app(owner.lower())
        for owner in ("Schedules", "Queues", "Workers", "Tenants", "Limits", "Monitoring")
    },
}
_FLAG: Final = _among(True, True, False)
_TASKS: Final = _among(*PLAIN_TASKS, "workflow", "fancy*", "pl?in")
POOLS: Final[Mapping[str, Callable[[Arguments], Any]]] = {
    # jobs and batches
    "job_id": Arguments.job_id,
    "jobs": lambda a: [a.draw.choice((a.job, a.job_id))() for _ in range(a.draw.below(5))],
    "calls": lambda a: [a.draw.choice((a.call, a.chain))() for _ in range(a.draw.between(1, 6))],
    "call": _among(None),  # see `fit_follower`
    "on": _among("success", "success", "failure", "any", "deleted"),
    "timeout": lambda a: a.duration(0, 40, 40, 150, 700),
    "return_exceptions": _FLAG,
    "lend": _FLAG,
    "on_commit": _FLAG,
    "expected": Arguments.states,
    "from_step": _among("any"),  # see `fit_requeue`
    "delay": lambda a: a.duration(0, 50, 400),
    "at": lambda a: instant_in(a.draw.between(-50, 400)).astimezone(
        a.draw.choice((UTC, ZoneInfo("Asia/Tokyo")))
    ),
    "unique": lambda a: f"{a.draw.choice(PLAIN_TASKS)}:{a.draw.choice(KEYS)}",
    "App.find_job.task": _among(*PLAIN_TASKS),
    "App.find_job.tenant": _among("", "acme", *KEYS),
    "JobHandle.signal.name": _among("unheard"),  # `Actions.workflow` sends those that bodies receive.
    "value": _among(7, "text", [1, None]),
    "JobHandle.published.name": _among(STAGE, "unpublished"),
    "kind": _among(str),
    "JobHandle.after": _among(0, 1, 2, 9),
    # schedules
    "recurring_id": _among(*SCHEDULES),
    "Schedules.call": Arguments.scheduled,
    "cron": _among(EACH_SECOND),
    "every": lambda a: a.duration(700, 1_000),
    "tz": _among(UTC, "Europe/Berlin", ZoneInfo("Asia/Tokyo")),
    "misfire": _among("once", "skip", "skip", "all"),
    "grace": lambda a: a.duration(200, 1_000),
    "start_date": lambda a: instant_in(a.draw.between(-500, 300)),
    "end_date": lambda a: instant_in(a.draw.between(1_400, 4_000)),
    "count": _among(1, 3, 7),
    # queues, workers and rules
    "Queues.name": _among(*QUEUES, IDLE, IDLE, "unused"),
    "Workers.name": _among("c2", "c2", "nobody"),
    "Tenants.name": _among(*KEYS, "acme", "*"),
    "Limits.name": _among("pool/a", "line/a", "line", "plain"),
    "reason": _among("", "maintenance"),
    "author": _among("ann", "bob"),
    "Queues.state": lambda a: a.states(WAITING),
    "Queues.restore.task": _among(*PLAIN_TASKS),
    "within": lambda a: a.duration(100, 600, 3_600_000),
    "weight": _among(1, 3),
    "Tenants.concurrency": _among(1, 2),
    "Limits.concurrency": _among(1),  # A higher one would override the limits that the oracles know.
    "waiting_max": _among(2, 6, 100),
    "rate": _among("20/s", "3/100ms", Rate(10, 0.25, burst=2)),
    "paused": _FLAG,
    # lists and searches
    "limit": _among(1, 1, 2, 3, 50),
    "Monitoring.after": _among(""),  # The caller then asks for all further pages.
    "state": Arguments.states,
    "task": _TASKS,
    "queue": _among(*QUEUES, IDLE, IDLE),
    "tag": _among(*TAGS),
    "error": _among("planned", "TIMEOUT", "call1"),
    "where": lambda a: {"key": a.draw.choice(KEYS)},
    "search": _among("tenant:a", "-queue:other", "task:plain,fancy", "-task:plain"),
    "created": Arguments.span,
    "changed": Arguments.span,
    "longer": lambda a: a.duration(100, 600),
    "what": _among("succeeded", "failed", "deleted"),
    "unit": _among("hour", "day"),
    "first": _among(0, 1, 3),
    "Monitoring.name": _among(*PLAIN_TASKS),
    "sample": _among(2, 100),
    "operators_only": _FLAG,
}
"""Maps a parameter to the function that draws its value. A key with the name of an operation or of
its class comes first."""
FITTINGS: Final[Mapping[str, Callable[[Arguments], None]]] = {
    "JobHandle.then": Arguments.fit_follower,
    "JobHandle.requeue": Arguments.fit_requeue,
    "JobHandle.reschedule": Arguments.fit_reschedule,
    "Schedules.set": Arguments.fit_timing,
    "Monitoring.jobs": Arguments.fit_search,
    "Tenants.set": Arguments.fit_rule,
    "Limits.set": Arguments.fit_rule,
    "Queues.purge": Arguments.fit_queue,
    "Queues.restore": Arguments.fit_queue,
}
"""Has a function for each operation whose arguments depend on each other."""
