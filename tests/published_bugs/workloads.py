"""The workload of all client libraries. It knows nothing about their bugs."""

from quorker_sim import Workload


class Echoes(Workload):
    """Expects the function to return its argument, and each client to work after the faults."""

    def __init__(self, function, timeouts_ms=(1_000,)):
        self.function, self.timeouts_ms = function, timeouts_ms

    def request(self, client, draw):
        number = draw.below(10**6)
        call = yield client.call(self.function, number, timeout_ms=draw.choice(self.timeouts_ms))
        assert not call.ok or call.value == number, f"asked for {number}, got {call.value!r}"

    def check(self, client):
        for each in self.cluster.clients:
            for _ in range(3):  # The first calls may find broken connections in the pool.
                if (call := (yield each.call(self.function, 1))).ok:
                    break
            assert call.ok, f"c{each.id} does not recover: {call.error}"
