"""Defines one simulation with the default faults for each application."""

import os
from pathlib import Path

import web_clients as web

from quorker_sim import Postgres, Programs, Redis, Simulation, Workload

RUNSERVER = "runserver 0.0.0.0:8000 --noreload"


class Items(Workload):
    """After the faults, the application must accept an item, and list all confirmed items.

    The functions first get `arguments`, or the result of `prepare`. A queue that `may_lose` the job
    of a crashed worker must list only the last item.
    """

    requests = 6

    def __init__(self, add, listing, *arguments, prepare=None, settle_ms=0, may_lose=False):
        self.add, self.listing, self.arguments = add, listing, arguments
        self.prepare, self.settle_ms, self.may_lose = prepare, settle_ms, may_lose

    def served(self, client, *what):
        call = yield client.call(*what, timeout_ms=20_000)
        assert call.ok, f"no service without faults: {call.error}"
        return call.value

    def setup(self, client):
        self.confirmed = []
        if self.prepare:
            self.arguments = [(yield from self.served(client, self.prepare))]

    def request(self, client, draw):
        item = f"item{draw.below(10**6):06}"
        if (yield client.call(self.add, *self.arguments, item, timeout_ms=3000)).ok:
            self.confirmed.append(item)

    def check(self, client):
        # A pooled connection may have broken unnoticed. The first call finds that out.
        yield client.call(self.add, *self.arguments, "item-probe", timeout_ms=20_000)
        yield from self.served(client, self.add, *self.arguments, "item-last")
        yield self.cluster.sleep(self.settle_ms)
        text = yield from self.served(client, self.listing, *self.arguments)
        expected = ["item-last", *(() if self.may_lose else self.confirmed)]
        assert not (lost := [each for each in expected if each not in text]), f"lost {lost}"


class Computations(Workload):
    requests = 4

    def request(self, client, draw):
        yield client.call("dask_app:upper", f"item{draw.below(1000)}")


def on_web(commands, workload, **options):
    return Simulation(Programs({"web": commands}, **options), workload)


def on_postgres(name, variables, workload):
    setup = [f"{variables} manage.py migrate", f"{variables} first_users.py {name}"]
    hosts = {"web": f"{variables} manage.py {RUNSERVER}", "db": Postgres(setup, user=name, database=name)}
    return Simulation(Programs(hosts), workload)


def on_redis(add, settle_ms=15_000, **options):
    hosts = {"cache": Redis(), "worker": os.environ["WORKER_COMMAND"]}
    items = Items(add, "redis_notes:listing", settle_ms=settle_ms, may_lose=True)
    return Simulation(Programs(hosts), items, **options)


def notes(**options):
    return Items(web.add_note, web.list_notes, **options)


def of_sdk(name):
    provider = (
        "hypercorn provider:app --bind 0.0.0.0:443 --workers 0 --certfile server.pem --keyfile server.key"
    )
    home = [Path.home()] if name == "stripe" else []  # It writes into ~/.config.
    return Simulation(
        Programs({"api.test": provider}, copy_on_write=home),
        Items("sdk_clients:add", "sdk_clients:listing", name),
    )


def of_zeo():
    from ZODB.POSException import ConflictError  # Two clients that change one object get it on purpose.

    hosts = {"db": "ZEO.runzeo -a 0.0.0.0:8100 -f /data/Data.fs"}
    programs = Programs(hosts, own_packages=["ZEO"], expected_errors=[ConflictError])
    return Simulation(programs, Items("zeo_client:add", "zeo_client:listing"))


SIMULATIONS = {  # Each is made on demand, because only its own packages are installed.
    "datasette": lambda: on_web(
        "datasette serve shop.db -m datasette.json -h 0.0.0.0 -p 8000",
        Items(web.add_row, web.list_rows),
        own_packages=["datasette"],
    ),
    "wagtail": lambda: on_web(
        f"manage.py {RUNSERVER}",
        Items(web.add_document, web.list_documents, prepare=web.log_in),
        copy_on_write=["."],
    ),
    "healthchecks": lambda: on_postgres(
        "healthchecks",
        "DB=postgres DB_HOST=db DB_NAME=healthchecks DB_USER=healthchecks DEBUG=False SITE_ROOT=http://web:8000",
        Items(web.add_check, web.list_checks),
    ),
    "linkding": lambda: on_postgres(
        "linkding",
        "LD_DB_ENGINE=postgres LD_DB_HOST=db DJANGO_SETTINGS_MODULE=bookmarks.settings.prod",
        Items(web.add_bookmark, web.list_bookmarks),
    ),
    "django-oscar": lambda: on_web(
        f"django-admin {RUNSERVER} --settings oscar_site",
        Items(web.add_partner, web.list_partners, prepare=web.log_in_to_oscar),
    ),
    "sqlmodel": lambda: Simulation(
        Programs({"web": "fastapi run sqlmodel_app.py", "db": Postgres("sqlmodel_app:create_tables")}),
        notes(),
    ),
    "hypercorn": lambda: on_web("hypercorn quart_app:app --bind 0.0.0.0:8000 --workers 0", notes()),
    "huey": lambda: on_web(
        [
            "flask --app huey_app run --host 0.0.0.0 --port 8000 &",
            "huey.bin.huey_consumer huey_app.huey -m 1",
        ],
        notes(settle_ms=5000, may_lose=True),
    ),
    "django-tasks-db": lambda: on_web(
        [f"django {RUNSERVER} --settings tasks_site &", "django db_worker --no-reload --settings tasks_site"],
        notes(settle_ms=5000, may_lose=True),
    ),
    # RQ's worker notices a silent crash of Redis only after about 30 seconds.
    "rq": lambda: on_redis("rq_app:add", settle_ms=45_000, wait_seconds=60),
    # After a crash of Redis, kombu may publish on a channel that it has closed.
    "celery": lambda: on_redis("shop:add", expected_errors=[AttributeError]),
    # A durable sleep ends by the wall clock, which the end of the faults may set back by 100 s.
    "dbos": lambda: Simulation(
        Programs({"web": "dbos_app.py"}, own_packages=["dbos"]), notes(settle_ms=108_000), wait_seconds=130
    ),
    "ZEO": of_zeo,
    "tornado": lambda: on_web("tornado_app.py", notes()),
    "grpclib": lambda: on_web("grpclib_app:serve", Items("grpclib_app:add", "grpclib_app:listing")),
    "APScheduler": lambda: on_web("apscheduler_app.py", notes(settle_ms=5000, may_lose=True)),
    "requests": lambda: of_sdk("requests"),
    "stripe": lambda: of_sdk("stripe"),
    "boto3": lambda: of_sdk("boto3"),
    "openai": lambda: of_sdk("openai"),
    "radicale": lambda: on_web(
        "radicale --config '' --hosts 0.0.0.0:8000 --auth-type none --storage-filesystem-folder /data/calendars",
        Items(web.add_event, web.list_events, prepare=web.make_calendar),
    ),
    "distributed": lambda: Simulation(
        Programs(
            {"scheduler": "dask_app:scheduler", "worker": "dask_app:worker"}, expected_errors=[SystemExit]
        ),
        Computations,
    ),
    "waitress": lambda: on_web("waitress --listen 0.0.0.0:8000 --call notes:web", notes()),
}
