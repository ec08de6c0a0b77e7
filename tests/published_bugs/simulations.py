"""One simulation for each published bug, all with the default faults."""

import asyncio
from functools import partial
from importlib.util import find_spec

import price_client
import redis_lock_users
import subscriber
import tickets
from workloads import Echoes

from quorker_sim import Programs, Redis, Simulation, Workload

CACHETOOLS = ["cachetools"] if find_spec("cachetools") else []  # Each search installs only its own library.


class Tickets(Workload):
    def setup(self, client):
        self.issued = set()

    def request(self, client, draw):
        if (call := (yield client.call(tickets.take))).ok:
            assert call.value not in self.issued, f"{call.value} was issued twice"
            self.issued.add(call.value)


class Subscribed(Workload):
    requests = 2

    def request(self, client, draw):
        yield client.call(asyncio.sleep, 0)

    def check(self, client):
        yield self.cluster.sleep(20_000)
        assert subscriber.subscribers, "nobody has subscribed again"


class Contenders(Workload):
    requests = 1

    def setup(self, client):
        redis_lock_users.holders.clear()

    def request(self, client, draw):
        calls = [each.call(redis_lock_users.work, timeout_ms=12_000) for each in self.cluster.clients]
        yield self.cluster.env.all_of(calls)


def prices(command):
    return Simulation(Programs({"prices": command}, own_packages=CACHETOOLS), Echoes(price_client.echo))


def subscription(keepalive):
    hosts = {"cache": subscriber.serve, "listener": partial(subscriber.listen, keepalive)}
    return Programs(hosts, keeps_variables=[*hosts])  # The check reads `subscribers`.


redis_reply = Simulation(Programs({"cache": "servers:redis"}), Echoes("redis_client:echo"))
redis_pool = Simulation(Programs({"cache": "servers:redis"}), Echoes("redis_client:echo_bounded"))
httpx_pool = Simulation(Programs({"web": "servers:http"}), Echoes("httpx_client:echo"))
# Some callers are so patient that only a lost wake-up ends their wait.
aiohttp_pool = Simulation(Programs({"web": "servers:http"}), Echoes("aiohttp_client:echo", (1_000, 100_000)))
smtp = Simulation(Programs({"mail": "mail:serve"}), Echoes("mail:echo"))
tinydb = Simulation(Programs({"tickets": "tickets:serve"}), Tickets)
redis_lock = Simulation(Programs({"cache": Redis()}), Contenders)
unlocked_cache = prices("prices.py")
locked_cache = prices("prices.py --lock")
half_open = Simulation(subscription(keepalive=False), Subscribed)
with_keepalive = Simulation(subscription(keepalive=True), Subscribed)
