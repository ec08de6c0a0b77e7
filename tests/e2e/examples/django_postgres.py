"""Runs the Django shop on a real PostgreSQL, restarts the database under load, and checks that no
committed order loses its job. Start it with `make django-postgres`.

Customers place orders through gunicorn while `quorker worker` and three members ship them. The
database stops in turn cleanly and as in a crash, which breaks the connections of the web server and
of the worker processes. In the end:

* Every order that a customer was told about is in the database.
* Every order that was answered with 201 has a job from its own request.
* Every order in the database is shipped and has its receipt. This includes an order whose commit
  succeeded although its request saw an error: the shop's recurring task must find it.
* No job of an order has failed.

PostgreSQL lives in a temporary directory and listens only on a Unix socket there. If it is not
installed, this script installs it: with micromamba from conda-forge, or else from Debian.
"""

import argparse
import os
import pwd
import shutil
import subprocess
import sys
import tempfile
import threading
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import psycopg
from deployment import Deployment, start_bookshop

INSTALLED = Path(sys.prefix) / "postgresql"
CUSTOMERS = 4
SECONDS_BETWEEN_ORDERS = 0.2


# ---------------------------------------- PostgreSQL


def find_programs():
    """Return the directory of `initdb` and `pg_ctl`, or None."""
    on_path = shutil.which("initdb")
    candidates = [
        *Path("/usr/lib/postgresql").glob("*/bin"),
        *INSTALLED.glob("usr/lib/postgresql/*/bin"),
        INSTALLED / "bin",
        *([Path(on_path).resolve().parent] if on_path else []),
    ]
    return next((each for each in candidates if (each / "initdb").exists()), None)


def install():
    """Install PostgreSQL into the virtual environment. Neither way needs root."""
    print(f"installing PostgreSQL into {INSTALLED}", flush=True)
    if shutil.which("micromamba"):
        subprocess.run(
            ["micromamba", "create", "-qy", "-p", INSTALLED, "-c", "conda-forge", "postgresql"], check=True
        )
    elif shutil.which("apt-get"):
        unpack_debian_packages()
    else:
        sys.exit("PostgreSQL is missing: install it so that initdb is on the PATH, or install micromamba")


def unpack_debian_packages():
    """Download the server and its missing libraries, without changing the system's packages."""
    with tempfile.TemporaryDirectory() as folder:
        for part in ("lists", "archives"):
            Path(folder, part, "partial").mkdir(parents=True)
        places = (f"Dir::State::Lists={folder}/lists", f"Dir::Cache={folder}", "Debug::NoLocking=1")
        apt = ["apt-get", "-qq", *(f"-o{place}" for place in places)]
        subprocess.run([*apt, "update"], check=True)
        subprocess.run(
            [*apt, "install", "--download-only", "--no-install-recommends", "postgresql"], check=True
        )
        for package in Path(folder, "archives").glob("*.deb"):
            subprocess.run(["dpkg", "--extract", package, INSTALLED], check=True)


class Postgres:
    """A server with its data and its socket in `directory`."""

    def __init__(self, programs, directory):
        self.directory = directory
        self.user = {}
        directory.mkdir(0o700)
        if os.geteuid() == 0:  # PostgreSQL refuses to run as root
            nobody = pwd.getpwnam("nobody")
            self.user = {"user": nobody.pw_uid, "group": nobody.pw_gid, "extra_groups": []}
            os.chown(directory, nobody.pw_uid, nobody.pw_gid)
        root = Path("/")
        if programs.is_relative_to(INSTALLED):
            root = INSTALLED
            if self.user:  # that user may be unable to read root's home directory
                root = shutil.copytree(INSTALLED, directory / "programs", symlinks=True)
                programs = root / programs.relative_to(INSTALLED)
        self.programs = programs
        libraries = os.pathsep.join(map(str, root.glob("usr/lib/*-linux-*")))
        self.environment = {
            "PATH": os.defpath,
            "PGDATA": str(directory / "data"),
            "LD_LIBRARY_PATH": libraries,
        }
        self.run("initdb", "--auth=trust", "--username=shop", "--encoding=UTF8", "--no-locale")

    def run(self, program, *words):
        subprocess.run(
            [self.programs / program, *words],
            cwd=self.directory, env=self.environment, stdout=subprocess.DEVNULL, check=True, **self.user,
        )  # fmt: skip

    def start(self):
        options = f"-c listen_addresses='' -k {self.directory}"
        self.run("pg_ctl", "start", "--wait", "--log=postgres.log", f"--options={options}")

    def stop(self, mode):
        if (self.directory / "data/postmaster.pid").exists():
            self.run("pg_ctl", "stop", "--wait", f"--mode={mode}")

    def order_ids(self, condition="true"):
        with psycopg.connect(
            host=str(self.directory), port=5432, user="shop", dbname="postgres"
        ) as connection:
            return {
                number for (number,) in connection.execute(f"select id from orders_order where {condition}")
            }


