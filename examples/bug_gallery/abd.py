"""The quorum register of Attiya, Bar-Noy and Dolev (ABD).

Each replica has a cell: a timestamp and a value. An operation first asks a majority for the newest
cell. Then a write stores a newer cell at a majority, and a read stores the cell that it has found.
"""

from durable_host import DurableHost
from register import ReadsAndWrites, Register

from quorker_sim import Hosts, Linearizable, Simulation

REPLICAS = (1, 2, 3)
MAJORITY = 2


class Operation:
    def __init__(self, number, request, reply):
        self.number = number
        self.request = request
        self.reply = reply
        self.cells = {}  # the answers of the first phase, by replica
        self.stored_by = set()
        self.result = "ok"


class Replica(DurableHost):
    def boot(self):
        self.load({"starts": 0, "cell": [[0], 0]})
        self.state["starts"] += 1
        self.save()
        self.operations = {}

    def on_request(self, request, reply):
        number = self.state["starts"] * 100 + len(self.operations)  # A run has under 100 requests.
        self.operations[number] = Operation(number, request, reply)
        self.broadcast(REPLICAS, ("query", number))

    def on_query(self, source, number):
        self.send(source, ("cell", number, self.state["cell"]))

    def on_cell(self, source, number, cell):
        operation = self.operations.get(number)
        if operation is None or len(operation.cells) == MAJORITY:
            return
        operation.cells[source] = cell
        if len(operation.cells) == MAJORITY:
            timestamp, value = max(operation.cells.values())
            if operation.request[0] == "put":
                self.write(operation, timestamp)
            else:
                self.read(operation, timestamp, value)

    def write(self, operation, newest):
        timestamp = [newest[0] + 1, self.id, operation.number]
        self.broadcast(REPLICAS, ("store", operation.number, [timestamp, operation.request[1]]))

    def read(self, operation, timestamp, value):
        operation.result = value
        self.broadcast(REPLICAS, ("store", operation.number, [timestamp, value]))

    def on_store(self, source, number, cell):
        if cell > self.state["cell"]:
            self.state["cell"] = cell
            self.save()
        self.send(source, ("stored", number))

    def on_stored(self, source, number):
        operation = self.operations.get(number)
        if operation is None or len(operation.stored_by) == MAJORITY:
            return
        operation.stored_by.add(source)
        if len(operation.stored_by) == MAJORITY:
            operation.reply(operation.result)


class SkipsWriteBack(Replica):
    """Bug: one read sees a write that only one replica has, and a later read misses it."""

    def read(self, operation, timestamp, value):
        operation.reply(value)


def simulate(replica):
    return Simulation(Hosts(replica, replica, replica), ReadsAndWrites, Linearizable(Register))


correct = simulate(Replica)
no_write_back = simulate(SkipsWriteBack)
