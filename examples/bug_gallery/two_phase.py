"""Two-phase commit with presumed abort.

The coordinator logs only commits. A participant that has voted repeats its vote until it learns the
decision, and a transaction that the coordinator does not know counts as aborted.
"""

from durable_host import DurableHost

from quorker_sim import Hosts, Simulation, Workload

COORDINATOR = 1
PARTICIPANTS = (2, 3)


class Coordinator(DurableHost):
    def boot(self):
        self.load([])  # the committed transactions
        self.undecided = {}

    def on_request(self, transaction, reply):
        self.undecided[transaction] = (set(), reply)
        self.after(100, lambda: self.undecided.pop(transaction, None))
        self.broadcast(PARTICIPANTS, ("prepare", transaction))

    def on_yes(self, source, transaction):
        if transaction not in self.undecided:
            self.send(source, ("decide", transaction, "commit" if transaction in self.state else "abort"))
            return
        votes, reply = self.undecided[transaction]
        votes.add(source)
        if len(votes) == len(PARTICIPANTS):
            del self.undecided[transaction]
            self.commit(transaction)
            reply("commit")

    def commit(self, transaction):
        self.state.append(transaction)
        self.save()
        self.broadcast(PARTICIPANTS, ("decide", transaction, "commit"))


class Participant(DurableHost):
    def boot(self):
        self.load({})  # "ready", "commit" or "abort", by transaction
        self.every(50, self.repeat_votes)

    def repeat_votes(self):
        for transaction, status in self.state.items():
            if status == "ready":
                self.send(COORDINATOR, ("yes", transaction))

    def on_prepare(self, source, transaction):
        self.state.setdefault(transaction, "ready")
        self.save()
        self.send(COORDINATOR, ("yes", transaction))

    def on_decide(self, source, transaction, decision):
        if self.state.get(transaction) == "ready":
            self.state[transaction] = decision
            self.save()

    def committed(self):
        return {transaction for transaction, status in self.state.items() if status == "commit"}


class LogsLate(Coordinator):
    """Bug: after a crash between the two messages, the second participant is told to abort."""

    def commit(self, transaction):
        self.broadcast(PARTICIPANTS, ("decide", transaction, "commit"))
        self.state.append(transaction)
        self.save()


class Transactions(Workload):
    count = 0

    def request(self, client, draw):
        self.count += 1
        yield client.ask(COORDINATOR, f"t{self.count}", timeout_ms=300)

    def check(self, client):
        yield self.cluster.sleep(300)
        first, second = (self.cluster.hosts[host].committed() for host in PARTICIPANTS)
        assert first == second, f"only one participant committed {sorted(first ^ second)}"


correct = Simulation(Hosts(Coordinator, Participant, Participant), Transactions)
decision_logged_late = Simulation(Hosts(LogsLate, Participant, Participant), Transactions)
