"""Requests from asyncio and from sync code reach the connection's thread cheaply, and end."""

import asyncio
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest
import trio

from quorker import App, Retry
from quorker.client.gateway import RunThere, SubmitOne
from quorker.errors import JobNotFound, NotConnected
from quorker_core.errors import InvalidInput, NotApplied, Unknown
from quorker_core.jobs.commands.catalogue import EnqueueJobs, NewJob
from quorker_jepsen_like.waiting import until
from quorker_transport.client import following
from tests.support.local_cluster import local_cluster

pytestmark = pytest.mark.slow

app = App("crossing")


@app.task(timeout=30, retry=Retry(max=2))
def send(number): ...


@pytest.fixture(scope="module")
def address(tmp_path_factory):
    with App("crossing").node(tmp_path_factory.mktemp("member"), listen="127.0.0.1:0", workers=0) as node:
        yield node.address


@pytest.fixture
def client(address):
    with app.connect(address) as opened:
        send.enqueue(0)
        yield opened.connection


def together(calls):
    async def gather():
        return await asyncio.gather(*calls, return_exceptions=True)

    return asyncio.run(gather())


def recorded(monkeypatch, owner, name):
    """Return a list that gets the arguments of each call of a method."""
    calls, method = [], getattr(owner, name)
    monkeypatch.setattr(owner, name, lambda *args: (calls.append(args), method(*args))[1])
    return calls


def lose_commands(monkeypatch, client):
    monkeypatch.setattr(client.route, "send", lambda *_: True)
    monkeypatch.setattr(client.route, "send_from_thread", lambda *_: None)


def test_calls_in_one_asyncio_iteration_reach_the_connection_thread_together(client, monkeypatch):
    crossings = recorded(monkeypatch, app.gateway(), "_start_calls")
    jobs = together([send.aenqueue(number) for number in range(64)])
    assert [len(calls) for (calls,) in crossings] == [64]
    assert [list(info.summary.args) for info in together([app.monitoring.ajob(job.id) for job in jobs])] == [
        [n] for n in range(64)
    ]


def test_an_error_reaches_only_its_own_caller(client):
    async def too_large():
        return await app.gateway().request(SubmitOne(EnqueueJobs((NewJob("send", bytes(3 << 20)),))))

    orphan = send.using(after="999999-0")
    answers = together([too_large(), send.aenqueue(1), orphan.aenqueue(2), send.aenqueue(3)])
    assert [type(answers[0]), type(answers[2])] == [InvalidInput, JobNotFound]
    assert [list(app.monitoring.job(job.id).summary.args) for job in answers[1::2]] == [[1], [3]]


def test_cancelling_a_caller_stops_its_request_and_no_other(client):
    gateway, stopped = app.gateway(), threading.Event()

    async def wait():
        try:
            await trio.sleep_forever()
        finally:
            stopped.set()

    async def main():
        calls = gateway.request(RunThere(wait)), send.aenqueue(1), send.aenqueue(2)
        waiting, cancelled, kept = map(asyncio.create_task, calls)
        await asyncio.sleep(0)
        waiting.cancel()
        cancelled.cancel()
        return await kept

    assert list(app.monitoring.job(asyncio.run(main()).id).summary.args) == [2]
    assert stopped.wait(60)


def test_unanswered_command_ends_at_its_timeout_as_unknown(client, monkeypatch):
    lose_commands(monkeypatch, client)
    hurried = send.using(enqueue_timeout=0.3)
    with pytest.raises(Unknown):
        hurried.enqueue(1)
    assert [*map(type, together([hurried.aenqueue(1), hurried.aenqueue(2)]))] == [Unknown] * 2


def test_error_says_why_a_command_was_not_sent(tmp_path):
    with app.connect(f"unix:{tmp_path}", wait=False):
        errors = together([send.using(enqueue_timeout=0.05).aenqueue(number) for number in range(3)])
    assert [(type(error), "no member can be reached" in str(error)) for error in errors] == [
        (NotApplied, True)
    ] * 3


def test_closing_the_connection_ends_every_waiting_call(tmp_path):
    async def main():
        async with app.connect(f"unix:{tmp_path}", wait=False):
            gateway = app.gateway()
            waiting = asyncio.create_task(send.using(enqueue_timeout=600).aenqueue(1))
            await asyncio.create_task(gateway.request(RunThere(trio.lowlevel.checkpoint)))
        late = gateway.request(SubmitOne(EnqueueJobs((NewJob("send"),))))
        return await asyncio.gather(waiting, late, return_exceptions=True)

    assert [*map(type, asyncio.run(main()))] == [Unknown, NotConnected]


def test_sync_caller_sends_from_its_own_thread_and_its_jobs_are_counted_as_sent(client, monkeypatch):
    sent, jobs = recorded(monkeypatch, client.route, "send_from_thread"), []
    until(lambda: jobs.append(send.enqueue(1)) or sent, "a call finds the connection idle")
    assert client.driver.sent.jobs == {"default": 1 + len(jobs)}
    with pytest.raises(JobNotFound):
        send.using(after="999999-0").enqueue(1)


def test_threads_and_several_event_loops_share_a_connection(client):
    def enqueue(number):
        return send.enqueue(number) if number % 2 else asyncio.run(send.aenqueue(number))

    with ThreadPoolExecutor(6) as pool:
        assert [app.monitoring.job(job.id).summary.args[0] for job in pool.map(enqueue, range(60))] == list(
            range(60)
        )


@pytest.mark.trio
async def test_client_connects_to_the_leader_if_the_leader_is_among_its_addresses(tmp_path, monkeypatch):
    monkeypatch.setattr(following, "FIRST_MOVE_SECONDS", 60)
    monkeypatch.setattr("quorker_transport.client.route._in_order_of_trial", lambda given, _: list(given))
    async with local_cluster(tmp_path) as cluster:
        await cluster.elect(3)
        # Wait until this member knows the leader.
        await cluster[1].query("clock", {}, consistency="linearizable")
        addresses = [cluster[number].address for number in (1, 2, 3)]
        for given, member in ((addresses, 3), (addresses[:2], 1)):
            async with app.connect(*given, cluster=cluster.configs[1].cluster) as opened:
                assert (await opened.astatus()).node_id == member
