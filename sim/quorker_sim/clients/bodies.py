"""Draws random bodies for durable jobs, and runs them by replaying their step records.

It stands in for `quorker.durable`, with which it shares the `Matcher`. A run is a generator that
yields commands and receives their replies. It yields None while a step does its work.
"""

from __future__ import annotations

from collections.abc import Generator, Iterable
from contextlib import suppress
from typing import Any, Final, NamedTuple, TypeAlias, TypeVar

from quorker_core.jobs.commands import catalogue as c
from quorker_core.jobs.commands.steps import StepKind, StepRecord, step_from_wire
from quorker_core.replay import UNDO, Matcher
from quorker_sim.clients.drawn_values import SIGNALS, TENANTS
from quorker_sim.oracles.job_checks import EDITED
from quorker_sim.oracles.steps import DURABLE, StepOracles
from quorker_sim.world.randomness import Stream

T = TypeVar("T")
Running: TypeAlias = Generator[c.Command | None, Any, T]

RESTARTED: Final = EDITED + b"by a restart"
CHILD: Final = b"child of "
_SIMPLE: Final = ("step", "step", "step", "sleep", "receive", "receive", "any")


class Call(NamedTuple):
    """Describes one line of a body. `number` decides its details, such as a duration."""

    kind: str
    number: int
    branches: tuple[tuple[Call, ...], ...] = ()


def body_of(seed: int, args: bytes) -> tuple[Call, ...]:
    """Return the body of the job with these arguments. Every body ends, even without signals."""
    draw = Stream(seed, "body", args.decode())

    def lines(kinds: tuple[str, ...], most: int) -> tuple[Call, ...]:
        return tuple(line(draw.choice(kinds)) for _ in range(draw.between(1, most)))

    def line(kind: str) -> Call:
        branches = tuple(lines((*_SIMPLE, "child"), 3) for _ in range(2 if kind == "gather" else 0))
        return Call(kind, draw.below(1 << 16), branches)

    if CHILD in args or RESTARTED in args:
        return lines(_SIMPLE, 3)
    most = 7 if args.startswith(DURABLE.encode()) else 3  # Jobs with drawn options are far more numerous.
    return lines((*_SIMPLE, "step", "child", "child", "gather", "gather", "commit", "restart"), most)


class Suspended(Exception):
    """Unwinds a branch that cannot continue in this run."""


class StepFailed(Exception):
    """Unwinds a branch whose step has failed for good."""


class RunEnded(Exception):
    """Unwinds the whole body. The worker then sends `report`."""

    def __init__(self, report: c.Command) -> None:
        self.report = report


