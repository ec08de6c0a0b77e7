"""The upgrade step for a cluster without a secret, and what happens if it is left out."""

import re

import pytest
import trio

from quorker.members.local_members import MemberNotStarted
from quorker_core.errors import EXIT_OK, EXIT_USAGE
from quorker_jepsen_like.processes import running
from quorker_jepsen_like.recorded_tasks import RECORDED_APP, recorded_app
from quorker_jepsen_like.waiting import PROCESS_PATIENCE_SECONDS, wait_until
from tests.e2e.upgrades.releases import MixedCluster, quorker
from tests.e2e.upgrades.test_rolling_upgrade import JOB, client_process

pytestmark = [pytest.mark.slow, pytest.mark.trio]

RELEASE = "0.12.0"  # the last one that serves every user
REMEDY = "--insecure-no-auth, as during an upgrade"


def cluster_of_release(directory):
    cluster = MixedCluster(directory, 3, RELEASE, options=("--workers", "0"))
    cluster.open.clear()
    return cluster


async def status(release, address):
    done = await quorker(release, "status", "--address", address, "--timeout", "60", check=False)
    return done.returncode, re.sub(r"\s+", " ", done.stderr.decode())


async def test_cluster_upgrades_without_a_stop_and_then_serves_only_its_user(tmp_path):
    cluster = cluster_of_release(tmp_path)
    addresses = [*cluster.addresses.values()]
    app = recorded_app()
    acknowledged = []

    async def restart(node):
        """A job must run while the member is down, so the other two are a working majority."""
        assert await cluster.stop(node) == EXIT_OK
        await (await app.tasks["deliver"].aenqueue(*JOB)).aresult(PROCESS_PATIENCE_SECONDS)
        cluster.releases[node] = None
        await cluster.start(node)
        await cluster.wait_leader()

    def worker(release):
        return client_process(release, addresses, acknowledged, 2, cluster.environment(9))

    async with running(cluster), app.connect(*addresses, timeout=PROCESS_PATIENCE_SECONDS):
        async with worker(RELEASE):
            for node in cluster.addresses:
                cluster.open.add(node)
                await restart(node)
        async with worker(None):
            for node in cluster.addresses:
                cluster.open.remove(node)
                await restart(node)
            assert len(await app.aresults(acknowledged, PROCESS_PATIENCE_SECONDS)) > 0
        for address in addresses:
            code, error = await status(RELEASE, address)
            assert (code, REMEDY in error) == (EXIT_USAGE, True)
        assert (await status(None, addresses[0]))[0] == EXIT_OK
        done = await quorker(RELEASE, "worker", RECORDED_APP, "--address", addresses[0], check=False)
        assert done.returncode == EXIT_USAGE


async def test_member_that_is_upgraded_without_the_step_ends_with_the_remedy_and_harms_no_other(tmp_path):
    async with running(cluster_of_release(tmp_path)) as cluster:
        await cluster.stop(1)
        await cluster.wait_leader()
        cluster.releases[1] = None
        try:
            await cluster.start(1)
            with trio.fail_after(PROCESS_PATIENCE_SECONDS):
                assert await cluster[1].wait_ended() == EXIT_USAGE
            await cluster[1].destroy()
        except MemberNotStarted as error:
            assert error.code == EXIT_USAGE  # noqa: PT017  # It may end before or after it listens.
        assert REMEDY in re.sub(r"\s+", " ", cluster.log_path(1).read_text())
        await wait_until(lambda: cluster.running == [2, 3], "only the upgraded member has ended")
        cluster.open.add(1)
        await cluster.start(1)
        await cluster.wait_leader()
