"""Provokes the findings of docs/runbook.md about members, disks, the store and jobs, and ends them
with the printed remedies. Where a finding needs broken hardware, only the commands are run."""

import logging
from typing import Final

import trio

from quorker import Retry
from quorker_jepsen_like.rehearsal.aging import new_batch
from quorker_jepsen_like.rehearsal.on_call import Operator, procedure
from quorker_jepsen_like.rehearsal.shell import PATIENCE_SECONDS
from quorker_jepsen_like.rehearsal.shop import shop_app

WORKERS: Final = 12  # Each tries the members in an order of its own.
FROZEN_SECONDS: Final = 15.0  # This is longer than a lease.


@procedure(
    "runbook.md#runbook",
    "runbook.md#disk_slow",
    "runbook.md#history_gap",
    "runbook.md#failed_jobs_removed",
    "operate/plan.md#hardware-requirements-of-a-member",
    short=True,
)
async def look_at_health(operator: Operator) -> None:
    await operator.follow("quorker status", says="3 vote")
    await operator.follow("quorker doctor", says="3, all answer")
    # The exit code depends on the speed of this machine's disk.
    data = operator.cluster.data_path(1)
    await operator.follow("quorker doctor --data", says="fsync", code=None, DIRECTORY=data)
    await operator.follow("quorker history forget-gaps")
    await operator.follow("quorker history set", says="of 10240 MiB", NUMBER=10240)


@procedure("runbook.md#member_unreachable")
async def freeze_leader(operator: Operator) -> None:
    """Freeze the leader while workers run jobs. Unlike a killed member, it closes no connection."""
    cluster = operator.cluster
    thawed = trio.Event()
    aborted = list[int]()
    async with trio.open_nursery() as nursery:
        for number in range(WORKERS):
            await nursery.start(_run_long_job, operator, number, thawed, aborted)
        leader = await cluster.wait_leader()
        cluster.pause(leader)
        try:
            await trio.sleep(FROZEN_SECONDS)
            other = cluster.addresses[await cluster.wait_leader(leader)]
            await operator.run(f"quorker doctor --address {other}", "whether its disk hangs")
        finally:
            cluster.resume(leader)
        thawed.set()
    operator.check(not aborted, f"{len(aborted)} of {WORKERS} healthy workers have aborted a job")


async def _run_long_job(
    operator: Operator, number: int, end: trio.Event, aborted: list[int], task_status: trio.TaskStatus[None]
) -> None:
    """Be a worker whose only job runs until `end`. Report the start once that job runs."""
    cluster = operator.cluster
    queue = f"linger-{number}"
    begun = trio.Event()
    app = shop_app(cluster.directory)
    desk = cluster.desk

    @app.task(name="linger", queue=queue, runs_in="trio")
    async def linger() -> None:
        begun.set()
        try:
            await end.wait()
        except trio.Cancelled:
            aborted.append(number)
            raise

    addresses = cluster.addresses.values()
    async with app.connect(
        *addresses, secret=desk.secret, tls=desk.tls, timeout=PATIENCE_SECONDS, workers=1, queues=[queue]
    ):
        job = await linger.aenqueue()
        await begun.wait()
        task_status.started()
        await end.wait()
        await operator.wait_state(job.id, "Succeeded")


@procedure("runbook.md#clock_skew")
async def hand_over_for_wrong_clock(operator: Operator) -> None:
    leader = await operator.cluster.wait_leader()
    await operator.follow("quorker member lead", says="leads|leader", ID=leader % 3 + 1)


@procedure("runbook.md#disk_low", "runbook.md#disk_full")
async def free_disk_space(operator: Operator) -> None:
    """Delete all succeeded jobs, most of which are in the history on disk."""
    await operator.follow("quorker store set", says="succeeded jobs are kept +1 h")
    await operator.new_job("send_welcome", 1, "Enqueued", queue="imports")
    await operator.follow("quorker queue purge", says="1 job deleted")
    await operator.follow("quorker job delete", says=r"deleted [\d,]{5,} jobs")
    operator.past.has_results = False
    await operator.wait_state(operator.past.finished[0], "Deleted")


