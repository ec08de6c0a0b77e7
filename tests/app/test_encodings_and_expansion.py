"""Files in the encodings of Windows tools, and small inputs that expand to huge ones."""

from dataclasses import dataclass

import pytest

from quorker import App, BadPayload, InvalidInput
from quorker.dashboard.guard import read_token
from quorker.values.payload import encode_result
from quorker_core.errors import ConfigurationError
from quorker_sim.scenario_files import scenario, timed_lines
from quorker_transport.network.credential_files import open_secrets

SECRET = "a-secret-that-is-long-enough-for-a-token"
SCENARIO = 'voters = 3\nchaos = "1s"\n'
OPERATION = '[[ops]]\nat = "1ms"\nkind = "propose"\nnode = 0\n'
OTHER_ENCODINGS = ["utf-16", "utf-16-le", "utf-16-be", "utf-32"]


def saved(path, text, encoding):
    path.write_text(text + "\n", encoding=encoding, newline="\r\n")
    return path


def test_secret_token_and_scenario_files_may_have_a_byte_order_mark(tmp_path):
    secret = saved(tmp_path / "secret", SECRET, "utf-8-sig")
    assert open_secrets(secret).value == open_secrets(secret.read_text("utf-8")) == (SECRET.encode(),)
    assert read_token(secret) == SECRET
    text = SCENARIO + OPERATION
    assert scenario.load(saved(tmp_path / "one.toml", text, "utf-8-sig")) == scenario.parse(text, name="one")


@pytest.mark.parametrize("encoding", OTHER_ENCODINGS)
def test_token_and_scenario_files_in_another_encoding_are_refused_with_the_cause(tmp_path, encoding):
    with pytest.raises(ConfigurationError, match=r"UTF-16.*save the file as UTF-8"):
        read_token(saved(tmp_path / "token", SECRET, encoding))
    with pytest.raises(InvalidInput, match=r"UTF-16.*save the file as UTF-8"):
        scenario.load(saved(tmp_path / "one.toml", SCENARIO, encoding))


def test_secret_in_another_encoding_matches_only_the_same_bytes(tmp_path):
    key = saved(tmp_path / "key", SECRET, "utf-16")
    app = App("shop")
    with App("shop").node(
        tmp_path / "data", workers=0, listen="127.0.0.1:0", secret=key, profile="fast"
    ) as member:
        with app.connect(member.address, secret=key):
            assert app.monitoring.jobs() is not None
        with (
            pytest.raises(ConfigurationError, match="same encoding"),
            app.connect(member.address, secret=SECRET),
        ):
            pass


@dataclass
class Tree:
    branches: list[Tree]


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
        with pytest.raises(BadPayload, match=r"args\[0\]: more than 2097152 bytes"):
            store.call(value)
    with pytest.raises(BadPayload, match=r"args\[0\]: more than 2097152 bytes"):
        plant.call(doubled(Tree))
    with pytest.raises(BadPayload, match="result: more than 2097152 bytes"):
        encode_result(doubled(lambda items: dict(enumerate(items))), bytes_max=1000)


def test_scenario_with_too_many_repetitions_or_too_deep_nesting_is_refused(monkeypatch):
    monkeypatch.setattr(timed_lines, "COPIES_MAX", 1000)
    with pytest.raises(InvalidInput, match=r"ops\[1\]\.times: .* more than 1000 items"):
        scenario.parse(SCENARIO + (OPERATION + 'every = "1us"\ntimes = 900\n') * 100)
    with pytest.raises(InvalidInput, match="nested too deeply"):
        scenario.parse("voters = " + "[" * 5000 + "]" * 5000)
