"""Durable jobs of each kind survive what can happen to three real members."""

import shutil
from pathlib import Path

import pytest
import trio

from quorker.cli.backups import backup, restore
from quorker.cli.job_check import check
from quorker.cli.options import ClientOptions
from quorker.members.local_members import LocalMembers
from quorker_jepsen_like.processes import running
from quorker_jepsen_like.waiting import poll, wait_until
from tests.e2e.cluster.durable_tasks import KINDS, app, misbehave

pytestmark = [pytest.mark.trio, pytest.mark.slow]

TARGET = "tests.e2e.cluster.durable_tasks:app"


async def start(kind, path, seconds, waits_at):
    job = await app.tasks[kind].aenqueue(str(path), seconds)

    async def is_parked():
        places = [step.place for step in await job.asteps()]
        return (waits_at in places and await job.astate() == "Awaiting") or None

    await poll(is_parked, f"a {kind} job waits at {waits_at}", 90)
    return job


async def restore_from_backup(members, client, file):
    await backup(file, client=client)
    await members.kill(1, 2, 3)
    listed = ",".join(f"{node}={address}" for node, address in members.addresses.items())
    for node in members.addresses:
        shutil.rmtree(members.data_path(node))
        await trio.to_thread.run_sync(
            lambda n=node: restore(file, members.data_path(n), id=n, members=(listed,))
        )
    await members.start_all()


async def test_jobs_survive_kills_a_rolling_restart_and_a_restore(tmp_path, monkeypatch, capsys):
    monkeypatch.chdir(Path(__file__).parents[3])
    members = LocalMembers(tmp_path, 3, TARGET, options=("--workers", "2"))
    client = ClientOptions(address=tuple(members.addresses.values()), timeout=90)
    due = {}

    async def start_nap(name):
        jobs[name] = job = await start("trio", tmp_path / name, 3, "sleep#1")
        due[job] = (await job.asteps())[1].due

    async with running(members):
        async with app.connect(*client.address, timeout=90):
            assert await (await misbehave.aenqueue()).aresult() == "TimeoutError"
            jobs = {kind: await start(kind, tmp_path / kind, 0.01, "receive:next#1") for kind in KINDS}
            sleeper = await start("asyncio", tmp_path / "sleeper", 3600, "sleep#1")
            records = await sleeper.asteps()
            undone = await start("process", tmp_path / "undone", 3600, "sleep#1")
            assert await undone.acancel()
            await wait_until((tmp_path / "undone.undoing").exists, "the undo runs", 90)
            await start_nap("killed")
            await members.kill(1, 2, 3)
            await members.start_all()
            (tmp_path / "undone.go").touch()
            await app.aresults([undone], 90, return_exceptions=True)
            await start_nap("restarted")
            for node in members.addresses:
                await members.stop(node)
                await members.start(node)
            await start_nap("restored")
        await restore_from_backup(members, client, tmp_path / "backup")
        assert await trio.to_thread.run_sync(lambda: check(TARGET, client=client)) == 0
        async with app.connect(*client.address, timeout=90):
            assert all([await job.asignal("next", "second") for job in jobs.values()])
            await app.aresults(jobs.values(), 90)
            assert (await sleeper.astate(), await sleeper.asteps()) == ("Awaiting", records)
            assert {job: (await job.asteps())[1].due for job in due} == due
            assert await undone.astate() == "Deleted"
    assert "8 of 8 jobs match" in capsys.readouterr().out
    assert {(tmp_path / name).read_text() for name in jobs} == {"first\nsecond\n"}
    assert (tmp_path / "undone").read_text() == "first\nundo-first\n"
