"""`Hosts` has what a real protocol needs: random numbers, timers that can be cancelled, hosts that
faults spare, and a story that names the lost write."""

import asyncio
import os
import random
import secrets
import threading
import time
import uuid
from collections import Counter
from contextlib import suppress
from random import choice

import pytest
from hypothesis import given, settings

from quorker import App
from quorker.machines import StateMachine
from quorker_core.errors import InvalidInput, Unknown
from quorker_sim import Host, Hosts, Linearizable, Oracle, Simulation, SimulationWarning, Workload
from quorker_sim.cases.devices import ClockKnobs
from quorker_sim.cases.faults import Fault, FaultKind
from quorker_sim.cases.subjects import CustomStep
from quorker_sim.stories.events import EventKind
from quorker_sim.world.crash_states import ForgetfulFileSystem
from quorker_sim.world.host_randomness import replacing
from quorker_sim.world.units import MS
from tests.support.changed_cases import changed
from tests.support.function_hosts import with_functions


class Silent(Host):
    def on_message(self, source, message): ...


def run_script(script, *hosts, parts=(), seed=0, **options):
    class Script(Workload):
        def request(self, client, draw):
            yield from script(self.cluster, client)

    simulation = Simulation(Hosts(*hosts, **options), Script, *parts, faults=[])
    return simulation.run(changed(simulation.case(seed), custom=(CustomStep(MS, "Script"),)))


# ---------------------------------------------------------------------- random numbers

SOURCES = {
    "random": lambda: random.random(),  # A stored function is not replaced.
    "imported by name": lambda: choice(range(10**18)),
    "new generator": lambda: random.Random().random(),
    "uuid4": lambda: str(uuid.uuid4()),
    "secrets": secrets.token_hex,
}


@pytest.mark.parametrize("name", SOURCES)
def test_randomness_follows_the_seed_in_a_host_and_nowhere_else(name):
    class Drawing(Silent):
        def __init__(self, machine):
            super().__init__(machine)
            self.drawn = [SOURCES[name]()]

        def boot(self):
            self.after(0, lambda: self.drawn.append(SOURCES[name]()))

        def on_request(self, request, reply):
            reply([*self.drawn, SOURCES[name]()])

    def script(cluster, client):
        yield client.ask(1, "draw") & client.ask(2, "draw")
        outside.append(SOURCES[name]())
        yield cluster.inject("crash", 1, ms=5) & cluster.sleep(20)
        yield client.ask(1, "draw")

    def drawn(seed):
        return [
            each for call in run_script(script, Drawing, Drawing, seed=seed).history for each in call.value
        ]

    outside = []
    first, again, other = drawn(0), drawn(0), drawn(1)
    assert first == again
    assert len({*first, *other}) == 18, "hosts, restarts and seeds differ"
    assert len({*outside}) == 3


def test_workloads_and_oracles_continue_the_stream_of_the_test():
    class Drawing(Silent):
        def boot(self):
            self.after(7, self.boot)
            self.send(0, random.random())

        def on_request(self, request, reply):
            if request == "answer":
                reply(random.random())

    class Watching(Oracle):
        def on_returned(self, call):
            drawn.append(random.random())

    def script(cluster, client):
        cluster.on_message = lambda _source, _message: drawn.append(random.random())
        for request in ("answer", "be silent"):
            yield client.ask(1, request, timeout_ms=50)
            drawn.append(random.random())
            yield cluster.inject("crash", 1, ms=5) & cluster.sleep(20)

    drawn, expected = [], random.Random()
    expected.setstate(random.getstate())
    run_script(script, Drawing, parts=[Watching]).check()
    assert len(drawn) > 4
    assert drawn == [expected.random() for _ in drawn]


def test_run_leaves_the_generator_of_the_test_as_it_was():
    class Failing(Silent):
        def on_request(self, request, reply):
            random.seed(1)
            raise KeyError(random.random())

    def script(cluster, client):
        yield client.ask(1, "fail")

    before = random.getstate(), os.urandom, random.Random.seed
    assert "KeyError" in str(run_script(script, Failing).violation)
    assert (random.getstate(), os.urandom, random.Random.seed) == before


# ---------------------------------------------------------------------- timers


