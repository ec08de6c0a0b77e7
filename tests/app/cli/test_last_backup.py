"""The cluster records a backup only if it is complete."""

import json

import pytest
import trio

from quorker.admin.backups import Saved
from quorker.cli import main
from quorker_core.errors import EXIT_CORRUPT, EXIT_OK, EXIT_USAGE
from quorker_core.jobs.commands import catalogue as c
from quorker_core.jobs.records.limits import StoreLimits
from quorker_core.member.backup import BackupEncoder, Origin
from quorker_core.member.last_backup import WARN_AFTER_MS, LastBackup, last_backup_in
from tests.support.calls import enqueue
from tests.support.local_cluster import local_cluster

pytestmark = pytest.mark.slow


@pytest.fixture
async def node(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    async with local_cluster(tmp_path, 1) as cluster:
        yield await cluster.elect(1)


async def run(node, line):
    return await trio.to_thread.run_sync(main, [*line.split(), "--address", node.address])


@pytest.mark.trio
async def test_status_shows_the_last_backup_and_the_cluster_keeps_its_warning_age(node, capsys):
    async def shown():
        capsys.readouterr()
        await run(node, "status -o json")
        return json.loads(capsys.readouterr().out)["last_backup"]

    assert await run(node, "backup stale.backup --stale") == EXIT_OK
    assert await run(node, "backup small.backup --no-history") == EXIT_OK
    assert await shown() is None
    await run(node, "audit")
    audited = capsys.readouterr().out
    assert "Download: stale backup from member 1" in audited
    assert "Download: backup without the history from member 1" in audited
    assert await run(node, "backup a.backup --verify") == EXIT_OK
    first = await shown()
    assert (first["bytes"], first["warn_after_ms"]) == (
        (await trio.Path("a.backup").stat()).st_size,
        WARN_AFTER_MS,
    )
    assert await run(node, "backup b.backup --warn-after 8d") == await run(node, "backup c.backup") == EXIT_OK
    assert (await shown())["warn_after_ms"] == 8 * 86_400_000
    assert (await shown())["log_index"] > first["log_index"]


@pytest.mark.trio
async def test_backup_that_fails_its_verification_replaces_no_file_and_is_not_recorded(node, monkeypatch):
    file = trio.Path("cut.backup")
    await file.write_text("of yesterday")
    footer = BackupEncoder.footer
    monkeypatch.setattr(BackupEncoder, "footer", lambda encoder: footer(encoder)[:-1])
    assert await run(node, "backup cut.backup --verify") == EXIT_CORRUPT
    assert await file.read_text() == "of yesterday"
    assert last_backup_in(node.replica.store) == LastBackup()


@pytest.mark.trio
async def test_backup_of_a_full_store_succeeds_and_says_if_it_is_not_recorded(node, capsys):
    await enqueue(node, 600, args=bytes(1000))
    await enqueue(node, 600, args=bytes(1000))
    await node.submit(c.SetLimits(StoreLimits(max_state_bytes=1 << 19).values()))
    assert await run(node, "backup full.backup --verify") == EXIT_OK
    assert "the cluster may not have recorded it: store_full" in capsys.readouterr().err


@pytest.mark.trio
@pytest.mark.parametrize(
    "options", ["- --verify", "a --stale --warn-after 1d", "a --warn-after 99999d", "a --warn-after soon"]
)
async def test_options_that_cannot_work_are_refused_before_anything_is_written(node, options):
    assert await run(node, f"backup {options}") == EXIT_USAGE
    assert not await trio.Path("a").exists()


def test_backup_with_a_gap_in_its_history_is_not_complete():
    assert [Saved(Origin("shop", 1), 9, 9, missing, 1).is_complete for missing in (0, 1)] == [True, False]


@pytest.mark.parametrize(
    ("fields", "is_old"),
    [
        (None, False),
        ({"made_wt": "1000"}, True),
        ({"made_wt": "1001"}, False),
        ({"made_wt": "1000", "warn_after_ms": "0"}, False),
        ({"made_wt": "1000", "warn_after_ms": "soon"}, True),
        ({"made_wt": "9" * 5000, "bytes": None}, False),
    ],
)
def test_backup_is_old_once_its_warning_age_has_passed(fields, is_old):
    assert LastBackup.of(fields).is_old(1001 + WARN_AFTER_MS) is is_old
