"""A `Simulation` runs sans-IO hosts, with the same parts as any other."""

import re

import pytest

from quorker_core.errors import InvalidInput
from quorker_sim import (
    CustomFault,
    ExactlyOnce,
    Host,
    Hosts,
    NotTested,
    Simulation,
    Violation,
    Workload,
)
from quorker_sim.cases.subjects import CustomStep
from quorker_sim.world.units import MS
from tests.support.changed_cases import changed
from tests.support.plain_words import assert_plain


class Front(Host):
    """Replies once the store has confirmed."""

    def boot(self):
        self.waiting = {}

    def on_request(self, request, reply):
        self.waiting[request] = reply
        self.send(2, request)

    def on_message(self, source, message):
        if reply := self.waiting.pop(message, None):
            reply("stored")


class Store(Host):
    syncs = True

    def on_message(self, source, message):
        if message not in self.files.listdir(""):
            self.files.close(self.files.create(message))
        if self.syncs:
            self.files.fsync_dir("")
        self.send(source, message)


class CarelessStore(Store):
    syncs = False


class Names(Workload):
    def request(self, client, draw):
        yield client.ask(1, f"name-{draw.below(10**9)}")


class CrashStore(CustomFault):
    def strike(self, draw):
        yield self.cluster.inject("crash", 2, ms=50)


kept = ExactlyOnce(
    written=lambda call: call.request, found=lambda cluster: cluster.hosts[2].files.listdir("")
)
careless = Simulation(Hosts(Front, CarelessStore), Names, CrashStore, kept, faults=[])


@pytest.mark.slow
def test_lost_write_is_found_shrunk_and_explained_with_its_messages(tmp_path):
    with pytest.raises(Violation, match="was acknowledged, but is lost") as caught:
        careless.check(20)
    told = caught.value.__notes__[0]
    assert "-> n2 'name-" in told
    assert re.search(r"-> n1 request (\d+): 'name-.*-> c1 answer to request \1: ", told, re.DOTALL)
    assert_plain(told)
    failure = careless.search(20).failure
    failure.save_scenario(tmp_path / "lost.toml")
    assert careless.run(tmp_path / "lost.toml").report.digest == failure.report.digest


@pytest.mark.slow
@pytest.mark.parametrize(("connections", "faults"), [(True, None), (False, None), (True, ["crash", "link"])])
def test_correct_protocol_passes(connections, faults):
    search = Simulation(Hosts(Front, Store, connections=connections), Names, kept, faults=faults).check(20)
    assert (search.calls["ok"] > 0, search.calls["unknown"] > 0, search.faults > 0) == (True, True, True)


@pytest.mark.parametrize(
    ("call", "words"),
    [
        (lambda client: client.ask(3, "x"), "there is no host 3"),
        (lambda client: client.ask(2, "x"), "Store is asked 'x', so it needs a method on_request"),
        (lambda client: client.submit("x"), "only with `client.ask"),
    ],
)
def test_wrong_call_is_reported(call, words):
    class Wrong(Workload):
        def request(self, client, draw):
            yield call(client)

    simulation = Simulation(Hosts(Front, Store), Wrong, faults=[])
    assert words in str(
        simulation.run(changed(simulation.case(0), custom=(CustomStep(MS, "Wrong"),))).violation
    )


def test_bad_input_is_refused():
    with pytest.raises(InvalidInput, match="subclasses of Host"):
        Hosts([Front, Store])
    with pytest.raises(InvalidInput, match="transfer strikes only members"):
        Simulation(Hosts(Front), Names, faults=["transfer"]).run()


def test_fsync_error_that_has_not_struck_ends_with_the_other_faults():
    class Syncs(Host):
        def on_request(self, request, reply):
            self.files.pwrite(file := self.files.create("log"), b"x", 0)
            self.files.fdatasync(file)
            reply(request)

        def on_message(self, source, message): ...

    class WritesInCheck(Workload):
        requests = 2

        def request(self, client, draw):
            yield self.cluster.inject("fsync-error", 1)

        def check(self, client):
            assert (yield client.ask(1, "write")).ok

    with pytest.raises(NotTested, match="fsync-error"):  # It has had no effect.
        Simulation(Hosts(Syncs), WritesInCheck, faults=[]).check()