@pytest.mark.parametrize("is_frozen", [False, True])
def test_cancelled_timer_does_not_fire(is_frozen):
    class Timing(Silent):
        def on_request(self, request, reply):
            if request == "set":
                self.timer = self.after(200, lambda: fired.append("cancelled"))
                self.after(200, lambda: fired.append("kept"))
            else:
                self.timer.cancel()
                self.timer.cancel()
            reply(None)

    def script(cluster, client):
        yield client.ask(1, "set")
        if is_frozen:  # The timers are due before the host reads the request.
            cluster.inject("pause", 1, ms=400)
        yield client.ask(1, "cancel") & cluster.sleep(500)

    fired = []
    run_script(script, Timing).check()
    assert fired == ["kept"]


# ---------------------------------------------------------------------- spared hosts


class Chatty(Silent):
    def on_request(self, request, reply):
        if request not in self.files.listdir(""):
            self.files.close(self.files.create(request))
        self.files.fsync_dir("")
        for peer in (1, 2, 3):
            self.send(peer, request)
        reply(None)


class Asks(Workload):
    def request(self, client, draw):
        yield client.ask(draw.between(1, 3), f"name-{draw.below(10**9)}")


def troubles_of(run):
    """Count the crashes and pauses of each host, and the faults that name it first."""
    lanes = Counter()
    for event in run.story.events:
        if event.kind is EventKind.PHASE and "faults end" in event.text:
            break
        if event.kind in (EventKind.CRASH, EventKind.PAUSE, EventKind.DISK_FAILED):
            lanes[event.lane] += 1
        elif event.kind is EventKind.FAULT and event.details["fault"] in (
            "isolate",
            "mute",
            "hold",
            "wall-jump",
        ):
            lanes[event.details.get("host") or f"n{event.details['node']}"] += 1
    return lanes


@pytest.mark.slow
@pytest.mark.parametrize("faults", [None, ["crash", "power-cut", "link", "hold", "fsync-error"]])
@pytest.mark.parametrize("spared", [[], [1], [2, 3], [1, 2, 3]])
def test_seeds_strike_all_hosts_but_the_spared_ones(spared, faults):
    simulation = Simulation(Hosts(Chatty, Chatty, Chatty, spared=spared), Asks, faults=faults)
    runs = [simulation.run(seed).check() for seed in range(40)]
    assert {*sum(map(troubles_of, runs), Counter())} == {f"n{each}" for each in {1, 2, 3} - {*spared}}
    assert all(
        run.case.clocks[each - 1] == ClockKnobs() for run in runs if run.case.clocks for each in spared
    )


sparing_one = Simulation(Hosts(Chatty, Chatty, Chatty, spared=[1]), Asks)


@pytest.mark.slow
@settings(max_examples=40)
@given(sparing_one.cases())
def test_cases_of_hypothesis_spare_a_host(case):
    assert "n1" not in troubles_of(sparing_one.run(case).check())


def test_planned_fault_of_a_spared_host_moves_with_a_warning_and_an_injected_one_strikes():
    def script(cluster, client):
        yield cluster.inject("crash", 1, ms=5)

    case = changed(sparing_one.case(0), plan=(Fault(MS, FaultKind.PAUSE, MS, node=1),), traps=(), custom=())
    with pytest.warns(SimulationWarning, match="for a spared host"):
        assert [*troubles_of(sparing_one.run(case))] in (["n2"], ["n3"])
    assert [*troubles_of(run_script(script, Silent, spared=[1]))] == ["n1"]


async def echo():
    async def handle(reader, writer):
        writer.write(b"!")
        writer.close()

    async with await asyncio.start_server(handle, "0.0.0.0", 7000) as server:
        await server.serve_forever()


async def visit(host):
    reader, writer = await asyncio.open_connection(host, 7000)
    try:
        await reader.read()
    finally:
        writer.close()


class Visits(Workload):
    requests = 4

    def request(self, client, draw):
        yield client.call(visit, draw.choice(["store", "web"]))


@pytest.mark.slow
@pytest.mark.parametrize(("app", "seeds"), [(None, 30), (App("sparing"), 12)])
def test_seeds_of_programs_spare_a_host(app, seeds):
    simulation = Simulation(with_functions({"store": echo, "web": echo}, app=app, spared=["store"]), Visits)
    struck = sum((troubles_of(simulation.run(seed)) for seed in range(seeds)), Counter())
    assert (struck["store"], struck["web"] > 0) == (0, True)