class BodyRun:
    """Runs a body once. To simulate a bad deploy, the call at the place `changed` gets other
    arguments."""

    def __init__(self, grant: c.JobGrant, records: Iterable[StepRecord], oracles: StepOracles) -> None:
        assert grant.steps is not None
        self.grant = grant
        self.records = {record.place: record for record in records}
        self.changed = ""
        self.to_undo: list[str] = []
        self._generation, self._closing = grant.steps.generation, grant.steps.closing
        self._oracles = oracles
        self._matcher = Matcher(self.records)
        self._waits: list[str] = []

    def run(self, body: tuple[Call, ...]) -> Running[c.Command]:
        """Return the command with which the worker reports this run."""
        job_id, token = self.grant.job_id, self.grant.token
        try:
            yield from self._close(body) if self._closing else self._branch("", body)
        except Suspended:
            return c.EndRun(job_id, token, "park", tuple(self._waits))
        except StepFailed as error:
            return c.FailJob(job_id, token, "StepFailed", str(error), "", final=True)
        except RunEnded as ended:
            return ended.report
        return c.EndRun(job_id, token, "closed") if self._closing else c.CompleteJob(job_id, token)

    def _close(self, body: tuple[Call, ...]) -> Running[None]:
        with suppress(Suspended, StepFailed):
            yield from self._branch("", body)
        self._waits.clear()
        for record in [*self.records.values()] if self._closing == "cancel" else ():
            if record.children:
                yield from self._call(StepRecord(UNDO + record.place, "cancel", jobs=record.children))
        for place in reversed(self.to_undo):
            yield from self._step(UNDO + place, failures=len(place) % 2)

    def _branch(self, branch: str, calls: tuple[Call, ...]) -> Running[None]:
        for call in calls:
            yield from self._line(self._matcher.reach(branch, call.kind), call)

    def _line(self, place: str, call: Call) -> Running[None]:
        delay_ms, signals = call.number % 199 >> call.number % 5, (SIGNALS[call.number % 2],)
        match call.kind:
            case "step":
                self.may_have_begun(place)
                yield from self._step(place, failures={0: 2, 1: 1, 2: 1}.get(call.number % 12, 0))
            case "sleep":
                yield from self._call(StepRecord(place, "sleep", delay_ms=delay_ms))
            case "receive" | "any":
                kind: StepKind = "any" if call.kind == "any" else "receive"
                yield from self._call(StepRecord(place, kind, delay_ms=delay_ms, signals=signals))
            case "child":
                yield from self._child(f"{place}/0/", call.number)
            case "gather":
                yield from self._gather(place, call)
            case "commit":
                yield from self._call(StepRecord(place, "commit"))
                self.to_undo.clear()
            case _:
                self._require_live(place)
                grant = self.grant
                raise RunEnded(c.EndRun(grant.job_id, grant.token, "restart", args=grant.args + RESTARTED))

    def may_have_begun(self, place: str) -> None:
        """Note a step for its undo. Even without a record, a lost worker may have run it."""
        self.to_undo.append(place)

    def _gather(self, place: str, call: Call) -> Running[None]:
        errors: list[Exception] = []
        for number, calls in enumerate(call.branches):
            try:
                yield from self._branch(f"{place}/{number}/", calls)
            except (Suspended, StepFailed) as error:
                errors.append(error)
        if errors:
            raise next((each for each in errors if isinstance(each, Suspended)), errors[0])

    def _child(self, branch: str, number: int) -> Running[None]:
        """Enqueue a job, signal or cancel it, and usually wait for its end."""
        args = CHILD + f"{self.grant.job_id} {self._generation} {branch}".encode()
        tenant = self.grant.tenant or ("", "", *TENANTS)[number % 7 % 6]
        rules = c.StartRules(tenant=tenant) if tenant else None
        enqueue = c.EnqueueJobs((c.NewJob(DURABLE, args, retention_ms=number & 8, start=rules),))
        record = yield from self._call(StepRecord(f"{branch}enqueue#1", "command"), enqueue)
        if record.state == "failed":
            raise StepFailed(record.place)
        (child,) = record.jobs
        command = c.SignalJob(child, SIGNALS[number % 2], args) if number % 3 else c.CancelJob(child)
        yield from self._call(StepRecord(f"{branch}send#1", "command"), command)
        if number % 5:
            kind: StepKind = ("job", "job", "all", "any")[number >> 4 & 3]
            yield from self._call(StepRecord(f"{branch}result#1", kind, jobs=(child,)))

    def _step(self, place: str, failures: int) -> Running[None]:
        """Run a step that has two tries, of which the first `failures` fail."""
        digest = b"changed" if place == self.changed else b"original"
        self._oracles.on_called(self.grant, place, digest)
        record = self.records.get(place)
        if record is not None and not self.matches(record, digest):
            raise RunEnded(c.EndRun(self.grant.job_id, self.grant.token, "quarantine", reason="mismatch"))
        while record is None or record.state == "due":
            self._require_live(place)
            self._oracles.on_step(self.grant, place, record.generation if record else self._generation)
            yield None
            tries = record.tries + 1 if record else 1
            record = StepRecord(place, digest=digest, value=b"%d" % self.grant.token, tries=tries)
            if tries <= failures:
                retry = record._replace(state="waiting", delay_ms=20)
                record = retry if tries == 1 else record._replace(state="failed")
            record = yield from self.write(record, None)
        if self.outcome(record).state == "failed":
            raise StepFailed(place)

    def matches(self, record: StepRecord, digest: bytes) -> bool:
        return record.digest == digest

    def _call(self, new: StepRecord, command: c.Command | None = None) -> Running[StepRecord]:
        record = self.records.get(new.place)
        if record is None:
            self._require_live(new.place)
            record = yield from self.write(new, command)
        return self.outcome(record)

    def _require_live(self, place: str) -> None:
        if self._closing and not place.startswith(UNDO):
            raise Suspended

    def write(self, record: StepRecord, command: c.Command | None) -> Running[StepRecord]:
        """Store a record together with its command, and return what the store has made of it."""
        is_cancelled, stored = yield c.WriteStep(self.grant.job_id, self.grant.token, record, command)
        if is_cancelled:
            raise RunEnded(c.EndRun(self.grant.job_id, self.grant.token, "park"))
        return record if stored is None else step_from_wire(stored)

    def outcome(self, record: StepRecord) -> StepRecord:
        """Give a record to the body, or suspend the branch if the record still waits."""
        if record.state == "waiting":
            self._waits.append(record.place)
            raise Suspended
        self._oracles.on_outcome(self.grant, record)
        return record
