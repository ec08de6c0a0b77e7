"""Grants share a message only if both the member and the worker know that message."""

import sys
from pathlib import Path

import pytest
import trio

from quorker_jepsen_like.processes import running
from quorker_transport.member.config import NodeConfig
from quorker_transport.member.start import open_node
from tests.e2e.upgrades.test_backup_of_a_long_history import Member

pytestmark = [pytest.mark.slow, pytest.mark.trio]


async def drain(python, address, cluster):
    command = [python, Path(__file__).with_name("draining_worker.py"), address, cluster]
    assert (await trio.run_process(command, capture_stdout=True)).stdout.strip() == b"0 2 4 6 8 10 12 14"


@pytest.mark.parametrize(
    "release",
    [
        "released_python",
        "python_of_0_4",
        "python_of_0_5",
        "python_of_0_6",
        "python_of_0_7",
        "python_of_0_8",
        "python_of_0_9",
        "python_of_0_10",
    ],
)
async def test_released_worker_gets_its_jobs_from_this_member(tmp_path, request, release):
    python = request.getfixturevalue(release)
    async with open_node(NodeConfig(data_dir=tmp_path, unix_socket=False)) as node:
        await drain(python, node.address, "default")


@pytest.mark.parametrize(
    "release",
    [
        "python_of_0_4",
        "python_of_0_5",
        "python_of_0_6",
        "python_of_0_7",
        "python_of_0_8",
        "python_of_0_9",
        "python_of_0_10",
    ],
)
async def test_this_worker_gets_its_jobs_from_a_released_member(tmp_path, request, release):
    async with running(Member(tmp_path, request.getfixturevalue(release))) as cluster:
        await drain(sys.executable, cluster.addresses[1], "recorded")