@procedure(
    "runbook.md#store_nearly_full",
    "runbook.md#store_full",
    "runbook.md#failed_jobs_evicted",
    "runbook.md#results_evicted",
)
async def fill_store(operator: Operator) -> None:
    app = operator.app
    await app.aenqueue_many([app.tasks["send_welcome"].using(queue="flood").call(n) for n in range(1000)])
    await app.schedules.aset("flood", app.tasks["send_welcome"].call(1), every="30d")
    batch = await new_batch(app, delay=86_400)
    await operator.run(f"quorker store set --max-jobs {2 * operator.past.customers}")
    await operator.wait_finding("store_full")
    await operator.follow("quorker queue ls", says="flood +1,?000")
    await operator.follow("quorker queue purge", says="1,?000 jobs deleted", QUEUE="flood")
    await operator.follow("quorker workers ls", says="SESSION")
    await operator.follow("quorker lock ls", says="HOLDER")
    await operator.follow("quorker cron rm", "flood", says="removed")
    await operator.follow("quorker batch cancel", batch, says="3 jobs deleted")
    await operator.follow("quorker store set", "--max-jobs 1000000")
    await operator.wait_finding("store_full", is_reported=False)
    await operator.check_data(1)


@procedure("runbook.md#queue_without_worker", "runbook.md#queue_late", "runbook.md#worker_hung")
async def start_missing_worker(operator: Operator) -> None:
    job_id = await operator.new_job("send_welcome", 1, "Enqueued", queue="mail")
    await operator.wait_finding("queue_without_worker")
    await operator.follow("quorker job ls")
    await operator.run("quorker worker tasks:app --queues mail --exit-when-empty")
    await operator.wait_state(job_id, "Succeeded")
    await operator.wait_finding("queue_without_worker", is_reported=False)


@procedure("runbook.md#task_without_worker")
async def delete_jobs_of_unknown_task(operator: Operator) -> None:
    await operator.run("quorker job enqueue renamed --unchecked")
    await operator.wait_finding("task_without_worker")
    await operator.follow("quorker job delete", says="deleted 1 job", TASK="renamed", QUEUE="default")
    await operator.wait_finding("task_without_worker", is_reported=False)


@procedure("runbook.md#jobs_left_by_workers")
async def find_job_that_fits_no_worker(operator: Operator) -> None:
    ran = await operator.run("quorker job enqueue send_welcome 1 --kw language=de --unchecked")
    job_id = ran.out.split()[0]
    await operator.wait_finding("jobs_left_by_workers")
    await operator.follow("quorker job show", says="waits for a worker whose version", ID=job_id)
    await operator.run(f"quorker job delete {job_id}")
    await operator.wait_finding("jobs_left_by_workers", is_reported=False)


@procedure("runbook.md#task_keeps_failing")
async def recover_from_expired_key(operator: Operator) -> None:
    """Let every attempt of a task fail until its API key is renewed, and then run its retries."""
    cluster = operator.cluster
    renewed = trio.Event()
    app = shop_app(cluster.directory)
    desk = cluster.desk
    addresses = cluster.addresses.values()
    logging.getLogger("quorker.worker").addFilter(
        lambda record: "(capture) failed" not in record.getMessage()
    )

    @app.task(name="capture", queue="payments", runs_in="trio", retry=Retry(max=3, delays=["1h"]))
    async def capture(order: int) -> None:
        if order < 0:
            raise ValueError(f"there is no order {order}")
        if not renewed.is_set():
            raise PermissionError("the API key has expired")

    async with app.connect(
        *addresses, secret=desk.secret, tls=desk.tls, timeout=PATIENCE_SECONDS, workers=4, queues=["payments"]
    ):
        next_week = await capture.using(delay="7d").aenqueue(100)
        hopeless, *jobs = await app.aenqueue_many([capture.call(order) for order in range(-1, 20)])
        for job in (hopeless, *jobs):
            await operator.wait_state(job.id, "Scheduled")
        await operator.wait_finding("task_keeps_failing")
        await operator.run("quorker status", "'capture' keeps failing, most often with 'PermissionError'")
        await operator.run("quorker doctor", "waiting for a retry")
        await operator.request("GET /", says="keeps failing")
        await operator.follow("quorker job retries", says="20 +capture +PermissionError +the API key")
        await operator.follow("quorker job ls --state", says=hopeless.id, TASK="capture")
        await operator.follow("quorker job ls --task", says=hopeless.id, TASK="capture", TYPE="ValueError")
        await operator.follow("quorker job delete", says="deleted 1 job", TASK="capture", TYPE="ValueError")
        renewed.set()
        await operator.follow("quorker job requeue", says="requeued 20 jobs", TASK="capture")
        for job in jobs:
            await operator.wait_state(job.id, "Succeeded")
        await operator.wait_finding("task_keeps_failing", is_reported=False)
        operator.check(await next_week.astate() == "Scheduled", "the recovery has changed a delayed job")
        await operator.run(f"quorker job delete {next_week.id}")


