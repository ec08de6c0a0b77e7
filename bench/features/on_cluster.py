"""Features of the job queue, on a real member."""

from collections import OrderedDict
from collections.abc import Callable
from datetime import UTC, datetime
from decimal import Decimal
from functools import partial
from typing import Final
from uuid import UUID

from features.interfaces import Timed, awaited, command, member_with_dashboard, run_command
from features.tasks import Line, app, fail, parent, plain, typed, wait
from quorker import Batch, JobHandle
from quorker_jepsen_like.waiting import until

PATIENCE_SECONDS: Final = 300

SHAPES: Final[dict[str, Callable[[list[JobHandle[None]]], dict[str, object]]]] = {
    "flat": lambda _: {},
    "chain": lambda jobs: {"after": jobs[-1], "on": "any"} if jobs else {},
    "fan": lambda jobs: {"after": jobs[0], "on": "any"} if jobs else {},
    "ordered": lambda _: {"ordered": "key"},
}
"""How the jobs of a batch depend on each other: the options of a job, given the jobs before it."""


def batch_of(shape: str, size: int) -> Batch:
    with app.batch("import", finally_=plain.using(queue="callbacks").call()) as batch:
        for number in range(size):
            plain.using(batch=batch, **SHAPES[shape](batch.jobs)).enqueue(number)
    return batch


def cancels(shape: str, size: int) -> Timed:
    """Previews and cancels of a batch with `size` waiting jobs."""
    new_batch = partial(batch_of, shape, size)
    with member_with_dashboard() as site, app.connect():
        batch = new_batch()
        yield site.get("/batches/ID", batch.id)
        yield site.get("/jobs/ID/delete", batch.jobs[0].id)
        yield command("job delete ID --dry-run", batch.jobs[0].id)
        yield command("job cancel --queue default --dry-run")
        yield command("batch cancel ID --dry-run", batch.id)
        yield command("batch cancel ID --yes", batch.id)
        yield "batch.cancel", new_batch().cancel
        yield awaited("batch.acancel", new_batch().acancel)
        yield site.confirm("/batches/ID/cancel", new_batch().id)
        yield "app.batch", new_batch
        yield command("job cancel --queue default --yes")
        new_batch()
        yield "app.queues.purge", partial(app.queues.purge, "default")


def failed_batch(size: int) -> Batch:
    with app.batch("import", retention="1d") as batch:
        for number in range(size):
            batch.add(fail.using(unique=f"order {number}").call(number))
    batch.wait_ended(PATIENCE_SECONDS)
    return batch


def failed_jobs(size: int) -> Timed:
    """Answers that include the history, which has a batch of `size` failed jobs."""
    with member_with_dashboard() as site:
        run_command("history set --memory-jobs 0")
        run_command("store set --keep-failed 1s")
        with app.connect(workers=100):
            batch = failed_batch(size)
        _, read_history = site.get("/api/v1/store/history")
        until(lambda: f'"jobs":{size}' in read_history().replace(" ", ""), "the jobs are in the history")
        with app.connect():
            yield "app.monitoring.statistics", app.monitoring.statistics
            yield awaited("app.monitoring.astatistics", app.monitoring.astatistics)
            yield "app.monitoring.task", partial(app.monitoring.task, "fail")
            yield "app.find_job", partial(app.find_job, unique="order 0")
            yield "batch.members", batch.members
        yield command("status")
        yield command("doctor", codes=(0, 1))
        yield command("task show fail")
        yield command("history show")
        yield command("batch jobs ID", batch.id)
        yield command("backup saved.backup")
        for path in (
            "/",
            "/queues",
            "/tasks?name=fail",
            "/batches/ID",
            "/api/v1/tasks/fail",
            "/api/v1/cluster",
        ):
            yield site.get(path, batch.id)


def checks(size: int) -> Timed:
    """`size` waiting jobs with typed arguments, and a durable job with as many children."""
    with member_with_dashboard() as site:
        with app.connect(workers=1):
            job = parent.enqueue(size)
            until(lambda: job.state() == "Awaiting", "the job waits for its children", PATIENCE_SECONDS)
        with app.connect():
            calls = [typed.call(lines_of(2)) for _ in range(size)]
            yield "app.enqueue_many", partial(app.enqueue_many, calls)
            yield awaited("app.aenqueue_many", app.aenqueue_many, calls)
        yield command("job check features.tasks:app --save jobs")
        yield command("job check features.tasks:app --from jobs")
        yield command("job cancel ID --dry-run", job.id)
        yield site.get("/jobs/ID/cancel", job.id)
        yield site.get("/jobs/ID", job.id)


class OwnUUID(UUID):
    """Stands for the subclass of a database driver."""


def lines_of(size: int, kind: type[UUID] = UUID) -> list[Line]:
    now = datetime.now(UTC)
    return [Line(kind(int=number), now, Decimal(number)) for number in range(size)]


def values(size: int) -> Timed:
    """Arguments and signals with `size` lines."""
    lines = lines_of(size)
    rows = [vars(line) for line in lines]
    arguments = {
        "dicts with UUIDs": rows,
        "subclasses of UUID": [vars(line) for line in lines_of(size, OwnUUID)],
        "an OrderedDict": OrderedDict((str(number), number) for number in range(size)),
    }
    as_text = [{name: str(value) for name, value in row.items()} for row in rows]
    with member_with_dashboard() as site, app.connect(workers=1):
        for name, value in arguments.items():
            yield f"a whole job with {name}", lambda value=value: plain.enqueue(value).result()
        yield "a whole job with dataclasses", lambda: typed.enqueue(lines).result()
        yield "job.signal", partial(wait.using(delay="1d").enqueue().signal, "lines", lines)
        yield awaited("job.asignal", wait.using(delay="1d").enqueue().asignal, "lines", lines)
        waiting = wait.using(delay="1d").enqueue()
        yield site.post("/api/v1/jobs/ID/signals/lines", {"value": as_text}, waiting.id)
        yield site.post("/api/v1/jobs", {"task": "typed", "args": [as_text], "delay": "1d"})
        job = plain.using(delay="1d").enqueue(rows)
        yield "app.monitoring.job", partial(app.monitoring.job, job.id)
        yield command("job show ID", job.id)
        for path in ("/jobs/ID", "/jobs/ID/edit", "/api/v1/jobs/ID"):
            yield site.get(path, job.id)
        yield site.post("/api/v1/jobs/ID/edit", {"args": [as_text]}, job.id)
