"""Registers two customers of Oscar at once. With one address, that makes two accounts."""

import inspect
import uuid

import requests

from quorker_sim import Postgres, Programs, Simulation, Workload

TOKEN, PASSWORD = "x" * 32, "made-up password"


def register(name=""):
    form = {"email": f"{name or uuid.uuid4()}@shop.test", "password1": PASSWORD, "password2": PASSWORD}
    requests.post(
        "http://web:8000/accounts/register/",
        {**form, "csrfmiddlewaretoken": TOKEN},
        cookies={"csrftoken": TOKEN},
        allow_redirects=False,
    ).raise_for_status()


class Customers(Workload):
    requests = 6

    def __init__(self, *names):
        self.names = names

    def request(self, client, draw):
        number = draw.below(10**9)
        first, second = (client.call(register, f"{name}{number}") for name in self.names)
        yield first & second

    def check(self, client):
        twice = self.cluster.query("db", "SELECT email FROM auth_user GROUP BY 1 HAVING count(*) > 1")
        assert not twice, f"{twice[0][0]} has two accounts"


kept = {"cache_dir": "prepared"} if "cache_dir" in inspect.signature(Postgres).parameters else {}
db = Postgres("django migrate -v 0 --settings oscar_settings", **kept)
programs = Programs({"web": "django runserver 0.0.0.0:8000 --noreload --settings oscar_settings", "db": db})
failing = Simulation(programs, Customers("ann", "ann"))
passing = Simulation(programs, Customers("ann", "bob"))
