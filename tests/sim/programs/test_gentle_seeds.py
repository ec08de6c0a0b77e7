"""A search of programs begins with overlapping requests and few faults, and leads to a story."""

import asyncio
from contextlib import closing
from itertools import count, pairwise

import psycopg
import pytest
import redis

from quorker import App
from quorker_sim import Postgres, Programs, Redis, Simulation, Workload
from quorker_sim.programs.faults.fault_drawing import DRAWN, LIKELY
from quorker_sim.simulation.pytest_steering import STEERING
from quorker_sim.world.units import MS
from tests.support.function_hosts import with_functions
from tests.support.postgres import needs_postgres

ROUND_TRIPS = 300


async def echo():
    async def answer(reader, writer):
        with closing(writer):
            while data := await reader.read(100):
                writer.write(data)

    await (await asyncio.start_server(answer, "0.0.0.0", 80)).serve_forever()


async def chat(text=b"x", times=ROUND_TRIPS):
    reader, writer = await asyncio.open_connection("web", 80)
    for _ in range(times):
        writer.write(text)
        await reader.readexactly(len(text))
    writer.close()


def query():
    with psycopg.connect("postgresql://postgres@db") as db:
        for _ in range(ROUND_TRIPS):
            db.execute("SELECT count(*) FROM post")


class Calls(Workload):
    def __init__(self, *call, requests=20):
        self.call, self.requests = call, requests

    def request(self, client, draw):
        yield client.call(*self.call)


@pytest.mark.parametrize("first", [0, 7_000, 10**9])
@pytest.mark.parametrize("app", [None, App("gentle")])
@pytest.mark.parametrize("duration", [None, 30])
def test_search_begins_gently_and_keeps_harsh_seeds(first, app, duration):
    simulation = Simulation(with_functions({"web": echo}, app=app), Calls(chat, b"x", 1), duration=duration)
    cases = [simulation.case(first + number) for number in range(100)]
    assert [sum(fault.kind != "thread-pause" for fault in case.plan) for case in cases[:3]] == [0, 1, 1]
    for case, kind in zip(cases[3:5], ["hold", "crash"], strict=True):
        assert sum(fault.kind == kind for fault in case.plan) >= 5
    assert [len(case.subject.custom) for case in cases[:4]] == [10, 20, 20, 20]
    for case in cases[:3]:
        assert (case.clocks, case.traps) == ((), ())
        assert any(later.at_ns - each.at_ns < MS for each, later in pairwise(case.subject.custom))
    assert sum(len({fault.kind for fault in case.plan}) > 2 for case in cases) >= 50


def test_long_search_draws_rare_faults_almost_as_often_as_harsh_seeds_alone(monkeypatch):
    simulation = Simulation(with_functions({"web": echo}), Calls(chat, b"x", 20, requests=2))

    def rare_faults():
        plans = (simulation.case(seed).plan for seed in range(300))
        return sum(fault.kind in DRAWN and fault.kind not in LIKELY for plan in plans for fault in plan)

    drawn = rare_faults()
    monkeypatch.setattr(Programs, "is_gentle", lambda *_: False)
    assert drawn > 0.85 * rare_faults()


@pytest.mark.filterwarnings("error")
@pytest.mark.parametrize("seeds", [19, 20])
def test_short_pass_says_so_without_a_warning(seeds):
    search = Simulation(with_functions({"web": echo}), Calls(int, requests=2), faults=[]).search(seeds)
    assert ("run at least 20 seeds" in search.evidence()) == (seeds < 20)
    assert STEERING.passes == search.notes


@pytest.mark.filterwarnings("ignore::quorker_sim.SimulationWarning")
@pytest.mark.parametrize("faults", [[], ["hold"], None])
@pytest.mark.parametrize("host", [echo, Redis()])
def test_pass_without_faults_beside_a_service_names_hold(host, faults):
    search = Simulation(with_functions({"web": host}), Calls(int, requests=1), faults=faults).search([0])
    assert ('faults=["hold"]' in search.evidence()) == (faults == [] and host is not echo)


def test_failure_has_no_note():
    search = Simulation(with_functions({"web": echo}), Calls({}.popitem)).search(1)
    assert (bool(search.failure), search.notes) == (True, [])


@pytest.mark.parametrize("requests", [1, 3, 6])
@pytest.mark.parametrize("first", [0, 1_000, 7_000])
def test_second_seed_has_a_fault_that_strikes_any_program(first, requests):
    simulation = Simulation(with_functions({"web": echo}), Calls(int, requests=requests))
    search = simulation.search([first, first + 1])
    assert (search.faults, search.warnings) == (1, [])


def test_each_seed_draws_the_faults_that_the_user_names():
    simulation = Simulation(with_functions({"web": echo}), Calls(chat), faults=["pause"])
    assert all({fault.kind for fault in simulation.case(seed).plan} == {"pause"} for seed in range(20))


@pytest.mark.parametrize(
    ("hosts", "call"),
    [
        ({"web": echo, "cache": Redis()}, chat),
        pytest.param(
            {"db": Postgres(sql="CREATE TABLE post ()")}, query, marks=[needs_postgres, pytest.mark.slow]
        ),
    ],
)
def test_chatty_call_ends_in_time_on_the_slowest_network_without_faults(hosts, call):
    simulation = Simulation(with_functions(hosts), Calls(call, requests=2), faults=[])
    cases = map(simulation.case, range(200))
    slowest = sorted(cases, key=lambda case: (case.network.latency == "heavy", case.network.median_ns))[-4:]
    assert {each.ok for case in slowest for each in simulation.run(case).history} == {True}


@pytest.mark.slow
def test_lock_in_redis_expires_on_a_slow_network_without_faults():
    def work():
        with redis.Redis("cache") as cache:
            if cache.set("lock", 1, nx=True, px=50):
                for _ in range(5):
                    cache.incr("steps")
                assert cache.delete("lock"), "the lock has expired"

    simulation = Simulation(Programs({"cache": Redis()}), Calls(work, requests=4), faults=[])
    smallest = simulation.search().failure.shrink(20)
    assert "the lock has expired" in str(smallest.violation)
    assert smallest.case.subject.fast_periods


def test_programs_without_a_service_also_get_slow_networks_without_faults():
    simulation = Simulation(with_functions({"web": echo}), Calls(chat), faults=[])
    is_slow = [simulation.case(seed).network.median_ns > MS for seed in range(100)]
    assert any(is_slow)
    assert not any(is_slow[::20])


def test_shrinking_never_slows_the_network():
    class Failing(Calls):
        def check(self, client):
            assert not self.cluster.history

    failure = Simulation(with_functions({"web": echo}), Failing(int)).run(0)
    assert failure.shrink().case.network.median_ns == failure.case.network.median_ns


def refuse():
    raise ConnectionRefusedError


@pytest.mark.parametrize("call", [(chat, b"HTTP/1.1 500 Oops\r\n", 1), (refuse,)])
def test_error_without_a_fault_is_shrunk_to_one_request(call):
    search = Simulation(with_functions({"web": echo}), Calls(*call, requests=4)).search([2_000])
    smallest = search.failure.shrink()
    assert (smallest.case.plan, len(smallest.case.subject.custom)) == ((), 1)


def test_story_of_a_shrunk_failure_comes_from_the_run_that_failed():
    runs = count()

    class Unrepeatable(Calls):
        def check(self, client):
            raise AssertionError(f"in run {next(runs)}.")

    smallest = Simulation(with_functions({"web": echo}), Unrepeatable(int), faults=[]).run().shrink(3)
    assert str(smallest.violation) in smallest.outline()
