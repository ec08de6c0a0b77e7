"""A crash leaves a program its variables only if the user has said so."""

import importlib
import re
import sys
from functools import partial

import pytest

from quorker import InvalidInput
from quorker_sim import Programs, Redis, Simulation, Workload
from quorker_sim.cases.subjects import CustomStep
from quorker_sim.world.units import MS
from tests.support.changed_cases import changed

COUNTING = """
import socket

issued = 0

def serve():
    global issued
    with socket.create_server(("0.0.0.0", 7000)) as server:
        while True:
            with server.accept()[0] as connection:
                issued += 1
                connection.sendall(b"%d" % issued)

def take():
    with socket.create_connection(("numbers", 7000)) as connection:
        return int(connection.recv(10))
"""


@pytest.fixture
def counting(tmp_path, monkeypatch):
    (tmp_path / "counting.py").write_text(COUNTING)
    monkeypatch.syspath_prepend(tmp_path)
    yield importlib.import_module("counting")
    del sys.modules["counting"]


def numbers_around_a_crash(programs, take):
    class Takes(Workload):
        def request(self, client, draw):
            yield client.call(take)
            self.cluster.inject("crash", "numbers", ms=100)
            yield self.cluster.sleep(500)
            yield client.call(take)

    simulation = Simulation(programs, Takes, faults=[])
    case = changed(simulation.case(0), custom=(CustomStep(100 * MS, "Takes"),))
    return [call.value for call in simulation.run(case).check().history]


def test_function_is_refused_and_both_remedies_work(counting):
    with pytest.raises(InvalidInput, match="would survive each crash") as caught:
        Programs({"numbers": counting.serve})
    name = re.search('write "(.*?)" instead', str(caught.value))[1]
    assert numbers_around_a_crash(Programs({"numbers": name}), counting.take) == [1, 1]
    assert str(caught.value).endswith("pass keeps_variables=['numbers']")
    keeping = Programs({"numbers": counting.serve}, keeps_variables=["numbers"])
    assert numbers_around_a_crash(keeping, counting.take) == [1, 2]


@pytest.mark.parametrize("function", [lambda: None, partial(print, 1)])
def test_each_host_needs_its_own_declaration(function):
    hosts = dict.fromkeys(["a", "b", "c"], function)
    with pytest.raises(InvalidInput, match=r"""program of c .* "module:function" .*=\['b', 'c'\]"""):
        Programs(hosts, spared=["a"], keeps_variables=["b"])
    Programs(hosts, spared=["a"], keeps_variables=["b", "c"])


@pytest.mark.parametrize("declared", ["web", True, ["shop"], ["cache"], [["web"]]])
def test_only_hosts_that_run_python_can_be_declared(declared):
    with pytest.raises(InvalidInput, match=r"keeps_variables is .*\['web'\]$"):
        Programs({"web": print, "cache": Redis()}, keeps_variables=declared)
