"""A feature refuses to run if a failed assumption could make its results wrong."""

import os
import pkgutil
import socket
from concurrent.futures import ThreadPoolExecutor

import celery.worker.consumer
import pytest
import simpy
import uvicorn.supervisors.basereload  # noqa: F401  # It has a reloader.
from fakeredis._socket import FakeSocket
from freezegun import freeze_time
from sqlalchemy import create_engine
from sqlalchemy.orm import Session

from quorker import App
from quorker.contrib.sqlalchemy import enqueue_on_commit
from quorker.testing import survives
from quorker.worker.reset import Reset
from quorker_core.errors import ConfigurationError
from quorker_sim import Redis
from quorker_sim.programs.databases.redis import interpreter
from quorker_sim.world import kernel
from quorker_transport import assumptions
from tests.sim.programs.running import run_call

pytestmark = pytest.mark.slow


def fail(monkeypatch, check):
    monkeypatch.setitem(assumptions.problems, pkgutil.resolve_name(check).__wrapped__, "it has changed")


async def nothing(): ...


def run_job(**options):
    app = App("shop", runs_in="asyncio")
    task = app.task(**options)(nothing)
    with app.testing() as quorker:
        task.enqueue()
        quorker.drain()


def run_job_in_a_thread():
    with ThreadPoolExecutor(1) as pool:
        pool.submit(run_job).result()


def run_crash_test():
    app = App("shop")
    task = app.task(name="task")(lambda: None)

    @survives(app)
    def test(world):
        task.enqueue()
        world.run()

    test()


def make_celery_transport():
    with socket.socket() as unused:
        unused.bind(("127.0.0.1", 0))
        with celery.Celery(
            broker=f"quorker://127.0.0.1:{unused.getsockname()[1]}", set_as_current=False
        ) as app:
            return app.connection().transport


def enqueue_in_a_connection():
    task = App("shop", runs_in="asyncio").task(nothing)
    engine = create_engine("sqlite://")
    try:
        with engine.begin() as connection:
            enqueue_on_commit(Session(connection), task)
    finally:
        engine.dispose()


FEATURES = {
    "quorker.contrib.celery.deliveries:_requests_use_their_callbacks": make_celery_transport,
    "quorker.contrib.celery.deliveries:_revocations_can_be_announced": make_celery_transport,
    "quorker.contrib.celery.transport:_steps_list_their_transports": make_celery_transport,
    "quorker.contrib.sqlalchemy:_connections_commit_through_their_transaction": enqueue_in_a_connection,
    "quorker.durable.alarms:open_blocks_can_be_seen": lambda: run_job(durable=True),
    "quorker.durable.threads:threads_call_their_own_run": lambda: run_job(durable=True),
    "quorker.isolation.immutable_types:_methods_can_be_replaced": run_crash_test,
    "quorker.isolation.redirection:_functions_can_be_redirected": run_crash_test,
    "quorker.testing.loop_state:_trio_task_can_be_hidden": run_job,
    "quorker.worker.reloaders:_reloaders_are_known": run_job_in_a_thread,
    "quorker_sim.programs.databases.redis.host:_fakeredis_is_known": lambda: run_call(
        int, {"cache": Redis()}
    ),
    "quorker_sim.programs.verdict.errors:_tasks_mark_their_errors": lambda: run_call(int),
    "quorker_transport.task_order:_trio_asks_the_generator": run_crash_test,
}


@pytest.mark.parametrize("check", FEATURES)
def test_feature_refuses_to_run(monkeypatch, check):
    fail(monkeypatch, check)
    with pytest.raises(ConfigurationError, match=r"cannot run, because .*it has changed\. Upgrade quorker"):
        FEATURES[check]()


def test_freezegun_makes_no_assumption_of_a_crash_test_fail(monkeypatch):
    monkeypatch.setattr(assumptions, "problems", {})
    with freeze_time("2026-03-01"):
        run_crash_test()
    run_crash_test()


def test_other_jobs_run_although_durable_tasks_are_refused(monkeypatch):
    fail(monkeypatch, "quorker.durable.threads:threads_call_their_own_run")
    app = App("shop", runs_in="asyncio")
    task = app.task(nothing)
    with app.testing():
        assert task.enqueue().result() is None


@pytest.mark.parametrize(
    "check",
    ["quorker.worker.databases:_sessions_are_listed", "quorker.worker.reset:_imports_can_be_observed"],
)
def test_worker_process_that_cannot_be_reset_safely_is_replaced(monkeypatch, check):
    monkeypatch.setenv("OF_A_MODULE", "before")
    fail(monkeypatch, check)
    reset = Reset()
    reset.note_state()
    assert reset.call(lambda: os.environ.update(OF_A_MODULE="after")) == (None, False)


def test_simpy_with_another_order_of_events_is_refused(monkeypatch):
    schedule = simpy.Environment.schedule
    monkeypatch.setattr(
        simpy.Environment,
        "schedule",
        lambda self, event, priority, delay: schedule(self, event, -priority, delay),
    )
    with pytest.raises(ConfigurationError, match="simpy's queue of events"):
        kernel.require_known_simpy()


def test_fakeredis_without_an_overridden_method_is_noticed(monkeypatch):
    assert interpreter.fits_its_base()
    for kind in FakeSocket.__mro__:
        if "_blocking" in vars(kind):
            monkeypatch.delattr(kind, "_blocking")
    assert not interpreter.fits_its_base()
