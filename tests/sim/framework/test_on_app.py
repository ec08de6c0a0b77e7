"""A user's App runs on simulated real members, with tasks of every kind."""

from __future__ import annotations

import asyncio
import re
import time
from dataclasses import replace

import pytest
import trio

from quorker import App, current_job
from quorker_core.errors import InvalidInput
from quorker_sim import CustomFault, ExactlyOnce, Simulation, Workload
from quorker_sim.cases.case import CustomStep
from quorker_sim.world.units import MS

pytestmark = pytest.mark.slow

app = App("shop")
charges = []


@app.task
def charge(order):
    charges.append(order)
    time.sleep(0.5)


@app.task
def charge_once(order):
    with app.lock("till", ttl=5):
        if order not in charges:
            charges.append(order)
        time.sleep(0.5)
    return current_job.id


@app.task(runs_in="asyncio")
async def fan_out(order):
    await asyncio.gather(asyncio.sleep(0.3), asyncio.to_thread(time.sleep, 0.3))
    await charge_once.aenqueue(order)
    return time.time()


@app.task(runs_in="trio")
async def nap(order):
    await trio.sleep(0.1)
    return order


class Orders(Workload):
    requests = 4
    task = charge_once

    def setup(self, client):
        charges.clear()

    def request(self, client, draw):
        yield client.call(type(self).task.enqueue, draw.below(1_000_000))


class CarelessOrders(Orders):
    task = charge


class KillWorkers(CustomFault):
    def strike(self, draw):
        yield self.cluster.inject("client-crash", 1, ms=200) & self.cluster.inject("client-crash", 2, ms=200)


charged_once = ExactlyOnce(written=lambda call: call.request[1], found=lambda cluster: charges)


def with_steps(simulation, *steps):
    case = simulation.case(0)
    custom = tuple(CustomStep(at_ms * MS, name) for at_ms, name in steps)
    return simulation.run(
        replace(case, jobs=replace(case.jobs, colocated=0), chaos_ns=1_500 * MS, custom=custom)
    )


def test_task_that_is_not_idempotent_is_found_and_its_fix_passes():
    careless = Simulation(app, CarelessOrders, KillWorkers, charged_once, faults=[])
    run = with_steps(careless, (1_000, "CarelessOrders"), (1_300, "KillWorkers"))
    assert "was written 2 times" in str(run.violation)
    story = run.outline()
    assert "charge.enqueue(" in story
    assert len(re.findall(r"starts \S*charge as job", story)) == 2
    careful = Simulation(app, Orders, KillWorkers, charged_once, faults=[])
    with_steps(careful, (1_000, "Orders"), (1_300, "KillWorkers")).check()
    assert len(charges) == 1


def test_recorded_events_show_the_contents_of_messages():
    careless = Simulation(app, CarelessOrders, KillWorkers, charged_once, faults=[])
    run = with_steps(careless, (1_000, "CarelessOrders"), (1_300, "KillWorkers"))
    told = "\n".join(event.text for event in run.story.events)
    for expected in (
        r"-> n\d RequestVote of term \d+: vote for me",
        r"<- n\d AppendEntries of term \d+: entries \d+ \(\d+: session \d+: EnqueueJobs? \d+",
        r"<- c\d request: session \d+: EnqueueJobs? \d+",
        r"<- n\d opened: session \d+",
        r"<- n\d reply: done to \d+ of session \d+",
        r"<- n\d notice: job \w+ is yours with token \d+",
    ):
        assert re.search(expected, told), expected
    assert not re.search("unreadable|in a frame of kind|differs from the first run", told)
    assert re.search(r"<- n\d notice: job \w+ is yours", run.explain())


def test_tasks_and_callers_of_every_kind_run_in_virtual_time_deterministically():
    async def order_and_wait(order):
        return await (await nap.aenqueue(order)).aresult(5)

    class Mixed(Orders):
        def request(self, client, draw):
            enqueued = yield client.call(fan_out.enqueue, draw.below(1_000))
            if enqueued.ok:
                yield client.call(enqueued.value.result, timeout_ms=10_000)
            yield client.call(order_and_wait, 7, timeout_ms=10_000)

    run = with_steps(Simulation(app, Mixed, faults=[]), (1_000, "Mixed")).check()
    _, ended_at, napped = (call.value for call in run.history)
    assert (round(ended_at, -3), napped, len(charges)) == (1_700_000_000, 7, 1)
    under_faults = Simulation(app, Mixed)
    for seed in (1, 2):
        assert "differs from the first run" not in under_faults.run(seed).check().outline()
    assert not app.is_connected


def test_error_of_a_caller_ends_the_run():
    class Broken(Orders):
        def request(self, client, draw):
            yield client.call(lambda: 1 / 0)

    run = with_steps(Simulation(app, Broken, faults=[]), (1_000, "Broken"))
    assert "ZeroDivisionError" in str(run.violation)


def test_message_filter_fault_is_refused_in_the_simulation_of_an_app():
    with pytest.raises(InvalidInput, match="TCP cannot lose one kind of message"):
        Simulation(app, Orders, faults=["filter"]).case(0)
