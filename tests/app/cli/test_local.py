"""`quorker wal` describes a data directory."""

import re
from pathlib import Path

import pytest

from quorker import App
from quorker.cli import main
from quorker_core.errors import EXIT_CORRUPT, EXIT_OK, EXIT_USAGE

Capture = pytest.CaptureFixture[str]


@pytest.fixture(scope="module")
def data(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """The directory of a stopped member with one job."""
    app, path = App("shop"), tmp_path_factory.mktemp("member")

    @app.task
    async def send() -> None: ...

    with app.node(path, workers=0):
        send.enqueue()
        assert main(["wal", str(path)]) == EXIT_USAGE, "it is in use"
    return path


def test_wal_command_describes_a_directory_without_changing_it(data: Path, capsys: Capture) -> None:
    def image() -> dict[Path, bytes]:
        return {path: path.read_bytes() for path in data.rglob("*") if path.is_file() and path.name != "LOCK"}

    before = image()
    assert main(["wal", str(data), "--entries"]) == EXIT_OK
    told = capsys.readouterr().out
    assert "node 1" in told
    assert re.search(r"^entries \d+ to \d+, in \d+ batches ever$", told, re.MULTILINE)
    assert re.search(r"^entry \d+ of term \d+: normal, \d+ bytes$", told, re.MULTILINE)
    assert image() == before


def test_wal_command_names_the_damaged_file(data: Path, capsys: Capture) -> None:
    identity = data / "IDENT"
    whole = identity.read_bytes()
    identity.write_bytes(b"\0" * len(whole))
    try:
        assert main(["wal", str(data)]) == EXIT_CORRUPT
        assert "IDENT" in capsys.readouterr().err
    finally:
        identity.write_bytes(whole)


def test_wal_command_refuses_a_directory_that_is_not_a_data_directory(
    tmp_path: Path, capsys: Capture
) -> None:
    assert main(["wal", str(tmp_path)]) == EXIT_USAGE
    assert "is not a data directory" in capsys.readouterr().err
    assert list(tmp_path.iterdir()) == []
