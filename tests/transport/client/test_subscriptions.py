"""The last subscription of a session stays in effect, in whatever order the store applies them."""

import pytest
import trio

from tests.support.session_line import Line
from tests.transport.client.test_ended_workers import working

pytestmark = pytest.mark.trio


async def test_next_worker_takes_jobs_although_the_end_of_the_first_is_applied_last():
    line = Line()
    async with working(line):
        line.deliver()
    async with working(line) as second:
        line.deliver_in_reverse()
        line.lone.enqueue()
        line.driver.on_grants(line.lone.take_grants())
        assert second.running == 1


async def test_stopped_worker_gets_no_jobs_although_its_subscription_is_applied_last():
    line = Line()
    async with working(line) as worker:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(worker.stop)
            with pytest.raises(trio.EndOfChannel):
                await worker.receive()
            line.deliver_in_reverse()
        (job_id,) = line.lone.enqueue()
        assert line.lone.state(job_id) == "Enqueued"


async def test_subscriptions_that_do_not_overlap_are_sent_once():
    line = Line()
    async with working(line) as worker:
        line.deliver()
        worker.change(("default",), 2)
        line.deliver()
        assert [command.slots for command in line.sent] == [1, 2]
