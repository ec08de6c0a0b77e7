"""Tests a class of races.py with the default search. Each two requests share a fresh object."""

import socket

from quorker_sim import Programs, Simulation, Workload


def ask(number):
    with socket.create_connection(("web", 80)) as server:
        server.sendall(bytes([number]))
        return server.recv(1)


class Pairs(Workload):
    count = 0

    def request(self, client, draw):
        self.count += 1
        yield client.call(ask, self.count - 1)

    def check(self, client):
        assert (yield client.call(ask, 255)).value != b"\0"


def fails(race, seed, **options):
    simulation = Simulation(Programs({"web": f"server.py {race.__name__}"}, **options), Pairs)
    return simulation.search(range(seed, seed + 100)).failure is not None
