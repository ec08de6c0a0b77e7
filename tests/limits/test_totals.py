"""Exports are complete while jobs change, and a sample is never shown as a total."""

import re

import pytest

from quorker.admin.reads import run
from quorker.admin.search import JobSearch, untaken_tasks, walk_page
from quorker.cli.cluster import show_task
from quorker.cli.options import ClientOptions
from quorker.cli.status import QUEUES_SHOWN, status
from quorker.client.gateway import SubmitEach, perform
from quorker_core.jobs.commands import catalogue as c
from quorker_core.jobs.queries.rows import SAMPLE_MAX
from quorker_core.member.store_health import QUEUES_CHECKED_MAX
from quorker_transport.member.memory import MemoryStore
from tests.support.calls import enqueue, ignore_cancel
from tests.support.local_cluster import local_cluster

pytestmark = pytest.mark.trio


@pytest.mark.slow
@pytest.mark.parametrize(
    "search",
    [
        JobSearch(),
        JobSearch(queue="q"),
        JobSearch(task="t*"),
        JobSearch(tag="a", states=("Scheduled", "Enqueued", "Deleted")),
        JobSearch(states=("Scheduled",)),
        JobSearch(states=("Deleted",)),
    ],
    ids=lambda search: "+".join(filter(None, (search.queue, search.task, search.tag, *search.states))),
)
async def test_export_has_each_job_once_while_jobs_change_and_move_to_disk_and_back(tmp_path, search):
    async with local_cluster(tmp_path, 1) as cluster:
        member, day_ms = await cluster.wait_leader(), 24 * 3600 * 1000
        await member.submit(c.ConfigureHistory(memory_jobs=0))
        await member.submit(c.CreateJob("", "placeholder", b"", "q", (), day_ms))  # It has no state.
        jobs = tuple(
            c.NewJob(f"t{number % 3}", b"", "q", delay_ms=day_ms, tags=("a",)) for number in range(600)
        )
        ids = tuple(await member.submit(c.EnqueueJobs(jobs)))
        await member.submit(c.DeleteJobs(ids[::2]))
        assert member.replica.store.history.last
        states = {job_id: {"Scheduled" if number % 2 else "Deleted"} for number, job_id in enumerate(ids)}
        changes = [
            *((c.RescheduleJob(job_id, None, day_ms), "Scheduled") for job_id in ids[1::6]),
            *((c.DeleteJob(job_id), "Deleted") for job_id in ids[3::6]),
            *((c.RequeueJob(job_id), "Enqueued") for job_id in ids[::6]),
        ]
        exported, after = [], ""
        for page in range(len(ids)):
            rows, after = await run(member, walk_page(search, 50, after))
            exported += [row.id for row in rows]
            if not after:
                break
            await perform(member, SubmitEach(tuple(command for command, _ in changes[page::12])))
            for command, state in changes[page::12]:
                states[command.job_id].add(state)
    throughout = {job_id for job_id in ids if not search.states or states[job_id] <= set(search.states)}
    assert len(exported) == len(set(exported))
    assert set(ids) >= set(exported) >= throughout


async def test_jobs_without_a_worker_are_counted_beyond_the_sample_of_their_task():
    connection = MemoryStore().connect()
    for _ in range(SAMPLE_MAX // 1000 + 1):
        await enqueue(connection, 1000)
    async with connection.worker(["other"], 1, ignore_cancel, tasks=["known"]):
        assert await run(connection, untaken_tasks()) == {"send": SAMPLE_MAX + 1000}


@pytest.mark.slow
async def test_status_and_task_show_say_that_they_have_seen_only_a_part(tmp_path, capsys):
    async with local_cluster(tmp_path, 1) as cluster:
        member, count = await cluster.wait_leader(), QUEUES_CHECKED_MAX + 100
        await member.submit(
            c.EnqueueJobs(tuple(c.NewJob("t", queue=f"q{number}") for number in range(count)))
        )
        client = ClientOptions(address=(member.address,))
        await status(client=client)
        await show_task("t", sample=7, client=client)
    shown = "".join(capsys.readouterr())
    assert f"{QUEUES_SHOWN} of {count} queues are shown" in shown
    assert re.search(r"at least \d+ more like this", shown)
    assert "7 Enqueued (of the newest 7)" in shown
    assert "none of the newest 7 has succeeded" in shown
