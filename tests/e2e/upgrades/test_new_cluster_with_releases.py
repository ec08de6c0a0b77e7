"""Only a cluster that no older level has run skips the wait before its first raise."""

import pytest

from quorker_core.jobs.capacity import LEVEL_KEY
from quorker_core.jobs.commands.bounds import FIRST_LEVEL
from quorker_core.jobs.levels import NEWEST
from quorker_core.member.upgrade import FOUNDED
from quorker_jepsen_like.processes import ProcessCluster, running
from quorker_jepsen_like.waiting import PROCESS_PATIENCE_SECONDS, poll
from quorker_transport.client.client import open_client
from tests.e2e.upgrades.test_rolling_upgrade import RELEASED_APP, RELEASED_CODE, check_logs
from tests.support.calls import count_up

pytestmark = [pytest.mark.slow, pytest.mark.trio]


class TwoVersions(ProcessCluster):
    """The members in `released` run the release. The others run this version with its defaults."""

    def __init__(self, directory, count, python, released):
        super().__init__(directory, count)
        self.released = set(released)
        self._python = python

    def program(self, node):
        return (self._python, "-c", RELEASED_CODE) if node in self.released else super().program(node)

    def arguments(self, node):
        app, *options = super().arguments(node)
        return [RELEASED_APP if node in self.released else app, *options]

    async def start_anew(self, *nodes, released=()):
        """Stop all members, and start these."""
        for node in self.running:
            await self.stop(node)
        self.released = set(released)
        for node in nodes:
            await self.start(node)
        await self.wait_leader()

    async def count_up(self):
        async with open_client([self.addresses[node] for node in self.running]) as client:
            await count_up(client)

    async def wait_founded(self, node, level):
        """Wait until this member has applied that the cluster was founded for this level."""
        async with open_client([self.addresses[node]]) as client:

            async def ask():
                answer = await client.query("hash_entries", {"key": LEVEL_KEY})
                return (answer.value or {}).get(FOUNDED) == str(level) or None

            await poll(ask, f"node {node} knows the founding", PROCESS_PATIENCE_SECONDS)

    async def check_that_the_leader_waits(self):
        async def ask():
            status = await self.status(await self.wait_leader())
            return status if status and not status.raise_waits_for else None

        status = await poll(ask, "only the wait delays the raise", PROCESS_PATIENCE_SECONDS)
        assert status.level == FIRST_LEVEL
        assert status.raise_in_ms


async def test_idle_member_of_0_1_0_can_be_upgraded_and_rolled_back(tmp_path, released_python):
    async with running(TwoVersions(tmp_path, 1, released_python, {1})) as cluster:
        await cluster.start_anew(1)
        await cluster.check_that_the_leader_waits()
        await cluster.start_anew(1, released={1})
        await cluster.count_up()
    check_logs(tmp_path)


async def test_new_cluster_with_a_member_of_0_1_0_can_be_upgraded_and_rolled_back(tmp_path, released_python):
    async with running(TwoVersions(tmp_path, 3, released_python, {3}), start=False) as cluster:
        await cluster.start_anew(1, 2, released={3})
        await cluster.wait_founded(1, NEWEST)
        await cluster.start(3)
        await cluster.wait_founded(3, FIRST_LEVEL)
        await cluster.start_anew(1, 2, 3)
        await cluster.check_that_the_leader_waits()
        await cluster.start_anew(1, 2, 3, released={1, 2, 3})
        await cluster.count_up()
    check_logs(tmp_path)


async def test_new_cluster_with_a_member_of_0_10_0_does_not_wait(tmp_path, python_of_0_10):
    async with running(TwoVersions(tmp_path, 3, python_of_0_10, {3}), start=False) as cluster:
        await cluster.start_anew(1, 2, released={3})
        await cluster.count_up()
        await cluster.start_anew(1, 2, released={3})
        await cluster.start(3)

        async def ask():
            status = await cluster.status(3)
            return (status and status.level == NEWEST) or None

        await poll(ask, "0.10.0 is at the newest level", PROCESS_PATIENCE_SECONDS)
    check_logs(tmp_path)
