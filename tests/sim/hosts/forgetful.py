"""Simulates a counter that keeps its value only in memory."""

from quorker_sim import Host, Hosts, Simulation, Workload


class Counter(Host):
    count = 0

    def on_message(self, source, message): ...

    def on_request(self, request, reply):
        self.count += 1
        reply(self.count)


class Counts(Workload):
    def setup(self, client):
        self.seen = set()

    def request(self, client, draw):
        call = yield client.ask(2, "next")
        if call.ok:
            assert call.value not in self.seen, f"n2 has forgotten {call.value}"
            self.seen.add(call.value)


simulation = Simulation(Hosts(Counter, Counter), Counts)
