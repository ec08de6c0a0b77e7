"""Gives a new cluster the past of an old one, and checks later that nothing of it is lost."""

from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Final

import trio

from quorker.admin import audit, history, reads, rules
from quorker.application import App
from quorker.client import audit as trail
from quorker.records import result_value
from quorker_core.history.archive import COPY_RECORDS
from quorker_core.jobs.operators.audit import AUDIT_ENTRIES_MAX
from quorker_jepsen_like.rehearsal.shell import PATIENCE_SECONDS, eventually
from quorker_transport.connection import Connection
from quorker_transport.member.config import SNAPSHOT_BYTES

LOTS: Final = 40  # The finished jobs get this many tags in turn, so each lot is scattered.
DELETED_LOT: Final = 1
REQUEUED_LOT: Final = 2
FAILED_JOBS: Final = 200
BATCHES: Final = 60
LARGE_VALUES: Final = 5
LARGE: Final = bytes(range(256)) * 1000
BALLAST: Final = bytes(60_000)
SAMPLES: Final = 200
AT_ONCE: Final = 200
FULL_PARTS: Final = 3  # A backup or a new member gets at least this many full parts of the history.


@dataclass(frozen=True, slots=True)
class Age:
    """Says how much a cluster holds. Each customer has a tenant, an ordered key, a limit key, rules
    and a schedule."""

    finished: int
    customers: int
    workflows: int


WHOLE: Final = Age(finished=50_000, customers=3_000, workflows=500)
SHORT: Final = Age(finished=17_000, customers=1_100, workflows=50)


@dataclass(slots=True)
class Past:
    """Remembers the ids of the aged jobs. `finished` is in the order of the jobs' numbers."""

    customers: int
    finished: list[str]
    workflows: list[str]
    large: list[str]
    batch: str
    has_results: bool = True  # It is false after the operator has deleted the succeeded jobs.


