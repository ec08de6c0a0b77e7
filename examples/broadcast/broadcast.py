# broadcast.py
import random

from quorker_sim import Host


class Node(Host):
    def boot(self):
        self.known = set()
        self.timers = {}

    def on_request(self, value, reply):
        self.known.add(value)
        for peer in {1, 2, 3} - {self.id}:
            self.offer(peer, value)
        reply("ok")

    def offer(self, peer, value):
        self.send(peer, ("value", value))
        wait_ms = random.randint(50, 150)
        self.timers[peer, value] = self.after(wait_ms, lambda: self.offer(peer, value))

    def on_message(self, source, message):
        kind, value = message
        if kind == "value":
            self.known.add(value)
            self.send(source, ("ack", value))
        else:
            self.timers[source, value].cancel()
