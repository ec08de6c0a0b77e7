"""The commands of the CronJob and of the systemd timer, run against a real member."""

import os
import re
import shlex
import sys
from pathlib import Path

import pytest
import trio
import yaml

from quorker.cli.backup_streams import read_input
from quorker_core.member.last_backup import last_backup_in
from tests.support.calls import enqueue
from tests.support.local_cluster import local_cluster

pytestmark = [pytest.mark.slow, pytest.mark.trio]

DEPLOY = Path(__file__).parents[2] / "deploy"
BIN = Path(sys.executable).parent


def commands_of_the_timer():
    unit = (DEPLOY / "systemd/quorker-backup.service").read_text().replace("/opt/quorker/bin", str(BIN))
    return [
        shlex.split(line.replace("%%", "%")) for line in re.findall("^ExecStart=(.+)", unit, re.MULTILINE)
    ]


def commands_of_the_cron_job():
    cron_job = yaml.safe_load((DEPLOY / "kubernetes/backups/backups.yaml").read_text())
    (container,) = cron_job["spec"]["jobTemplate"]["spec"]["template"]["spec"]["containers"]
    return [container["command"]]


async def succeeds(commands, folder, address, cluster):
    settings = {"PATH": f"{BIN}:{os.environ['PATH']}", "QUORKER_ADDRESS": address, "QUORKER_CLUSTER": cluster}
    for command in commands:
        if (await trio.run_process(command, cwd=folder, env=os.environ | settings, check=False)).returncode:
            return False
    return True


@pytest.mark.parametrize(
    "commands", [commands_of_the_timer(), commands_of_the_cron_job()], ids=["timer", "cron"]
)
async def test_old_backups_are_deleted_only_after_a_new_one_was_verified(tmp_path, commands):
    folder = tmp_path / "backups"
    folder.mkdir()
    for name, days in (("old.backup", 15), ("recent.backup", 13), ("notes.txt", 15)):
        (folder / name).touch()
        os.utime(folder / name, ((folder / name).stat().st_mtime - days * 86_400,) * 2)
    before = {*folder.iterdir()}
    async with local_cluster(tmp_path, 1) as cluster:
        node = await cluster.elect(1)
        await enqueue(node, 3)
        assert not await succeeds(commands, folder, node.address, "another")
        assert ({*folder.iterdir()}, last_backup_in(node.replica.store).made_wt) == (before, 0)

        assert await succeeds(commands, folder, node.address, node.cluster_id)
        (new,) = {*folder.iterdir()} - before
        assert before - {*folder.iterdir()} == {folder / "old.backup"}
        assert re.fullmatch(r"\d{4}-\d\d-\d\dT\d{6}Z\.backup", new.name)
        assert len(read_input(new).store.jobs) == 3
        assert last_backup_in(node.replica.store).bytes == new.stat().st_size
