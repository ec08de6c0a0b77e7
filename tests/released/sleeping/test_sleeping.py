"""Values and sleeping workflows of each release work in this version, and survive a rollback."""

import json
import re
import subprocess
import sys
from pathlib import Path

import pytest

from quorker_jepsen_like.released import python_with
from tests.support.value_kinds import EQUAL, WARNED

pytestmark = pytest.mark.slow
HERE = Path(__file__).parent
RELEASES = sorted(path.stem for path in HERE.glob("*.steps"))
PREVIOUS = "0.12.0"
WITH_WHEELS = ("0.3.0", "0.4.0", "0.5.0", "0.6.0", "0.11.0", PREVIOUS)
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
def data(tmp_path):
    return tmp_path / "data"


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


def test_jobs_of_0_3_0_continue_also_after_0_4_0_has_quarantined_them(data):
    jobs = flows("0.3.0", "begin", data, given=CHANGED)
    stopped = not_in("Awaiting", flows("0.4.0", "wake", data, given=jobs))
    assert len(jobs) > 15
    assert {"subclass", "__post_init__ changes a field"} <= stopped.keys()
    assert not not_in("Awaiting", flows(None, "wake", data, given={name: jobs[name] for name in stopped}))
    assert not not_in("Succeeded", flows(None, "wake", data, given=jobs))


@pytest.mark.parametrize("release", ["0.4.0", "0.5.0", "0.6.0"])
def test_jobs_that_a_release_has_begun_continue_to_their_end(data, release):
    kinds = CHANGED if release == "0.4.0" else CHANGED + OTHERS
    jobs = flows(release, "begin", data, given=kinds)
    assert len(jobs) > 15
    assert release == "0.4.0" or jobs.keys() == set(kinds)  # 0.4.0 refuses some kinds.
    assert not not_in("Awaiting", flows(None, "wake", data, given=jobs))
    assert not not_in("Succeeded", flows(None, "wake", data, given=jobs))


@pytest.mark.parametrize(("first", "second"), [(PREVIOUS, None), (None, PREVIOUS)])
def test_previous_release_and_this_version_take_turns_in_one_job(data, first, second):
    flows(PREVIOUS, "begin", data, given=OTHERS[:1])  # It could not open a cluster that this version began.
    jobs = flows(first, "begin", data, given=CHANGED + OTHERS)
    assert jobs.keys() == {*CHANGED, *OTHERS}
    assert not not_in("Awaiting", flows(second, "wake", data, given=jobs))
    assert not not_in("Succeeded", flows(first, "wake", data, given=jobs))


@pytest.mark.parametrize("release", WITH_WHEELS)
def test_this_version_reads_the_values_of_a_release_and_makes_the_same_keys(release, new):
    old = flows(release, "send")
    expected = flows(release, "read", given=old)
    assert len(old) > 80
    # Keys have had sorted dicts and sets since 0.4.0.
    unsorted = {"frozenset"} if release == "0.3.0" else set()
    # Before 0.6.0, these keys were equal for all secrets.
    masked = {"secret text", "secret bytes"} & old.keys() if release in ("0.3.0", "0.4.0", "0.5.0") else set()
    assert old.keys() - new.keys() <= WARNED.keys()  # This version refuses values that would change.
    assert {name for name in old.keys() & new if new[name]["keys"] != old[name]["keys"]} == unsorted | masked
    opened = flows(None, "read", given=old)
    assert {name for name, value in expected.items() if value and not opened[name]} == set()


def test_previous_release_reads_the_values_of_this_version_as_its_own(new):
    old = {name: sent for name, sent in flows(PREVIOUS, "send").items() if name in new}
    expected = flows(PREVIOUS, "read", given=old)
    arrived = flows(PREVIOUS, "read", given={name: new[name] for name in old})
    assert len(old) > 80
    assert {name for name, value in expected.items() if value and arrived[name] != value} == set()
