"""A session can outlive its worker. No job may stay with such a session or start twice in it."""

import pytest
import trio

from quorker_core.jobs.commands.catalogue import EnqueueJobs, NewJob
from quorker_transport.member.memory import MemoryStore
from tests.support.session_line import Line

pytestmark = pytest.mark.trio


def working(line):
    return line.driver.work(["default"], 1, lambda *_: None)


def grant_in_flight(line):
    """Return a job that the store has granted, and whose notice has not arrived yet."""
    line.deliver()
    line.lone.enqueue()
    return line.lone.take_grant()


async def test_job_that_arrives_while_the_worker_stops_returns_to_its_queue():
    line = Line()
    async with working(line) as worker:
        grant = grant_in_flight(line)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(worker.stop)
            with pytest.raises(trio.EndOfChannel):
                await worker.receive()
            line.driver.on_grants([grant])
            line.deliver()
        line.deliver()
        assert line.lone.state(grant.job_id) == "Enqueued"


async def test_job_that_the_worker_never_received_returns_to_its_queue():
    line = Line()
    async with working(line):
        line.driver.on_grants([grant := grant_in_flight(line)])
    line.deliver()
    assert line.lone.state(grant.job_id) == "Enqueued"


async def test_job_that_arrives_after_the_end_of_the_worker_returns_to_its_queue():
    line = Line()
    async with working(line):
        grant = grant_in_flight(line)
    line.driver.on_grants([grant])
    line.deliver()
    assert line.lone.state(grant.job_id) == "Enqueued"


async def test_repeated_grant_does_not_take_a_job_from_a_worker_that_has_ended():
    """A member sends all grants of a session again when the session reconnects."""
    line = Line()
    async with working(line) as worker:
        line.driver.on_grants([grant_in_flight(line)])
        (grant,) = await worker.receive()
    line.driver.on_grants([grant])
    worker.complete_nowait(grant, b"")
    line.deliver()
    assert line.lone.state(grant.job_id) == "Succeeded"


async def test_repeated_grant_does_not_start_in_the_next_worker():
    line = Line()
    async with working(line) as first:
        line.driver.on_grants([grant_in_flight(line)])
        (grant,) = await first.receive()
        first.complete_nowait(grant, b"")
    async with working(line) as second:
        line.driver.on_grants([grant])
        assert second.running == 0


async def test_store_in_memory_gets_back_a_job_that_arrives_after_the_end_of_the_worker():
    memory = MemoryStore()
    connection = memory.connect()
    async with connection.worker(["default"], 1, lambda *_: None):
        connection.cut()
        (job_id,) = await memory.connect().submit(EnqueueJobs((NewJob("task"),)))
        assert memory.store.jobs[job_id].state == "Processing"
    connection.heal()
    assert memory.store.jobs[job_id].state == "Enqueued"
