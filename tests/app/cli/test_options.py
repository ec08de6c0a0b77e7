"""Options from the command line, the environment and quorker.toml."""

import subprocess
from functools import partial
from pathlib import Path

import pytest
import trio
from trio.testing import MockClock

from quorker.cli import main
from quorker_core.errors import EXIT_NO_QUORUM, EXIT_OK, EXIT_USAGE
from quorker_jepsen_like.commands import COMMAND, Quorker, Ran

pytestmark = pytest.mark.slow

NOWHERE = "127.0.0.1:1"


@pytest.fixture
def quorker(capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> Quorker:
    """Runs a command in an empty directory, against an address where nothing listens."""
    monkeypatch.setenv("QUORKER_ADDRESS", NOWHERE)
    monkeypatch.chdir(tmp_path)

    def run(*arguments: str) -> Ran:
        code = main(arguments)
        out, err = capsys.readouterr()
        return Ran(code, out, err)

    return run


def waited(ran: Ran) -> str:
    """The timeout of the command, which shows where the value came from."""
    assert ran.code == EXIT_NO_QUORUM
    return ran.err.removeprefix("quorker: no member answered within ").split()[0]


def test_command_line_overrides_the_environment_which_overrides_the_file(
    quorker: Quorker, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    (tmp_path / "quorker.toml").write_text("[client]\ntimeout = 0.11\n")
    assert waited(quorker("status")) == "0.11"
    monkeypatch.setenv("QUORKER_TIMEOUT", "0.12")
    assert waited(quorker("status")) == "0.12"
    assert waited(quorker("status", "--timeout", "0.13")) == "0.13"


def test_configuration_file_is_found_in_a_parent_directory_or_given_explicitly(
    quorker: Quorker, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    (tmp_path / "quorker.toml").write_text("[client]\ntimeout = 0.11\n")
    (tmp_path / "one.toml").write_text("[client]\ntimeout = 0.12\n")
    (tmp_path / "two.toml").write_text("[client]\ntimeout = 0.13\n")
    (tmp_path / "below").mkdir()
    monkeypatch.chdir(tmp_path / "below")
    assert waited(quorker("job", "ls")) == "0.11"
    monkeypatch.setenv("QUORKER_CONFIG", "../one.toml")
    assert waited(quorker("job", "ls")) == "0.12"
    assert waited(quorker("job", "ls", "--config", str(tmp_path / "two.toml"))) == "0.13"


def test_paths_in_the_file_are_relative_to_it(
    quorker: Quorker, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    (tmp_path / "quorker.toml").write_text('[client]\nsecret_file = "key"\ntimeout = 0.1\n')
    (tmp_path / "key").write_text("too short")
    (tmp_path / "below").mkdir()
    monkeypatch.chdir(tmp_path / "below")
    ran = quorker("status")
    assert (ran.code, "the secret has 9 bytes" in ran.err) == (EXIT_USAGE, True)


def test_unix_sockets_in_the_file_are_relative_to_it(
    quorker: Quorker, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    address = '"unix:run/quorker.sock"'
    (tmp_path / "quorker.toml").write_text(
        f'[node]\ndata = "data"\ncluster = "shop"\nlisten = {address}\n[client]\naddress = [{address}]\n'
    )
    (tmp_path / "below").mkdir()
    (tmp_path / "run").mkdir()
    monkeypatch.chdir(tmp_path / "below")
    monkeypatch.delenv("QUORKER_ADDRESS")
    node = subprocess.Popen(
        [*COMMAND, "node", "--stop-at-eof"], stdin=subprocess.PIPE, stdout=subprocess.PIPE
    )
    assert node.stdout is not None
    assert f"unix:{tmp_path}/run/quorker.sock".encode() in node.stdout.readline()
    for given in ((), ("--address", "unix:../run/quorker.sock")):
        ran = quorker("status", *given)
        assert (ran.code, ran.err) == (EXIT_OK, "")
    assert "1, all answer" in quorker("doctor").out
    node.communicate(timeout=60)
    assert (node.returncode, list((tmp_path / "run").iterdir())) == (EXIT_OK, [])


@pytest.mark.parametrize("word", ["YES", "DRY_RUN", "STATE", "LIMIT", "TAG"])
def test_job_delete_takes_no_filters_from_the_environment(
    quorker: Quorker, monkeypatch: pytest.MonkeyPatch, word: str
) -> None:
    monkeypatch.setenv(f"QUORKER_{word}", "failed")
    ran = quorker("job", "delete")
    assert (ran.code, ran.err.startswith("quorker: give job ids, or filters")) == (EXIT_USAGE, True)


@pytest.mark.parametrize(
    ("content", "said"),
    [
        ("[client", "cannot read the configuration file"),
        ("[client]\ntimout = 1\n", "there is no key in [client] named 'timout'. Did you mean 'timeout'?"),
        ("[client]\nlimit = 1\n", "there is no key in [client] named 'limit'"),
        (
            "[client]\nnonsense = 1\n",
            "Known: address, app, cluster, output, secret_file, timeout, tls_authority",
        ),
        ("[clients]\n", "there is no table named 'clients'. Did you mean 'client'?"),
        ("client = 1\n", "client must be a table: write [client]"),
        ('[client]\ntimeout = "soon"\n', "'soon' is not a duration"),
        ('[client]\noutput = "xml"\n', "jsonl"),
        ("[client]\ntimeout = -1\n", "--timeout is -1.0: give 0.01 to 2592000 seconds"),
        ('[client]\naddress = ["here"]\n', "address 'here' has no port"),
        (b"\xff", "cannot read the configuration file"),
    ],
)
def test_mistakes_in_the_configuration_file_are_named(
    quorker: Quorker, monkeypatch: pytest.MonkeyPatch, tmp_path: Path, content: str | bytes, said: str
) -> None:
    monkeypatch.delenv("QUORKER_ADDRESS")
    raw = content if isinstance(content, bytes) else content.encode()
    (tmp_path / "quorker.toml").write_bytes(raw)
    ran = quorker("status")
    assert (ran.code, ran.out, ran.err.count("\n")) == (EXIT_USAGE, "", 1)
    assert said in ran.err


def test_missing_configuration_file_is_refused(quorker: Quorker) -> None:
    ran = quorker("status", "--config", "none.toml")
    assert ran.code == EXIT_USAGE
    assert ran.err.startswith("quorker: cannot read the configuration file none.toml: ")


def test_wrong_value_in_the_environment_names_the_variable(
    quorker: Quorker, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("QUORKER_TIMEOUT", "soon")
    ran = quorker("status")
    assert (ran.code, "QUORKER_TIMEOUT" in ran.err, "soon" in ran.err) == (EXIT_USAGE, True, True)


@pytest.mark.parametrize("separator", [",", ", ", " "])  # The manual shows commas.
def test_address_variable_can_name_several_members(quorker, monkeypatch, separator):
    monkeypatch.setenv("QUORKER_ADDRESS", f"127.0.0.1:1{separator}127.0.0.1:2")
    monkeypatch.setattr("trio.run", partial(trio.run, clock=MockClock(autojump_threshold=0)))
    ran = quorker("status", "--timeout", "0.2")
    assert ran.code == EXIT_NO_QUORUM, ran
    assert "127.0.0.1:1: connection refused" in ran.err
    assert "127.0.0.1:2: connection refused" in ran.err


def test_node_command_reads_the_node_table_of_the_configuration_file(
    quorker: Quorker, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    file = tmp_path / "quorker.toml"
    file.write_text('[client]\ntimeout = 1\n[node]\napp = "shop"\n')
    ran = quorker("node")
    assert (ran.code, "'shop' is not MODULE:ATTRIBUTE" in ran.err) == (EXIT_USAGE, True)
    monkeypatch.setenv("QUORKER_APP", "store")
    assert "'store' is not MODULE:ATTRIBUTE" in quorker("node").err
    assert "'depot' is not MODULE:ATTRIBUTE" in quorker("node", "depot").err
    file.write_text("[node]\nworker = 1\n")
    ran = quorker("node", "shop")
    assert ran.err == f"quorker: {file}: there is no key in [node] named 'worker'. Did you mean 'workers'?\n"
    file.write_text("[node]\ntimeout = 1\n")
    assert "there is no key in [node] named 'timeout'" in quorker("node", "shop").err
