"""A site that is its own member runs outbox rows and schedules from its first request on."""

import re
from pathlib import Path

import pytest

pytestmark = pytest.mark.slow
SITE = Path(__file__).with_name("project") / "own_member.py"


@pytest.mark.parametrize("case", ["asgi", "tests", "warm_up", "client"])
def test_only_the_request_of_a_real_site_starts_its_member(run, case):
    done = run("python", SITE, case)
    assert done.returncode == 0, done.stderr


def test_no_page_waits_or_fails_for_the_start(run):
    done = run("python", SITE, "slow_and_failing_start")
    assert done.returncode == 0, done.stderr
    assert "OSError: the volume is not mounted yet" in done.stderr


def test_each_failure_is_logged_once_and_only_that_of_a_member_is_an_error(run):
    done = run("python", SITE, "repeated_failures")
    assert done.returncode == 0, done.stderr
    assert re.findall(r"(\w+):quorker.django:.*\nTraceback", done.stderr) == ["WARNING", "ERROR"]


def test_refusal_of_gevent_is_one_warning(run):
    done = run("python", SITE, "gevent")
    assert (done.returncode, done.stderr.count("gevent has patched")) == (0, 1), done.stderr
    assert "Traceback" not in done.stderr


def test_relay_takes_no_connection_from_djangos_pool(run, postgres):
    done = run("python", SITE, "pool", PGHOST=str(postgres.directory))
    assert done.returncode == 0, done.stderr