# ---------------------------------------- the campaign


def place_orders(shop, closing_time):
    """Act as one customer. Return the status and the body of each response."""
    responses = []
    while not closing_time.wait(SECONDS_BETWEEN_ORDERS):
        responses.append(shop.request("/orders", b"email=ann@example.com&book=Emma"))
    return responses


def restart_under_load(shop, postgres, restarts, seconds):
    closing_time = threading.Event()
    with ThreadPoolExecutor(CUSTOMERS) as threads:
        customers = [threads.submit(place_orders, shop, closing_time) for _ in range(CUSTOMERS)]
        try:
            for number in range(1, restarts + 1):
                time.sleep(seconds)
                mode = "immediate" if number % 2 else "fast"
                print(
                    f"restart {number} of {restarts} ({mode}), after {len(postgres.order_ids())} orders",
                    flush=True,
                )
                postgres.stop(mode)
                time.sleep(1)
                postgres.start()
            time.sleep(seconds)
        finally:
            closing_time.set()
    return [response for customer in customers for response in customer.result()]


def all_jobs(app, **search):
    page = app.monitoring.jobs(limit=1000, **search)
    yield from page
    while page.after:
        page = app.monitoring.jobs(limit=1000, after=page.after, **search)
        yield from page


def find_problems(shop, postgres, responses):
    shop.wait_until(lambda: not postgres.order_ids("not (is_shipped and has_receipt)"), "all receipts")
    committed = postgres.order_ids()
    jobs = list(all_jobs(shop.app, task="orders.tasks.ship"))
    from_requests = {job.args[0] for job in jobs if "forgotten" not in job.tags}
    failed = all_jobs(shop.app, state="failed")
    statuses = Counter(status for status, _ in responses)
    retried = sum(job.failures > 0 for job in jobs)
    print(f"responses by status: {dict(statuses)}")
    print(
        f"{len(committed)} orders are committed, shipped and have a receipt; {retried} shipments were retried"
    )
    print(f"{len(committed - from_requests)} orders got their job from the recurring task")
    problems = {
        "confirmed orders are not in the database": {body["order"] for _, body in responses if body}
        - committed,
        "confirmed orders have no job from their request": (
            {body["order"] for status, body in responses if status == 201} - from_requests
        ),
        "committed orders have no job": committed - {job.args[0] for job in jobs},
        "jobs have no committed order": {job.args[0] for job in jobs} - committed,
        "jobs of orders have failed": {job.id for job in failed if not job.task.endswith("forgotten_orders")},
    }
    found = [f"{len(ids)} {what}: {sorted(ids)[:10]}" for what, ids in problems.items() if ids]
    if not (statuses[201] and statuses[500]):
        found.append("the run proves nothing: it needs both accepted orders and orders that met a restart")
    return found


def main():
    parser = argparse.ArgumentParser(description=__doc__.partition("\n\n")[0])
    parser.add_argument("--restarts", type=int, default=10, help="how often to restart the database")
    parser.add_argument("--seconds", type=float, default=8, help="seconds of load between two restarts")
    options = parser.parse_args()
    if find_programs() is None:
        install()
    with tempfile.TemporaryDirectory(prefix="quorker-postgres-") as folder:
        directory = Path(folder)
        directory.chmod(0o711)
        postgres = Postgres(find_programs(), directory / "postgres")
        variables = {"PGHOST": str(postgres.directory), "PGUSER": "shop", "PGDATABASE": "postgres"}
        with Deployment("django_shop", "bookshop", directory, **variables) as shop:
            shop.callback(postgres.stop, "immediate")
            postgres.start()
            start_bookshop(shop)
            responses = restart_under_load(shop, postgres, options.restarts, options.seconds)
            problems = find_problems(shop, postgres, responses)
    print("\n".join(problems) or "no committed order lost its job")
    return 1 if problems else 0


if __name__ == "__main__":
    sys.exit(main())
