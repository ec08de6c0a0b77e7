"""`quorker job enqueue` enqueues a job by the name of its task, with or without the task's code."""

from dataclasses import dataclass, replace
from datetime import datetime
from inspect import Signature
from typing import Annotated, Final

import trio
from cyclopts import Parameter

from quorker.admin import reads
from quorker.admin.declared_tasks import find_task
from quorker.admin.enqueueing import JobRequest, is_known, new_job, surprises
from quorker.admin.parsing import suggestion
from quorker.admin.reads import run
from quorker.admin.text import instant_text
from quorker.application import load_app
from quorker.cli.options import AppOption, ClientOptions
from quorker.cli.output import print_note, print_result
from quorker.cli.resources import read_back
from quorker.cli.task_arguments import read_call, refuse_broken_call
from quorker.cli.values import AS_DURATION, DurationOption, instant, option, waiting_time
from quorker.client import audit
from quorker.client.blockers import is_served
from quorker.client.enqueueing import submit_jobs
from quorker.client.operations import ConnectionHost
from quorker.jobs import JobHandle
from quorker.options import options_at
from quorker.tasks import RegisteredTask
from quorker_core.errors import InvalidInput, QuorkerError
from quorker_core.jobs.commands.catalogue import NewJob
from quorker_core.jobs.commands.new_job import DEFAULT_QUEUE, RetryPolicy
from quorker_core.jobs.queries.hidden_keys import hidden_words, shown_unique_key
from quorker_transport.clock import wall_ms
from quorker_transport.connection import Connection

SERVED_PAUSES: Final = (0.1, 0.2, 0.3, 0.4, 0.0)


@Parameter(name="*")
@dataclass(frozen=True, slots=True, kw_only=True)
class EnqueueOptions:
    """The options of the new job."""

    kw: Annotated[tuple[str, ...], option("Keyword argument, name=value. Repeatable.")] = ()
    queue: Annotated[str | None, option("Queue of the job.")] = None
    priority: Annotated[int | None, option("-100 to 100, higher runs first.")] = None
    delay: Annotated[DurationOption, option("Run after this time: 90s, 10m, 2h, 1d.")] = None
    at: Annotated[
        datetime | None, option("Run at this time: 2027-01-01T12:00:00+00:00.", converter=instant)
    ] = None
    job_timeout: Annotated[DurationOption, option("Stop each attempt after this time.")] = None
    retries: Annotated[int | None, option("Retries after the first attempt; 0 for none.")] = None
    unique: Annotated[
        str | None, option("Key that only one unfinished job of the task and tenant may have.")
    ] = None
    debounce: Annotated[
        DurationOption, option("Replace the waiting job of the unique key, and run it after this time.")
    ] = None
    debounce_at_most: Annotated[DurationOption, option("Longest time that --debounce postpones a job.")] = (
        None
    )
    tenant: Annotated[str | None, option("Customer for whom the job runs. Tenants take turns.")] = None
    ordered: Annotated[str | None, option("Key whose jobs run one at a time, first in, first out.")] = None
    limit_key: Annotated[str | None, option("Key under which the task's concurrency and rate count it.")] = (
        None
    )
    after: Annotated[str | None, option("Run after this job has succeeded.")] = None
    tags: Annotated[tuple[str, ...], option("Tag to find it by. Repeatable.", "--tag")] = ()
    hide: Annotated[
        tuple[str, ...],
        option("Show this argument as <hidden>: its name, or 0 for the first positional one. Repeatable."),
    ] = ()
    app: AppOption = None
    unchecked: Annotated[bool, option("Enqueue even if no worker has the task yet.")] = False
    wait: Annotated[
        float | None, option("Wait this long for the result and print it: 30, 90s, 2m."), AS_DURATION
    ] = None


