"""A server that needs its Redis or database before it listens, as in the lifespan of FastAPI."""

import socket
import sys
import time
from contextlib import suppress
from functools import partial
from pathlib import Path

import pytest

from quorker_sim import Redis, Simulation, Workload
from tests.sim.programs.running import run_script
from tests.support.function_hosts import with_functions

pytestmark = pytest.mark.slow


def warm_up():
    with suppress(OSError), socket.create_connection(("cache", 6379)) as cache:
        for _ in range(7):
            cache.sendall(b"PING\r\n")
            time.sleep(0.05)
            cache.recv(100)
        return True
    return False


def web(start=warm_up):
    if not start():
        sys.exit(3)
    with socket.create_server(("", 80)):
        time.sleep(1e6)


def visit():
    socket.create_connection(("web", 80)).close()


class Visits(Workload):
    def request(self, client, draw):
        yield client.call(visit)

    def check(self, client):
        assert (yield client.call(visit)).ok

    setup = check


def test_it_listens_in_setup_and_in_check():
    simulation = Simulation(with_functions({"web": web, "cache": Redis()}), Visits)
    for seed in range(8):
        simulation.run(seed).check()


def test_a_start_that_a_fault_disturbs_is_repeated():
    def script(cluster, client):
        yield cluster.inject("stop", "web", ms=100)
        yield cluster.sleep(200)
        cluster.inject("connection-reset", "cache", ms=0)
        yield cluster.sleep(1_000)
        assert (yield client.call(visit)).ok

    assert "ends with SystemExit(3)" in run_script(script, {"web": web, "cache": Redis()}).check().outline()


def test_a_start_that_fails_for_another_reason_still_fails_the_run():
    def starts_once():
        with suppress(FileExistsError):
            Path("/data/lock").touch(exist_ok=False)
            return True

    def script(cluster, client):
        yield cluster.inject("stop", "web", ms=100)

    run = run_script(script, {"web": partial(web, starts_once), "cache": Redis()})
    assert "SystemExit in web" in str(run.violation)
