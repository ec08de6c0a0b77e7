"""All `sim` commands know each other's files, and read them with the same limits and encodings."""

import re
from pathlib import Path

import pytest

from quorker.cli import main
from quorker_core.errors import EXIT_USAGE, InvalidInput
from quorker_core.wire.recording_magic import MAGIC
from quorker_sim.simulation.pytest_steering import Replay
from quorker_sim.simulation.saved_races import read_saved
from quorker_sim.verification.guarantees.seed_campaign import Totals, save_state

pytestmark = pytest.mark.slow

RACES = '[races]\nsimulation = "shop.py:races"\npairs = [["pay", "pay"]]\n'
OF_ONE_RUN = ["replay", "explain", "html", "shrink"]
TAKEN_BY = {
    "case.toml": ["run", *OF_ONE_RUN],
    "races.toml": ["replay"],
    "shop.py": ["test", "replay --seed 0 --simulation"],
    "n1.rec": ["replay-recording"],
    "night.json": ["fuzz --state"],
}
COMMANDS = {"verify"}.union(*TAKEN_BY.values())


@pytest.fixture(autouse=True)
def files(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    for name, text in {"case.toml": "voters = 3", "races.toml": RACES, "shop.py": "a = 1"}.items():
        Path(name).write_text(text)
    Path("n1.rec").write_bytes(MAGIC)
    save_state(Path("night.json"), Totals())


@pytest.mark.parametrize("file", TAKEN_BY)
def test_wrong_command_names_the_right_one(capsys, file):
    for command in sorted(COMMANDS.difference(TAKEN_BY[file])):
        assert main(["sim", *command.split(), file]) == EXIT_USAGE
        assert f"`quorker sim {TAKEN_BY[file][0]} {file}`" in capsys.readouterr().err, command


def test_pytest_names_the_right_command_too():
    with pytest.raises(InvalidInput, match=re.escape("`quorker sim test shop.py:other`")):
        Replay("shop.py:other")


def test_report_of_races_may_have_a_byte_order_mark():
    Path("races.toml").write_text(RACES, "utf-8-sig")
    assert Replay("races.toml").belongs_to("", "shop.py:races")


def test_report_of_races_with_too_deep_nesting_is_refused(capsys):
    Path("races.toml").write_text(RACES + "a = " + "[" * 5000)
    assert main(["sim", "replay", "races.toml"]) == EXIT_USAGE
    assert "too deeply" in capsys.readouterr().err
    with pytest.raises(InvalidInput, match="too deeply"):
        Replay("races.toml")
    with pytest.raises(InvalidInput, match="too deeply"):
        read_saved(Path("races.toml"))
