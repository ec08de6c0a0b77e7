"""Reads jobs through the App, and compares the answers with the timeline.

The same checks apply to a job in memory and to one on disk, at every member, before and after a
restore.
"""

from collections import Counter
from collections.abc import Callable, Collection, Mapping
from datetime import UTC, datetime, timedelta
from itertools import pairwise
from typing import Any, Final
from zoneinfo import ZoneInfo

from quorker import JobCancelled, JobFailed, JobNotFound
from quorker.client.step_records import stored_record
from quorker.jobs import AnyHandle
from quorker.values import folders
from quorker_core.jobs.records.jobs import Job
from quorker_core.jobs.records.lifecycle import DELETED, FAILED, SUCCEEDED
from quorker_sim.cluster.cases.operations import QUEUES, UseOp
from quorker_sim.stack_engine.violation_words import mismatch
from quorker_sim.workloads.an_app.bodies import STAGE
from quorker_sim.workloads.an_app.calls import DURABLE_TASKS, PLAIN_TASKS, TAGS, TaskCall
from quorker_sim.workloads.an_app.program import Program
from quorker_sim.workloads.an_app.timeline import HEADER, IN_BOUNDS, KEPT, RIGHT, require
from quorker_sim.workloads.an_app.workflows import RECORDED
from quorker_sim.world.phrases import listed
from quorker_sim.world.randomness import Stream
from quorker_sim.world.violation import Violation

TRIM_MS: Final = 1_500  # Members remove an expired job within this time.
SEARCHES: Final[tuple[dict[str, str], ...]] = (
    *({"state": state} for state in (SUCCEEDED, DELETED, FAILED)),
    *({"task": task} for task in (*PLAIN_TASKS, DURABLE_TASKS[0])),
    *({"tag": tag} for tag in TAGS),
    {"queue": "other", "state": SUCCEEDED},
)


def _matches(job: Job, search: dict[str, str]) -> bool:
    fields = {
        "state": (job.state,),
        "task": (job.spec.task,),
        "queue": (job.spec.queue,),
        "tag": job.spec.tags,
    }
    return all(value in fields[name] for name, value in search.items())


async def _search(program: Program, search: Any, page_size: int) -> dict[str, str]:
    """Return the state of each job that a search finds, page by page."""
    found: list[tuple[str, str]] = []
    after = ""
    while True:
        page = await program.app.monitoring.ajobs(limit=page_size, after=after, **search)
        found += [(job.id, job.state) for job in page.items if job.task in program.app.tasks]
        if not (after := page.after):
            break
    counts = Counter(job_id for job_id, _ in found if not _may_show_earlier_run(program, job_id))
    twice = [job_id for job_id, count in counts.items() if count > 1]
    require(not twice, RIGHT, f"the search {search} lists {listed(twice)} twice", job=twice)
    return dict(found)


def _may_show_earlier_run(program: Program, job_id: str) -> bool:
    """Return whether the history may still have an outdated record of a requeued job, because the
    tombstone that removes it is in a gap of the history. Guarantee D6 allows that."""
    return program.ledger.may_have_gaps and job_id in program.timeline.revived


# ---------------------------------------------------------------------- during the faults


async def read_published(program: Program, job: AnyHandle) -> None:
    """Read the value that a durable job has published, and check that it was not already replaced
    when the read began."""
    flow = program.timeline.workflows.get(job.id)
    outdated = flow.outdated if flow else 0
    value = await job.apublished(STAGE, str)
    if flow is not None and program.timeline.workflows.get(job.id) is flow:
        with program.process.judging():
            flow.on_read(value, outdated)


def _check_found(
    program: Program, search: dict[str, str], found: dict[str, str], jobs: Collection[Job]
) -> None:
    for job in jobs:
        if job.id in found and not _may_show_earlier_run(program, job.id):
            is_right = _matches(job, search) and found[job.id] == job.state
            problem = f"the search {search} lists {job.id} as {found[job.id]}, but it is {job.state}"
            require(is_right, RIGHT, problem, job=job.id)
        elif job.id not in found and _matches(job, search):
            problem = f"the search {search} misses {job.id}"
            require(not program.timeline.must_exist(job.id), KEPT, problem, job=job.id)


