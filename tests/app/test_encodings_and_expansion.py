"""Files in the encodings of Windows tools, and small inputs that expand to huge ones."""

import codecs
from dataclasses import dataclass

import pytest

from quorker import App, BadPayload, InvalidInput, QuorkerError
from quorker.dashboard.guard import read_token
from quorker.values.payload import encode_result
from quorker_sim.cases import scenario
from quorker_transport.network.credential_files import open_secrets

SECRET = "a-secret-that-is-long-enough-for-a-token"
SCENARIO = 'voters = 3\nchaos = "1s"\n'
OPERATION = '[[ops]]\nat = "1ms"\nkind = "propose"\nnode = 0\n'
ENCODINGS = ["utf-8-sig", "utf-16", "utf-16-le", "utf-16-be", "utf-32"]


def saved(path, text, encoding):
    path.write_text(text + "\n", encoding=encoding, newline="\r\n")
    return path


@pytest.mark.parametrize("encoding", ENCODINGS)
def test_secret_token_and_scenario_files_are_read_in_every_supported_text_encoding(tmp_path, encoding):
    secret = saved(tmp_path / "secret", SECRET, encoding)
    assert open_secrets(secret).value == (secret.read_bytes().strip(), SECRET.encode())
    assert read_token(secret) == SECRET
    text = SCENARIO + OPERATION
    assert scenario.load(saved(tmp_path / "one.toml", text, encoding)) == scenario.parse(text, name="one")


@pytest.mark.parametrize("mark", [b"", codecs.BOM_UTF8, codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE])
@pytest.mark.parametrize("length", [16, 31, 32])
def test_binary_secret_that_begins_like_a_byte_order_mark_is_accepted_unchanged(mark, length):
    secret = mark + bytes(range(200, 200 + length))
    assert open_secrets(secret)[0] == secret


def test_member_with_utf16_secret_files_accepts_the_current_and_the_next_secret(tmp_path, caplog):
    key = saved(tmp_path / "key", SECRET, "utf-16")
    following = saved(tmp_path / "key.next", SECRET.upper(), "utf-16")
    app = App("shop")
    with App("shop").node(tmp_path / "data", workers=0, secret=key, profile="fast") as member:
        for secret in (SECRET, SECRET.upper(), key, following):
            with app.connect(member.address, secret=secret):
                assert app.monitoring.jobs() is not None
        with pytest.raises(QuorkerError, match="secret"), app.connect(member.address, secret=SECRET * 2):
            pass
    assert open_secrets(key).value[:2] == (key.read_bytes().strip(), following.read_bytes().strip())
    assert "save both as UTF-8 without a mark" in caplog.text


@dataclass
class Tree:
    branches: list["Tree"]


def doubled(join):
    value = join([])
    for _ in range(40):
        value = join([value] * 20)
    return value


@pytest.mark.slow
def test_values_that_would_expand_hugely_are_refused_before_they_are_encoded(app):
    @app.task
    def store(value): ...

    @app.task
    def plant(tree: Tree): ...

    for value in (doubled(tuple), ["x" * 100_000] * 100_000):
        with pytest.raises(BadPayload, match="the arguments: more than 2097152 bytes"):
            store.call(value)
    with pytest.raises(BadPayload, match=r"args\[0\]: more than 2097152 bytes"):
        plant.call(doubled(Tree))
    with pytest.raises(BadPayload, match="result: more than 2097152 bytes"):
        encode_result(doubled(lambda items: dict(enumerate(items))), bytes_max=1000)


def test_scenario_with_too_many_repetitions_or_too_deep_nesting_is_refused(monkeypatch):
    monkeypatch.setattr(scenario, "COPIES_MAX", 1000)
    with pytest.raises(InvalidInput, match=r"ops\[1\]\.times: .* more than 1000 items"):
        scenario.parse(SCENARIO + (OPERATION + 'every = "1us"\ntimes = 900\n') * 100)
    with pytest.raises(InvalidInput, match="nested too deeply"):
        scenario.parse("voters = " + "[" * 5000 + "]" * 5000)
