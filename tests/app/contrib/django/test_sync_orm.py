"""An async task can await and call Django's sync ORM, on connections that no other job uses."""

import json
from pathlib import Path

import pytest

PROJECT = Path(__file__).with_name("project")


@pytest.mark.slow
@pytest.mark.parametrize(("runs_in", "loop"), [("", "asyncio"), ("trio", "trio")])
def test_async_tasks_and_hooks_call_the_sync_orm(run, runs_in, loop):
    done = run("python", PROJECT / "sync_orm.py", runs_in)
    assert done.returncode == 0, done.stderr
    found = json.loads(done.stdout)
    assert found["loop"] == loop
    assert len(found["facts"]) == 12
    assert [fact for fact, holds in found["facts"].items() if not holds] == []
    assert done.stderr.count("rolls_back calls Django's sync ORM") == 1


@pytest.mark.slow
def test_transactions_and_the_pool_are_safe_on_postgresql(run, postgres):
    """The tests themselves are in project/on_postgres.py."""
    pytest_words = ("-m", "pytest", "-q", "-p", "no:cacheprovider", "--noconftest")
    ran = run("python", *pytest_words, PROJECT / "on_postgres.py", PGHOST=str(postgres.directory))
    assert ran.returncode == 0, ran.stdout + ran.stderr
