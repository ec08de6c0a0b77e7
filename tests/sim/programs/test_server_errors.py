"""A status 5xx that outlasts the faults fails the run, unless the repetition itself causes it."""

import asyncio
import logging
import ssl
import time
import urllib.request
import uuid
from contextlib import closing

import httpx2
import pytest
import requests
import trio

from quorker_sim import NotTested, Programs, Simulation, Workload
from quorker_sim.cases.subjects import CustomStep
from quorker_sim.world.units import MS
from tests.support.changed_cases import changed
from tests.support.function_hosts import with_functions

pytestmark = pytest.mark.slow

RECOVERING = "servers recover after the faults"
SHOP = """
import os
from pathlib import Path

from flask import Flask

app = Flask("shop")
count = Path("/data/count")

@app.post("/order")
def order():
    number = int(count.read_text()) + 1 if count.exists() else 1
    {}
    return str(number)

app.run("0.0.0.0", 80, threaded=False)
"""
IN_PLACE = "count.write_text(str(number))"
ATOMIC = """with open("/data/new", "w") as file:
        file.write(str(number))
        file.flush()
        os.fsync(file.fileno())
    os.replace("/data/new", count)"""


def server(make_status):
    """Return hosts whose server gets each status from a function of the request's target."""

    async def main():
        status_of = make_status()

        async def handle(reader, writer):
            with closing(writer):
                target = (await reader.readuntil(b"\r\n\r\n")).split()[1].decode()
                writer.write(
                    b"HTTP/1.1 %d X\r\ncontent-length: 0\r\nconnection: close\r\n\r\n" % status_of(target)
                )

        await (await asyncio.start_server(handle, port=80)).serve_forever()

    return {"web": main}


def failing_for(seconds, status=500):
    """Return hosts whose `/order` fails for so long from its second request on."""

    def make_status():
        times = []

        def status_of(target):
            if not target.startswith("/order"):
                return 200
            times.append(time.monotonic())
            return status if len(times) > 1 and times[-1] - times[1] < seconds else 200

        return status_of

    return server(make_status)


def post(target="/order"):
    return requests.post(f"http://web{target}", timeout=5).status_code


def post_and_raise(target="/order"):
    with urllib.request.urlopen(f"http://web{target}", b"", timeout=5) as response:
        return response.status


async def post_async(target="/order"):
    async with httpx2.AsyncClient(verify=ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)) as client:
        return (await client.post(f"http://web{target}")).status_code


def post_and_go_on(target="/order"):
    post(target)
    return post("/health")


def run_of(hosts, *, during=(), after=("/order",), function=post, wait_seconds=None, **options):
    """Let c1 request `/order` before a fault, and these targets during and after it."""

    class Script(Workload):
        def request(self, client, draw):
            yield client.call(function)
            fault = self.cluster.inject("client-pause", 2, ms=500)
            for target in during:
                yield client.call(function, target)
            yield fault
            yield self.cluster.sleep(10)
            for target in after:
                yield client.call(function, target)

    simulation = Simulation(with_functions(hosts, **options), Script, faults=[], wait_seconds=wait_seconds)
    return simulation.run(changed(simulation.case(0), custom=(CustomStep(100 * MS, "Script", 1),)))


@pytest.mark.parametrize("function", [post, post_and_raise, post_async, post_and_go_on])
def test_lasting_status_fails_however_the_client_treats_it(function):
    run = run_of(failing_for(10**6), function=function)
    assert run.violation.oracle == RECOVERING
    assert run.violation.detail.startswith(
        "web keeps answering POST /order with HTTP status 500: c1 repeats post"
    )
    assert len(run.history) == 2


def test_function_on_trio_is_followed_too():
    async def serve():
        statuses = iter([200])

        async def handle(stream):
            await stream.receive_some()
            await stream.send_all(b"HTTP/1.1 %d X\r\ncontent-length: 0\r\n\r\n" % next(statuses, 500))

        await trio.serve_tcp(handle, 80, host="0.0.0.0")

    async def get(_=None):
        async with await trio.open_tcp_stream("web", 80) as stream:
            await stream.send_all(b"GET / HTTP/1.1\r\n\r\n")
            await stream.receive_some()

    assert run_of({"web": serve}, function=get, runs_in="trio").violation.oracle == RECOVERING


