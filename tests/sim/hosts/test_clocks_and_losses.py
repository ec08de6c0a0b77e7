"""Seeds of `Hosts` set a clock back while messages are lost, which defeats an expiry."""

import re

import pytest

from quorker_sim import Host, Hosts, Simulation, Workload
from quorker_sim.harness.durations import FIRST_LONG, LONG_EVERY
from quorker_sim.simulation.search import CHEAP_SEEDS

pytestmark = pytest.mark.slow

TTL_MS = 5_000
MARGIN_MS = 3_000  # for slow clocks and late messages
STORE, CACHE = 1, 2


class Store(Host):
    def boot(self):
        self.version = 0

    def on_request(self, request, reply):
        self.version += 1
        self.send(CACHE, ("invalidate", 0))
        reply(self.version)

    def on_message(self, source, message):
        self.send(CACHE, ("fill", (message, self.version)))


class Cache(Host):
    """Relies on the expiry of its entry if an invalidation is lost."""

    def boot(self):
        self.entry = None
        self.asked = {}

    def clock_ms(self):
        return self.now_ms

    def on_request(self, request, reply):
        if self.entry and self.clock_ms() < self.entry[1]:
            reply(self.entry[0])
        else:
            self.asked[request] = (reply, self.clock_ms() + TTL_MS)
            self.send(STORE, request)

    def on_message(self, source, message):
        verb, filled = message
        if verb == "invalidate":
            self.entry = None
        elif filled[0] in self.asked:
            reply, until_ms = self.asked.pop(filled[0])
            self.entry = (filled[1], until_ms)
            reply(filled[1])


class WallCache(Cache):
    def clock_ms(self):
        return self.wall_ms


class Users(Workload):
    def setup(self, client):
        self.written = []

    def request(self, client, draw):
        if draw.below(2):
            yield from self.read(client, draw.below(10**9))
        elif (call := (yield client.ask(STORE, "write"))).ok:
            self.written.append(call)

    def read(self, client, number):
        yield client.ask(CACHE, number)

    def fresh_read(self, client, number):
        if (call := (yield client.ask(CACHE, number))).ok:
            before_ns = call.called_ns - (TTL_MS + MARGIN_MS) * 10**6
            assert all(each.value <= call.value for each in self.written if each.returned_ns < before_ns), (
                "stale"
            )


class ChecksAtTheEnd(Users):
    def check(self, client):
        yield self.cluster.sleep(TTL_MS + MARGIN_MS + 1)
        yield from self.fresh_read(client, -1)


class ChecksEachRead(Users):
    read = Users.fresh_read


def simulation(cache, workload, faults=None):
    return Simulation(Hosts(Store, cache, spared=[STORE]), workload, faults=faults)


def set_back_clocks(case):
    """Return the hosts whose clocks return to their time at the start of a partition."""
    jumps = {(each.at_ns, each.node, each.amount) for each in case.plan if each.kind == "wall-jump"}
    starts = {each.at_ns for each in case.plan if each.kind == "isolate"}
    return {node for at_ns, node, ms in jumps if at_ns in starts and ms < 0 and (0, node, -ms) in jumps}


@pytest.mark.parametrize("workload", [ChecksAtTheEnd, ChecksEachRead])
def test_search_finds_the_entry_that_a_clock_keeps_alive(workload):
    failure = simulation(WallCache, workload).search(CHEAP_SEEDS).failure
    assert "stale" in str(failure.violation)
    assert simulation(Cache, workload).run(failure.case).violation is None
    story = failure.shrink(100).outline()
    assert re.search("the wall clock of n2 .*jumps back", story), story


def test_cache_with_the_monotonic_clock_passes_all_long_runs():
    simulation(Cache, ChecksEachRead).check(range(FIRST_LONG, CHEAP_SEEDS, LONG_EVERY))


@pytest.mark.parametrize(
    ("faults", "hosts"), [(None, {CACHE}), (["isolate", "wall-jump"], {CACHE}), (["isolate"], set())]
)
def test_clocks_are_set_back_only_if_the_user_allows_it(faults, hosts):
    assert set_back_clocks(simulation(Cache, Users, faults).case(FIRST_LONG)) == hosts
