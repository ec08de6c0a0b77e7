"""`check` waits for the jobs of an outbox whose table is on a PostgreSQL host."""

import warnings

import pytest

from quorker import App
from quorker_sim import Postgres, Programs, Simulation, SimulationWarning, Workload
from tests.support.postgres import needs_postgres

pytestmark = [pytest.mark.slow, needs_postgres]

WITH_SQLALCHEMY = """
from sqlalchemy import MetaData, create_engine
from quorker import App
from quorker.contrib.sqlalchemy import Outbox

app, metadata = App("shop"), MetaData()
engine = create_engine("postgresql+psycopg://postgres@db/postgres")
outbox = Outbox(app, engine, metadata, poll=5)


def migrate():
    metadata.create_all(engine)


def add():
    with engine.begin() as db:
        outbox.add(db, ship)
"""
WITH_DJANGO = """
import django
from django.conf import settings
from django.core.management import call_command

DATABASE = {"ENGINE": "django.db.backends.postgresql", "HOST": "db", "NAME": "postgres", "USER": "postgres"}
settings.configure(INSTALLED_APPS=["quorker.contrib.django.outbox"], DATABASES={"default": DATABASE})
django.setup()

from quorker import App
from quorker.contrib.django.outbox import Outbox

app = App("shop", imports=["quorker.contrib.django_workers"])
outbox = Outbox(app, poll=5)


def migrate():
    call_command("migrate")


def add():
    outbox.add(ship)
"""
TASK = """
@app.task
def ship() -> None: ...


def add_later():
    import time

    time.sleep(1.5)
    add()
"""


class Idle(Workload):
    requests = 1

    def request(self, client, draw):
        yield self.cluster.sleep(2000)


@pytest.fixture
def search(tmp_path, monkeypatch):
    def search(source, hosts, **options):
        (tmp_path / "shipping.py").write_text(source)
        monkeypatch.chdir(tmp_path)
        programs = Programs({"db": Postgres("shipping:migrate"), **hosts}, app=App("shop"), **options)
        with warnings.catch_warnings(action="ignore", category=SimulationWarning):  # It makes no calls.
            return Simulation(programs, Idle, faults=[]).search([0])

    return search


@pytest.mark.parametrize("source", [WITH_SQLALCHEMY, WITH_DJANGO], ids=["sqlalchemy", "django"])
def test_the_run_waits_for_the_relay_of_another_host(search, source):
    found = search(source + TASK, {"web": "shipping:add_later", "worker": "quorker worker shipping:app"})
    assert (found.failure, found.jobs) == (None, {"succeeded": 1})
    assert "relay" not in str(found.missing)


def test_the_run_fails_if_the_only_relay_ends_with_its_program(search):
    found = search(WITH_SQLALCHEMY + TASK, {"web": "shipping:add_later"}, workers_on=["web"])
    assert "no relay has emptied the outbox" in str(found.failure.violation)


def test_the_sync_orm_in_an_async_job_is_refused(search):
    source = f"{WITH_DJANGO}\n@app.task(runs_in='asyncio')\nasync def ship(): add()"
    found = search(source, {"web": "shipping:add", "worker": "quorker worker shipping:app"})
    assert "SynchronousOnlyOperation" in str(found.failure.violation)
