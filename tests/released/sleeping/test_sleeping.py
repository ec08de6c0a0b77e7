"""Values and sleeping workflows move between releases and this version, in both directions."""

import json
import re
import subprocess
import sys
from pathlib import Path

import pytest

from quorker import App
from quorker_jepsen_like.released import python_with
from tests.support.value_kinds import EQUAL

pytestmark = pytest.mark.slow
HERE = Path(__file__).parent
RELEASES = ("0.3.0", "0.4.0", "0.5.0", "0.6.0", "0.7.0", "0.8.0", "0.9.0", "0.10.0")
CHANGED = [
    name for name in EQUAL if re.search("union|subclass|changes|convert|alias|set fields|zone in", name)
]
"""The kinds that some release has converted in another way than this version does."""
OTHERS = ["tuple", "set", "datetime in a zone", "private attrs field", "URL", "dict for a dataclass"]


def flows(release, *words, given=None):
    """Run `flows.py` with a release, or with this version for None."""
    wheel = HERE.parent / f"{release}/quorker-{release}-py3-none-any.whl"
    command = [python_with(wheel) if release else sys.executable, "-B", HERE / "flows.py", *words]
    done = subprocess.run(
        command, input=json.dumps(given), capture_output=True, text=True, timeout=300, check=False
    )
    assert done.returncode == 0, done.stderr
    return json.loads(done.stdout)


@pytest.fixture
def address(tmp_path):
    with App("flows").node(tmp_path / "data", workers=0) as member:
        yield member.address


@pytest.fixture(scope="module")
def new():
    return flows(None, "send")


def not_in(state, states):
    return {name: each for name, each in states.items() if each != state}


@pytest.mark.essential
@pytest.mark.parametrize("release", RELEASES)
def test_jobs_that_a_release_has_put_to_sleep_match_their_records(release):
    command = [
        sys.executable,
        "-B",
        "-m",
        "quorker",
        "job",
        "check",
        "flows:app",
        "--from",
        f"{release}.steps",
    ]
    done = subprocess.run(
        [*command, "--output", "json"], cwd=HERE, capture_output=True, text=True, check=False
    )
    assert done.returncode == 0, done.stdout + done.stderr
    print(done.stdout[:300])


def test_jobs_of_0_3_0_continue_also_after_0_4_0_has_quarantined_them(address):
    jobs = flows("0.3.0", "begin", address, given=CHANGED)
    stopped = not_in("Awaiting", flows("0.4.0", "wake", address, given=jobs))
    assert len(jobs) > 15
    assert {"subclass", "__post_init__ changes a field"} <= stopped.keys()
    assert not not_in("Awaiting", flows(None, "wake", address, given={name: jobs[name] for name in stopped}))
    assert not not_in("Succeeded", flows(None, "wake", address, given=jobs))


def test_workers_of_0_4_0_and_of_this_version_take_turns_in_one_job(address):
    old = flows("0.4.0", "begin", address, given=CHANGED)
    new = flows(None, "begin", address, given=CHANGED + OTHERS)
    assert len(old) > 15
    assert new.keys() == {*CHANGED, *OTHERS}
    assert not not_in("Awaiting", flows(None, "wake", address, given=old))
    states = flows("0.4.0", "wake", address, given={name: new[name] for name in [*old, *OTHERS]})
    # 0.4.0 loses this field of an argument, so the body passes another value to its step.
    assert not_in("Awaiting", states) == {"private attrs field": "Quarantined"}
    behind = {name: job for name, job in new.items() if states.get(name) != "Awaiting"}
    assert not not_in("Awaiting", flows(None, "wake", address, given=behind))
    assert not not_in("Succeeded", flows(None, "wake", address, given=new))


@pytest.mark.parametrize("release", ["0.5.0", "0.6.0", "0.7.0", "0.8.0", "0.9.0", "0.10.0"])
def test_workers_of_a_release_and_of_this_version_take_turns_in_one_job(address, release):
    jobs = flows(release, "begin", address, given=CHANGED + OTHERS)
    assert jobs.keys() == {*CHANGED, *OTHERS}
    assert not not_in("Awaiting", flows(None, "wake", address, given=jobs))
    assert not not_in("Succeeded", flows(release, "wake", address, given=jobs))


@pytest.mark.parametrize("release", RELEASES)
def test_release_reads_the_values_of_this_version_as_its_own_and_makes_the_same_keys(release, new):
    old = flows(release, "send")
    expected = flows(release, "read", given=old)
    arrived = flows(release, "read", given={name: new[name] for name in old})
    assert len(old) > 80
    # 0.3.0 made the wrong class of these, and fails on the wrapper that they have had since 0.4.0.
    wrapped = {"second enum of a union", "second named tuple of a union"} if release == "0.3.0" else set()
    assert {name for name, value in expected.items() if value and arrived[name] != value} == wrapped
    # Keys have had sorted dicts and sets since 0.4.0.
    unsorted = {"frozenset", "dict with a key that is no field"} if release == "0.3.0" else set()
    # Before 0.6.0, these keys were equal for all secrets.
    masked = {"secret text", "secret bytes"} & old.keys() if release in ("0.3.0", "0.4.0", "0.5.0") else set()
    assert {name for name in old if new[name]["keys"] != old[name]["keys"]} == unsorted | masked
    opened = flows(None, "read", given=old)
    assert {name for name, value in expected.items() if value and not opened[name]} == set()
