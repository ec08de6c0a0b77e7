"""The model and the workload of the protocols that replicate a single value."""

from quorker.machines import StateMachine
from quorker_sim import Workload


class Register(StateMachine):
    """Tells `Linearizable` what one copy of the value would answer."""

    value = 0

    def apply(self, command):
        if command[0] == "get":
            return self.value
        self.value = command[1]
        return "ok"

    def read(self, query):
        return self.value

    def snapshot(self):
        return self.value

    def restore(self, state):
        self.value = state


class ReadsAndWrites(Workload):
    """Half of the requests read, and half write a new value."""

    readers = writers = (1, 2, 3)
    written = 0

    def request(self, client, draw):
        if draw.chance(0.5):
            yield client.ask(draw.choice(self.readers), ["get"], timeout_ms=300)
        else:
            self.written += 1
            yield client.ask(draw.choice(self.writers), ["put", self.written], timeout_ms=300)

    def check(self, client):
        for host in self.readers:
            yield client.ask(host, ["get"], timeout_ms=100)
