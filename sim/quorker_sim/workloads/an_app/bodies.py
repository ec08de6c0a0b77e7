"""Defines the durable task, whose body is drawn from the name of its call.

Each line of a body returns its outcome as text. Steps return something else each time they run, so
a replay that repeats a step or confuses two records sees another outcome than the run before it.
"""

from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from contextvars import Context, ContextVar
from datetime import UTC, datetime
from functools import partial
from typing import Any, Final, TypeAlias
from zlib import crc32

import trio

from quorker import (
    BatchPending,
    JobCancelled,
    JobFailed,
    JobNotFound,
    JobPending,
    QuorkerError,
    Retry,
    Step,
    StepFailed,
    WaitTimeout,
    current_job,
)  # fmt: skip
from quorker.jobs import AnyHandle
from quorker_core.jobs.records.lifecycle import DELETED, FAILED
from quorker_core.packing import unpackb
from quorker_core.replay import branch_of
from quorker_sim.stack_engine.stack import RESTART_SECONDS
from quorker_sim.workloads.an_app.calls import SHARED, Parcel, TaskCall, parcel_of
from quorker_sim.workloads.an_app.program import Attempt, Planned, attempt_of
from quorker_sim.workloads.an_app.timeline import ENDED, KEPT, require
from quorker_sim.workloads.an_app.workflows import (
    CANCELLED,
    MATCHED,
    RECEIVED,
    RECORDED,
    STEP_FAILED,
    TIMED_OUT,
    WOKEN,
    LogMoment,
)
from quorker_sim.world.phrases import listed
from quorker_sim.world.randomness import Stream

SIGNALS: Final = ("left", "right")
APPROVAL: Final = "approval"  # This signal is awaited without a timeout.
NOT_FOR_CHILDREN: Final = (*SHARED, "ordered", "at", "enqueue_timeout")
"""Child jobs do not get these options, so that a child belongs to its parent alone and cannot be
queued behind that parent."""
STEP_SECONDS: Final = 0.15
LATE_SECONDS: Final = 0.3  # Without faults, the store must notice a deadline within this time.
# A step must notice a cancel within this many rounds of work, each of which takes 100 ms.
NOTICE_TURNS: Final = 15
FATAL_EVERY: Final = 16  # One in this many steps with an undo cancels its job and kills its worker.
STAGE: Final = "stage"
STEP_RETRY: Final = Retry(max=1, delays=[0.02])
Line: TypeAlias = Callable[["DrawnBody", str, Stream], Awaitable[str]]
_attempt: Final = ContextVar[Attempt]("attempt of a body")


# ---------------------------------------------------------------------- steps


async def _execute(what: str, failures: int, work_ms: int) -> int:
    """Work, and fail in the first executions. Return how often this step or undo has run."""
    attempt = _attempt.get()
    key = f"{what} {current_job.step_id}"
    executions = attempt.program.ledger.executions
    executions[key] = count = executions[key] + 1
    attempt.program.tell(f"runs {key}")
    await attempt.work(work_ms)
    if count <= failures:
        raise Planned(key)
    return count


async def _act(path: str, failures: int, work_ms: int, detail: Any, *, has_undo: bool) -> Parcel:
    attempt = _attempt.get()
    step_id = current_job.step_id
    await attempt.program.live()
    attempt.follow(lambda flow: flow.on_step(path, step_id, has_undo=has_undo))
    if has_undo and not crc32(f"{attempt.call.name} {path}".encode()) % FATAL_EVERY:
        await _cancel_and_die(attempt, step_id)
    count = await _execute("step", failures, work_ms)
    return parcel_of(f"{path} {step_id} {count}", is_large=attempt.call.is_large)


async def _cancel_and_die(attempt: Attempt, step_id: str) -> None:
    """Cancel the job and kill its worker during a step. The step then has no record, but must still
    be undone."""
    program = attempt.program
    ledger = attempt.program.ledger
    is_allowed = ledger.world.case.plan and not ledger.world.is_calm and program.process.name.is_client
    if is_allowed and not ledger.executions[f"death {step_id}"]:
        ledger.executions[f"death {step_id}"] += 1
        ledger.intents.cancelled.add(attempt.job_id)
        with suppress(QuorkerError):
            await program.app.job(attempt.job_id).acancel()
        program.process.restart_seconds = RESTART_SECONDS
        # An empty context keeps the restarted process from inheriting this job's context variables.
        Context().run(program.process.kill)
        await program.live()


