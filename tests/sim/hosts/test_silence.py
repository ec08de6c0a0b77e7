"""A protocol fails if none of its hosts answers again, but not if one is rightly silent."""

import pytest

from quorker_sim import Host, Hosts, Simulation, Violation, Workload


class Server(Host):
    def on_message(self, source, message):
        pass

    def on_request(self, request, reply):
        if self.serves(request):
            reply("done")

    def has_restarted(self):
        return "again" in self.files.listdir("")

    def boot(self):
        self.files.close(self.files.create("again" if "once" in self.files.listdir("") else "once"))
        self.files.fsync_dir("")


class Wedged(Server):
    def serves(self, request):
        return not self.has_restarted()


class Slow(Server):
    def boot(self):
        super().boot()
        self.began_ms = self.now_ms

    def serves(self, request):
        return not self.has_restarted() or self.now_ms - self.began_ms > 60_000


class Lock(Server):
    def serves(self, request):
        return request != "after"


class Strict(Lock):
    seen = ()

    def serves(self, request):
        assert request not in self.seen
        self.seen += (request,)
        return request == "first"


class AroundCrash(Workload):
    def setup(self, client):
        assert (yield client.ask(1, "before")).ok
        yield self.cluster.inject("crash", 1, ms=10)

    def request(self, client, draw):
        yield self.cluster.sleep(1)

    def check(self, client):
        yield client.ask(1, "after", timeout_ms=100)


class Twice(AroundCrash):
    def setup(self, client):
        assert (yield client.ask(1, "first")).ok


def run(*classes, workload=AroundCrash, **options):
    return Simulation(Hosts(*classes), workload, faults=[], **options).run(0)


def test_host_that_never_answers_again_fails():
    with pytest.raises(Violation, match=r"n1 never answers again: 'before' of n1 .*\[TimeoutError\]"):
        run(Wedged).check()
    assert run(Wedged, expected_errors=[TimeoutError]).violation is None


@pytest.mark.parametrize("classes", [(Wedged, Wedged), (Slow,), (Lock,)], ids=["backup", "slow", "lock"])
def test_silence_of_one_host_one_minute_or_one_request_passes(classes):
    assert run(*classes).violation is None


class Queue(Server):
    items = 0

    def serves(self, request):
        self.items = self.items + 1 if request == "put" else self.items - 1
        return self.items >= 0


class Draining(AroundCrash):
    def setup(self, client):
        for _ in range(20):
            yield client.ask(1, "put")

    def check(self, client):
        while (yield client.ask(1, "take", timeout_ms=100)).ok:
            pass


def test_check_may_drain_a_blocking_queue():
    assert run(Queue, workload=Draining).violation is None


def test_repeated_request_may_break_an_assertion():
    assert run(Strict, workload=Twice).violation is None
