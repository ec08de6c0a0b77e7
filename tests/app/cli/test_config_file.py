"""Every setting in quorker.toml reaches its option, is refused or is named in a warning."""

import dataclasses
from pathlib import Path

import pytest

from quorker import App
from quorker.cli.program import program
from quorker.cli.values import read_members, read_queues, read_workers
from quorker_core.errors import ConfigurationError

pytestmark = pytest.mark.slow

COMMANDS = {"node": ["node"], "worker": ["worker", "tasks:app"], "client": ["status"]}
CHOICES = {
    "rejoin_if_empty": "false",
    "profile": '"fast"',
    "log_level": '"debug"',
    "log_format": '"json"',
    "output": '"json"',
}


@pytest.fixture
def options_from(tmp_path, monkeypatch):
    """Returns the options that a command gets from a file with these lines in its table."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("HOME", str(tmp_path / "home"))

    def parse(table, lines, encoding="utf-8"):
        (tmp_path / "quorker.toml").write_text(f"[{table}]\n{lines}\n", encoding=encoding)
        _, bound, _ = program.parse_args(COMMANDS[table], exit_on_error=False, print_error=False)
        bound.apply_defaults()
        return next(each for each in bound.arguments.values() if dataclasses.is_dataclass(each))

    return parse


@pytest.mark.parametrize("table", COMMANDS)
def test_every_key_of_the_configuration_file_changes_its_option(options_from, table):
    defaults = options_from(table, "")
    for field in dataclasses.fields(defaults):
        if field.name == "config":
            continue
        default = getattr(defaults, field.name)
        value = str(not default).lower() if isinstance(default, bool) else CHOICES.get(field.name, '"77"')
        key = "id" if field.name == "node_id" else field.name
        assert getattr(options_from(table, f"{key} = {value}"), field.name) != default, key


def test_members_workers_and_queues_can_be_tables(options_from):
    lines = 'members = { 1 = "a:1", 2 = "b:2" }\nqueues = { mail = 3, default = 1 }\n[node.workers]\nmail = 4'
    options = options_from("node", lines)
    assert read_members(options.members) == {1: "a:1", 2: "b:2"}
    assert read_queues(options.queues) == {"mail": 3, "default": 1}
    assert read_workers(options.workers) == {"mail": 4}
    assert read_workers(options_from("worker", "workers = { mail = 4 }").workers) == {"mail": 4}


@pytest.mark.parametrize(
    ("lines", "message"),
    [
        ('listen = { host = "a", port = 1 }', "listen in .node. is {'host': 'a', 'port': 1}: write a value"),
        ("members = {}", "members in .node. is {}"),
        ('members = { 1 = { host = "a" } }', "a table of values"),
        ('[[node.members]]\nid = 1\naddress = "a:1"', "members in .node. is"),
        ('join = [["a:1"]]', "join in .node. is"),
        ("queues = { mail.urgent = 3 }", "queues in .node. is"),
    ],
)
def test_setting_of_the_wrong_shape_is_refused(options_from, lines, message):
    with pytest.raises(ConfigurationError, match=message):
        options_from("node", lines)


def test_key_that_is_set_in_two_spellings_is_refused(options_from):
    with pytest.raises(ConfigurationError, match="sets secret_file twice"):
        options_from("node", 'secret_file = "a"\nsecret-file = "b"')


@pytest.mark.parametrize(
    ("lines", "message"),
    [
        ('secret_file = { path = "a" }', "secret_file in .node. is"),
        ('data = "~no-such-user/data"', "names a home directory that does not exist"),
        pytest.param("join = " + "[" * 5000 + "]" * 5000, "nested too deeply", id="deep"),
    ],
)
def test_setting_that_cannot_be_used_is_refused(options_from, lines, message):
    with pytest.raises(ConfigurationError, match=message):
        options_from("node", lines)


def test_file_with_a_byte_order_mark_and_windows_line_endings_is_read(options_from):
    assert options_from("node", 'cluster = "café"\r', "utf-8-sig").cluster == "café"


@pytest.mark.parametrize(
    ("encoding", "cause"), [("cp1252", "byte 21 is not valid UTF-8"), ("utf-16", "like text in UTF-16")]
)
def test_file_in_another_encoding_is_refused(options_from, encoding, cause):
    with pytest.raises(ConfigurationError, match=f"{cause}.*: save the file as UTF-8"):
        options_from("node", 'cluster = "café"', encoding)


def test_tilde_is_the_home_directory(options_from, tmp_path, monkeypatch):
    assert options_from("node", 'secret_file = "~/key"').secret_file == tmp_path / "home/key"
    monkeypatch.setenv("QUORKER_DATA", "~/data")
    assert options_from("node", "").data_dir == tmp_path / "home/data"
    with App("shop").node("~/data", workers=0):
        assert (tmp_path / "home/data/wal").is_dir()
    assert not Path("~").exists()


def test_data_in_a_folder_named_tilde_is_still_used(options_from, tmp_path):
    (tmp_path / "~/data").mkdir(parents=True)
    assert options_from("node", 'data = "~/data"').data_dir == tmp_path / "~/data"


@pytest.mark.parametrize(
    ("worker_table", "options", "variable", "warns"),
    [
        ("workers = 2", [], "", True),
        ('address = "b:1"', [], "", False),
        ("", ["--address", "b:1"], "", False),
        ("", [], "b:1", False),
    ],
)
def test_worker_warns_if_only_the_client_table_has_an_address(
    tmp_path, monkeypatch, caplog, worker_table, options, variable, warns
):
    monkeypatch.chdir(tmp_path)
    monkeypatch.delenv("QUORKER_ADDRESS", raising=False)
    if variable:
        monkeypatch.setenv("QUORKER_ADDRESS", variable)
    (tmp_path / "quorker.toml").write_text(f'[client]\naddress = "a:1"\n[worker]\n{worker_table}\n')
    program.parse_args([*COMMANDS["worker"], *options], exit_on_error=False, print_error=False)
    assert ("a worker does not read [client]" in caplog.text) == warns
