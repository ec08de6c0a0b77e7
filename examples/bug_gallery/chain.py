"""Chain replication of one value.

The head numbers each write, and passes it through the middle to the tail, which acknowledges it and
answers all reads. If an acknowledgement is late, the head removes the middle from the chain.
"""

from durable_host import DurableHost
from register import ReadsAndWrites, Register

from quorker_sim import Hosts, Linearizable, Simulation

CLIENT = 0
HEAD = 1
TAIL = 3
TIMEOUT_MS = 50


class Node(DurableHost):
    def boot(self):
        self.load({"number": 0, "value": 0, "next": self.id + 1})
        self.waiting = {}  # the reply to each write, by its number

    def on_request(self, request, reply):
        if request[0] == "get":
            reply(self.state["value"])
            return
        number = self.state["number"] + 1
        self.waiting[number] = reply
        self.on_update(CLIENT, number, request[1])
        self.after(TIMEOUT_MS, lambda: self.repair(number))

    def repair(self, number):
        if number in self.waiting:
            self.state["next"] = TAIL
            self.save()
            self.send(TAIL, ("update", self.state["number"], self.state["value"]))
            self.after(TIMEOUT_MS, lambda: self.repair(number))

    def on_update(self, source, number, value):
        self.store_if_new(source, number, value)
        if self.id == TAIL:
            self.send(HEAD, ("ack", number))
        else:
            self.send(self.state["next"], ("update", number, value))

    def store_if_new(self, source, number, value):
        if number > self.state["number"]:
            self.state.update(number=number, value=value)
            self.save()

    def on_ack(self, source, number):
        for acknowledged in [each for each in self.waiting if each <= number]:
            reply = self.waiting.pop(acknowledged)
            reply("ok")


class HearsRemovedNode(Node):
    """Bug: updates are ordered for each sender, so the removed node overwrites a newer value."""

    def store_if_new(self, source, number, value):
        if number > self.state.get(f"from {source}", 0):
            self.state[f"from {source}"] = number
            self.state.update(number=number, value=value)
            self.save()


class HeadAndTail(ReadsAndWrites):
    writers = (HEAD,)
    readers = (TAIL,)


def simulate(node):
    return Simulation(Hosts(node, node, node), HeadAndTail, Linearizable(Register))


correct = simulate(Node)
removed_node_heard = simulate(HearsRemovedNode)
