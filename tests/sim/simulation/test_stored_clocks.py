"""A clock function that was stored before a run follows the simulated clock, in each subject."""

import gc
import pickle
import threading
import time
import uuid
import weakref
from dataclasses import dataclass, field
from datetime import datetime

import pytest

from quorker import App
from quorker.testing import survives
from quorker.testing.faults.exploring import Explorer
from quorker_sim import Host, Hosts, Simulation, Workload
from quorker_sim.cases.subjects import CustomStep
from quorker_sim.world.clock import EPOCH_MS
from quorker_sim.world.units import MS
from tests.sim.programs.running import value_of
from tests.support import stored_defaults
from tests.support.changed_cases import changed
from tests.support.stored_defaults import Model, Plain, wrong_readers

pytestmark = pytest.mark.slow
HOUR_MS = 3_600_000


class Caller(Host):
    """Replies with the result of the function that a request names."""

    functions: dict

    def on_message(self, source, message):
        pass

    def on_request(self, request, reply):
        reply(self.functions[request]())


def on_hosts(script, **functions):
    """Return the replies of two hosts to `script(cluster, client)`."""

    class Script(Workload):
        def request(self, client, draw):
            yield from script(self.cluster, client)

    kind = type("Caller", (Caller,), {"functions": functions})
    simulation = Simulation(Hosts(kind, kind), Script, faults=[])
    run = simulation.run(changed(simulation.case(0), custom=(CustomStep(100 * MS, "Script"),)))
    return [call.value for call in run.check().history]


def in_host(function):
    def script(cluster, client):
        yield client.ask(1, "function")

    return on_hosts(script, function=function)[0]


def in_crash_test(function):
    app = App("shop")
    results = []
    task = app.task(name="task")(lambda: results.append(function()))

    def scenario(world):
        task.enqueue()
        world.run()

    explorer = Explorer(app, scenario, workers=1)
    explorer.require(explorer.run({}))
    return results[0]


def in_app(function):
    class Script(Workload):
        requests = 1

        def request(self, client, draw):
            yield client.call(function)

    simulation = Simulation(App("shop"), Script, faults=[])
    return simulation.run(simulation.case(0)).check().history[0].value


SUBJECTS = pytest.mark.parametrize("result_of", [in_host, value_of, in_app, in_crash_test])


@SUBJECTS
def test_defaults_read_the_simulated_clock_and_then_the_real_one(result_of):
    real_id = uuid.uuid7()  # Python remembers its time, which is later than any simulated one.
    wrong, now = result_of(lambda: [wrong_readers(), time.time()])
    assert wrong == []
    assert abs(now - time.time()) > 3600
    assert wrong_readers() == []
    assert uuid.uuid7() > real_id


@SUBJECTS
def test_functions_are_as_before_after_a_run(result_of):
    stored = datetime.now

    def looks():
        in_c = [(hash(each), repr(each), each.__self__) for each in (time.time, time.sleep, stored)]
        return in_c, pickle.dumps(time.time), uuid.uuid7.__code__, uuid.uuid1.__kwdefaults__

    before = looks()
    result_of(lambda: stored().year)
    assert looks() == before


@SUBJECTS
def test_stored_function_can_be_pickled_during_a_run(result_of):
    stored = datetime.now, time.time

    def read_copies():
        now, seconds = pickle.loads(pickle.dumps(stored))
        return [now().timestamp() - time.time(), seconds() - time.time()]

    assert result_of(read_copies) == pytest.approx([0, 0], abs=0.01)


@SUBJECTS
def test_error_of_a_stored_function_reaches_its_caller(result_of):
    def call(now=datetime.now, parts=time.gmtime):
        for function in (now, parts):
            with pytest.raises(TypeError):
                function("noon")
        return "raised"

    assert result_of(call) == "raised"


@pytest.mark.parametrize("is_frozen", [False, True])
def test_class_that_is_defined_after_another_run_is_found(is_frozen):
    in_host(int)

    @dataclass
    class Later:
        moment: datetime = field(default_factory=datetime.now)

    if is_frozen:
        gc.freeze()
    assert in_host(lambda: Later().moment.year) == 2023
    assert gc.get_freeze_count() or not is_frozen


def test_only_the_first_simulation_after_a_freeze_freezes_younger_objects():
    class Cycle:
        def __init__(self):
            self.itself = self

    gc.freeze()
    in_host(lambda: None)
    alive = weakref.ref(cycle := Cycle())
    in_host(lambda: None)
    del cycle
    gc.collect()
    assert alive() is None


@pytest.mark.parametrize("result_of", [value_of, in_crash_test])
def test_stored_sleep_passes_on_the_stored_clock(result_of):
    assert result_of(stored_defaults.slept) == pytest.approx(10, abs=0.01)


def test_workloads_and_other_threads_keep_the_real_clock():
    seen = []

    def script(cluster, client):
        seen.append(Plain().at)
        yield client.ask(1, "now")

    def in_other_thread():
        asked.set()
        assert answered.wait(60)
        return Plain().at

    def answer():
        asked.wait(60)
        seen.append(Plain().at)
        answered.set()

    asked, answered = threading.Event(), threading.Event()
    thread = threading.Thread(target=answer)
    thread.start()
    began = time.time()
    (simulated,) = on_hosts(script, now=in_other_thread)
    thread.join()
    assert len(seen) == 2
    assert min(seen) >= began > simulated


def test_each_process_of_a_host_has_its_own_state_of_uuid7():
    def script(cluster, client):
        yield client.ask(1, "new")
        yield cluster.inject("wall-jump", 2, amount=-HOUR_MS)
        yield client.ask(2, "new")
        yield cluster.inject("wall-jump", 1, amount=-HOUR_MS)
        yield client.ask(1, "new")
        yield cluster.inject("crash", 1, ms=10)
        yield cluster.sleep(20)
        yield client.ask(1, "new")

    def new():
        return str(Plain().id)

    replies = on_hosts(script, new=new)
    first, of_peer, after_jump, after_restart = map(uuid.UUID, replies)
    assert [round((each.time - EPOCH_MS) / HOUR_MS) for each in (first, of_peer, after_restart)] == [
        0,
        -1,
        -1,
    ]
    assert after_jump > first
    assert on_hosts(script, new=new) == replies


@pytest.mark.parametrize("new", [Plain, lambda: Model(inner={})])
def test_crash_test_moves_the_clock_before_a_default_reads_it(new):
    app = App("shop")

    @app.task
    def stamp():
        stamps.append(new().at - new().at)

    @survives(app, runs=1)
    def test(world):
        stamp.enqueue()
        world.run()

    stamps = []
    test()
    assert stamps[0] == 0
    assert any(stamps)
