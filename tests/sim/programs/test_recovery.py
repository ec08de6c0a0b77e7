"""A server that never answers again fails the run, and a call that cannot be repeated does not."""

import asyncio
import re
from contextlib import closing
from functools import partial

import pytest

from quorker_sim import Simulation, Workload
from quorker_sim.cases.subjects import CustomStep
from quorker_sim.world.units import MS
from tests.support.changed_cases import changed
from tests.support.function_hosts import with_functions

pytestmark = pytest.mark.slow

LEAKY_POOL = """
import threading, time

pool = threading.Semaphore()
delays = [0, 1]  # The second call runs out of time, and keeps its connection.

def take():
    pool.acquire()
    time.sleep(delays.pop(0) if time.time() < began + 0.5 else 0)
    pool.release()

began = time.time()
"""


class Refused(Exception):
    pass


async def serve(answer):
    async def handle(reader, writer):
        with closing(writer):
            if word := (await reader.readline()).strip():
                writer.write(await answer(word) + b"\n")

    await (await asyncio.start_server(handle, port=7)).serve_forever()


async def ask(word=b"ask", host="server"):
    reader, writer = await asyncio.open_connection(host, 7)
    with closing(writer):
        writer.write(word + b"\n")
        if await reader.readuntil() != b"yes\n":
            raise Refused


async def yes(_):
    return b"yes"


async def ping():
    await ask(b"ping")


def run_of(hosts, before=(ask,), after=(ask,), wait_seconds=None, **options):
    """Let c1 call the functions `before` a fault, and those `after` it."""

    class Script(Workload):
        def request(self, client, draw):
            for function in before:
                assert (yield client.call(function)).ok
            yield self.cluster.inject("client-pause", 2, ms=1)
            yield self.cluster.sleep(10)
            for function in after:
                yield client.call(function, timeout_ms=300)

    simulation = Simulation(with_functions(hosts, **options), Script, faults=[], wait_seconds=wait_seconds)
    return simulation.run(changed(simulation.case(0), custom=(CustomStep(100 * MS, "Script", 1),)))


def stalling(seconds):
    """Return a server that holds its lock for so long when it is asked for the second time."""

    async def main():
        lock = asyncio.Lock()
        words = []

        async def answer(word):
            async with lock:
                words.append(word)
                await asyncio.sleep(seconds if len(words) == 2 else 0)
            return b"yes"

        await serve(answer)

    return main


def test_server_that_hangs_fails_and_the_story_says_where():
    run = run_of({"server": stalling(10**6)})
    assert "server never answers again: ask() has succeeded before" in str(run.violation)
    assert re.search(r"server +waits in answer at test_recovery.py:\d+, in sleep", run.outline())
    assert len(run.history) == 2


def test_server_may_take_a_minute_and_both_remedies_allow_more():
    run_of({"server": stalling(65)}).check()
    assert run_of({"server": stalling(200)}).violation
    run_of({"server": stalling(200)}, wait_seconds=250).check()
    run_of({"server": stalling(200)}, expected_errors=[TimeoutError]).check()


def test_answers_of_another_host_excuse_no_hang():
    async def ask_other():
        await ask(host="other")

    run = run_of({"server": stalling(10**6), "other": partial(serve, yes)}, before=(ask_other, ask))
    assert "server never answers again" in str(run.violation)


def test_server_that_has_ended_fails():
    async def ending():
        server = asyncio.create_task(serve(answer))
        await is_done.wait()
        server.cancel()

    async def answer(_):
        asyncio.get_running_loop().call_later(0.005, is_done.set)
        return b"yes"

    is_done = asyncio.Event()
    assert re.search("never answers again.*ConnectionRefusedError", str(run_of({"server": ending}).violation))


def test_client_that_is_stuck_fails(tmp_path, monkeypatch):
    (tmp_path / "leaky_pool.py").write_text(LEAKY_POOL)
    monkeypatch.syspath_prepend(tmp_path)
    run = run_of({"server": partial(serve, yes)}, ["leaky_pool:take"], ["leaky_pool:take"])
    assert "c1 is stuck: take() has succeeded before" in str(run.violation)


def once(later):
    """Return a server that grants `ask` once, and then answers it with `later`."""
    granted = []

    async def answer(word):
        if word == b"ask" and granted:
            return await later()
        granted.extend([word] if word == b"ask" else [])
        return b"yes"

    return lambda: serve(answer)


async def no():
    return b"no"


def test_call_may_wait_for_ever_if_its_server_answers_another():
    run_of({"server": once(partial(asyncio.sleep, 10**6))}, before=(ping, ask)).check()


def test_repeated_call_may_be_refused_or_break_an_assertion_of_a_fake():
    answers = []

    async def refuse_then_assert():
        answers.append(b"no")
        assert len(answers) == 1, "charged twice"
        return b"no"

    run_of({"server": once(refuse_then_assert)}).check()
    assert len(answers) == 2


def test_error_that_lasts_after_the_faults_fails_unless_it_is_declared():
    assert "Refused" in str(run_of({"server": once(no)}, after=[ask] * 3).violation)
    run_of({"server": once(no)}, after=[ask] * 3, expected_errors=[Refused]).check()


async def locking_server(releases):
    lock = asyncio.Lock()

    async def handle(reader, writer):
        await lock.acquire()
        try:
            await reader.readuntil()
            await asyncio.sleep(0.05)
            writer.write(b"yes\n")
            await writer.drain()
        except OSError, EOFError:
            if not releases:
                return
        finally:
            writer.close()
        lock.release()

    await (await asyncio.start_server(handle, port=7)).serve_forever()


class Asks(Workload):
    def request(self, client, draw):
        yield client.call(ask)


def test_search_finds_a_lock_that_a_broken_connection_leaks():
    def search(releases):
        return Simulation(with_functions({"server": partial(locking_server, releases)}), Asks).search(20)

    assert "server never answers again" in str(search(False).failure.violation)
    assert search(True).failure is None
