"""Simulates the views of hotel/likes.py: `quorker sim test likes_sim.py:lost_update`."""

from browser import post

from quorker_sim import Postgres, Programs, Redis, Simulation, Workload


class Likes(Workload):
    requests = 6

    def __init__(self, view):
        self.view = view
        self.confirmed = 0

    def request(self, client, draw):
        for each in [client.call(post, self.view) for _ in range(2)]:
            call = yield each
            self.confirmed += call.ok

    def check(self, client):
        call = yield client.call(post, self.view, timeout_ms=10_000)
        assert call.ok, f"no service after the faults: {call.error}"
        assert call.value["likes"] > self.confirmed, (
            f"{self.confirmed + 1} likes became {call.value['likes']}"
        )


class Readers(Workload):
    requests = 6

    def __init__(self, view):
        self.view = view

    def request(self, client, draw):
        like = client.call(post, "like_and_invalidate")
        count = client.call(post, self.view)
        yield like
        yield count

    def check(self, client):
        yield self.cluster.sleep(10_000)
        call = yield client.call(post, self.view, timeout_ms=10_000)
        assert call.ok, f"no service after the faults: {call.error}"
        [(likes,)] = self.cluster.query("db", "SELECT likes FROM photo")
        assert call.value["likes"] == likes, f"the cache still has {call.value['likes']} of {likes} likes"


hosts = {
    "web": "manage.py runserver 0.0.0.0:8000 --noreload",
    "db": Postgres("manage.py migrate", database="hotel"),
}
lost_update = Simulation(Programs(hosts), Likes("like"))
with_row_lock = Simulation(Programs(hosts), Likes("like_with_lock"))

with_cache = Programs({**hosts, "cache": Redis()})
stale_cache = Simulation(with_cache, Readers("count_cached"))
with_expiry = Simulation(with_cache, Readers("count_cached_briefly"))