def test_server_may_take_a_minute_and_both_remedies_allow_more():
    run_of(failing_for(65)).check()
    detail = run_of(failing_for(200, 503)).violation.detail
    assert detail.endswith("raise `wait_seconds`; if it answers so on purpose, add 503 to `expected_errors`")
    run_of(failing_for(200, 503), wait_seconds=250).check()
    run_of(failing_for(200, 503), expected_errors=[503]).check()


def test_other_declarations_and_other_paths_excuse_nothing():
    run = run_of(failing_for(10**6), after=("/order", "/health"), expected_errors=[TimeoutError, 503])
    assert run.violation.oracle == RECOVERING


def test_failures_during_a_fault_are_suspect_if_there_are_three():
    run_of(failing_for(10**6, 503), during=["/order"] * 2, after=()).check()
    assert run_of(failing_for(10**6, 503), during=["/order"] * 3, after=()).violation.oracle == RECOVERING


def test_paths_with_ids_are_judged_together():
    run = run_of(failing_for(10**6, 503), during=["/order/1", "/order/2", "/order/3"], after=())
    assert run.violation.detail.startswith("web keeps answering POST /order/3 with HTTP status 503")


def test_function_may_make_a_new_path_each_time():
    def post_new(_=None):
        return post_and_go_on(f"/order/{uuid.uuid4()}")

    assert run_of(failing_for(10**6), function=post_new).violation.oracle == RECOVERING


@pytest.mark.parametrize("first", [500, 502])
def test_server_that_refuses_duplicates_without_a_log_is_not_blamed(first):
    def make_status():
        stored = set()

        def status_of(target):
            if target in stored:
                return 500
            stored.add(target)
            return first if "late" in target else 200  # A gateway gives up, but the order is stored.

        return status_of

    late = [f"/order?late{number}" for number in range(3)]
    run = run_of(server(make_status), during=late, after=())
    assert run.violation is None
    with pytest.raises(NotTested, match="may only refuse a duplicate: make a new such request in `check`"):
        run.check()
    run_of(server(make_status), during=late, after=["/order?new"]).check()


def test_failures_during_a_fault_suffice_for_a_read_or_with_a_logged_error():
    def get(target="/order"):
        return requests.get(f"http://web{target}", timeout=5).status_code

    def make_status():
        statuses = iter([200])

        def status_of(_):
            try:
                return next(statuses)
            except StopIteration:
                logging.getLogger("web").exception("the request fails")
                return 500

        return status_of

    calls = {"during": ["/order"] * 3, "after": ()}
    assert run_of(failing_for(10**6), function=get, **calls).violation.oracle == RECOVERING
    assert run_of(server(make_status), **calls).violation.oracle == RECOVERING


def test_duplicate_that_only_the_repetition_makes_may_get_status_500():
    def make_status():
        stored = set()

        def status_of(target):
            try:
                if target in stored:
                    raise FileExistsError(target)
                stored.add(target)
                if target == "/order?second":  # It is stored, but a broken connection spoils the answer.
                    raise ConnectionResetError
            except OSError:
                logging.getLogger("web").exception("the request fails")
                return 500
            return 200

        return status_of

    run = run_of(server(make_status), after=["/order?second"]).check()
    assert [call.value for call in run.history] == [200, 500]


class Orders(Workload):
    requests = 8

    def request(self, client, draw):
        yield client.call(post)


@pytest.mark.parametrize(
    ("write", "oracle"), [(IN_PLACE, RECOVERING), (ATOMIC, None)], ids=["torn", "atomic"]
)
def test_search_finds_a_file_that_a_crash_tears(write, oracle, tmp_path):
    (shop := tmp_path / "shop.py").write_text(SHOP.format(write))
    failure = Simulation(Programs({"web": str(shop)}), Orders).search(100 if oracle else 30).failure
    assert (failure and failure.violation.oracle) == oracle
