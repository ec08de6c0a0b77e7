"""Builds `Races` whose calls use the database directly, which is cheaper than a web server."""

from types import SimpleNamespace

import psycopg

from quorker_sim import Postgres, Races
from tests.support.function_hosts import with_functions

URL = "postgresql://postgres@db/postgres"
POSTS = "CREATE TABLE post AS SELECT 1 AS id, 0 AS likes; CREATE TABLE note (id serial, text text)"


def connect(**options):
    return psycopg.connect(URL, **options)


def run(*statements):
    """Run one transaction, and return the first value of its last result."""
    with connect() as db:
        cursor = [db.execute(each) for each in statements][-1]
        return cursor.fetchone()[0] if cursor.description else None


def like():
    with connect() as db:
        (likes,) = db.execute("SELECT likes FROM post").fetchone()
        db.execute("UPDATE post SET likes = %s", [likes + 1])


def like_safely():
    run("SELECT likes FROM post", "UPDATE post SET likes = likes + 1")


def response(status):
    return SimpleNamespace(status_code=status, headers={})


def races_of(*calls, sql=POSTS, hosts=(), crashes=False, **options):
    return Races(with_functions({"db": Postgres(sql=sql), **dict(hosts)}), calls, crashes=crashes, **options)


def found(*calls, **options):
    """Return the entries that would accept all reports."""
    return {entry for report in races_of(*calls, **options).search().reports for entry in report.accept}
