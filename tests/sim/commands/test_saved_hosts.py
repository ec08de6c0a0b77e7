"""A saved failure of `Hosts` tells the story of its search, and notices other random numbers."""

import random
import re
import secrets
import sys
from dataclasses import replace
from pathlib import Path

import pytest

from quorker.cli import main
from quorker_core.errors import EXIT_OK, EXIT_REFUSED
from quorker_sim import CourseChanged
from quorker_sim.scenario_files.scenario import load, save
from quorker_sim.simulation.simulation import simulation_at

pytestmark = pytest.mark.slow

SOURCE = """
from quorker_sim import Host, Hosts, Simulation, Workload

is_fixed = False
def on_boot(): pass

class Node(Host):
    def boot(self): on_boot()
    def on_message(self, source, message): pass
    def on_request(self, request, reply):
        self.send(2, "gossip")
        reply(request)

class Doubts(Workload):
    requests = 1
    def request(self, client, draw): yield client.ask(1, "news")
    def check(self, client):
        yield client.ask(1, "news")
        assert is_fixed, "it answers 'news'"

simulation = Simulation(Hosts(Node, Node), Doubts, faults=[])
"""
FILE = Path("shrunk.toml")
DRAWS = {
    "random": lambda: random.randrange(6),
    "new generator": random.Random,
    "secrets": secrets.token_hex,
}


@pytest.fixture
def searched(tmp_path, monkeypatch, capsys):
    """Save a failure, and return what the search has printed."""
    (tmp_path / "saved_hosts.py").write_text(SOURCE)
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(sys, "path", [*sys.path])
    assert main(["sim", "test", "saved_hosts.py", "--runs", "2"]) == EXIT_REFUSED
    yield capsys.readouterr().out
    sys.modules.pop("saved_hosts")


def events_in(text):
    return re.findall(r"(?m)^#\d+ .*", text)


@pytest.mark.parametrize("command", ["replay", "run"])
def test_file_tells_the_events_of_its_search(searched, capsys, command):
    assert main(["sim", command, str(FILE)]) == EXIT_REFUSED
    told = capsys.readouterr().out
    assert events_in(told) == events_in(searched)
    assert "-> n2 'gossip'" in told
    assert "--full" in told


@pytest.mark.parametrize("limit", [3, 40])
def test_count_of_events_matches_the_lines(searched, capsys, limit):
    main(["sim", "explain", str(FILE), "--limit", str(limit)])
    told = capsys.readouterr().out
    assert f"\n{len(events_in(told))} of the {len(events_in(searched))} events" in told


def prepare(version, on_boot, *, is_fixed=True):
    """Make the file one of another version, and change the hosts without changing the digest."""
    saved = load(FILE)
    save(replace(saved, found=replace(saved.found, version=version, digest=digest_of(is_fixed))), FILE)
    sys.modules["saved_hosts"].on_boot = on_boot


def digest_of(is_fixed):
    sys.modules["saved_hosts"].is_fixed = is_fixed
    return simulation_at("saved_hosts.py").run(load(FILE).case).report.digest


@pytest.mark.parametrize("name", DRAWS)
def test_old_file_warns_if_it_passes_with_other_random_numbers(searched, capsys, name):
    prepare("0.9.0", DRAWS[name])
    assert main(["sim", "replay", str(FILE)]) == EXIT_OK
    assert "runs differently" in " ".join(capsys.readouterr().err.split())
    with pytest.warns(CourseChanged, match="may no longer reach its bug"):
        simulation_at("saved_hosts.py").check_regression(FILE, schedules=0)


@pytest.mark.parametrize(
    ("version", "on_boot", "is_fixed"),
    [
        ("0.10.0", DRAWS["random"], True),
        ("0.9.0", lambda: None, True),
        ("0.9.0", lambda: random.Random(1).random(), True),
        ("0.9.0", DRAWS["random"], False),
    ],
    ids=["newer file", "no numbers", "seeded generator", "still fails"],
)
def test_other_files_with_their_digest_are_silent(searched, capsys, version, on_boot, is_fixed):
    prepare(version, on_boot, is_fixed=is_fixed)
    assert main(["sim", "replay", str(FILE)]) == (EXIT_OK if is_fixed else EXIT_REFUSED)
    assert capsys.readouterr().err == ""
