"""Programs meet cancellations, silent crashes and long outages."""

import asyncio
import errno
import socket
import time
from contextlib import closing, suppress
from functools import partial

import pytest
import trio

from quorker import App
from quorker_sim import Simulation, Workload
from quorker_sim.world.units import MS, SECOND
from tests.sim.programs.running import idle, run_script
from tests.support.function_hosts import with_functions

pytestmark = pytest.mark.slow


async def directly(library, work):
    await work()


async def in_subtask(library, work):
    if library is asyncio:
        await asyncio.gather(work())
    else:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(work)


@pytest.mark.parametrize("library", [asyncio, trio])
@pytest.mark.parametrize("start", [directly, in_subtask])
def test_call_is_cancelled_at_each_of_its_waits(library, start):
    reached = set()

    async def work():
        for number in range(3):
            try:
                await library.sleep(0.001)
            except BaseException:
                reached.add(number)
                raise

    def script(cluster, client):
        for moment in range(1, 13):
            cluster.inject("client-cancel", 1, ms=2, amount=moment)
            yield cluster.sleep(1)
            yield client.call(start, library, work)
            yield cluster.sleep(2)

    history = run_script(script, runs_in=library.__name__).check().history
    assert (reached, history[0].unknown, history[-1].ok) == ({0, 1, 2}, True, True)


async def holds_connections():
    streams = []
    await (await asyncio.start_server(lambda *pair: streams.append(pair), port=7)).serve_forever()


def listen(keepalive=False, speaks_at=None):
    """Wait for bytes that never come, and return the error and the seconds until it."""
    with socket.create_connection(("server", 7)) as connection:
        began = time.monotonic()
        connection.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, keepalive)
        for name, value in ((socket.TCP_KEEPIDLE, 4), (socket.TCP_KEEPINTVL, 1), (socket.TCP_KEEPCNT, 3)):
            connection.setsockopt(socket.IPPROTO_TCP, name, value)
        if speaks_at:
            time.sleep(speaks_at)
            connection.send(b"?")
        with pytest.raises(OSError, match="Connection") as caught:
            connection.recv(1)
        return caught.value.errno, round(time.monotonic() - began)


@pytest.mark.parametrize(
    ("fault", "seconds", "options", "result"),
    [
        ("silent-crash", 2, {}, None),
        ("silent-crash", 2, {"speaks_at": 1}, (errno.ECONNRESET, 2)),
        ("silent-crash", 2, {"speaks_at": 9}, (errno.ECONNRESET, 9)),
        ("silent-crash", 2, {"keepalive": True}, (errno.ECONNRESET, 4)),
        ("silent-crash", 9, {"keepalive": True}, (errno.ETIMEDOUT, 7)),
        ("isolate", 9, {"keepalive": True}, (errno.ETIMEDOUT, 7)),
        ("isolate", 5, {"keepalive": True}, None),
        ("pause", 9, {"keepalive": True}, None),
    ],
)
def test_dead_peer_is_noticed_only_by_sending_or_by_keepalive(fault, seconds, options, result):
    def script(cluster, client):
        client.call(partial(listen, **options), timeout_ms=12_000)
        yield cluster.sleep(100)
        yield cluster.inject(fault, "server", duration=seconds)
        yield cluster.sleep(12_000)

    assert run_script(script, {"server": holds_connections}).check().history[0].value == result


def test_host_without_power_refuses_no_connection():
    def script(cluster, client):
        cluster.inject("silent-crash", "server", duration=3)
        yield cluster.sleep(1)
        assert str((yield client.call(asyncio.open_connection, "server", 7)).error) == "the time ran out"

    run_script(script, {"server": holds_connections}).check()


def test_call_on_a_half_open_connection_may_wait_longer_than_the_recovery():
    def script(cluster, client):
        listening = client.call(listen, timeout_ms=60_000)
        yield cluster.sleep(100)
        cluster.inject("silent-crash", "server", ms=10)
        yield listening

    assert run_script(script, {"server": holds_connections}).check().history[0].unknown


def test_some_default_seeds_have_an_outage_that_outlasts_timeouts_and_requests_after_it():
    class Calls(Workload):
        def request(self, client, draw): ...

    def longest(**options):
        cases = map(Simulation(with_functions({"server": idle}), Calls, **options).case, range(80))
        return max(((each.for_ns, each, case) for case in cases for each in case.plan), key=lambda x: x[0])

    for_ns, fault, case = longest()
    assert for_ns > 60 * SECOND
    assert case.subject.custom[-1].at_ns >= fault.at_ns + for_ns
    assert longest(faults=["crash"])[0] < 3 * SECOND
    assert longest(duration=2)[0] <= 2 * SECOND


