"""An async task can await and call Django's sync ORM, on connections that no other job uses."""

import json
from pathlib import Path

import pytest


@pytest.mark.slow
@pytest.mark.parametrize(("runs_in", "loop"), [("", "asyncio"), ("trio", "trio")])
def test_async_tasks_and_hooks_call_the_sync_orm(run, runs_in, loop):
    done = run("python", Path(__file__).with_name("project") / "sync_orm.py", runs_in)
    assert done.returncode == 0, done.stderr
    found = json.loads(done.stdout)
    assert found["loop"] == loop
    assert len(found["facts"]) == 9
    assert [fact for fact, holds in found["facts"].items() if not holds] == []
    assert done.stderr.count("rolls_back calls Django's sync ORM") == (loop == "asyncio")