async def _watch_for_cancel(path: str, *, cancels: bool) -> bool:
    """Work for a long time, and check that a cancel is noticed soon. With `cancels`, the step first
    cancels its own job. Return whether all the work was done."""
    attempt = _attempt.get()
    turns_since_cancel = 0
    program = attempt.program
    if cancels:
        program.ledger.intents.cancelled.add(attempt.job_id)
        if await program.app.job(attempt.job_id).acancel() and attempt.job_id not in program.timeline.revived:
            attempt.follow(lambda flow: flow.on_cancelled_by_step(path))
    for _ in range(2 * NOTICE_TURNS):
        if current_job.is_cancelled:
            return False
        await attempt.work(100)
        is_held = program.ledger.intents.is_quiet and program.timeline.holds(attempt.job_id, attempt.token)
        turns_since_cancel += is_held and program.timeline.workflows[attempt.job_id].is_cancelled
        with program.process.judging():
            problem = f"{attempt.job_id} does not notice its cancel in step {path}"
            require(turns_since_cancel <= NOTICE_TURNS, CANCELLED, problem, job=attempt.job_id)
    return True


async def _release(
    path: str, failures: int, work_ms: int, detail: Any = None, *, result: Parcel | None
) -> None:
    attempt = _attempt.get()
    step_id = current_job.step_id
    await attempt.program.live()
    if attempt.program.timeline.holds(attempt.job_id, attempt.token):
        running = attempt.program.timeline.running_children(attempt.job_id)
        text = STEP_FAILED if result is None else result.content.decode()
        attempt.follow(lambda flow: flow.on_undoing(path, step_id, text, running))
    if (undo_failures := {0: 2, 1: 1}.get(crc32(path.encode()) % 9, 0)) > STEP_RETRY.max:
        attempt.program.ledger.intents.may_quarantine.add(attempt.job_id)
    await _execute("undo", undo_failures, work_ms % 7)
    attempt.follow(lambda flow: flow.on_undone(path, step_id))


async def _reserve(path: str, failures: int, work_ms: int, detail: Any = None) -> Parcel:
    return await _act(path, failures, work_ms, detail, has_undo=True)


async def _look_up(path: str, failures: int, work_ms: int, detail: Any = None) -> Parcel:
    return await _act(path, failures, work_ms, detail, has_undo=False)


def _pause_of_step(tries: int) -> float:
    return tries / 100


reserve: Final = Step(_reserve, name="reserve", retry=STEP_RETRY, undo=Step(_release, retry=STEP_RETRY))
look_up: Final = Step(
    _look_up, name="look_up", retry=Retry(max=1, delays=_pause_of_step), timeout=STEP_SECONDS
)
watch_for_cancel: Final = Step(_watch_for_cancel, retry=Retry(max=1000, delays=[0.1]))


# ---------------------------------------------------------------------- the body


async def workflow(name: str, key: str, parcel: Parcel, restarts: int = 0) -> Parcel:
    async with attempt_of(name, key, parcel) as attempt:
        _attempt.set(attempt)
        seconds = attempt.began_seconds
        attempt.follow(lambda flow: flow.on_run(restarts, seconds))
        is_short = restarts > 0 or "/" in name
        body = DrawnBody(attempt, restarts)
        outcomes = await body.branch(str(restarts), _SIMPLE if is_short else _AT_TOP, 3 if is_short else 7)
        body.check_timeouts()
        if current_job.attempt <= attempt.call.failures:
            raise Planned(name)
        result = parcel_of(f"{name} {crc32(outcomes.encode())}", is_large=attempt.call.is_large)
        attempt.returns(result)
        return result


