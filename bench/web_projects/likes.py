"""Holds a FastAPI application with a lost update, its fix, and a simulation of each."""

import fastapi
import psycopg
import requests

from quorker_sim import Postgres, Programs, Simulation, Workload

SCHEMA = "CREATE TABLE post AS SELECT 0 AS likes"
api = fastapi.FastAPI()


@api.post("/like")
def like(locks: bool):
    with psycopg.connect("postgresql://postgres@db") as db:
        (likes,) = db.execute("SELECT likes FROM post" + " FOR UPDATE" * locks).fetchone()
        db.execute("UPDATE post SET likes = %s", [likes + 1])


def click(locks=True):
    requests.post(f"http://web:8000/like?locks={locks}").raise_for_status()


class Readers(Workload):
    def __init__(self, locks):
        self.locks = locks

    def request(self, client, draw):
        yield client.call(click, self.locks) & client.call(click, self.locks)

    def check(self, client):
        [(likes,)] = self.cluster.query("db", "SELECT likes FROM post")
        assert likes >= sum(call.ok for call in self.cluster.history), "a like is lost"


programs = Programs({"web": "uvicorn likes:api --host 0.0.0.0", "db": Postgres(sql=SCHEMA)})
failing = Simulation(programs, Readers(locks=False))
passing = Simulation(programs, Readers(locks=True))

if __name__ == "__main__":
    with psycopg.connect("postgresql://postgres@db") as connection:
        connection.execute(SCHEMA)
