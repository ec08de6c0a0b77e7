"""A primary, and a backup that takes over after 100 ms of silence.

The primary passes each request to the backup before it answers, even a read. A backup that has
taken over ignores these copies, so a deposed primary cannot answer.
"""

from durable_host import DurableHost
from register import ReadsAndWrites, Register

from quorker_sim import Hosts, Linearizable, Simulation

PRIMARY = 1
BACKUP = 2


class Primary(DurableHost):
    may_stay_silent = True  # once it is deposed

    def boot(self):
        self.load({"number": 0})
        self.waiting = {}  # each request with its reply, by number
        self.latest = ()  # the highest number that the backup has confirmed, and the value then
        self.is_deposed = False
        self.every(25, self.send_heartbeat)

    def send_heartbeat(self):
        if not self.is_deposed:
            self.send(BACKUP, ("beat",))

    def on_request(self, request, reply):
        if not self.is_deposed:
            self.serve(request, reply)

    def serve(self, request, reply):
        self.state["number"] += 1
        self.save()
        self.waiting[self.state["number"]] = (request, reply)
        self.send(BACKUP, ("copy", self.state["number"], request))

    def on_copied(self, source, number, value):
        if number in self.waiting:
            request, reply = self.waiting.pop(number)
            self.latest = max(self.latest, (number, value))
            reply(value if request[0] == "get" else "ok")

    def on_deposed(self, source):
        self.is_deposed = True


class Backup(DurableHost):
    def boot(self):
        self.load({"number": 0, "value": 0, "leads": False})
        self.heard_ms = self.now_ms

    def on_beat(self, source):
        self.heard_ms = self.now_ms
        if self.state["leads"]:
            self.send(PRIMARY, ("deposed",))

    def on_copy(self, source, number, request):
        if not self.state["leads"] and number > self.state["number"]:
            self.state["number"] = number
            self.perform(request)
            self.send(PRIMARY, ("copied", number, self.state["value"]))

    def on_request(self, request, reply):
        if self.now_ms - self.heard_ms > 100:
            self.state["leads"] = True
        if self.state["leads"]:
            reply(self.perform(request))

    def perform(self, request):
        if request[0] == "put":
            self.state["value"] = request[1]
        self.save()
        return "ok" if request[0] == "put" else self.state["value"]


class ReadsLocally(Primary):
    """Bug: a primary that does not know yet that it is deposed answers with an old value."""

    def serve(self, request, reply):
        if request[0] == "get" and self.latest and not self.waiting:
            reply(self.latest[1])
        else:
            super().serve(request, reply)


class EitherHost(ReadsAndWrites):
    writers = readers = (PRIMARY, BACKUP)


correct = Simulation(Hosts(Primary, Backup), EitherHost, Linearizable(Register))
deposed_primary_reads = Simulation(Hosts(ReadsLocally, Backup), EitherHost, Linearizable(Register))
