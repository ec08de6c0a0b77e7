"""The search finds the bugs of the gallery about as often as bench/bug_rates.toml says.

A change to the drawing of faults gives these tests new samples, so their bounds come from
statistics. A bug must fail twice within the seeds in which the table expects 15 failures. The
table's rates are estimates from about nine failures each. Allowing for that, an unchanged rate
misses this bound in one of 1,000 samples, and so does the mean of a group miss `EFFORT_MAX`.
"""

import re
import shutil
import subprocess
import sys
import tomllib
from itertools import islice
from pathlib import Path
from pkgutil import resolve_name
from statistics import mean

import pytest

from quorker_sim import Hosts, Programs, Simulation
from tests.project.test_simulation_guides import run_guide
from tests.support.manual import assert_excerpt, outputs_of

pytestmark = pytest.mark.slow

ROOT = Path(__file__).resolve().parents[3]
GALLERY = ROOT / "examples/bug_gallery"
ROW = re.compile(r"^\| `(\w+)\.py:(\w+)` \|", re.MULTILINE)
FAILURES, EXPECTED_FAILURES = 2, 15
EFFORT_MAX = 2.5  # the seeds that a bug takes, divided by the seeds that the table predicts


@pytest.fixture
def gallery(monkeypatch):
    """Give all simulations by their names."""
    monkeypatch.syspath_prepend(GALLERY)
    modules = sorted(file.stem for file in GALLERY.glob("*.py"))
    yield {
        f"{module}:{name}": value
        for module in modules
        for name, value in vars(resolve_name(module)).items()
        if isinstance(value, Simulation)
    }
    for module in modules:
        del sys.modules[module]


def documented_rates():
    rows = tomllib.loads((ROOT / "bench/bug_rates.toml").read_text())["gallery"]
    return {name: row["failures"] / row["seeds"] for name, row in rows.items()}


def test_page_and_table_of_rates_list_each_bug(gallery):
    shown = {":".join(row) for row in ROW.findall((GALLERY / "README.md").read_text())}
    assert shown == {*documented_rates()} == {name for name in gallery if ":correct" not in name}


@pytest.mark.parametrize("kind", [Hosts, Programs])
def test_bugs_are_found_at_their_rates_and_correct_versions_pass(gallery, kind):
    efforts = {}
    for name, rate in documented_rates().items():
        if not rate or not isinstance(gallery[name].subject, kind):
            continue
        seeds = range(round(EXPECTED_FAILURES / rate))
        failing = [*islice((seed for seed in seeds if gallery[name].run(seed).violation), FAILURES)]
        assert len(failing) == FAILURES, f"{name} fails in {len(failing)} of {len(seeds)} seeds"
        efforts[name] = (failing[-1] + 1) * rate / FAILURES
        for correct in (each for each in gallery if each.startswith(f"{name.partition(':')[0]}:correct")):
            assert [gallery[correct].run(seed).violation for seed in failing] == [None] * FAILURES
    assert mean(efforts.values()) <= EFFORT_MAX, efforts


def test_commands_of_the_page_run_as_printed(tmp_path):
    folder = shutil.copytree(GALLERY, tmp_path / "gallery")
    run_guide("simulate/bugs-found.md", folder, "A gallery of textbook bugs")


def story_of(simulation):
    return simulation.search(3_000).failure.shrink().outline()


def test_story_of_the_cache_race_has_the_fill_after_the_invalidation(gallery):
    story = story_of(gallery["cache_aside:stale_fill"])
    assert 0 < story.find('["d') < story.rfind('["f'), story  # "delete" and "fill" may be cut.


def test_story_of_the_forgotten_promise_has_the_promise_the_restart_and_the_lower_ballot(gallery):
    story = story_of(gallery["paxos:promise_not_stored"])
    without_times_and_causes = re.sub(r"(?m)^.*? ms  | +\(after .*", "", story)
    assert_excerpt(outputs_of(GALLERY / "README.md")[0], without_times_and_causes)
    promise = r"ms  (n\d) [^\n]*-> [^\n]*\('promise', '\w', (\d+)(?=.*?ms  \1 +starts(.*))"
    assert any(
        int(accepted) < int(promised)
        for host, promised, after_restart in re.findall(promise, story, re.DOTALL)
        for accepted in re.findall(rf"ms  {host} .*-> .*\('accepted', (\d+)", after_restart)
    ), story


def test_story_of_figure_8_has_the_leader_that_spreads_an_entry_of_an_older_term(gallery):
    story = story_of(gallery["raft:figure_8"])
    stored = re.findall(r"<- n\d \('append', (\d+), \d+, \d+, \[\[(\d+),.*writes and syncs", story)
    assert any(int(of_entry) < int(of_leader) for of_leader, of_entry in stored), story


def test_benchmark_compares_with_saved_trials_of_the_last_release(tmp_path):
    def bench(version):
        rows = ("paxos:promise_ignored", "paxos:correct", "--first-seeds", "0", "--seeds", "60")
        command = [sys.executable, ROOT / "bench/bug_search.py", *rows, "--results", tmp_path]
        return subprocess.check_output([*command, "--measure", version], text=True)

    assert "| false alarms/seeds | 0/60 |\n" in bench("release")
    both = bench("this")
    assert "| false alarms/seeds | 0/60 | 0/60 |\n" in both
    assert len(re.findall(r"\| 3/\d+ \|", both)) == 2