# ---------------------------------------------------------------------- after a recovery


async def check_searches(program: Program, draw: Stream, lt: int) -> None:
    """Check that searches find exactly the jobs that are kept at log time `lt`."""
    timeline = program.timeline
    gone = {job_id for job_id, record in timeline.on_disk.items() if record.expires_lt + TRIM_MS < lt}
    gone |= {job_id for job_id, record in timeline.on_disk.items() if record.number in timeline.purged}
    for search in (SEARCHES[0], *draw.sample(SEARCHES[1:], 2)):
        found = await _search(program, search, draw.choice((7, 100)) + len(timeline.jobs) // 500 * 200)
        _check_found(program, search, found, timeline.jobs.values())
        ghosts = [job_id for job_id in found if job_id in gone or job_id not in timeline.jobs]
        problem = f"the search {search} finds {listed(ghosts)}, which should be gone"
        require(not ghosts, KEPT, problem, job=ghosts)


async def check_results(program: Program, draw: Stream) -> None:
    """Check the result of each job, and the details of some."""
    timeline = program.timeline
    jobs = [job for job in timeline.jobs.values() if timeline.must_exist(job.id)]
    results = await program.app.aresults([job.id for job in jobs], 1, return_exceptions=True)
    for job, result in zip(jobs, results, strict=True):
        problem = f"a client does not find {job.id}, which must still be kept"
        require(not isinstance(result, JobNotFound), KEPT, problem, job=job.id)
        if job.id in timeline.on_disk:
            program.ledger.world.note("result read from the history")
        if job.state == SUCCEEDED:
            is_right = result == timeline.result_of(job)
        else:
            is_right = isinstance(result, JobCancelled if job.state == DELETED else JobFailed)
        problem = f"a client gets the wrong result {result!r} for {job.id}, which is {job.state}"
        require(is_right, RIGHT, problem, job=job.id)
    durable = [job for job in jobs if job.id in timeline.workflows]
    for job in durable:
        await _check_large_steps(program, job.id)
    for job in (*draw.sample(jobs, 3), *draw.sample(durable, 3)):
        await _check_details(program, job)


async def _check_large_steps(program: Program, job_id: str) -> None:
    """Check that the result of each step can still be read, even after unused large values have
    been deleted."""
    page = (await program.connection.query("job_steps", {"job_id": job_id})).value
    for record in map(stored_record, page["rows"]):
        try:
            folders.load(record.value)
        except FileNotFoundError as error:
            raise Violation(
                RECORDED, f"{job_id} has lost the result of step {record.place}", job=job_id
            ) from error


async def _check_details(program: Program, job: Job) -> None:
    timeline = program.timeline
    call = timeline.call_of(job)
    details = await program.app.monitoring.ajob(job.id)
    got = details.summary.tenant or None, [each.state for each in details.history]
    stored = call.tenant, [each.name for each in job.states]
    problem = f"{job.id} is shown with {mismatch(('tenant', 'states'), got, stored)}"
    require(got[0] == stored[0] and sorted(got[1]) == sorted(stored[1]), RIGHT, problem, job=job.id)
    if "debounce" not in call.options and "unique" not in call.options:
        labels = details.summary.priority, [*details.summary.tags]
        asked = call.options.get("priority", 0), call.options.get("tags", [])
        problem = f"{job.id} is shown with {mismatch(('priority', 'tags'), labels, asked)}"
        require(labels == asked, RIGHT, problem, job=job.id)
    if job.state == SUCCEEDED and not call.is_durable and call.work_ms > 2:
        await _check_log(program, call, job)
    if job.state == SUCCEEDED and call.is_durable:
        steps = await program.app.job(job.id).asteps()
        problem = f"{job.id} has run steps, but is shown without any"
        require(steps or not timeline.workflows[job.id].has_records, RIGHT, problem, job=job.id)


async def _check_log(program: Program, call: TaskCall, stored: Job) -> None:
    """Check that the lines and the progress of a job's last attempt have reached the store."""
    if not program.ledger.intents.is_quiet or any(
        op.action == "retain" for op in program.ledger.world.subject.ops_of(UseOp)
    ):
        return  # A full store refuses them.
    job = program.app.job(stored.id)
    token = stored.current and dict(stored.current.data)["token"]
    lines = [each.text for each in (await job.alog()).lines]
    progress = await job.aprogress()
    got = lines[-3:], progress and (progress.done, progress.total, progress.message)
    wrote = [f"works for {call.name}", f"ends {call.name}", f"as {token}"], (2, 2, call.name)
    require(got == wrote, RIGHT, f"{job.id} has {mismatch(('log', 'progress'), got, wrote)}", job=job.id)


async def check_drained(program: Program, slots: int) -> None:
    """Check that nothing counts as waiting or running any more, and that each worker takes as many
    jobs as at its start."""
    app = program.app
    workers = await program.app.workers.alist()
    wrong = {each.name: each.slots for each in workers if each.slots != slots}
    asked = listed([f"{name} asks for {count} jobs" for name, count in wrong.items()])
    problem = f"{asked} while idle, instead of one for each of its {slots} slots"
    require(not wrong, IN_BOUNDS, problem, who=wrong)
    counts = [
        *((f"tenant {each.name}", each.waiting, each.running) for each in await app.tenants.alist()),
        *((f"limit {each.key}", each.waiting, each.running) for each in await app.monitoring.alimits()),
        *(
            (f"queue {each.name}", each.waiting, each.running)
            for each in await app.queues.alist()
            if each.name in QUEUES
        ),
        *((f"worker {each.name}", 0, each.running) for each in workers),
    ]
    for what, waiting, running in counts:
        problem = f"{what} counts {waiting} waiting and {running} running jobs after all jobs have ended"
        require(not waiting and not running, RIGHT, problem, key=what.partition(" ")[2])


# ---------------------------------------------------------------------- coming slots of schedules

AT_ITS_TIME: Final = "not before it is due [T6]"
ZONES: Final = ("Europe/Berlin", "America/New_York", "Australia/Sydney")
EXPRESSIONS: Final[Mapping[str, Callable[[datetime], bool]]] = {
    "30 2 * MAR,APR,OCT SUN": lambda at: at.month in (3, 4, 10) and at.weekday() == 6 and at.hour in (2, 3),
    "*/30 1-3 25-31 3,10 *": lambda at: at.month in (3, 10) and at.day >= 25 and at.minute % 30 == 0,
    "0 12 L 2-4 *": lambda at: at.month in (2, 3, 4) and (at + timedelta(days=1)).day == 1 and at.hour == 12,
}
"""Maps each cron expression to a test for the local times at which it may fire. A time that
daylight saving skips moves to the end of the skipped period."""


async def check_calendar(program: Program, name: str, draw: Stream) -> None:
    schedules = program.app.schedules
    expression = draw.choice([*EXPRESSIONS])
    zone = draw.choice(ZONES)
    call = program.prepare(TaskCall(name, "plain"), headers={HEADER: name})
    await schedules.aset(
        name, call, cron=expression, tz=zone if draw.below(2) else ZoneInfo(zone), misfire="skip"
    )
    slots = await schedules.anext(name, 60)
    wrong = [each for each in slots if not EXPRESSIONS[expression](each.astimezone(ZoneInfo(zone)))]
    wrong += [later for first, later in pairwise(slots) if later.astimezone(UTC) <= first.astimezone(UTC)]
    problem = f"`{expression}` in {zone} gives {len(slots)} of 60 times, with these wrong: {listed(wrong)}"
    require(len(slots) == 60 and not wrong, AT_ITS_TIME, problem, key=name)
    await schedules.aremove(name)