@pytest.mark.parametrize("most", [2, 6, 20])
def test_cancellations_aim_at_no_more_than_half_of_the_requests(most):
    class Calls(Workload):
        requests = most

        def request(self, client, draw): ...

    cases = [*map(Simulation(with_functions({"server": idle}), Calls).case, range(40))]
    counts = [sum(fault.kind == "client-cancel" for fault in case.plan) for case in cases]
    assert any(counts)
    assert all(
        count <= max(1, len(case.subject.custom) // 2) for count, case in zip(counts, cases, strict=True)
    )


@pytest.mark.parametrize(
    "subject",
    [with_functions({"server": idle}), with_functions({"server": idle}, app=App("beside")), App("alone")],
    ids=["programs", "beside an App", "App"],
)
def test_only_half_of_the_seeds_draw_the_faults_that_keep_calls_from_completing(subject):
    class Calls(Workload):
        def request(self, client, draw): ...

    def kinds_of(seeds):
        return {fault.kind for case in map(Simulation(subject, Calls).case, seeds) for fault in case.plan}

    kinds = {"client-cancel", "client-isolate", "silent-crash"}
    for firsts in (range(0, 5_000, 1_000), range(20, 120, 20)):
        assert sum(bool(kinds & kinds_of(first + place for first in firsts)) for place in range(20)) <= 10
    assert kinds <= kinds_of(range(0, 120, 2)) & kinds_of(range(1, 120, 2))


# ---------------------------------------------------------------------- searches


def pools(careful):
    """Return a simulation whose clients lose a slot if they are cancelled just as they get it."""
    slots = {}

    async def use():
        slot = slots.setdefault(asyncio.get_running_loop(), asyncio.Semaphore())
        await slot.acquire()
        try:
            await asyncio.sleep(0)
        except asyncio.CancelledError:
            if careful:
                slot.release()
            raise
        slot.release()

    class Uses(Workload):
        def request(self, client, draw):
            yield client.call(use)

        def check(self, client):
            for each in self.cluster.clients:
                yield each.call(use)

    return Simulation(with_functions({"server": idle}), Uses)


def subscriptions(careful):
    """Return a simulation whose subscriber has no keepalive."""
    subscribers = []

    async def feed():
        while subscribers:  # These belong to the process that has crashed.
            subscribers.pop()[1].close()
        await (await asyncio.start_server(lambda *pair: subscribers.append(pair), port=7)).serve_forever()

    async def subscribe():
        while True:
            with suppress(OSError):
                reader, writer = await asyncio.open_connection("feed", 7)
                with closing(writer):
                    writer.get_extra_info("socket").setsockopt(
                        socket.SOL_SOCKET, socket.SO_KEEPALIVE, careful
                    )
                    writer.get_extra_info("socket").setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPIDLE, 1)
                    await reader.read()
            await asyncio.sleep(0.2)

    class Subscribed(Workload):
        requests = 2

        def request(self, client, draw):
            yield client.call(idle)

        def check(self, client):
            yield self.cluster.sleep(80_000)
            assert subscribers

    return Simulation(with_functions({"feed": feed, "sub": subscribe}), Subscribed, wait_seconds=90)


@pytest.mark.parametrize(("make", "kind"), [(pools, "client-cancel"), (subscriptions, "silent-crash")])
def test_default_faults_find_the_bug_and_it_shrinks_to_one_short_fault(make, kind):
    failure = make(careful=False).search(60).failure
    (fault,) = failure.shrink().case.plan
    assert (fault.kind, fault.for_ns <= 2 * MS) == (kind, True)
    make(careful=True).check(failure.case.seed + 10)


@pytest.mark.parametrize("is_cut", [True, False])
def test_sync_call_that_runs_out_of_time_leaves_no_connection_open(is_cut):
    unclosed = []

    def serve():
        listener = socket.create_server(("", 7))
        while True:
            unclosed.append(listener.accept()[0])
            unclosed[0].recv(1)
            unclosed.pop().close()

    def ask():
        with socket.create_connection(("server", 7)) as connection:
            connection.recv(1)

    def script(cluster, client):
        if is_cut:
            cluster.inject("isolate", "server", ms=400)
        yield cluster.sleep(10)
        yield client.call(ask, timeout_ms=200)
        yield cluster.sleep(3000)
        assert not unclosed

    assert run_script(script, {"server": serve}).check().history[0].unknown