@procedure("runbook.md#queue_paused", "runbook.md#limit_paused", short=True)
async def end_pauses(operator: Operator) -> None:
    await operator.run("quorker queue pause default --reason stocktaking", "paused")
    await operator.run("quorker limit pause charge_card")
    job_id = await operator.new_job("charge_card", 1, "Enqueued", ordered="card")
    await operator.wait_finding("queue_paused")
    await operator.follow("quorker queue ls", says="stocktaking")
    await operator.follow("quorker queue resume", says="resumed", QUEUE="default")
    await operator.wait_finding("limit_paused")
    await operator.follow("quorker audit", says="charge_card")
    await operator.follow("quorker limit resume", NAME="charge_card")
    await operator.wait_state(job_id, "Succeeded")


@procedure("runbook.md#tenant_over_quota", short=True)
async def raise_quota(operator: Operator) -> None:
    await operator.run("quorker tenant set greedy --waiting-max 1")
    job_id = await operator.new_job("send_welcome", 1, "Scheduled", tenant="greedy", delay="1d")
    await operator.wait_finding("tenant_over_quota")
    await operator.follow("quorker tenant set", TENANT="greedy", NUMBER=10)
    await operator.wait_finding("tenant_over_quota", is_reported=False)
    await operator.follow("quorker job cancel", says="cancelled 1 job", TENANT="greedy")
    await operator.wait_state(job_id, "Deleted")


@procedure("runbook.md#key_held", short=True)
async def release_held_key(operator: Operator) -> None:
    failed = await operator.new_job("reject", -1, "Failed", ordered="account")
    later = await operator.app.tasks["reject"].using(ordered="account").aenqueue(1)
    await operator.wait_finding("key_held")
    await operator.run("quorker limit held", failed)
    await operator.follow("quorker job show", says="there is no order -1", ID=failed)
    await operator.follow("quorker job requeue", says="requeued", ID=failed)
    await operator.wait_state(failed, "Failed")
    await operator.follow("quorker job delete", says="deleted", ID=failed)
    await operator.wait_state(later.id, "Succeeded")


@procedure("runbook.md#jobs_quarantined")
async def requeue_quarantined_jobs(operator: Operator) -> None:
    await operator.run("quorker store set --wait-for-task 1s")
    job_id = (await operator.run("quorker job enqueue unknown --unchecked")).out.split()[0]
    await operator.wait_finding("jobs_quarantined")
    await operator.run("quorker store set --wait-for-task 1d")
    await operator.follow("quorker job ls", says=job_id)
    await operator.follow("quorker job show", says="Quarantined", ID=job_id)
    await operator.follow("quorker job requeue", says="requeued 1 job")
    await operator.wait_finding("jobs_quarantined", is_reported=False)
    await operator.run(f"quorker job delete {job_id}")


@procedure("runbook.md#schedule_skipping")
async def retry_holder_of_schedule(operator: Operator) -> None:
    task = operator.app.tasks["reject"].using(unique="poll", retry=Retry(max=1, delays=["1d"]))
    await operator.app.schedules.aset("poll", task.call(-1), every="1s")
    await operator.wait_finding("schedule_skipping")
    job_id = (await operator.app.schedules.aget("poll")).last_job
    assert job_id is not None
    await operator.follow("quorker cron ls", says=f"job {job_id} waits for a retry")
    await operator.follow("quorker job show", says="there is no order -1", ID=job_id)
    await operator.app.schedules.aremove("poll")
    await operator.follow("quorker job requeue", says="requeued", ID=job_id)
    await operator.wait_state(job_id, "Failed")
    await operator.run(f"quorker job delete {job_id}")


@procedure("runbook.md#schedule_broken", "runbook.md#schedule_suspended", short=True)
async def remove_schedule(operator: Operator) -> None:
    await operator.app.schedules.aset("obsolete", operator.app.tasks["send_welcome"].call(1), every="30d")
    await operator.follow("quorker cron rm", says="removed", ID="obsolete")
