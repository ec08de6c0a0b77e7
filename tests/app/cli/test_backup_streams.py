"""`backup`, `backup show` and `restore` with standard streams, pipes and links."""

import gzip
import io
import json
import os
import sys
from contextlib import redirect_stdout
from functools import partial
from pathlib import Path

import pytest
import trio

from quorker.cli import main
from quorker.cli.backup_streams import read_input
from quorker_core.errors import EXIT_CORRUPT, EXIT_OK, EXIT_REFUSED, EXIT_USAGE, Rejected
from quorker_transport.client.client import Client
from tests.support.calls import enqueue
from tests.support.local_cluster import local_cluster

pytestmark = [pytest.mark.slow, pytest.mark.trio]

JOBS = 200  # more than a pipe holds, and more than one chunk of the backup


@pytest.fixture
async def back_up(tmp_path, monkeypatch):
    """Runs `quorker backup` against a member with jobs, and returns the exit code."""
    monkeypatch.chdir(tmp_path)
    async with local_cluster(tmp_path, 1) as cluster:
        await enqueue(cluster[1], JOBS, args=bytes(2000))
        options = ["--address", cluster[1].address]
        yield lambda *words: trio.to_thread.run_sync(main, ["backup", *words, *options])


def jobs_in(name):
    return len(read_input(Path(name).absolute())[1].jobs)


def give_input(monkeypatch, data):
    monkeypatch.setattr(sys, "stdin", io.TextIOWrapper(io.BytesIO(data)))


async def run(*words):
    return await trio.to_thread.run_sync(main, words)


async def test_dash_as_the_file_name_means_standard_output_and_standard_input(
    back_up, tmp_path, monkeypatch, capsys
):
    with (tmp_path / "out").open("w") as out, redirect_stdout(out):
        assert await back_up("-", "-o", "json") == EXIT_OK
    assert "backup as of log index" in capsys.readouterr().err
    data = (tmp_path / "out").read_bytes()
    give_input(monkeypatch, data)
    assert await run("backup", "show", "-", "-o", "json") == EXIT_OK
    shown = json.loads(capsys.readouterr().out)
    assert (shown["jobs"]["enqueued"], shown["bytes"]) == (JOBS, len(data))
    give_input(monkeypatch, data)
    assert await run("restore", "-", "new") == EXIT_OK
    assert (tmp_path / "new/IDENT").exists()
    assert not (tmp_path / "-").exists()


async def test_backup_writes_through_a_symbolic_link_without_replacing_the_link(back_up, tmp_path):
    """This matters because /dev/stdout is a symbolic link."""
    with (tmp_path / "out").open("w") as out, redirect_stdout(out):
        (tmp_path / "stdout").symlink_to(f"/dev/fd/{out.fileno()}")
        assert await back_up("stdout") == EXIT_OK
        assert os.path.samestat(os.fstat(out.fileno()), (tmp_path / "out").stat())
    (tmp_path / "latest").symlink_to("monday")
    assert await back_up("latest") == EXIT_OK
    assert (jobs_in("out"), jobs_in("monday")) == (JOBS, JOBS)
    assert ((tmp_path / "stdout").is_symlink(), (tmp_path / "latest").is_symlink()) == (True, True)


async def test_backup_is_restored_through_a_named_pipe(back_up, tmp_path):
    os.mkfifo("pipe")

    async def restore():
        assert await run("restore", "pipe", "new") == EXIT_OK

    async with trio.open_nursery() as nursery:
        nursery.start_soon(restore)
        assert await back_up("pipe") == EXIT_OK
    assert (tmp_path / "pipe").is_fifo()
    assert (tmp_path / "new/IDENT").exists()


async def test_backup_fails_if_its_reader_exits(back_up, tmp_path, capsys):
    os.mkfifo("pipe")

    def read_a_little():
        with (tmp_path / "pipe").open("rb") as pipe:
            pipe.read(100)

    async with trio.open_nursery() as nursery:
        nursery.start_soon(partial(trio.to_thread.run_sync, read_a_little))
        assert await back_up("pipe") == EXIT_REFUSED
    assert "the backup is incomplete, because writing to pipe failed" in capsys.readouterr().err


async def test_backup_that_fails_midway_cannot_be_restored(back_up, tmp_path, monkeypatch, capsys):
    copy_store = Client.copy_store

    async def first_piece_only(self, **options):
        pieces = copy_store(self, **options)
        yield await anext(pieces)
        await pieces.aclose()
        raise Rejected("copy_lost", "the connection ended")

    monkeypatch.setattr(Client, "copy_store", first_piece_only)
    with (tmp_path / "out").open("w") as out, redirect_stdout(out):
        assert await back_up("-") == EXIT_REFUSED
    give_input(monkeypatch, (tmp_path / "out").read_bytes())
    assert await run("restore", "-", "new") == EXIT_CORRUPT
    assert "standard input is damaged at byte" in capsys.readouterr().err
    assert [each.name for each in (tmp_path / "new").iterdir()] == ["unfinished-restore"]


async def test_misspelt_option_is_refused_instead_of_being_used_as_the_file_name(back_up, tmp_path, capsys):
    assert await back_up("--stael") == EXIT_USAGE
    assert "--stael" in capsys.readouterr().err
    assert not (tmp_path / "--stael").exists()
    assert await back_up("--stale", "./-") == EXIT_OK
    assert jobs_in("-") == JOBS


@pytest.mark.parametrize(
    ("data", "told"), [(b"", "is empty"), (gzip.compress(b"", mtime=0), "decompress it")]
)
async def test_restore_explains_why_its_input_is_not_a_backup(data, told, tmp_path, monkeypatch, capsys):
    give_input(monkeypatch, data)
    assert await run("restore", "-", str(tmp_path / "new")) == EXIT_USAGE
    assert told in capsys.readouterr().err