async def enqueue(
    task: str, *args: str, job: EnqueueOptions = EnqueueOptions(), client: ClientOptions = ClientOptions()
) -> None:
    """Enqueue a job of TASK and print its id.

    The job gets the options that its task declares, if a worker with that task has ever started.
    Arguments are JSON (42, true, '[1, 2]') or else text. A word that begins with { or [ must be
    valid JSON, unless its parameter is a str. With --app, all words are parsed according to the
    task's annotations.

    The command needs your code, in --app or QUORKER_APP, only if no worker has ever had the task,
    or if a key comes from a function and you do not give it. Put `--` before arguments that begin
    with a minus.
    """
    if job.wait is not None:
        waiting_time(job.wait, "--wait")
    local = None if job.app is None else _task_of(job.app, task)
    request = job_request(task, *read_call(args, job.kw, local.function if local else None), job)
    # Check the request before connecting. A limit key needs the description of the task.
    unkeyed = replace(request, options={**request.options, "limit_key": None})
    new = new_job(request if local else unkeyed, local)
    async with client.connect(writes=True) as connection:
        declared = None if local else await run(connection, find_task(task))
        asking = is_known(task, declared, "Use --unchecked")
        is_checked = job.app is not None or (not job.unchecked and await run(connection, asking))
        if not local:
            signature, texts = (declared.signature, declared.texts) if declared else (Signature(), ())
            refuse_broken_call(args, job.kw, signature, texts)
            new = new_job(request, declared)
        if declared and (why := declared.mismatch(request.args, request.kwargs)):
            print_note(f"the job will wait for a worker with other code, because {why}")
        for warning in surprises(request, local or declared):
            print_note(warning)
        existed: list[bool | None] = []
        (job_id,) = await run(connection, submit_jobs((new,), existed=existed))
        is_debounced = existed[0] and new.start and new.start.debounce
        if is_debounced:
            print_note(f"no job was created: job {job_id} is postponed, and has the new arguments")
        elif existed[0]:
            key = shown_unique_key(new.unique_key, hidden_words(new.headers))
            print_note(f"no job was created: job {job_id} holds the unique key {key!r}")
        if is_debounced or not existed[0]:
            what = f"{'Debounce' if is_debounced else 'Enqueue'}: job {job_id} of {task}"
            await run(connection, audit.write(client.actor, what, f"/jobs/{job_id}"))
        due = await read_back(f"job {job_id} is stored", lambda: _due(connection, job_id, new.queue))
        if not local and not declared:
            _note_default_options(task, job)
        if job.wait is not None:
            await _print_result(connection, job_id, client, job.wait)
            return
    due = _due_here(new) if due is None else due
    when = f"scheduled for {instant_text(due)} UTC" if due else "enqueued"
    print_result(client.output, {"id": job_id, "due_wt": due}, f"{job_id}  {when}")
    if not is_checked:
        print_note(f"did not check that a worker has task {task!r}: --app MODULE:app does")


def job_request(task: str, args: list[object], kwargs: dict[str, object], job: EnqueueOptions) -> JobRequest:
    names = [*({*options_at("cli")} - {"retry", "timeout"}), "retries", "debounce_at_most", "limit_key"]
    given = {name: getattr(job, name) for name in sorted(names)} | {"timeout": job.job_timeout}
    options = {name: value for name, value in given.items() if value not in (None, ())}
    return JobRequest(task=task, args=args, kwargs=kwargs, options=options)


def _task_of(app: str, name: str) -> RegisteredTask:
    tasks = load_app(app).tasks
    if name not in tasks:
        raise InvalidInput(f"{app} has no task {name!r}. {suggestion(name, tasks)}")
    return tasks[name]


def _note_default_options(task: str, job: EnqueueOptions) -> None:
    """Print a note about the options that the job may lack, because its task is unknown here."""
    chosen = {
        f"queue {DEFAULT_QUEUE}": job.queue,
        "no timeout": job.job_timeout,
        f"{RetryPolicy().attempts} retries": job.retries,
    }
    if left := [text for text, given in chosen.items() if given is None]:
        print_note(
            f"the job has {', '.join(left)}: use --app MODULE:app (or QUORKER_APP) to apply the options of {task}"
        )


async def _due(connection: Connection, job_id: str, queue: str) -> int:
    """Return when the stored job is due, or 0 for now. Prints a note if its queue has no worker."""
    found = await run(connection, reads.find_job(job_id, "local"))
    for pause in SERVED_PAUSES:  # A worker that has just started needs a moment to announce its queues.
        if await run(connection, is_served(queue)):
            break
        await trio.sleep(pause)
    else:
        print_note(f"no worker takes jobs from queue {queue!r}: the job waits until one does")
    return found.due_wt if found else 0


def _due_here(new: NewJob) -> int:
    """Return when a new job is due by the clock of this machine, or 0 for now."""
    if new.at_wt is not None:
        return new.at_wt
    return wall_ms() + new.delay_ms if new.delay_ms else 0


async def _print_result(connection: Connection, job_id: str, client: ClientOptions, wait: float) -> None:
    handle: JobHandle[object] = JobHandle(job_id, ConnectionHost(connection))
    try:
        value = await handle.aresult(wait)
    except QuorkerError as error:
        if job_id not in str(error):
            print_note(f"job {job_id} is stored, but its result could not be read")
        raise
    print_result(client.output, {"id": job_id, "result": value}, f"{job_id}  succeeded: {value!r}")
