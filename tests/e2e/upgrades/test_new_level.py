"""A cluster of the previous release rises to the newest level while both versions work."""

import sqlite3
import subprocess
from collections import Counter
from contextlib import asynccontextmanager, closing
from pathlib import Path

import pytest
import trio

from quorker_core.errors import EXIT_OK
from quorker_core.jobs.commands.catalogue import RequeueJob
from quorker_core.jobs.levels import NEWEST
from quorker_jepsen_like.enqueues import read_jobs
from quorker_jepsen_like.processes import running
from quorker_jepsen_like.waiting import PROCESS_PATIENCE_SECONDS, poll, wait_until
from quorker_transport.client.client import open_client
from tests.e2e.upgrades.corpus import LAST_RELEASED
from tests.e2e.upgrades.releases import PREVIOUS, MixedCluster, python_of, quorker

pytestmark = [pytest.mark.slow, pytest.mark.trio]

SHOP = Path(__file__).with_name("shop.py")
ROUNDS_IN_EACH_STEP = 3


class Shops:
    """The processes of `shop.py`, and the files that they write."""

    def __init__(self, directory, addresses):
        self.processes = {}
        self._directory = directory
        self._addresses = addresses

    @asynccontextmanager
    async def running(self, name, release):
        command = [python_of(release), SHOP, self._directory, name, *self._addresses]
        process = self.processes[name] = await trio.lowlevel.open_process(command, stdin=subprocess.PIPE)
        try:
            await self.wait_progress()
            yield
            await process.stdin.aclose()
            assert await process.wait() == EXIT_OK
        finally:
            process.kill()

    def lines(self, file):
        path = self._directory / file
        return Counter(path.read_text().splitlines() if path.exists() else ())

    def execute(self, statement):
        with closing(sqlite3.connect(self._directory / "shop.db", timeout=60)) as database:
            return database.execute(statement).fetchall()

    async def wait_progress(self):
        goal = self.lines("rounds") + Counter([*self.processes] * ROUNDS_IN_EACH_STEP)
        await wait_until(lambda: self.lines("rounds") >= goal, "all enqueue", PROCESS_PATIENCE_SECONDS)

    async def stop_enqueueing(self):
        for process in self.processes.values():
            await process.stdin.send_all(b"\n")
        await wait_until(lambda: self.lines("stopped").keys() == self.processes.keys(), "all have stopped")


async def settled_jobs(client, *states):
    """Wait until all jobs are in one of these states, and return them."""

    async def ask():
        jobs = await read_jobs(client)
        return jobs if {job.state for job in jobs.values()} <= {*states} else None

    return await poll(ask, f"all jobs are in one of {states}", PROCESS_PATIENCE_SECONDS)


async def test_keys_failed_chains_and_outbox_rows_each_run_once_across_the_raise(tmp_path, record_property):
    async with running(MixedCluster(tmp_path, 3, PREVIOUS)) as cluster:
        addresses = list(cluster.addresses.values())
        shops = Shops(tmp_path, addresses)
        await cluster.wait_level(LAST_RELEASED)
        async with shops.running("old", PREVIOUS), open_client(addresses) as client:
            for node in cluster.addresses:
                await cluster.replace(node)
                await cluster.wait_leader()
                await shops.wait_progress()
            async with shops.running("new", None):
                await cluster.wait_level(LAST_RELEASED)
                await quorker(None, "upgrade", "finish", "--address", addresses[0])
                await cluster.wait_level(NEWEST)
                await shops.wait_progress()
                leader = await cluster.wait_leader()
                await cluster.kill(leader)
                await cluster.start(leader)
                await shops.wait_progress()
                await shops.stop_enqueueing()
                await wait_until(
                    lambda: not shops.execute("SELECT id FROM quorker_outbox"), "the outbox is empty"
                )
                jobs = await settled_jobs(client, "Succeeded", "Failed", "Awaiting")
                failed = [job_id for job_id, job in jobs.items() if job.state == "Failed"]
                assert len(failed) == shops.lines("rounds").total()
                (tmp_path / "repaired").touch()
                assert all([await client.submit(RequeueJob(job_id)) for job_id in failed])
                jobs = await settled_jobs(client, "Succeeded")
    record_property("jobs", len(jobs))
    assert shops.lines("ran") == Counter(shops.lines("promised").keys())
    assert shops.lines("workers").keys() == {"old", "new"}
