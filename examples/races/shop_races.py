"""Finds the ten bugs of `racy_shop.py` without a single `assert`:

    quorker sim test shop_races.py
    quorker sim test shop_races.py:fixed

This needs PostgreSQL's programs, fastapi, uvicorn, sqlalchemy, psycopg and requests.
"""

from functools import partial

import requests

from quorker_sim import Postgres, Programs, Races

PATHS = "like rename redeem tag resign/1 resign/2 seat signup give/1/2 give/2/1 buy pay/k1 login/phone edit"


def post(path):
    return requests.post(f"http://web:8000/{path}", timeout=30)


def take_four_seats():
    """Two calls can exceed the limit of five seats only if just one seat is left."""
    for _ in range(4):
        post("seat").raise_for_status()


def races_of(variables):
    web = f"{variables} uvicorn racy_shop:api --host 0.0.0.0"
    db = Postgres(f"{variables} racy_shop:migrate")
    calls = {path: partial(post, path) for path in PATHS.split()}
    return Races(
        Programs({"web": web, "db": db}), calls, setup=take_four_seats, accept=["customer.last_device"]
    )


races = races_of("FIXED=0")
fixed = races_of("FIXED=1")
