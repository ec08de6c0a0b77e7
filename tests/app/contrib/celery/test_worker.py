"""Celery's own worker runs the tasks of an unchanged project."""

import os
import signal
import sys
import time
from pathlib import Path
from types import SimpleNamespace

import celery
import pytest
from celery import chain, chord, group
from celery.contrib.testing import worker as testing
from celery.exceptions import ChordError
from celery.worker.consumer import Gossip, Mingle

from quorker_core.errors import ConfigurationError
from quorker_jepsen_like.waiting import until

ROOT = Path(__file__).resolve().parents[4]
SECONDS = 120


@pytest.mark.slow
def test_tasks_chains_groups_and_chords_of_an_unchanged_celery_project_run(app, start_worker):
    start_worker("--queues", "celery,Shop.Mail")
    add, total = (app.signature(f"shop_tasks.{name}") for name in ("add", "total"))

    assert add.clone((1, 2)).delay().get(SECONDS) == 3
    assert add.clone((1, 2)).apply_async(queue="Shop.Mail", countdown=0.5).get(SECONDS) == 3
    assert chain(add.clone((1, 2)), add.clone((3,)))().get(SECONDS) == 6
    assert group(add.clone((n, n)) for n in range(5))().get(SECONDS) == [0, 2, 4, 6, 8]
    assert chord([add.clone((n, n)) for n in range(5)])(total).get(SECONDS) == 20
    one, two, three, four, five = (add.clone((0, number)).set(immutable=True) for number in range(1, 6))
    if celery.VERSION >= (5, 7):  # Before, the inner group overwrites the size of the chord.
        assert chain(group(one, chain(two, group(three, four))), five)().get(SECONDS) == 5
    assert chord([app.signature("shop_tasks.bring_along", (n,)) for n in (10, 20)])(total).get(SECONDS) == 62
    failed = chord([add.clone((1, 1)), add.clone((1, None))])(total).get(SECONDS, propagate=False)
    assert isinstance(failed, ChordError)
    assert "raised TypeError" in str(failed)
    with pytest.raises(TypeError, match="unsupported operand"):
        add.clone((1, None)).delay().get(SECONDS)

    (answer,) = app.control.inspect(timeout=SECONDS, limit=1).active_queues().values()
    assert {queue["name"] for queue in answer} == {"celery", "Shop.Mail"}


@pytest.mark.slow
def test_events_and_remote_control_write_nothing_to_the_log(app, start_worker):
    def stored():
        """Events as jobs would need enqueues, and sessions to receive them."""
        rows = app.backend.client.query("sessions", "linearizable")
        return [row["queues"] for row in rows if row["queues"]], app.backend.client.query(
            "jobs_by_task", task="celery.message"
        )["rows"]

    seen = []
    with app.connection() as connection:
        receiver = app.events.Receiver(connection, {"*": lambda event: seen.append(event["type"])})
        with receiver.consumer_context(wakeup=False) as (draining, _, _):
            start_worker("--task-events")
            app.send_task("shop_tasks.add", (1, 2))
            while "task-succeeded" not in seen:
                draining.drain_events(timeout=SECONDS)
            assert len(app.control.ping(timeout=SECONDS, limit=1)) == 1
            assert stored() == ([["celery"]], [])
    assert {"worker-online", "task-received", "task-started"} <= set(seen)


@pytest.mark.slow
def test_beat_sends_periodic_tasks(app, start_worker, tmp_path, monkeypatch):
    monkeypatch.setenv("SHOP_BEATS", "1")
    start_worker("--beat", "--schedule", str(tmp_path / "schedule"), "--queues", "beats")

    def succeeded():
        rows = app.backend.client.query("jobs_by_task", task="shop_tasks.tick")["rows"]
        return [row for row in rows if row["state"] == "Succeeded"]

    until(lambda: len(succeeded()) >= 2, "two periodic tasks have run")


@pytest.mark.parametrize(
    ("patcher", "question"),
    [("gevent.monkey", "is_module_patched"), ("eventlet.patcher", "is_monkey_patched")],
)
def test_gevent_and_eventlet_pools_are_refused(app, monkeypatch, patcher, question):
    monkeypatch.setitem(sys.modules, patcher, SimpleNamespace(**{question: lambda name: True}))
    with pytest.raises(ConfigurationError, match=r"gevent or eventlet .* the pool `threads`"):
        app.connection().connect()


@pytest.mark.slow
def test_task_of_killed_worker_runs_again(app, start_worker, tmp_path):
    log = tmp_path / "log"
    log.touch()
    killed = start_worker("--concurrency=2")
    early = app.send_task("shop_tasks.hold", (str(tmp_path / "early"),))
    (row,) = app.backend.client.query("jobs_by_tag", tag=early.id)["rows"]
    until(lambda: app.backend.client.states_of(row["id"])[0]["name"] == "Acknowledged")
    result = app.send_task("shop_tasks.run_long", (str(log),))
    while not log.read_text():
        assert killed.poll() is None
        time.sleep(0.05)
    os.killpg(killed.pid, signal.SIGKILL)
    start_worker()
    assert result.get(SECONDS) == "started\nstarted\n"
    failure = until(lambda: app.backend.client.query("job_details", job_id=row["id"])["error"])
    assert failure[0] == "WorkerLost"  # without acks_late, a task starts only once


@pytest.mark.parametrize("pool", ["solo", "threads"])
@pytest.mark.slow
def test_tasks_run_in_the_solo_and_threads_pools(app, pool):
    @app.task(acks_late=True, shared=False)
    def double(number):
        return 2 * number

    with testing.start_worker(app, pool=pool, perform_ping_check=False, shutdown_timeout=SECONDS):
        assert double.delay(4).get(SECONDS, disable_sync_subtasks=False) == 8


def test_documented_urls_select_the_broker_and_the_backend():
    page = (ROOT / "docs/frameworks/celery.md").read_text()
    names = {}
    exec(page.partition("```python\n")[2].partition("```")[0], names)  # noqa: S102  # the code comes from our own docs
    app = names["app"]
    assert {app.connection().as_uri(), app.backend.as_uri()} == {names["members"]}
    assert app.connection().transport.driver_type == "quorker"


def test_transport_supports_the_mingle_and_gossip_steps_of_celery_workers(app):
    for step in (Mingle, Gossip):
        assert step.compatible_transport(step, app)
