"""The application of the saved reports. `like` has a race, and `publish` can be left half done."""

import psycopg

from quorker_sim import Postgres, Programs, Races

URL = "postgresql://postgres@db/postgres"


def like():
    with psycopg.connect(URL) as db:
        (likes,) = db.execute("SELECT likes FROM post").fetchone()
        db.execute("UPDATE post SET likes = %s", [likes + 1])


def publish():
    for table in ("article", "notice"):
        with psycopg.connect(URL) as db:
            db.execute(f"INSERT INTO {table} VALUES (1)")


TABLES = "CREATE TABLE post AS SELECT 0 AS likes; CREATE TABLE article (id int); CREATE TABLE notice (id int)"
races = Races(Programs({"db": Postgres(sql=TABLES)}), [like, publish])
