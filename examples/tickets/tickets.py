"""A replicated ticket counter with a bug: `quorker sim test examples/tickets/tickets.py` finds it.

A call whose time runs out can still be applied. The customer's next click is a new command, and
gets a second ticket. To fix that, give a repeated order the ticket that it already has.
"""

from quorker.machines import StateMachine
from quorker_sim import ExactlyOnce, Simulation, Workload


class Tickets(StateMachine):
    def __init__(self):
        self.sold = []  # the order of each ticket

    def apply(self, order):
        self.sold.append(order)  # The bug: this order may have a ticket already.
        return len(self.sold)

    def snapshot(self):
        return self.sold

    def restore(self, state):
        self.sold = state


class Buy(Workload):
    def request(self, client, draw):
        order = f"order-{draw.below(1_000_000)}"
        call = yield client.submit(order, timeout_ms=500)
        while not call.ok:  # The customer clicks again.
            call = yield client.submit(order, timeout_ms=500)


one_ticket_each = ExactlyOnce(written=lambda call: call.request, found=lambda cluster: cluster.machine.sold)
simulation = Simulation(Tickets, Buy, one_ticket_each)
