"""A backup has the finished jobs on disk, from the same cluster and moment as its job store."""

import shutil
from dataclasses import replace
from pathlib import Path

import pytest
import trio

from quorker.admin.backups import back_up
from quorker.cli.backup_streams import read_input
from quorker.cli.backups import backup, restore
from quorker.cli.options import ClientOptions
from quorker_core.errors import CorruptionError, InvalidInput
from quorker_core.jobs.commands import catalogue as c
from quorker_core.jobs.levels import NEWEST
from quorker_jepsen_like.released import python_with
from quorker_jepsen_like.waiting import wait_until
from tests.e2e.cluster.test_job_history import fill, found, unavailable
from tests.support.local_cluster import local_cluster

pytestmark = [pytest.mark.trio, pytest.mark.slow]

WHEEL = Path(__file__).parents[2] / "released/0.11.0/quorker-0.11.0-py3-none-any.whl"
LEVEL_OF_WHEEL = 8


def options(cluster):
    return ClientOptions(address=(cluster[1].address,))


async def back_up_in_two_files(cluster, file, history):
    """Take a backup with the last release that could write the history to a second file. That
    release cannot connect, so it reads the directory of a stopped member at its own level."""
    config = cluster.configs[1]
    await cluster.stop(1)
    command = [python_with(WHEEL), "-m", "quorker", "backup", file, "--history", history]
    await trio.run_process(
        [*command, "--data", config.data_dir, "--cluster", config.cluster], capture_stdout=True
    )
    await cluster.start(1)


async def restored(cluster, file, **given):
    """Replace the cluster's only member with one that is restored from the file."""
    directory = file.with_name("restored")
    if cluster.running:
        await cluster.stop(1)
    shutil.rmtree(directory, ignore_errors=True)
    restore(file, directory, **given)
    cluster.configs[1] = replace(cluster.configs[1], data_dir=directory, supports=NEWEST)
    await cluster.start(1)
    return cluster[1]


async def finish_more(node):
    ids = await node.submit(c.EnqueueJobs((c.NewJob("task"),) * 300))
    await node.submit(c.DeleteJobs(ids))
    return list(ids)


async def test_each_kind_of_backup_has_the_history_unless_it_is_left_out(tmp_path, capsys):
    async with local_cluster(tmp_path, 1) as cluster:
        ids = await fill(cluster) + await finish_more(cluster[1])
        await cluster[1].job_history.find(ids[-1:])  # The write-ahead log has the newer jobs.
        killed = tmp_path / "killed"
        shutil.copytree(cluster.configs[1].data_dir, killed, ignore=shutil.ignore_patterns("*.sock"))
        before = {path: path.read_bytes() for path in killed.glob("history/*")}
        await backup(tmp_path / "plain", client=options(cluster))
        await backup(tmp_path / "stale", stale=True, client=options(cluster))
        await backup(tmp_path / "small", history=False, client=options(cluster))
        await backup(tmp_path / "stopped", data=killed)
        assert read_input(tmp_path / "plain").on_disk == 600
        for name in ("plain", "stale", "stopped", "killed"):
            node = await restored(cluster, tmp_path / name)
            assert (await found(node, ids), node.job_history.gaps) == (ids, ()), name
        assert before == {path: path.read_bytes() for path in killed.glob("history/*")}
        assert "warning" not in capsys.readouterr().err
        node = await restored(cluster, tmp_path / "small")
        assert (await found(node, ids), node.job_history.gaps) == ([], ())
        assert "does not contain the finished jobs" in capsys.readouterr().err


async def test_backup_in_two_files_is_restored_whole(tmp_path, capsys):
    async with local_cluster(tmp_path, 1, supports=LEVEL_OF_WHEEL) as cluster:
        ids = await fill(cluster) + await finish_more(cluster[1])
        await back_up_in_two_files(cluster, tmp_path / "pair", tmp_path / "second")
        node = await restored(cluster, tmp_path / "pair", history=tmp_path / "second")
        assert (await found(node, ids), node.job_history.gaps) == (ids, ())
        assert "warning" not in capsys.readouterr().err


async def test_job_that_moves_from_disk_to_memory_during_a_backup_is_saved(tmp_path):
    async with local_cluster(tmp_path, 1) as cluster:
        ids, chunks = await fill(cluster), []

        async def send(data):
            if not chunks:
                await cluster[1].submit(c.RequeueJob(ids[7]))
                await finish_more(cluster[1])
            chunks.append(data)

        async with options(cluster).connect() as client:
            saved = await back_up(client, send, pytest.fail, stale=False)
        await wait_until(lambda: not cluster[1].job_history.archive.watchers, "the member has let go")
        (tmp_path / "backup").write_bytes(b"".join(chunks))
        node = await restored(cluster, tmp_path / "backup")
        assert {*await found(node, ids)} == {*ids}
        assert (saved.missing, node.job_history.gaps) == (0, ())
        assert (await node.query("state_counts", {})).value["Deleted"] == 300


async def test_restore_detects_a_history_file_of_another_cluster_or_another_backup(tmp_path, capsys):
    async with local_cluster(tmp_path / "other", 1, cluster="other", supports=LEVEL_OF_WHEEL) as other:
        await fill(other)
        await back_up_in_two_files(other, tmp_path / "unused", tmp_path / "foreign")
    async with local_cluster(tmp_path, 1, supports=LEVEL_OF_WHEEL) as cluster:
        ids = await fill(cluster)
        await back_up_in_two_files(cluster, tmp_path / "first", tmp_path / "first.history")
        await cluster[1].submit(c.RequeueJob(ids[0]))
        await back_up_in_two_files(cluster, tmp_path / "second", tmp_path / "second.history")
        for wrong, why in (
            ("foreign", "another cluster"),
            ("first", "history file"),
            ("none", "history file"),
        ):
            with pytest.raises(InvalidInput, match=why):
                restore(tmp_path / "first", tmp_path / "refused", history=tmp_path / wrong)
            assert not (tmp_path / "refused").exists()
        for file, history, gap in (("first", "second", (1, 2)), ("second", "first", (301, 302))):
            node = await restored(cluster, tmp_path / file, history=tmp_path / f"{history}.history")
            await found(node, ids)
            assert node.job_history.gaps == (gap,)
            assert "was written with another backup" in capsys.readouterr().err


async def test_damaged_or_unreadable_history_is_reported(tmp_path, monkeypatch, capsys):
    file = tmp_path / "backup"
    async with local_cluster(tmp_path, 1) as cluster:
        await fill(cluster)
        await backup(file, client=options(cluster))
        file.write_bytes(file.read_bytes()[:-1000])
        for member in (1, 2):
            with pytest.raises(CorruptionError):
                restore(file, tmp_path / "new", id=member, members=("1=a:1,2=b:1",))
            assert not (tmp_path / "new").exists()
        monkeypatch.setattr(cluster[1].job_history.archive.database, "scan", unavailable)
        await backup(file, client=options(cluster))
        assert "lacks up to 300 finished jobs" in capsys.readouterr().err
        assert read_input(file).missing == 300
