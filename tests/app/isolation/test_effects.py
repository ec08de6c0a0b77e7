"""`allow_real` names the servers and files that simulated code may use, and nothing else."""

import os

import pytest

from quorker.isolation import effects
from quorker.isolation.effects import AllowedReal, changing, effects_of, reaching
from quorker_core.errors import InvalidInput


@pytest.mark.parametrize(
    ("given", "address", "is_allowed"),
    [
        ("127.0.0.1:5432", ("127.0.0.1", 5432), True),
        ("127.0.0.1:5432", ("127.0.0.1", 5433), False),
        ("127.0.0.1:5432", ("127.0.0.2", 5432), False),
        ("localhost:5432", ("::1", 5432, 0, 0), True),
        ("[::1]:5432", ("localhost", 5432), True),
        ("::1", ("::1", 80, 0, 0), True),
        ("Bank.test", ("bank.test", 443), True),
        ("bank.test", ("other.test", 443), False),
    ],
)
def test_server_is_allowed_by_its_host_and_port(given, address, is_allowed):
    assert AllowedReal.read([given]).allows(reaching(address)) is is_allowed


def test_allowed_name_allows_its_lookup_and_its_addresses(monkeypatch):
    monkeypatch.setattr(effects, "getaddrinfo", lambda *_: [(0, 0, 0, "", ("127.0.0.7", 0))])
    allowed = AllowedReal.read(["bank.test:443"])
    assert allowed.allows(*effects_of("socket.getaddrinfo", ("bank.test", 443)))
    assert not allowed.allows(*effects_of("socket.getaddrinfo", ("other.test", 443)))
    assert allowed.allows(reaching(("127.0.0.7", 443)))
    assert not allowed.allows(reaching(("127.0.0.7", 80)))
    assert not allowed.allows(reaching(("127.0.0.8", 443)))


def test_folder_allows_what_really_lies_in_it(tmp_path):
    folder = tmp_path / "out"
    folder.mkdir()
    (folder / "link").symlink_to(tmp_path)
    allowed = AllowedReal.read([folder, str(tmp_path / "server.sock")])
    assert allowed.allows(changing(str(folder / "a" / "b")))
    assert allowed.allows(reaching(str(tmp_path / "server.sock")))
    for path in ("outer", "out/../other", "out/link/other"):
        assert not allowed.allows(changing(os.path.join(tmp_path, path)))
    assert not allowed.allows(*effects_of("os.system", ("true",)))


@pytest.mark.parametrize("given", ["localhost", [""], ["data/out"], ["http://bank"], ["bank:x"], ["*"], [5]])
def test_anything_else_is_refused(given):
    with pytest.raises(InvalidInput, match="allow_real"):
        AllowedReal.read(given)
