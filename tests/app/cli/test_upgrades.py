"""`quorker upgrade` on a cluster whose members get a new version one after the other."""

import json
from dataclasses import replace
from functools import partial

import pytest
import trio

from quorker.cli.program import run
from quorker.cli.status import raise_text
from quorker_core.errors import EXIT_OK, EXIT_REFUSED, EXIT_USAGE
from quorker_core.jobs.levels import NEWEST
from tests.support.local_cluster import local_cluster

pytestmark = pytest.mark.trio


@pytest.fixture
def upgrade(capsys):
    async def call(node, *words):
        """Return the exit code and everything that was printed."""
        line = ["upgrade", *words, "--address", node.address]
        code = await trio.to_thread.run_sync(partial(run, line))
        shown = capsys.readouterr()
        return code, shown.out + shown.err

    return call


async def start_newer(cluster, number):
    await cluster.stop(number)
    cluster.configs[number] = replace(cluster.configs[number], supports=NEWEST)
    await cluster.start(number)
    await cluster.wait_leader()


@pytest.mark.slow
async def test_operators_can_watch_delay_and_finish_an_upgrade(tmp_path, upgrade):
    async with local_cluster(tmp_path, supports=3, serves_from=3) as cluster:
        await cluster.wait_leader()
        await start_newer(cluster, 1)
        await start_newer(cluster, 2)
        await cluster.elect(3)
        code, text = await upgrade(cluster[2], "status")
        assert text.splitlines()[-1] == "next level  waits for node 3, the leader"
        assert (await upgrade(cluster[2], "finish"))[0] == EXIT_REFUSED
        await cluster.elect(1)
        assert raise_text(cluster[2].status_now()) == "`quorker upgrade status` says when"
        assert raise_text(cluster[3].status_now()) == ""
        code, text = await upgrade(cluster[2], "status")
        assert code == EXIT_OK
        assert text.splitlines() == [
            "level       3",
            f"supported   level {NEWEST} by 1, level {NEWEST} by 2, level 3 by 3",
            "next level  waits for node 3",
        ]
        assert await upgrade(cluster[2], "finish") == (
            EXIT_REFUSED,
            "quorker: the cluster stays at level 3: waits for node 3\n",
        )
        await start_newer(cluster, 3)
        code, text = await upgrade(cluster[3], "hold", "--reason", "until monday")
        assert code == EXIT_OK
        assert "level 3 cannot be held: an upgraded leader raises it to 8 at once" in text
        code, text = await upgrade(cluster[3], "finish")
        assert (code, text) == (EXIT_REFUSED, "quorker: the cluster stays at level 3: held: until monday\n")
        assert (await upgrade(cluster[3], "release"))[0] == EXIT_OK
        code, text = await upgrade(cluster[1], "status", "-o", "json")
        shown = json.loads(text)
        assert 290_000 < shown.pop("raise_in_ms") <= 300_000
        assert shown == {
            "level": 3,
            "members": [{"id": node, "supports": NEWEST} for node in (1, 2, 3)],
            "raise_waits_for": "",
        }
        assert await upgrade(cluster[3], "finish") == (EXIT_OK, f"the cluster is at level {NEWEST}\n")
        assert await upgrade(cluster[3], "finish") == (EXIT_OK, f"the cluster is at level {NEWEST}\n")
        await cluster.wait_equal()


async def test_length_of_the_reason_for_delaying_an_upgrade_is_limited(tmp_path, upgrade):
    async with local_cluster(tmp_path, 1) as cluster:
        code, text = await upgrade(cluster[1], "hold", "--reason", "x" * 201)
        assert (code, text) == (EXIT_USAGE, "quorker: --reason has 201 characters: give 1 to 200\n")
