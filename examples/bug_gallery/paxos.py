"""Single-decree Paxos, which chooses one value for each of five names.

Each node is a proposer and an acceptor. A proposer gets a majority to promise that they will refuse
lower ballots. It adopts the value that they have accepted with the highest ballot, if there is one,
and then asks them to accept. Ballot 32 is round 3 of node 2.
"""

from durable_host import DurableHost

from quorker_sim import Hosts, Simulation, Workload

NODES = (1, 2, 3)
MAJORITY = 2


class Proposal:
    def __init__(self, value, reply):
        self.value = value
        self.reply = reply
        self.promises = {}  # for each acceptor, the ballot and value that it has accepted, or None
        self.accepted_by = set()


class Node(DurableHost):
    def boot(self):
        self.load({"round": 0, "promised": {}, "accepted": {}})
        self.proposals = {}  # by ballot

    # The proposer

    def on_request(self, request, reply, retries=3):
        name, value = request
        self.state["round"] = max(self.state["round"], self.promised(name) // 10) + 1
        self.save()
        ballot = self.state["round"] * 10 + self.id
        self.proposals[ballot] = Proposal(value, reply)
        self.broadcast(NODES, ("prepare", name, ballot))

        def retry():
            if self.proposals.pop(ballot, None) and retries:
                self.on_request(request, reply, retries - 1)

        self.after(60 + 10 * self.id, retry)

    def on_promise(self, source, name, ballot, accepted):
        proposal = self.proposals.get(ballot)
        if proposal is None or len(proposal.promises) == MAJORITY:
            return
        proposal.promises[source] = accepted
        if len(proposal.promises) == MAJORITY:
            if earlier := [each for each in proposal.promises.values() if each]:
                _, proposal.value = self.adopt(earlier)
            self.broadcast(NODES, ("accept", name, ballot, proposal.value))

    def adopt(self, earlier):
        return max(earlier)

    def on_accepted(self, source, ballot):
        if proposal := self.proposals.get(ballot):
            proposal.accepted_by.add(source)
            if len(proposal.accepted_by) == MAJORITY:
                del self.proposals[ballot]
                proposal.reply(proposal.value)

    # The acceptor

    def promised(self, name):
        return self.state["promised"].get(name, 0)

    def on_prepare(self, source, name, ballot):
        if ballot > self.promised(name):
            self.state["promised"][name] = ballot
            self.save()
            self.send(source, ("promise", name, ballot, self.state["accepted"].get(name)))

    def on_accept(self, source, name, ballot, value):
        if self.may_accept(name, ballot):
            self.state["promised"][name] = ballot
            self.state["accepted"][name] = [ballot, value]
            self.save()
            self.send(source, ("accepted", ballot))

    def may_accept(self, name, ballot):
        return ballot >= self.promised(name)


class IgnoresPromise(Node):
    """Bug: an acceptor accepts a lower ballot than it has promised."""

    def may_accept(self, name, ballot):
        return True


class ForgetsPromise(Node):
    """Bug: after a restart, an acceptor remembers only what it has accepted."""

    def boot(self):
        super().boot()
        self.state["promised"] = {name: ballot for name, (ballot, _) in self.state["accepted"].items()}


class AdoptsFirstValue(Node):
    """Bug: a proposer adopts the first value that it hears of, which may never have been chosen."""

    def adopt(self, earlier):
        return earlier[0]


class Proposals(Workload):
    def setup(self, client):
        self.count = 0
        self.chosen = {}

    def request(self, client, draw):
        name = "abcde"[self.count // 4 % 5]  # Four requests in a row compete for a name.
        self.count += 1
        call = yield client.ask(draw.between(1, 3), (name, self.count), timeout_ms=400)
        if call.ok:
            first = self.chosen.setdefault(name, call.value)
            assert first == call.value, f"both {first} and {call.value} were chosen for {name}"


def simulate(node):
    return Simulation(Hosts(node, node, node), Proposals)


correct = simulate(Node)
promise_ignored = simulate(IgnoresPromise)
promise_not_stored = simulate(ForgetsPromise)
first_value_adopted = simulate(AdoptsFirstValue)