class DrawnBody:
    """Runs the randomly generated body of a durable task, as a sequence of actions called lines.
    Each kind of line is a method, which gets the line's position (`path`) and a random stream."""

    def __init__(self, attempt: Attempt, restarts: int) -> None:
        self._attempt = attempt
        self._call = attempt.call
        self._restarts = restarts
        self._ledger = attempt.program.ledger
        self._follow = attempt.follow

    def _draws(self, path: str) -> Stream:
        return Stream(self._ledger.world.case.seed, "body", self._call.name, path)

    def _now(self) -> LogMoment:
        return LogMoment(self._attempt.program.timeline.index, self._attempt.program.timeline.clock_ms)

    async def branch(self, prefix: str, kinds: Sequence[Line], most: int) -> str:
        draw = self._draws(prefix)
        lines = [draw.choice(kinds) for _ in range(draw.between(1, most))]
        return " ".join([await self._line(f"{prefix}.{at}", kind) for at, kind in enumerate(lines)])

    async def _line(self, path: str, kind: Line) -> str:
        now = self._now()
        self._follow(lambda flow: flow.on_reached(path, now))
        outcome = await kind(self, path, self._draws(f"{path} details"))
        self._follow(lambda flow: flow.on_outcome(path, outcome))
        if kind not in (DrawnBody.give_up, DrawnBody.gather):  # These write no record of their own.
            self._follow(lambda flow: flow.on_recorded())
        deadline = self._call.of_body.get("deadline")
        if deadline and self._ledger.intents.is_quiet and not current_job.is_replaying:
            began_after = self._attempt.began_seconds - deadline - LATE_SECONDS
            self._follow(lambda flow: flow.on_late_run(path, began_after))
        return outcome

    # ------------------------------------------------------------------ steps

    async def step(self, path: str, draw: Stream, key: str = "") -> str:
        step: Any = draw.choice((reserve, reserve, look_up))
        failures = draw.choice((0, 0, 0, 0, 0, 1, 1, 2))
        work_ms = draw.choice((1, 5, 5, 30, 30, 200))
        detail = draw.choice(
            (None, self._call.key, {"sizes": {3, 1}, "parcel": parcel_of(path, is_large=False)})
        )
        is_slow = work_ms > 1000 * STEP_SECONDS
        is_quiet = self._ledger.intents.is_quiet
        is_changed = not key and self._has_changed_code()
        process = self._attempt.program.process
        job_id = self._attempt.job_id
        try:
            result = await (step.using(key=key) if key else step)(
                path, failures, work_ms, "new" if is_changed else detail
            )
        except StepFailed:
            with process.judging():
                may_fail = failures > STEP_RETRY.max or (step is look_up and (is_slow or not is_quiet))
                require(may_fail, RECORDED, f"{job_id} fails in step {path} without a reason", job=job_id)
            self._follow(lambda flow: flow.on_outcome(path, STEP_FAILED))
            if key or draw.below(2):
                return STEP_FAILED
            self._attempt.record(lambda timeline: timeline.on_raised(self._attempt.job_id))
            raise
        with process.judging():
            require(
                not is_changed, MATCHED, f"{job_id} replays step {path} despite changed arguments", job=job_id
            )
            problem = f"step {path} of {job_id} returns the result of another step: {result}"
            require(result.content.split()[0] == path.encode(), RECORDED, problem, job=job_id)
            problem = f"step {path} of {job_id} outlasts its timeout"
            require(not (step is look_up and is_slow and is_quiet), RECORDED, problem, job=job_id)
        return str(result.content.decode())

    def _has_changed_code(self) -> bool:
        """Return whether this replay passes other arguments to a step, as after a bad deploy."""
        world = self._ledger.world
        if (
            not self._call.changes_code
            or world.is_calm
            or not current_job.is_replaying
            or self._attempt.token % 3
        ):
            return False
        self._ledger.intents.may_quarantine.add(self._attempt.job_id)
        world.note("replay with changed code")
        return True

    async def keyed_steps(self, path: str, _: Stream) -> str:
        """Call steps from the body's own tasks. Each replay must see them end in the same order."""
        outcomes: dict[str, str] = {}

        async def call(own: str) -> None:
            outcomes[own] = await self._line(own, partial(DrawnBody.step, key=own))

        async with trio.open_nursery() as nursery:
            for number in range(2):
                nursery.start_soon(call, f"{path}.{number}.0")
        has_retries = not all(outcome.rstrip(".").endswith(" 1") for outcome in outcomes.values())
        paths = sorted(outcomes) if has_retries else list(outcomes)
        return " ".join(outcomes[own] for own in paths)

    async def long_step(self, path: str, draw: Stream) -> str:
        is_done = await watch_for_cancel(path, cancels=not draw.below(3))
        intents = self._ledger.intents
        is_cancelled = current_job.id in intents.cancelled or current_job.batch_id in intents.deleted
        may_be_partial = is_cancelled or self._call.is_vetoed
        problem = f"continues with the partial result of step {path}"
        self._require(is_done or may_be_partial, RECORDED, problem)
        return "worked"

    async def time_and_id(self, _path: str, _: Stream) -> str:
        return f"{await current_job.anow()} {await current_job.auuid()}"

    async def publish(self, path: str, _: Stream) -> str:
        await self._publish(path, f"{path} first")
        await self._publish(path, f"{path} second")
        return "published"

    async def _publish(self, path: str, value: str) -> None:
        self._follow(lambda flow: flow.on_publishing(path, value))
        await current_job.apublish(STAGE, value)
        self._follow(lambda flow: flow.on_published(value))

    # ------------------------------------------------------------------ waits

    def _on_waited(self, path: str, ms: int) -> None:
        now = self._now()
        self._follow(lambda flow: flow.on_waited(path, ms, now))
        records = self._ledger.store.steps.of(self._attempt.job_id).records.values()
        is_recorded = any(each.delay_ms is not None and abs(each.delay_ms - ms) <= 1 for each in records)
        self._require(is_recorded, WOKEN, f"has no record of its wait of {ms} ms at step {path}")

    def _require(self, holds: object, oracle: str, problem: str, child: str = "") -> None:
        """Raise a violation unless `holds` is true. Runs that have lost their lease are not
        checked."""
        attempt = self._attempt
        if attempt.program.timeline.holds(attempt.job_id, attempt.token):
            with attempt.program.process.judging():
                require(holds, oracle, f"{attempt.job_id} {problem}", job=(attempt.job_id, child))

    async def sleep(self, path: str, draw: Stream) -> str:
        if draw.below(5):
            await current_job.asleep((ms := draw.log_uniform(1, 300)) / 1000)
            self._on_waited(path, ms)
        else:
            await current_job.asleep(until=datetime(2020, 1, 1, tzinfo=UTC))
        return "slept"

    async def receive(self, path: str, draw: Stream) -> str:
        name = draw.choice(SIGNALS)
        ms = draw.log_uniform(5, 300)
        try:
            value = await current_job.areceive(name, str, timeout=ms / 1000)
        except WaitTimeout:
            value = TIMED_OUT
            self._on_waited(path, ms)
        self._follow(lambda flow: flow.on_received(path, name, value))
        return value

    def check_timeouts(self) -> None:
        """Check, at the end of the body, that no signal of the wrong type has led to an ordinary
        timeout, unless an operator has decided so with a requeue."""
        job_id = self._attempt.job_id
        durable = self._ledger.store.steps.of(job_id)
        if durable.progress.closing or job_id in self._attempt.program.timeline.revived:
            return
        unfit: dict[str, bool] = {}  # whether the last signal of each branch had the wrong type
        for wait in (each for each in durable.records.values() if each.kind == "receive"):
            branch = branch_of(wait.place)
            is_lost = wait.state == "timed_out" and unfit.get(branch)
            self._require(not is_lost, RECEIVED, f"skips a signal, and goes on after {wait.place} times out")
            unfit[branch] = wait.state == "done" and isinstance(unpackb(wait.value), int)

    async def wait_any(self, path: str, draw: Stream, *jobs: AnyHandle) -> str:
        choices: list[Any] = [*jobs, *SIGNALS]
        ms = draw.log_uniform(5, 300)
        try:
            ready = await current_job.await_any(*choices, timeout=ms / 1000)
        except WaitTimeout:
            self._on_waited(path, ms)
            return TIMED_OUT
        if isinstance(ready, str):
            return ready
        timeline = self._attempt.program.timeline
        has_ended = (
            ready.id in timeline.revived
            or ready.id not in timeline.jobs
            or timeline.jobs[ready.id].state in ENDED
        )
        self._require(has_ended, WOKEN, f"is wrongly told at step {path} that {ready.id} has ended", ready.id)
        return str(ready.id)

    async def approval(self, _path: str, _: Stream) -> str:
        return await current_job.areceive(APPROVAL, str)

    # ------------------------------------------------------------------ other jobs

    def _child(self, path: str, task: str, **given: Any) -> TaskCall:
        return self._ledger.features.call(
            f"{self._call.name}/{path}", task, NOT_FOR_CHILDREN, self._call.tenant, **given
        )

    async def child(self, path: str, draw: Stream) -> str:
        """Enqueue a job, perhaps signal or cancel it, and usually wait for its end."""
        if current_job.is_replaying:
            self._ledger.world.note("enqueue of a body replayed")
        job = await self._attempt.program.prepare(
            self._child(path, draw.choice(("plain", "workflow")))
        ).aenqueue()
        self._follow(lambda flow: flow.on_outcome(f"{path} id", job.id))
        self._follow(lambda flow: flow.on_child(path, job.id))
        try:  # Each of these calls may come after the child has expired, for example after a rewind.
            match draw.below(5):
                case 0:
                    await job.acancel()
                case 1 | 2:
                    await job.asignal(draw.choice(SIGNALS), f"from {self._call.name} {path} {job.id}")
                case 3:
                    return await self.wait_any(path, draw, job)
                case _:
                    pass
            return self._checked(job.id, await (job.aresult() if draw.below(3) else job.aresult(0.1)))
        except (JobFailed, JobCancelled, JobPending, JobNotFound) as error:
            return self._checked(job.id, error)

    async def late_child(self, path: str, _: Stream) -> str:
        """Enqueue a job that is often unfinished when this one ends."""
        job = await self._attempt.program.prepare(self._child(path, "plain", delay=1.0)).aenqueue()
        self._follow(lambda flow: flow.on_child(path, job.id))
        return job.id

    async def batch(self, path: str, draw: Stream) -> str:
        program = self._attempt.program
        async with program.app.batch(path) as batch:
            jobs = [batch.add(program.prepare(self._child(f"{path}.{at}", "plain"))) for at in range(2)]
        if not draw.below(4):
            self._ledger.intents.deleted.add(batch.id)
            await batch.acancel()
        try:
            if draw.below(2):
                return (await batch.await_ended(draw.choice((0.1, 60)))).state
            results = await batch.aresults(60, return_exceptions=True)
        except (BatchPending, JobNotFound) as error:
            return type(error).__name__
        return " ".join(self._checked(job.id, result) for job, result in zip(jobs, results, strict=True))

    def _checked(self, job_id: str, result: Any) -> str:
        """Return the result of a child as text, after checking that the child has returned it."""
        timeline = self._attempt.program.timeline
        if isinstance(result, JobFailed | JobCancelled) and job_id in timeline.jobs.keys() - timeline.revived:
            states = [each.name for each in timeline.jobs[job_id].states]
            is_true = (DELETED if isinstance(result, JobCancelled) else FAILED) in states
            problem = f"gets {result!r}, but {job_id} has been {listed(states)}"
            self._require(is_true, RECORDED, problem, job_id)
        if isinstance(result, JobNotFound):
            is_lost = timeline.must_exist(job_id) and not self._ledger.may_have_gaps
            self._require(not is_lost, KEPT, f"does not find its child {job_id}", job_id)
        if isinstance(result, Exception):
            return type(result).__name__
        is_returned = any(each == job_id and value == result for (each, _), value in timeline.results.items())
        self._require(is_returned, RECORDED, f"gets a result that {job_id} never returned: {result}", job_id)
        return str(result.price)

    # ------------------------------------------------------------------ the execution of the job

    async def gather(self, path: str, _: Stream) -> str:
        returned: dict[int, str] = {}

        async def branch(at: int) -> str:
            try:
                returned[at] = await self.branch(f"{path}.{at}", _IN_BRANCH, 3)
            except Exception:
                returned[at] = STEP_FAILED
                raise
            return returned[at]

        try:
            results = await current_job.agather(branch(0), branch(1))
        except (StepFailed, Planned) as error:
            self._require(len(returned) == 2, RECORDED, f"leaves {path} before both branches have ended")
            if isinstance(error, Planned):
                return "a branch gave up"
            raise
        is_right = len(returned) == 2 and [*results] == [returned[0], returned[1]]
        self._require(is_right, RECORDED, f"gathers {results} at {path}, but its branches return {returned}")
        return " ".join(results)

    async def commit(self, path: str, _: Stream) -> str:
        self._follow(lambda flow: flow.on_committing(path))
        await current_job.acommit()
        self._follow(lambda flow: flow.on_committed(path))
        return "committed"

    async def restart(self, path: str, _: Stream) -> str:
        self._follow(lambda flow: flow.on_committing(path))
        self._follow(lambda flow: flow.on_publishing(path, None))
        await current_job.arestart(*self._call.arguments, self._restarts + 1)

    async def give_up(self, path: str, draw: Stream) -> str:
        if draw.below(2):
            raise Planned(path)
        return "continued"


B = DrawnBody
_SIMPLE: Final = (B.step, B.step, B.step, B.sleep, B.receive, B.receive, B.wait_any)
_IN_BRANCH: Final = (*_SIMPLE, B.child, B.give_up, B.give_up)
_AT_TOP: Final = (
    *_SIMPLE, B.step, B.child, B.child, B.batch, B.gather, B.gather, B.keyed_steps, B.approval, B.commit, B.restart, B.give_up,
    B.publish, B.publish, B.time_and_id, B.long_step, B.late_child, B.late_child,
)  # fmt: skip
