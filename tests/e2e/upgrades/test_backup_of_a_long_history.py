"""A history of several full parts is backed up whole, also if a release has written it."""

import json
from pathlib import Path

import pytest
import trio

from quorker_core.history.archive import COPY_RECORDS
from quorker_jepsen_like.processes import running
from tests.e2e.upgrades.releases import PREVIOUS, MixedCluster, python_of, quorker

pytestmark = [pytest.mark.slow, pytest.mark.trio]

FILL_HISTORY = Path(__file__).with_name("fill_history.py")
JOBS = 3 * COPY_RECORDS + 500


async def fill_history(release, address):
    await trio.run_process([python_of(release), FILL_HISTORY, address, str(JOBS)])


async def restored_jobs(release, backup):
    """Restore a backup with this release, and return the size of the restored history."""
    restored = backup.with_name("restored")
    again = backup.with_name("again.backup")
    await quorker(release, "restore", backup, restored)
    await quorker(release, "backup", again, "--data", restored, "--cluster", "recorded")
    shown = await quorker(release, "backup", "show", again, "-o", "json")
    return json.loads(shown.stdout)["history_jobs"]


@pytest.mark.parametrize("release", [PREVIOUS, None])
async def test_backup_has_every_finished_job_and_the_members_version_restores_it(tmp_path, release):
    backup = tmp_path / "long.backup"
    async with running(MixedCluster(tmp_path, 1, release)) as cluster:
        await fill_history(release, cluster.addresses[1])
        await quorker(None, "backup", backup, "--address", cluster.addresses[1], "--timeout", 60)
    assert await restored_jobs(release, backup) == JOBS


@pytest.mark.parametrize("release", ["0.4.0", "0.5.0"])
async def test_backup_of_an_old_directory_has_every_finished_job_and_its_release_restores_it(
    tmp_path, release
):
    """The manual advises this backup before an upgrade that stops all members."""
    backup = tmp_path / "long.backup"
    async with running(MixedCluster(tmp_path, 1, release)) as cluster:
        await fill_history(release, cluster.addresses[1])
    await quorker(None, "backup", backup, "--data", cluster.data_path(1), "--cluster", "recorded")
    assert await restored_jobs(release, backup) == JOBS
