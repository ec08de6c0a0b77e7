"""A cluster of 0.3.0 with a wrong count of waiting jobs is upgraded as the changelog says."""

import json
import os
import re
from contextlib import asynccontextmanager
from functools import partial
from pathlib import Path
from textwrap import dedent

import pytest
import trio

from quorker import Rejected
from quorker_core.jobs.levels import OLDEST_SERVED
from quorker_jepsen_like.processes import running
from quorker_jepsen_like.waiting import PROCESS_PATIENCE_SECONDS, poll, wait_until
from tests.e2e.upgrades.releases import MixedCluster, python_of
from tests.e2e.upgrades.tenant_tasks import LATER, app

pytestmark = [pytest.mark.slow, pytest.mark.trio]

HERE = Path(__file__).parent
CHANGELOG = HERE.parents[2] / "CHANGELOG.md"


class Cluster(MixedCluster):
    """Members that run 0.3.0 until they are replaced."""

    def __init__(self, directory, size):
        super().__init__(directory, size, "0.3.0", options=("--workers", "4"))
        self._app = "tenant_tasks:app"

    def environment(self, node):
        return {"PYTHONPATH": str(HERE)}

    async def run_old_client(self, *arguments):
        environment = {**os.environ, "PYTHONPATH": str(HERE), "QUORKER_ADDRESS": self.addresses[1]}
        command = [python_of("0.3.0"), *arguments]
        done = await trio.run_process(command, env=environment, cwd=self.directory, capture_stdout=True)
        return done.stdout

    async def run_step(self, name):
        """Run a function of `tenant_tasks.py` with 0.3.0, and return its result."""
        return json.loads(await self.run_old_client(HERE / "tenant_tasks.py", name))

    async def force_snapshots(self):
        """Run the script of the changelog with 0.3.0, and wait for new snapshots."""
        before = {node: self._snapshots(node) for node in self.addresses}
        script = re.search(
            r"```python\n(.*?)```", CHANGELOG.read_text().partition("\n## 0.4.0\n")[2], re.DOTALL
        )[1]
        await self.run_old_client("-c", dedent(script).replace("from tasks ", "from tenant_tasks "))
        await wait_until(
            lambda: all(self._snapshots(node) - known for node, known in before.items()),
            "each member has a new snapshot",
            PROCESS_PATIENCE_SECONDS,
        )

    def _snapshots(self, node):
        return set((self.data_path(node) / "snap").glob("*.snap"))


@asynccontextmanager
async def miscounting_cluster(directory, size):
    """Yield a cluster, and the ids of jobs that it has acknowledged beyond a quota since its last
    snapshot."""
    async with running(Cluster(directory, size)) as cluster:
        await cluster.run_step("miscount")
        await cluster.force_snapshots()
        yield cluster, await cluster.run_step("exceed_quota")


async def test_upgrade_steps_of_the_changelog_lose_no_job(tmp_path):
    async with miscounting_cluster(tmp_path, 3) as (cluster, waiting):
        await cluster.run_step("lift_quota")
        await cluster.force_snapshots()
        acknowledged = await cluster.run_step("enqueue")
        await cluster.replace_together()
        async with app.connect(*cluster.addresses.values(), timeout=PROCESS_PATIENCE_SECONDS) as client:
            await cluster.wait_level(OLDEST_SERVED)
            results = [await app.job(job_id).aresult(PROCESS_PATIENCE_SECONDS) for job_id in acknowledged]
            assert results == list(range(len(acknowledged))) != []
            tenant = await client.connection.query("tenant", {"name": "acme"})
            assert tenant.value["waiting"] == len(waiting)
            assert {await app.job(job_id).astate() for job_id in waiting} == {"Scheduled"}

            await app.tenants.aset("acme", waiting_max=len(waiting))
            with pytest.raises(Rejected, match="quota"):
                await LATER.aenqueue(0)
        for node in cluster.addresses:
            assert (await poll(partial(cluster.status, node), "a status")).contradiction == ""
    assert not re.search(
        "ERROR|Traceback|quotas of tenants", "".join(map(Path.read_text, tmp_path.glob("*.log")))
    )


async def test_member_warns_if_the_upgrade_steps_were_left_out(tmp_path):
    async with miscounting_cluster(tmp_path, 1) as (cluster, _):
        await cluster.replace_together()
        await wait_until(lambda: "have refused 2 enqueues" in cluster.log_path(1).read_text(), "the warning")
