"""A scrape of many queues and counters lets the member work meanwhile."""

from collections import Counter

import pytest
import trio

from quorker.telemetry import metrics, prometheus, samples
from quorker.telemetry.monitor import Monitor
from quorker_core.counts import LABELS_MAX
from quorker_core.jobs.commands.catalogue import EnqueueJobs, NewJob, SetQueuePaused
from tests.app.telemetry.conftest import Scrape
from tests.support.local_cluster import local_cluster


@pytest.mark.trio
async def test_scrape_works_while_a_task_changes_queues_and_counters(tmp_path, monkeypatch):
    turn, calls = 0, Counter()

    def count_calls(module, name):
        real = getattr(module, name)
        monkeypatch.setattr(module, name, lambda *args: calls.update([turn]) or real(*args))

    async def change():
        nonlocal turn
        while True:
            turn += 1
            node.replica.job_counts.ended["q000", f"task{turn}", "Failed"] += 1
            if calls and "unused" in queues:
                del queues["unused"]
            await trio.lowlevel.checkpoint()

    monkeypatch.setattr(metrics, "TURN_SECONDS", 0)
    count_calls(samples, "waiting_since_wt")
    count_calls(prometheus, "generate_latest")
    async with local_cluster(tmp_path, 1) as cluster, trio.open_nursery() as nursery:
        node, monitor = await cluster.elect(1), Monitor("127.0.0.1:0")
        await node.submit(EnqueueJobs(tuple(NewJob("t", queue=f"q{n:03}") for n in range(LABELS_MAX + 50))))
        await node.submit(SetQueuePaused("q220", True))
        node.replica.job_counts.ended.update(("q000", f"old{n}", "Succeeded") for n in range(60))
        queues = node.replica.store.queues
        queues.ensure("unused")
        monitor.watch_member(node)
        nursery.start_soon(change)
        text = (await monitor._metrics()).text
        nursery.cancel_scope.cancel()
    assert max(calls.values()) <= 3  # trio runs the tasks of one round in any order
    assert text.count("# TYPE quorker_queue_waiting_jobs ") == 1
    found = Scrape(text)
    assert found("quorker_queue_waiting_jobs") == LABELS_MAX + 50
    assert found("quorker_queue_waiting_jobs", queue="_other") == 50
    assert found("quorker_queue_paused") == found("quorker_queue_paused", queue="_other") == 1
    assert found("quorker_jobs_ended_total", state="Succeeded") == 60
