"""A small Raft that replicates one value on three members. It shares no code with quorker's Raft.

A log entry is a term and a value, and reads go through the log too. The second field of each
message is the sender's term. With three members, one vote or one copy besides a member's own is a
majority. Section numbers are those of the Raft paper.
"""

from random import Random

from durable_host import DurableHost
from register import ReadsAndWrites, Register

from quorker_sim import Hosts, Linearizable, Simulation

MEMBERS = (1, 2, 3)
NOBODY = 0
READ = -1  # the value of an entry that changes nothing
HEARTBEAT_MS = 20
ELECTION_MS = (50, 100)
# All members share these records. Only assertions read them.
leader_of_term = {}
committed_at = {}


class Member(DurableHost):
    def boot(self):
        self.load({"term": 0, "vote": NOBODY, "log": [[0, 0]]})
        self.log = self.state["log"]
        self.peers = [each for each in MEMBERS if each != self.id]
        self.role = "follower"
        self.leader = NOBODY
        self.commit_index = self.value = 0
        self.replies = {}  # for the requests of this member's clients, by a random number
        self.askers = {}  # for the leader's entries, by index: the member that waits, and its number
        self.random = Random(self.now_ms * 7 + self.id)
        self.postpone_election()
        self.tick()

    @property
    def term(self):
        return self.state["term"]

    def term_at(self, index):
        return self.log[index][0]

    def tick(self):
        if self.role == "leader":
            self.postpone_election()
            self.replicate(*self.peers)
        elif self.now_ms >= self.election_ms:
            self.campaign()
        self.after(min(HEARTBEAT_MS, self.election_ms - self.now_ms), self.tick)

    def on_message(self, source, message):
        name, term, *arguments = message
        if term > self.term:
            self.role = "follower"
            self.leader = NOBODY
            self.askers = {}
            self.state.update(term=term, vote=NOBODY)
            self.save()
        if term == self.term:
            super().on_message(source, (name, *arguments))

    # Elections (section 5.2)

    def postpone_election(self):
        self.election_ms = self.now_ms + self.random.randint(*ELECTION_MS)

    def campaign(self):
        self.role = "candidate"
        self.state.update(term=self.term + 1, vote=self.id)
        self.save()
        self.postpone_election()
        self.broadcast(self.peers, ("campaign", self.term, self.log_end()))

    def log_end(self):
        return [self.term_at(-1), len(self.log)]

    def on_campaign(self, source, log_end):
        if self.state["vote"] in (NOBODY, source) and self.is_up_to_date(log_end):
            self.state["vote"] = source
            self.save()
            self.postpone_election()
            self.send(source, ("vote", self.term))

    def is_up_to_date(self, log_end):
        return log_end >= self.log_end()

    def on_vote(self, source):
        if self.role == "candidate":
            first = leader_of_term.setdefault(self.term, self.id)
            assert first == self.id, f"two leaders in term {self.term}"
            self.role = "leader"
            self.leader = self.id
            self.next_index = dict.fromkeys(self.peers, len(self.log))
            self.replicate(*self.peers)

    # Replication (section 5.3)

    def replicate(self, *peers):
        for peer in peers:
            index = self.next_index[peer]
            previous_term = self.term_at(index - 1)
            entries = self.log[index:]
            self.send(peer, ("append", self.term, index, previous_term, entries, self.commit_index))

    def on_append(self, source, index, previous_term, entries, commit_index):
        self.role = "follower"
        self.leader = source
        self.postpone_election()
        if index > len(self.log) or self.term_at(index - 1) != previous_term:
            self.send(source, ("lacks", self.term, min(index - 1, len(self.log))))
            return
        last = index + len(entries) - 1
        if self.log[index : last + 1] != entries:
            committed = self.log[: self.commit_index + 1]
            self.log[index:] = entries
            assert self.log[: len(committed)] == committed, "a commit is undone"
            self.save()
        self.commit(min(commit_index, last))
        self.send(source, ("has", self.term, last))

    def on_lacks(self, source, index):
        if self.role == "leader" and index < self.next_index[source]:
            self.next_index[source] = index
            self.replicate(source)

    def on_has(self, source, index):
        if self.role == "leader":
            self.next_index[source] = index + 1
            if self.may_commit(index):
                self.commit(index)

    def may_commit(self, index):
        return self.term_at(index) == self.term

    def commit(self, last):
        while self.commit_index < last:
            self.commit_index += 1
            self.apply(self.commit_index)

    def apply(self, index):
        entry = self.log[index]
        assert committed_at.setdefault(index, entry) == entry, f"two entries committed at {index}"
        _, value = entry
        if value != READ:
            self.value = value
        if asker := self.askers.pop(index, None):
            self.answer(*asker, self.value if value == READ else "ok")

    # Clients (section 8)

    def on_request(self, request, reply):
        number = self.random.getrandbits(24)
        self.replies[number] = reply
        if self.role == "leader":
            self.propose(self.id, number, request)
        elif self.leader != NOBODY:
            self.send(self.leader, ("forward", self.term, number, request))

    def on_forward(self, source, number, request):
        if self.role == "leader":
            self.propose(source, number, request)

    def propose(self, member, number, request):
        self.askers[len(self.log)] = (member, number)
        self.log.append([self.term, request[1] if request[0] == "put" else READ])
        self.save()
        self.replicate(*self.peers)

    def answer(self, member, number, value):
        if member == self.id:
            self.on_answer(member, number, value)
        else:
            self.send(member, ("answer", self.term, number, value))

    def on_answer(self, source, number, value):
        if reply := self.replies.pop(number, None):
            reply(value)


class VotesForAnyLog(Member):
    """Bug: a candidate that lacks committed entries can win (section 5.4.1)."""

    def is_up_to_date(self, log_end):
        return True


class ReadsLocally(Member):
    """Bug: a leader that does not know yet that it is deposed answers with an old value."""

    def propose(self, member, number, request):
        if request[0] == "get" and self.term_at(self.commit_index) == self.term:
            self.answer(member, number, self.value)
        else:
            super().propose(member, number, request)


class ForgetsVote(Member):
    """Bug: after a restart, a member can vote again in the same term."""

    def boot(self):
        super().boot()
        self.state["vote"] = NOBODY


class CommitsOldTerms(Member):
    """Bug: a leader commits an entry of an older term once a majority has it. A member whose log
    ends in a later term can still be elected, and overwrite it (section 5.4.2 and figure 8)."""

    def may_commit(self, index):
        return True


class Clients(ReadsAndWrites):
    def __init__(self):  # `setup` would be too late, because members may elect a leader before it.
        leader_of_term.clear()
        committed_at.clear()


def simulate(member):
    return Simulation(Hosts(member, member, member), Clients, Linearizable(Register))


correct = simulate(Member)
vote_ignores_log = simulate(VotesForAnyLog)
stale_read = simulate(ReadsLocally)
vote_not_stored = simulate(ForgetsVote)
figure_8 = simulate(CommitsOldTerms)
