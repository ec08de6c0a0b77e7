"""Runs the manual's command for a worker of Celery. The campaign of applications also runs RQ's."""

from pathlib import Path

import pytest

from quorker_sim import Redis
from tests.applications.catalogue import worker_command
from tests.sim.programs.running import run_script

pytestmark = pytest.mark.slow


@pytest.mark.filterwarnings("ignore:You're running the worker with superuser privileges")
@pytest.mark.filterwarnings("ignore:the story and the tables come from a second run")  # a documented limit
def test_worker_runs_a_task_and_stops_and_its_outline_has_no_banner(monkeypatch, capfd):
    def script(cluster, client):
        yield client.call("shop:add", "first")
        yield cluster.sleep(2400)  # The worker first looks for other workers.
        cluster.inject("stop", "worker", ms=100)
        yield client.call("redis_notes:listing")

    monkeypatch.chdir(Path(__file__).parents[3] / "applications/project")
    run = run_script(script, {"cache": Redis(), "worker": worker_command("Celery")}).check()
    assert run.history[-1].value == "[b'first']"
    printed = [each for each in run.story.events if each.text.startswith("prints:")]
    assert any("celery@worker" in each.text for each in printed)
    outlined = [each.text for each in printed if each.details.get("outlined")]
    assert outlined == ["prints: saves first", "prints: worker: Warm shutdown (MainProcess)"]
    story = run.outline()
    assert "calls " in story.splitlines()[0]
    assert "LPUSH celery <task redis_notes.save('first') as " in story
    for noise in ("_kombu.binding", "celeryev", "PING", "QUEUED"):
        assert (noise in story, noise in run.outline(full=True)) == (False, True)
    assert capfd.readouterr() == ("", "")
