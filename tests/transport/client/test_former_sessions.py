"""What a client remembers ends with its session and its cluster."""

from contextlib import asynccontextmanager
from copy import deepcopy

import pytest
import trio

from quorker_core import running_jobs
from quorker_core.jobs.commands.catalogue import AcquireLock, EnqueueJobs, KeepAlive, NewJob
from quorker_core.jobs.levels import NEWEST
from quorker_core.jobs.store import JobStore
from quorker_core.member.hung_workers import KEEPER_SEQUENCE
from quorker_core.wire.requests import Reply, pack_replies
from quorker_transport.client.client import open_client
from tests.support.virtual_members import virtual_members

pytestmark = pytest.mark.trio
ENQUEUE = EnqueueJobs((NewJob("send", b"", "default"),))


class Working:
    """A worker with two slots, and the tokens of the jobs that it has started and stopped."""

    def __init__(self, members, client):
        self.members, self.client = members, client
        self.started, self.stopped = [], []

    async def start_job(self):
        (job_id,) = await self.client.submit(ENQUEUE)
        await trio.sleep(0.1)
        assert self.started[-1].job_id == job_id
        return self.started[-1]

    async def run_jobs(self, count):
        for _ in range(count):
            before = len(self.started)
            grant = await self.start_job()
            assert len(self.started) == before + 1
            self.receiver.complete_nowait(grant, b"")
            await self.receiver.wait_reported()

    async def reconnect(self, store):
        self.members.store = store
        self.members.hosts[self.client.session_id].close()
        await trio.sleep(1)


@asynccontextmanager
async def working():
    async with virtual_members(1) as (members, _), open_client(members.addresses) as client:
        work = Working(members, client)
        async with client.worker(
            ["default"], 2, lambda token, _: work.stopped.append(token)
        ) as work.receiver:
            work.receiver.on_arrival = work.started.extend
            await client.submit(KeepAlive())
            yield work


async def test_worker_continues_in_a_cluster_with_lower_tokens(autojump_clock, monkeypatch):
    monkeypatch.setattr(running_jobs, "SEEN_MAX", 2)
    async with working() as work:
        await work.run_jobs(8)
        await work.reconnect(JobStore(level=NEWEST))
        await work.run_jobs(8)


async def test_session_that_survives_in_older_data_is_replaced(autojump_clock, caplog):
    """In the copy, the session holds a lock and a job that it has finished since."""
    async with working() as work:
        grant = await work.start_job()
        await work.client.submit(AcquireLock("a"))
        copy = deepcopy(work.members.store)
        work.receiver.complete_nowait(grant, b"")
        await work.run_jobs(5)
        await work.reconnect(copy)
        assert "returned to older data" in caplog.text
        assert copy.query("locks", {}) == []
        assert work.started[-1].job_id == grant.job_id
        assert work.started[-1].token != grant.token
        await work.run_jobs(5)


async def test_reconnection_to_the_same_data_keeps_the_session_and_starts_no_job_again(autojump_clock):
    async with working() as work:
        grant, session_id = await work.start_job(), work.client.session_id
        await work.reconnect(work.members.store)
        # A member that lags repeats the replies to earlier commands and to a lease keeper.
        repeated = [(session_id, seq, (0, True)) for seq in (1, KEEPER_SEQUENCE)]
        work.members.hosts[session_id].send(Reply(1, pack_replies(repeated)))
        await trio.sleep(1)
        assert (work.client.session_id, work.started, work.stopped) == (session_id, [grant], [])


@pytest.mark.parametrize("ends_first", [True, False])
async def test_job_of_an_ended_session_is_not_confused_with_one_that_has_its_token(
    autojump_clock, ends_first
):
    async with working() as work:
        old = await work.start_job()
        work.client.driver.on_lost("the cluster was replaced")
        assert work.stopped == [old.token]
        sent, submit = [], work.client.driver.submit_nowait
        work.client.driver.submit_nowait = lambda command, *rest: (
            sent.append(command) or submit(command, *rest)
        )
        new = old._replace(job_id="0" * 13)
        if ends_first:
            work.receiver.release_nowait(old)
        work.receiver.on_grants([new, new])
        if not ends_first:
            work.receiver.release_nowait(old)
        assert work.started == ([old, new] if ends_first else [old])
        assert [command.job_id for command in sent] == ([] if ends_first else [new.job_id])


@pytest.mark.parametrize("has_expired", [True, False])
async def test_first_command_after_a_pause_is_applied_once(autojump_clock, has_expired):
    async with virtual_members(1) as (members, network), open_client(members.addresses) as client:
        await client.submit(KeepAlive())
        await trio.sleep(0.1)
        session_id = client.session_id
        network.stood_still_ms = 20_000 if has_expired else 9_000
        members.hosts.clear()  # The notice that the session has ended comes too late.
        members.pass_time(network.stood_still_ms)
        await client.submit(ENQUEUE)
        assert len(members.store.jobs) == 1
        assert (client.session_id != session_id) == has_expired
