"""A cluster of 0.3.0 with a wrong count of waiting jobs is upgraded as the changelog says."""

import os
import re
import sys
from contextlib import asynccontextmanager
from functools import partial
from itertools import count
from pathlib import Path
from textwrap import dedent

import pytest
import trio

from quorker import Rejected
from quorker_core.errors import EXIT_OK
from quorker_core.jobs.commands.catalogue import ConfigureHistory
from quorker_core.jobs.levels import NEWEST
from quorker_core.member.upgrade import finish
from quorker_jepsen_like.processes import ProcessCluster, running
from quorker_jepsen_like.waiting import PROCESS_PATIENCE_SECONDS, poll, wait_until
from tests.e2e.upgrades.tenant_tasks import app, echo, nap

pytestmark = [pytest.mark.slow, pytest.mark.trio]

HERE = Path(__file__).parent
CHANGELOG = HERE.parents[2] / "CHANGELOG.md"
QUOTA = 3
LATER = echo.using(delay="1d")


class Cluster(ProcessCluster):
    """Members that run 0.3.0 until they are replaced."""

    def __init__(self, directory, size, python):
        super().__init__(directory, size, options=("--workers", "4"))
        self._app, self._python = "tenant_tasks:app", python
        self._replaced = set()

    def program(self, node):
        return (sys.executable if node in self._replaced else self._python, *super().program(node)[1:])

    def environment(self, node):
        return {"PYTHONPATH": str(HERE)}

    async def replace(self, node):
        assert await self.stop(node) == EXIT_OK
        self._replaced.add(node)
        await self.start(node)
        await self.wait_leader()

    async def force_snapshots(self):
        """Run the script of the changelog with 0.3.0, and wait for new snapshots."""
        before = {node: self._snapshots(node) for node in self.addresses}
        script = re.search(
            r"```python\n(.*?)```", CHANGELOG.read_text().partition("\n## 0.4.0\n")[2], re.DOTALL
        )[1]
        environment = {**os.environ, "PYTHONPATH": str(HERE), "QUORKER_ADDRESS": self.addresses[1]}
        command = [self._python, "-c", dedent(script).replace("from tasks ", "from tenant_tasks ")]
        await trio.run_process(command, env=environment, cwd=self.directory)
        await wait_until(
            lambda: all(self._snapshots(node) - known for node, known in before.items()),
            "each member has a new snapshot",
            PROCESS_PATIENCE_SECONDS,
        )

    def _snapshots(self, node):
        return set((self.data_path(node) / "snap").glob("*.snap"))

    async def wait_level(self, level):
        async def ask():
            found = [await self.status(node) for node in self.addresses]
            return all(each and each.level == level for each in found) or None

        await poll(ask, f"all members are at level {level}", PROCESS_PATIENCE_SECONDS)


@asynccontextmanager
async def miscounting_cluster(directory, size, python):
    """Yield a cluster, a connection, and jobs that it has acknowledged beyond a quota since its
    last snapshot."""
    async with (
        running(Cluster(directory, size, python)) as cluster,
        app.connect(*cluster.addresses.values(), timeout=PROCESS_PATIENCE_SECONDS) as client,
    ):
        await cluster.wait_level(5)
        await app.tenants.aset("acme", waiting_max=QUOTA)
        for number in range(4):
            await (await nap.aenqueue(number)).aresult(PROCESS_PATIENCE_SECONDS)
        await cluster.force_snapshots()
        yield cluster, client.connection, [await LATER.aenqueue(number) for number in range(QUOTA + 2)]


async def enqueue_until(is_over, acknowledged):
    for number in count():
        if is_over.is_set():
            return
        acknowledged[number] = await (nap if number % 3 else echo).aenqueue(number)
        await trio.sleep(0.05)


async def archived_jobs(connection):
    return (await connection.query("history_status", {})).value["jobs"] or None


async def test_upgrade_steps_of_the_changelog_lose_no_job_under_load(tmp_path, python_of_0_3):
    acknowledged, is_over = {}, trio.Event()
    async with miscounting_cluster(tmp_path, 3, python_of_0_3) as (cluster, connection, waiting):
        await connection.submit(ConfigureHistory(memory_jobs=10))
        await app.tenants.aset("acme", waiting_max=1_000_000_000)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(enqueue_until, is_over, acknowledged)
            await cluster.force_snapshots()
            await poll(partial(archived_jobs, connection), "0.3.0 has a history", PROCESS_PATIENCE_SECONDS)
            for node in cluster.addresses:
                await cluster.replace(node)
            await connection.submit(finish(NEWEST))
            await cluster.wait_level(NEWEST)
            is_over.set()
        for number, job in acknowledged.items():
            assert await job.aresult(PROCESS_PATIENCE_SECONDS) == number
        assert (await connection.query("tenant", {"name": "acme"})).value["waiting"] == len(waiting)
        assert {await job.astate() for job in waiting} == {"Scheduled"}

        await app.tenants.aset("acme", waiting_max=len(waiting))
        with pytest.raises(Rejected, match="quota"):
            await LATER.aenqueue(0)
        for node in cluster.addresses:
            assert (await poll(partial(cluster.status, node), "a status")).contradiction == ""
    assert not re.search(
        "ERROR|Traceback|quotas of tenants", "".join(map(Path.read_text, tmp_path.glob("*.log")))
    )


async def test_member_warns_if_the_upgrade_steps_were_left_out(tmp_path, python_of_0_3):
    async with miscounting_cluster(tmp_path, 1, python_of_0_3) as (cluster, _, _):
        await cluster.replace(1)
        await wait_until(lambda: "have refused 2 enqueues" in cluster.log_path(1).read_text(), "the warning")
