"""Without faults, a program must work, except while it starts."""

import asyncio
import logging
from contextlib import closing
from functools import partial

import pytest
from hypothesis import given, settings

from quorker import App, Retry
from quorker_sim import Simulation, Violation, Workload
from quorker_sim.cases.devices import ClockKnobs, NetworkKnobs
from quorker_sim.cases.subjects import CustomStep
from quorker_sim.world.units import MS
from tests.support.changed_cases import changed
from tests.support.function_hosts import with_functions

pytestmark = pytest.mark.slow

WORKING = "programs work without faults"


async def serve(status=lambda: 200, listens_after=0, takes=0):
    async def handle(reader, writer):
        with closing(writer):
            await reader.readline()
            await asyncio.sleep(takes)
            try:
                for part in (b"HTTP/1.1 %d X\r\n" % status(), b"\r\n", b"body"):
                    writer.write(part)
                    await asyncio.sleep(0.01)
                    await writer.drain()
            except OSError:
                logging.getLogger("web").exception("the client has left")

    await asyncio.sleep(listens_after)
    await (await asyncio.start_server(handle, port=80)).serve_forever()


async def get():
    reader, writer = await asyncio.open_connection("web", 80)
    with closing(writer):
        writer.write(b"GET /\n")
        return int((await reader.read()).split()[1])


class Gets(Workload):
    requests = 3

    def request(self, client, draw):
        yield client.call(get)


def run_of(hosts, workload=Gets, *, changes=(), **options):
    """Make one request, 100 ms after the setup."""
    simulation = Simulation(with_functions(hosts, **options), workload, faults=[])
    case = changed(simulation.case(0), custom=(CustomStep(100 * MS, workload.__name__),), **dict(changes))
    return simulation.run(case)


BROKEN = {"web": partial(serve, lambda: 500)}


def test_server_error_fails_a_single_run_until_it_is_declared():
    run = run_of(BROKEN)
    assert run.violation.oracle == WORKING
    assert run.violation.detail.endswith("add 500 to `expected_errors`")
    run_of(BROKEN, expected_errors=[500]).check()


def test_server_error_fails_each_case_of_hypothesis_that_has_a_request():
    simulation = Simulation(with_functions(BROKEN), Gets, faults=[])

    @settings(max_examples=5, deadline=None, database=None)
    @given(simulation.cases())
    def test(case):
        assert bool(simulation.run(case).violation) == bool(case.subject.custom)

    test()


@pytest.mark.parametrize(
    "changes",
    [{"clocks": (ClockKnobs(wall_offset_ms=5_000),)}, {"network": NetworkKnobs(median_ns=5 * MS)}],
    ids=["clock", "network"],
)
def test_bad_world_counts_as_a_fault(changes):
    assert run_of(BROKEN, changes=changes).check().history[0].value == 500


def test_users_check_comes_first():
    class Checks(Gets):
        def check(self, client):
            assert self.cluster.history[0].value == 200

    assert run_of(BROKEN, Checks).violation.oracle == "Checks"


async def polling_worker():
    while True:
        try:
            await get()
        except OSError:
            logging.getLogger("worker").exception("no server")
        await asyncio.sleep(0.5)


@pytest.mark.parametrize("seconds", [1, 9])
def test_server_may_start_slowly_even_if_the_run_ends_first(seconds):
    run = run_of({"web": partial(serve, listens_after=seconds), "worker": polling_worker}).check()
    assert run.history[0].unknown


def test_host_that_starts_late_excuses_no_other_server():
    assert run_of({**BROKEN, "other": partial(serve, listens_after=5)}).violation.oracle == WORKING


@pytest.mark.parametrize(("logs_after", "fails"), [(0.5, False), (1.5, True)])
def test_host_may_log_errors_until_it_listens(logs_after, fails):
    async def web():
        server = asyncio.create_task(serve(listens_after=1))
        await asyncio.sleep(logs_after)
        logging.getLogger("web").error("no cache", exc_info=RuntimeError())
        await server

    class Waits(Gets):
        def setup(self, client):
            yield self.cluster.sleep(2_000)

    assert bool(run_of({"web": web}, Waits).violation) == fails


@pytest.mark.parametrize(
    ("statuses", "fails"), [([503, 503, 200], False), ([500, 200], True), ([200, 503], True)]
)
def test_setup_may_poll_a_server_that_is_not_ready(statuses, fails):
    answers = iter(statuses)

    class Polls(Gets):
        def setup(self, client):
            while (yield client.call(get)).value != 200:
                yield self.cluster.sleep(200)

    assert bool(run_of({"web": partial(serve, lambda: next(answers, 200))}, Polls).violation) == fails


@pytest.mark.parametrize(("status", "fails"), [(200, False), (500, True)])
def test_short_poll_excuses_its_broken_connection_and_nothing_else(status, fails):
    class Impatient(Gets):
        def setup(self, client):
            yield client.call(get, timeout_ms=10)

    run = run_of({"web": partial(serve, lambda: status, takes=0.3)}, Impatient)
    assert "the client has left" in run.outline()
    assert bool(run.violation) == fails


@pytest.mark.parametrize(("expected", "fails"), [([], True), ([ConnectionError], False)])
def test_task_that_fails_on_purpose_must_declare_its_error(expected, fails):
    app = App("shop")

    @app.task(name="flaky", retry=Retry(max=1, delays=[0.01]))
    def flaky() -> None:
        raise ConnectionError

    class Enqueues(Workload):
        def request(self, client, draw):
            yield client.call(lambda: flaky.enqueue().result(5), timeout_ms=10_000)

    run = run_of({"web": serve}, Enqueues, app=app, expected_errors=expected)
    assert "JobFailed" in str(run.history[0].error)
    assert bool(run.violation) == fails


@pytest.mark.parametrize(("faults", "seeds"), [(["crash"], 3), (None, range(1, 3))])
def test_search_whose_seeds_all_have_faults_also_runs_without_them(faults, seeds):
    app = App("shop")

    @app.task(retry=Retry(1))
    def broken():
        raise KeyError("order")

    class Orders(Workload):
        requests = 2

        def request(self, client, draw):
            yield client.call(broken.enqueue)

    with pytest.raises(Violation, match=f"{WORKING}.*KeyError"):
        Simulation(app, Orders, faults=faults).check(seeds)
    assert Simulation(app, Orders, faults=faults, expected_errors=[KeyError]).check(seeds).runs <= 3
