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
import sys
import tempfile
import threading
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import psycopg

from tests.e2e.examples.deployment import Deployment, start_bookshop
from tests.support.postgres import Postgres, find_programs, install

CUSTOMERS = 4
SECONDS_BETWEEN_ORDERS = 0.2


def order_ids(postgres, condition="true"):
    with psycopg.connect(
        host=str(postgres.directory), port=5432, user="shop", dbname="postgres"
    ) as connection:
        return {number for (number,) in connection.execute(f"select id from orders_order where {condition}")}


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
                    f"restart {number} of {restarts} ({mode}), after {len(order_ids(postgres))} orders",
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
    shop.wait_until(lambda: not order_ids(postgres, "not (is_shipped and has_receipt)"), "all receipts")
    committed = order_ids(postgres)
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
