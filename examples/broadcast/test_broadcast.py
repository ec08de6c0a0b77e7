# test_broadcast.py
from broadcast import Node

from quorker_sim import Hosts, Simulation, Workload


class News(Workload):
    requests = 6

    def request(self, client, draw):
        yield client.ask(draw.between(1, 3), f"news-{draw.below(1000)}")

    def check(self, client):
        yield self.cluster.sleep(1000)
        promised = {call.request for call in self.cluster.history if call.ok}
        for number, host in self.cluster.hosts.items():
            missing = sorted(promised - host.known)
            assert not missing, f"n{number} never gets {missing}"


simulation = Simulation(Hosts(Node, Node, Node), News, faults=["isolate", "split"])


def test_every_host_gets_every_value():
    simulation.check(200)