async def age(app: App, connection: Connection, wanted: Age) -> Past:
    """Fill the cluster. A worker must be running."""
    tasks = app.tasks
    finished: list[str] = []
    for first in range(0, wanted.finished, 1000):
        lots = [tasks["resize"].using(tags=[f"lot-{lot}"]) for lot in range(LOTS)]
        calls = [lots[number % LOTS].call(number) for number in range(first, first + 1000)]
        finished += [job.id for job in await app.aenqueue_many(calls)]
    await app.aenqueue_many([tasks["reject"].call(-number) for number in range(1, FAILED_JOBS + 1)])
    workflows = await app.aenqueue_many(map(tasks["collect_payment"].call, range(wanted.workflows)))
    large = [await tasks["mirror"].aenqueue(LARGE) for _ in range(LARGE_VALUES)]
    large += [await tasks["mirror"].using(delay="30d").aenqueue(LARGE) for _ in range(LARGE_VALUES)]
    batches = [await new_batch(app) for _ in range(BATCHES)]
    await _each(partial(_add_customer, app), range(wanted.customers))
    await _each(partial(_add_audit_entry, connection), range(2 * AUDIT_ENTRIES_MAX))
    # These jobs expire at once. They fill enough of the log for two snapshots, which trim it.
    passing = tasks["resize"].using(retention=1).call
    for _ in range(2 * SNAPSHOT_BYTES // (10 * len(BALLAST)) + 5):
        await app.aenqueue_many([passing(0, BALLAST) for _ in range(10)])
    await wait_idle(connection)
    ids = [[job.id for job in jobs] for jobs in (workflows, large)]
    return Past(wanted.customers, finished, ids[0], ids[1], batches[0])


async def new_batch(app: App, delay: float | None = None) -> str:
    async with app.batch("welcomes") as batch:
        for user in range(3):
            await app.tasks["send_welcome"].using(batch=batch, delay=delay).aenqueue(user)
    return batch.id


async def _add_customer(app: App, number: int) -> None:
    name = f"customer-{number}"
    waiting = [app.tasks[task].using(tenant=name, delay="30d").call(name) for task in ("remind", "export")]
    await app.aenqueue_many(waiting)
    await app.tenants.aset(name, weight=2)
    await app.limits.aset(f"export/{name}", concurrency=3)
    await app.schedules.aset(f"report-{number}", app.tasks["send_welcome"].call(number), every="30d")


async def _add_audit_entry(connection: Connection, number: int) -> None:
    await reads.run(connection, trail.write("ada", f"Change {number}", routine=number % 2 == 0))


async def _each(act: Callable[[int], Awaitable[object]], numbers: Sequence[int]) -> None:
    async def act_on_share(first: int) -> None:
        for number in numbers[first::AT_ONCE]:
            await act(number)

    async with trio.open_nursery() as nursery:
        for first in range(AT_ONCE):
            nursery.start_soon(act_on_share, first)


async def wait_idle(connection: Connection) -> None:
    async def is_idle() -> bool:
        await reads.run(connection, reads.clock("linearizable"))
        counts = await reads.run(connection, reads.state_counts())
        return not counts.get("Enqueued") and not counts.get("Processing")

    await eventually(is_idle, "the worker has run all jobs")


# Checks -----------------------------------------------------------------------------------------


async def check_thresholds(connection: Connection) -> None:
    """Check that the cluster is past the default thresholds of its history and its audit trail."""

    async def has_history() -> bool:
        return (await reads.run(connection, history.status())).jobs > FULL_PARTS * COPY_RECORDS

    await eventually(has_history, f"the history on disk has {FULL_PARTS} full parts")
    entries = await reads.run(connection, audit.entries(AUDIT_ENTRIES_MAX + 1, "", routine=False))
    assert len(entries) == AUDIT_ENTRIES_MAX, f"the audit trail has {len(entries)} entries of operators"


async def check_member(member: Connection, past: Past) -> None:
    """Check that one member has the aged jobs, rules and schedules."""
    await reads.run(member, reads.clock("linearizable"))
    stored = {row.task: row.jobs for row in await reads.run(member, reads.tasks())}
    tenants = [row.name for row in await reads.run(member, rules.tenants()) if row.has_rule]
    limits = [row.name for row in await reads.run(member, rules.limit_rules())]
    schedules = [row.id for row in await reads.run(member, reads.recurring_jobs())]
    found = {
        "finished jobs": stored.get("resize"),
        "ordered jobs": stored.get("remind"),
        "limited jobs": stored.get("export"),
        "tenants": sum(name.startswith("customer-") for name in tenants),
        "limit rules": sum(name.startswith("export/customer-") for name in limits),
        "schedules": sum(name.startswith("report-") for name in schedules),
    }
    expected = dict.fromkeys(found, past.customers) | {"finished jobs": len(past.finished)}
    assert found == expected, f"the member has {found} instead of {expected}"
    # The step is odd, so that the sample has jobs of every lot.
    for number in range(0, len(past.finished), len(past.finished) // SAMPLES | 1):
        (result,) = await reads.run(member, reads.results([past.finished[number]]))
        is_deleted = number % LOTS == DELETED_LOT or not past.has_results
        assert is_deleted or (result and result_value(result) == 2 * number), f"job {number} has {result!r}"


async def check_sleepers(app: App, past: Past) -> None:
    """Wake the workflows and the delayed jobs with large values, and check their results."""
    workflows = [app.job(job_id) for job_id in past.workflows]
    await _each(lambda order: workflows[order].asignal("paid", order), range(len(workflows)))
    results = await app.aresults(workflows, timeout=PATIENCE_SECONDS)
    assert results == [f"invoice {order}: {order} cents" for order in range(len(workflows))]
    for job_id in past.large[LARGE_VALUES:]:
        await app.job(job_id).areschedule(delay=0)
    for job_id in past.large[0 if past.has_results else LARGE_VALUES :]:
        assert await app.job(job_id).aresult(PATIENCE_SECONDS) == LARGE[::-1]