@pytest.mark.parametrize("spared", [[0], [2], ["1"], [True], 1, "web"])
def test_unknown_spared_host_is_refused(spared):
    with pytest.raises(InvalidInput, match=r"spared is .* the hosts \[1\]"):
        Hosts(Silent, spared=spared)
    with pytest.raises(InvalidInput, match=r"spared is .* the hosts \['web'\]"):
        with_functions({"web": time.time}, spared=spared)


# ---------------------------------------------------------------------- models and stories


class Logs(StateMachine):
    def __init__(self):
        self.logs = {"a": [], "b": []}

    def apply(self, command):
        verb, name, *values = command
        self.logs[name] += values
        return self.logs[name][:] if verb == "poll" else None

    def snapshot(self):
        return self.logs

    def restore(self, state):
        self.logs = state


@pytest.mark.parametrize("name", ["apply", "snapshot", "restore"])
@pytest.mark.parametrize("base", [StateMachine, object])
def test_model_that_lacks_a_method_is_refused_before_a_run(base, name):
    methods = {each: vars(Logs)[each] for each in {"apply", "snapshot", "restore"} - {name}}
    with pytest.raises(InvalidInput, match=f"'Model' of Linearizable lacks {name}:"):
        Linearizable(type("Model", (base,), methods))


@pytest.mark.parametrize(
    ("polled", "lost"), [([2, 4], [1]), ([1, 4], [2]), ([1], [2, 4]), ([], [1, 2, 4]), ([1, 2, 2, 4], [])]
)
def test_broken_linearization_names_the_lost_writes(polled, lost):
    class Forgetful(Silent):
        def on_request(self, request, reply):
            reply({"a": [3, 5], "b": polled}[request[1]] if request[0] == "poll" else None)

    def script(cluster, client):
        for value, name in enumerate("bbaba", 1):
            yield client.ask(1, ["send", name, value])
        for name in "ab":
            yield client.ask(1, ["poll", name])

    run = run_script(script, Forgetful, parts=[Linearizable(Logs)])
    problem, _, writes = run.violation.detail.partition(" lost: ")
    assert "no order explains" in problem
    assert writes == "; ".join(str(run.history[value - 1]) for value in lost)


def test_unanswered_write_does_not_hide_a_lost_one():
    class Forgetful(Silent):
        def on_request(self, request, reply):
            if request[-1] != "unanswered":
                reply([] if request[0] == "poll" else None)

    def script(cluster, client):
        yield client.ask(1, ["send", "a", 1])
        with suppress(Unknown):
            yield client.ask(1, ["send", "a", "unanswered"])
        yield client.ask(1, ["poll", "a"])

    run = run_script(script, Forgetful, parts=[Linearizable(Logs)])
    assert run.violation.detail.partition(" lost: ")[2] == str(run.history[0])


def test_other_threads_keep_the_real_generator_while_a_host_runs():
    class Waiting(Silent):
        def boot(self):
            thread = threading.Thread(target=lambda: drawn.append(random.random()))
            thread.start()
            thread.join()

    def script(cluster, client):
        yield from ()

    drawn = []
    for _ in range(3):
        run_script(script, Waiting)
    assert len({*drawn}) == len(drawn) >= 3


def test_overlapping_runs_restore_the_real_functions():
    before = random.random, os.urandom, random.Random.seed
    first, second = replacing(), replacing()
    first.__enter__()
    second.__enter__()
    first.__exit__(None, None, None)
    assert random.random is not before[0]
    second.__exit__(None, None, None)
    assert (random.random, os.urandom, random.Random.seed) == before


@pytest.mark.parametrize("name", ["", ".", "./"])
def test_each_name_of_the_top_folder_syncs_it(name):
    files = ForgetfulFileSystem()
    files.create("log")
    files.fsync_dir(name)
    assert files.has_durable_name("log")


def test_story_calls_a_host_a_host():
    def script(cluster, client):
        yield cluster.inject("isolate", 1, ms=5)
        yield cluster.inject("power-cut", ms=5)
        raise AssertionError("planted")

    story = run_script(script, Silent, Silent).outline()
    assert "n1 is a host" in story
    assert "the other hosts" in story
    assert "member" not in story
