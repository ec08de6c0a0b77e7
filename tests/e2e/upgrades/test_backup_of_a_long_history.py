"""A history of several full parts is backed up whole, also from a member of 0.4.0, as the changelog
advises."""

import json
import sys
from functools import partial

import pytest
import trio

from quorker_core.history.archive import COPY_RECORDS
from quorker_core.jobs.commands import catalogue as c
from quorker_jepsen_like.processes import ProcessCluster, running
from quorker_jepsen_like.waiting import PROCESS_PATIENCE_SECONDS, poll
from quorker_transport.client.client import open_client

pytestmark = [pytest.mark.slow, pytest.mark.trio]

JOBS = 3 * COPY_RECORDS + 500


class Member(ProcessCluster):
    def __init__(self, directory, python):
        super().__init__(directory, 1)
        self._python = python

    def program(self, node):
        return (self._python, *super().program(node)[1:])


async def quorker(python, *words):
    done = await trio.run_process([python, "-m", "quorker", *map(str, words)], capture_stdout=True)
    return done.stdout


async def all_are_archived(client):
    return (await client.query("history_status", {})).value["jobs"] == JOBS or None


async def has_history(client):
    return (await client.status()).level >= 5 or None


@pytest.mark.parametrize("release", ["python_of_0_4", "python_of_0_5", None])
async def test_backup_has_every_finished_job_and_the_members_version_restores_it(tmp_path, request, release):
    python, backup = request.getfixturevalue(release) if release else sys.executable, tmp_path / "long.backup"
    async with running(Member(tmp_path, python)) as cluster:
        address = cluster.addresses[1]
        async with open_client([address], default_timeout=60) as client:
            await poll(partial(has_history, client), "the level has risen", PROCESS_PATIENCE_SECONDS)
            await client.submit(c.ConfigureHistory(memory_jobs=0))
            for _ in range(JOBS // 500):
                ids = await client.submit(c.EnqueueJobs((c.NewJob("t"),) * 500))
                await client.submit(c.DeleteJobs(tuple(ids)))
            await poll(partial(all_are_archived, client), "all jobs are on disk", PROCESS_PATIENCE_SECONDS)
        await quorker(sys.executable, "backup", backup, "--address", address, "--timeout", 60)

    await quorker(python, "restore", backup, tmp_path / "restored")
    again = tmp_path / "again.backup"
    await quorker(python, "backup", again, "--data", tmp_path / "restored", "--cluster", "recorded")
    shown = await quorker(python, "backup", "show", again, "-o", "json")
    assert json.loads(shown)["history_jobs"] == JOBS
