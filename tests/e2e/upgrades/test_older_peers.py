"""Members, workers and clients of releases before the previous one are refused with the remedy."""

import re

import pytest
import trio

from quorker.members.loopback_addresses import free_addresses
from quorker_core.errors import EXIT_USAGE, ConfigurationError
from quorker_jepsen_like.processes import running
from quorker_jepsen_like.recorded_tasks import RECORDED_APP, recorded_app
from quorker_jepsen_like.waiting import PROCESS_PATIENCE_SECONDS, wait_until
from quorker_transport.client.client import open_client
from quorker_transport.member.config import NodeConfig
from quorker_transport.member.start import open_node
from tests.e2e.upgrades.releases import PREVIOUS, MixedCluster, quorker
from tests.support.calls import enqueue

pytestmark = [pytest.mark.slow, pytest.mark.trio]

OLDER = "0.11.0"
REMEDY = f"to {PREVIOUS} first, or stop all of them and upgrade them together"


async def wait_remedy(read):
    await wait_until(lambda: REMEDY in read(), "the remedy is logged", PROCESS_PATIENCE_SECONDS)


@pytest.mark.parametrize(("member", "dialler"), [(None, OLDER), (OLDER, None)])
async def test_commands_and_workers_end_with_the_remedy(tmp_path, member, dialler):
    async with running(MixedCluster(tmp_path, 1, member)) as cluster:
        for words in (["status"], ["worker", RECORDED_APP]):
            done = await quorker(dialler, *words, "--address", cluster.addresses[1], check=False)
            assert done.returncode == EXIT_USAGE
            assert REMEDY in re.sub(r"\s+", " ", done.stderr.decode())
        assert cluster.running == [1]


async def test_program_gets_the_remedy_from_an_older_member(tmp_path):
    async with running(MixedCluster(tmp_path, 1, OLDER)) as cluster:
        with pytest.raises(ConfigurationError, match=REMEDY):
            async with recorded_app().connect(cluster.addresses[1]):
                pass


async def test_new_member_outlasts_older_members_and_works_once_it_has_a_majority(tmp_path):
    cluster = MixedCluster(tmp_path, 3, OLDER)
    cluster.releases[1] = None
    async with running(cluster):
        await wait_until(
            lambda: cluster.log_path(1).read_text().count(REMEDY) >= 2,
            "both older members have refused",
            PROCESS_PATIENCE_SECONDS,
        )
        await cluster.replace(2)
        assert await cluster[3].wait_ended() == EXIT_USAGE
        assert REMEDY in cluster.log_path(3).read_text()
        async with open_client([cluster.addresses[1]], default_timeout=PROCESS_PATIENCE_SECONDS) as client:
            assert await enqueue(client)
        assert cluster.running == [1, 2]


@pytest.mark.parametrize("rejoin_if_empty", [False, True])
async def test_member_without_data_waits_for_an_older_member_and_logs_the_remedy(
    tmp_path, caplog, rejoin_if_empty
):
    async def start(config):
        async with open_node(config):
            await trio.sleep_forever()

    async with running(MixedCluster(tmp_path, 1, OLDER)) as cluster, trio.open_nursery() as nursery:
        config = NodeConfig(
            node_id=2,
            data_dir=tmp_path / "n2",
            cluster="recorded",
            listen=free_addresses(1)[0],
            join=(cluster.addresses[1],),
            rejoin_if_empty=rejoin_if_empty,
        )
        nursery.start_soon(start, config)
        await wait_remedy(lambda: caplog.text)
        nursery.cancel_scope.cancel()
