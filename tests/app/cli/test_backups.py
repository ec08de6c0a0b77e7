"""Refusals of `quorker backup` and `quorker restore`. tests/e2e/cluster/test_backup.py tests the
rest."""

import pytest

from quorker.cli import main
from quorker_core.errors import EXIT_CORRUPT, EXIT_OK, EXIT_REFUSED, EXIT_USAGE
from quorker_core.jobs.store import JobStore
from quorker_core.member.backup import BackupEncoder, Origin
from quorker_core.member.restore import CLOCK_ORIGIN_WT


@pytest.fixture
def file(tmp_path):
    encoder = BackupEncoder(Origin("shop", 0))
    chunks = map(encoder.chunk, JobStore().snapshot().chunks())
    path = tmp_path / "shop.backup"
    path.write_bytes(b"".join([encoder.header, *chunks, encoder.footer()]))
    return path


def test_damaged_file_is_refused_with_its_place(file, tmp_path, capsys):
    data = file.read_bytes()
    file.write_bytes(data[:-1])
    for command in (["backup", "show", str(file)], ["restore", str(file), str(tmp_path / "n1")]):
        assert main(command) == EXIT_CORRUPT
        assert f"{file} is damaged at byte " in capsys.readouterr().err
    assert not (tmp_path / "n1").exists()


@pytest.mark.parametrize(
    ("options", "told"),
    [
        (("--id", "4", "--members", "1=10.0.0.1:7701"), "does not name member 4"),
        (("--members", "1=nowhere"), "nowhere"),
        (("--epoch", "0"), "give 1 to 255"),
        (("--id", "0"), "node id 0"),
    ],
)
def test_wrong_options_leave_no_directory(options, told, file, tmp_path, capsys):
    assert main(["restore", str(file), str(tmp_path / "n1"), *options]) == EXIT_USAGE
    assert told in capsys.readouterr().err
    assert not (tmp_path / "n1").exists()


def test_missing_file_is_named(tmp_path, capsys):
    assert main(["backup", "show", str(tmp_path / "none")]) == EXIT_REFUSED
    assert "none" in capsys.readouterr().err


def test_restored_directory_is_described_with_its_epoch(file, tmp_path, capsys, monkeypatch):
    monkeypatch.setattr("quorker.cli.backups.wall_ms", lambda: CLOCK_ORIGIN_WT)
    assert main(["restore", str(file), str(tmp_path / "n1"), "--epoch", "70"]) == EXIT_OK
    assert main(["wal", str(tmp_path / "n1")]) == EXIT_OK
    told = capsys.readouterr().out
    assert "restore epoch 70, level " in told
    assert "entries 4 to 3" in told
