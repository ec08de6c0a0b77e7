"""The event of a started call has the outcome of that call, for every kind of code."""

import pytest

from quorker_sim import ClientCall, Host, Hosts, Simulation, Workload
from tests.sim.simulation.targets import TARGETS

pytestmark = pytest.mark.slow

OUTCOME = ("ok", "failed", "unknown", "value", "error")


def run_of(kind, script):
    """Run a script, which gets the client and a function that starts a call."""
    target, start = TARGETS[kind]

    class Script(Workload):
        requests = 0

        def request(self, client, draw): ...

        def check(self, client):
            yield from script(client, lambda: start(client))

    return Simulation(target, Script, faults=[]).run(0)


@pytest.mark.parametrize("kind", TARGETS)
def test_event_has_the_outcome_of_its_call(kind):
    events = []

    def script(_, start):
        events.extend([start(), start()])
        both = yield events[0] & events[1]
        assert all(isinstance(call, ClientCall) for call in both.values())

    run = run_of(kind, script)
    assert run.violation is None
    assert [[getattr(each, name) for name in OUTCOME] for each in events] == [
        [getattr(each, name) for name in OUTCOME] for each in run.history
    ]


def test_event_of_a_call_without_an_answer_is_not_ok():
    class Mute(Host):
        def on_message(self, source, message): ...
        def on_request(self, request, reply): ...

    class Asks(Workload):
        def request(self, client, draw):
            yield (event := client.ask(1, "hello"))
            assert event.ok, f"unknown is {event.unknown}"

    assert Simulation(Hosts(Mute), Asks, faults=[]).run(0).violation.detail.startswith("unknown is True")


@pytest.mark.parametrize("name", OUTCOME)
def test_outcome_of_an_open_call_is_refused(name):
    def script(_, start):
        yield start()
        getattr(start(), name)

    detail = run_of("hosts", script).violation.detail
    assert "'hello' of n1 is read before the call has returned: a `yield` is missing" in detail


def test_event_is_refused_as_an_argument_of_a_call():
    def script(client, start):
        yield (event := start())
        yield client.call(print, event)

    assert "another call, not its result" in run_of("programs", script).violation.detail
