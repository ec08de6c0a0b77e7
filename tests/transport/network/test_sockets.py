"""TCP ports, and the unix socket: its mode, path limit and cleanup."""

import stat
from pathlib import Path

import pytest
import trio

from quorker_core.errors import ConfigurationError
from quorker_transport.network.endpoint import Endpoint
from quorker_transport.network.sockets import (
    UNIX_NAME,
    UNIX_PATH_MAX,
    dial_tcp,
    dial_unix,
    find_unix_socket,
    open_tcp,
    open_unix,
    unix_socket_path,
)

pytestmark = pytest.mark.trio


def mode(path: Path) -> int:
    return stat.S_IMODE(path.stat().st_mode)


def names_in(directory: Path) -> list[str]:
    return [path.name for path in directory.iterdir()]


async def close(listeners: list[trio.SocketListener]) -> None:
    for listener in listeners:
        await listener.aclose()


@pytest.mark.parametrize("host", ["127.0.0.1", "localhost"])
async def test_port_0_takes_a_free_port(host: str) -> None:
    bound, listeners = await open_tcp(Endpoint(host, 0))
    assert bound.host == host
    assert bound.port > 0
    stream = await dial_tcp(bound)
    accepted = await listeners[0].accept()
    await stream.send_all(b"x")
    assert await accepted.receive_some() == b"x"
    await stream.aclose()
    await accepted.aclose()
    await close(listeners)


async def test_error_names_a_port_in_use() -> None:
    bound, listeners = await open_tcp(Endpoint("127.0.0.1", 0))
    with pytest.raises(ConfigurationError, match=f"cannot listen on {bound}"):
        await open_tcp(bound)
    await close(listeners)


async def exchange(path: Path) -> None:
    listener = await open_unix(path)
    assert mode(path) == 0o600
    stream = await dial_unix(path)
    accepted = await listener.accept()
    await stream.aclose()
    assert await accepted.receive_some() == b""
    await accepted.aclose()
    await listener.aclose()


async def test_unix_socket_is_private_to_its_owner(tmp_path: Path) -> None:
    assert find_unix_socket(tmp_path) is None
    with unix_socket_path(tmp_path) as path:
        assert path == tmp_path / UNIX_NAME
        await exchange(path)
        assert find_unix_socket(tmp_path) == path
    assert names_in(tmp_path) == []


def deep(tmp_path: Path, length: int) -> Path:
    """A directory in which the path of the socket has `length` bytes."""
    missing = length - len(str(tmp_path / "x" / UNIX_NAME)) + 1
    directory = tmp_path / ("d" * missing)
    directory.mkdir()
    return directory


@pytest.mark.parametrize("spare", [5, 4])
async def test_socket_path_of_up_to_107_bytes_is_used(tmp_path: Path, spare: int) -> None:
    """Four bytes are needed while the socket is not yet private."""
    data_dir = deep(tmp_path, UNIX_PATH_MAX - spare)
    with unix_socket_path(data_dir) as path:
        assert path.parent == data_dir
        await exchange(path)


@pytest.mark.parametrize("spare", [3, 0, -1, -50])
async def test_socket_is_created_in_a_private_directory_if_the_data_path_is_too_long(
    tmp_path: Path, spare: int
) -> None:
    data_dir = deep(tmp_path, UNIX_PATH_MAX - spare)
    with unix_socket_path(data_dir) as path:
        assert path.parent != data_dir
        assert mode(path.parent) == 0o700
        await exchange(path)
        assert find_unix_socket(data_dir) == path
    assert not path.parent.exists()
    assert names_in(data_dir) == []
    assert find_unix_socket(data_dir) is None


async def test_socket_is_created_in_tmp_if_the_temporary_path_is_too_long_too(tmp_path, monkeypatch) -> None:
    data_dir = deep(tmp_path, UNIX_PATH_MAX)
    monkeypatch.setattr("tempfile.tempdir", str(data_dir))
    with unix_socket_path(data_dir) as path:
        assert mode(path.parent) == 0o700
        await exchange(path)
    assert not path.parent.exists()
    assert names_in(data_dir) == []


async def test_socket_of_a_dead_process_is_replaced(tmp_path: Path) -> None:
    path = tmp_path / UNIX_NAME
    dead = await open_unix(path)
    await dead.aclose()
    assert path.is_socket()
    await exchange(path)


async def test_missing_directory_is_reported(tmp_path: Path) -> None:
    with pytest.raises(ConfigurationError, match="cannot listen on"):
        await open_unix(tmp_path / "missing" / UNIX_NAME)


async def test_dialling_a_long_path_raises_os_error() -> None:
    with pytest.raises(OSError, match=f"at most {UNIX_PATH_MAX} bytes"):
        await dial_unix(Path("/" + "x" * UNIX_PATH_MAX))


async def test_recorded_path_of_a_socket_that_no_longer_exists_is_ignored(tmp_path: Path) -> None:
    await trio.Path(tmp_path / "quorker.sock.path").write_text(str(tmp_path / "gone"))
    assert find_unix_socket(tmp_path) is None


async def test_dialling_a_directory_finds_its_socket(tmp_path: Path) -> None:
    with pytest.raises(FileNotFoundError, match="no member has a socket"):
        await dial_unix(tmp_path)
    with unix_socket_path(tmp_path) as path:
        listener = await open_unix(path)
        await (await dial_unix(tmp_path)).aclose()
        await listener.aclose()


async def test_socket_of_a_killed_process_is_removed(tmp_path: Path) -> None:
    deep = tmp_path / ("x" * UNIX_PATH_MAX)
    deep.mkdir()
    killed = unix_socket_path(deep)
    left = killed.__enter__()
    await (await open_unix(left)).aclose()
    with unix_socket_path(deep) as path:
        assert path != left
        assert not left.parent.exists()
