"""`Hosts` need neither Raft nor the job store, and their files have no key of either."""

import subprocess
import sys
import tomllib
from pathlib import Path

import pytest

from quorker_core.errors import InvalidInput
from quorker_sim.scenario_files.replay_tokens import case_of, token_of
from quorker_sim.scenario_files.scenario import Scenario, dump, parse
from tests.sim.hosts import forgetful

SEARCH = """
import sys
from forgetful import simulation

failure = simulation.search().failure.shrink()
failure.save_scenario("saved.toml")
assert "rs1:" in failure.replay
assert "has forgotten" in failure.tell()
again = simulation.run("saved.toml")
assert again.violation.oracle == failure.violation.oracle
assert again.explain() and again.calls()
again.save_timeline("timeline.html")
print(*(name for name in sys.modules if name.startswith(("quorker_core.raft", "quorker_core.jobs"))))
"""
WRITTEN = {
    "simulation": "forgetful.py",
    "plan": [{"at": "1200ms", "kind": "crash", "node": 2, "for": "10ms"}],
    "custom": [{"at": "100ms", "name": "Counts", "every": "700ms", "times": 3}],
}


@pytest.mark.slow
def test_search_shrinking_story_and_replay_load_no_module_of_raft_or_jobs(tmp_path):
    (tmp_path / "forgetful.py").write_text(Path(forgetful.__file__).read_text())
    done = subprocess.run(
        [sys.executable, "-c", SEARCH], cwd=tmp_path, capture_output=True, text=True, check=False
    )
    assert (done.stderr, done.stdout.split()) == ("", [])


@pytest.mark.parametrize("seed", range(20))
def test_drawn_case_survives_a_file_and_a_token(seed):
    case = forgetful.simulation.case(seed)
    text = dump(Scenario("drawn", case))
    assert tomllib.loads(text).keys().isdisjoint({"voters", "raft", "jobs", "machine"})
    assert parse(text).case == case_of(token_of(case))[0] == case


def test_file_with_voters_has_the_same_run_as_one_with_hosts():
    files = WRITTEN | {"hosts": 2}, WRITTEN | {"voters": 2}
    with_hosts, with_voters = (forgetful.simulation.run(parse(each).case) for each in files)
    assert "has forgotten" in with_hosts.violation.detail
    assert with_hosts.report.digest == with_voters.report.digest


@pytest.mark.parametrize(
    ("keys", "message"),
    [
        ({"hosts": 0}, "hosts: 0 must be from 1 to 16"),
        ({"hosts": 3}, "hosts: this case has 3; set it to 2"),
        ({"hosts": 1}, r"plan\[0\].node: 2 must be one of the nodes 1 to 1"),
        ({"hosts": 2, "jobs": {}}, "unknown key 'jobs'"),
        ({"hosts": 2, "disk": {"files": True}}, "disk: the files of hosts have no settings"),
        ({"hosts": 2, "guarantees": ["election safety"]}, "guarantees: they are those of quorker's cluster"),
    ],
)
def test_keys_that_do_not_suit_hosts_are_refused(keys, message):
    with pytest.raises(InvalidInput, match=message):
        forgetful.simulation.run(parse(WRITTEN | keys).case)
