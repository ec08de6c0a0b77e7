"""Released workers take a log index from each token, although a new cluster adds an offset."""

from pathlib import Path

import pytest
import trio

from quorker_jepsen_like.waiting import wait_until
from tests.support.local_cluster import local_cluster

pytestmark = [pytest.mark.slow, pytest.mark.trio]


@pytest.mark.parametrize(
    "release",
    [
        "python_of_0_2",
        "python_of_0_4",
        "python_of_0_5",
        "python_of_0_6",
        "python_of_0_7",
        "python_of_0_8",
        "python_of_0_9",
        "python_of_0_10",
    ],
)
async def test_job_of_a_released_worker_reads_its_own_writes_at_a_follower(tmp_path, request, release):
    python = request.getfixturevalue(release)
    async with local_cluster(tmp_path) as cluster:
        _, (follower, _) = await cluster.wait_followers()
        await wait_until(lambda: follower.replica.store.token_offset, "the cluster is founded")
        command = [python, Path(__file__).with_name("reading_worker.py"), follower.address]
        job_id, result, state = (await trio.run_process(command, capture_stdout=True)).stdout.decode().split()
        assert (job_id[0] > "0", result, state) == (True, "42", "Succeeded")
