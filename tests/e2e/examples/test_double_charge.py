"""The example's web service runs beside three simulated members."""

import asyncio
import re
import socket
import sys
from pathlib import Path

import pytest

from quorker import App
from quorker_sim import Simulation, Workload
from quorker_sim.cases.subjects import CustomStep
from quorker_sim.simulation.simulation import simulation_at
from quorker_sim.world.units import MS
from tests.sim.programs.planted import count, tally
from tests.support.changed_cases import changed
from tests.support.function_hosts import with_functions

pytestmark = pytest.mark.slow

EXAMPLE = Path(__file__).parents[3] / "examples/double_charge/checkout_sim.py"


def test_lost_reply_charges_twice_and_a_unique_key_fixes_it():
    careless, fixed = simulation_at(str(EXAMPLE)), simulation_at(f"{EXAMPLE}:fixed")
    assert "was written 2 times" in str(careless.search(20).failure.violation)
    example = sys.modules[EXAMPLE.stem]
    resets = Simulation(example.shop, example.Orders("v1"), example.charged_once, faults=["line-reset"])
    failure = resets.search(20).failure
    assert "was written 2 times" in str(failure.violation)
    order = failure.violation.detail.split()[0]
    assert (
        sum(bool(re.match(f"<- c. 'POST /v1/orders/{order} ", each.text)) for each in failure.story.events)
        > 1
    )
    fixed.run(failure.case).repeated().check()


@pytest.mark.parametrize("runs_in", ["asyncio", "thread"])
def test_task_reaches_a_host_and_a_host_uses_the_connected_app(runs_in):
    app, results = App("tally"), []

    async def on_asyncio(word):
        return await count(word)

    def in_thread(word):
        with socket.create_connection(("tally", 5000)) as connection, connection.makefile() as file:
            connection.sendall(f"{word}\n".encode())
            return file.readline().split()

    task = app.task(name="add", runs_in=runs_in)(on_asyncio if runs_in == "asyncio" else in_thread)

    async def producer():
        await asyncio.sleep(1)
        async with app.connect("127.0.0.1:1"):
            results.append(await (await task.aenqueue("one")).aresult(5))
            results.append(await asyncio.to_thread(lambda: task.enqueue("two").result(5)))

    class Nothing(Workload):
        def request(self, client, draw):
            yield self.cluster.sleep(2_000)

    simulation = Simulation(
        with_functions({"tally": lambda: tally(True), "producer": producer}, app=app), Nothing, faults=[]
    )
    simulation.run(changed(simulation.case(0), custom=(CustomStep(1_000 * MS, "Nothing"),))).check()
    assert (results, app.is_connected) == ([["one"], ["one", "two"]], False)
