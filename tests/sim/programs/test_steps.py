"""A fault can wait for a send, a sync or a commit of a program."""

import asyncio
import os
import socket
import sqlite3
import time
from contextlib import suppress
from functools import partial

import pytest
import trio

from quorker_sim import Simulation, Workload
from tests.sim.programs.running import run_script
from tests.support.function_hosts import with_functions

pytestmark = pytest.mark.slow

LONG = 20_000


def under(kind, who, function, hosts, *, seed=0, runs_in="asyncio", ms=20, **fault):
    """Inject a fault, and call the function twice."""

    def script(cluster, client):
        cluster.inject(kind, who, ms=ms, **fault)
        for _ in range(2):
            yield client.call(function, timeout_ms=20_000)
            yield cluster.sleep(100)

    return run_script(script, hosts, seed=seed, runs_in=runs_in).check()


def fetch():
    """Return all bytes that arrive, how the connection ends, and after how many seconds."""
    data, began = b"", time.monotonic()
    with socket.create_connection(("server", 7000)) as connection:
        try:
            while part := connection.recv(LONG):
                data += part
        except ConnectionResetError:
            return data, "reset", time.monotonic() - began
    return data, "end", time.monotonic() - began


def in_thread(messages):
    listener = socket.create_server(("0.0.0.0", 7000))
    while True:
        with listener.accept()[0] as connection, suppress(OSError):
            for message in messages():
                connection.sendall(message)


async def in_asyncio(messages):
    async def handle(_, writer):
        writer.transport.set_write_buffer_limits(0)
        with suppress(OSError):
            for message in messages():
                writer.write(message)
                await writer.drain()
        writer.close()

    await (await asyncio.start_server(handle, "0.0.0.0", 7000)).serve_forever()


async def in_trio(messages):
    async def handle(stream):
        with suppress(trio.BrokenResourceError):
            for message in messages():
                await stream.send_all(message)

    await trio.serve_tcp(handle, 7000, host="0.0.0.0")


def served(kind, messages, server=in_asyncio, **options):
    runs_in = "trio" if server is in_trio else "asyncio"
    run = under(kind, "server", fetch, {"server": partial(server, messages)}, runs_in=runs_in, **options)
    return [call.value for call in run.history]


SERVERS = pytest.mark.parametrize("server", [in_thread, in_asyncio, in_trio])


@SERVERS
@pytest.mark.parametrize(
    ("step", "nth", "sent"), [("before-send", 40, 39), ("after-send", 40, 40), ("any", 4, 2)]
)
def test_crash_ends_the_code_at_its_send_although_the_kernel_splits_some(server, step, nth, sent):
    passed = []

    def messages():
        for number in range(50):
            yield b"0123456789"
            passed.append(number)

    first, second = served("crash", messages, server, step=step, nth=nth)
    assert (len(first[0]), len(second[0])) == (10 * sent, 500)
    assert len(passed) - 50 == (sent if step == "before-send" else sent - 1)


@SERVERS
@pytest.mark.parametrize("kind", ["crash", "connection-reset"])
def test_only_a_long_message_is_cut(server, kind):
    first, second = served(kind, lambda: [bytes(1_460), bytes(LONG)], server, step="mid-send")
    assert 1_460 < len(first[0]) < len(second[0]) == 1_460 + LONG
    assert first[1] == "reset" or kind == "crash"


@pytest.mark.parametrize("step", ["none", "mid-send"])
def test_held_message_is_late_but_complete_and_in_order(step):
    first, second = served("hold", lambda: [bytes(LONG), b"next"], step=step, ms=6_000)
    assert first[0] == second[0] == bytes(LONG) + b"next"
    assert (round(first[2]), round(second[2])) == (6, 0)


def test_client_crashes_at_its_own_step():
    def ask():
        with socket.create_connection(("server", 7000)) as connection:
            connection.sendall(b"?")

    run = under("client-crash", 1, ask, {"server": partial(in_thread, list)}, step="after-send")
    assert [call.ok for call in run.history] == [False, True]


@pytest.mark.parametrize("isolation_level", [None, "DEFERRED"])
@pytest.mark.parametrize(("step", "rows"), [("before-commit", b"1"), ("after-commit", b"2")])
def test_crash_at_the_third_commit(isolation_level, step, rows):
    def messages():
        db = sqlite3.connect("/data/db", isolation_level=isolation_level)
        db.executescript("begin; create table if not exists t (n); commit")
        yield b"%d" % db.execute("select count(*) from t").fetchone()
        for _ in range(4):
            with db:
                db.execute("insert into t values (1)")

    assert served("crash", messages, step=step, nth=3)[1][0] == rows


@pytest.mark.parametrize(
    "statements",
    [
        "-- a comment\ninsert into t values (1)",
        "with one as (select 1) insert into t select * from one",
        "savepoint s; insert into t values (1); release s",
    ],
)
def test_crash_after_a_commit_in_any_spelling(statements):
    def messages():
        db = sqlite3.connect("/data/db", isolation_level=None)
        db.execute("create table if not exists t (n)")
        yield b"%d" % db.execute("select count(*) from t").fetchone()
        for statement in statements.split(";") * 4:
            db.execute(statement)

    assert served("crash", messages, step="after-commit", nth=3)[1][0] == b"2"


@pytest.mark.parametrize(("step", "found"), [("before-sync", {b"a", b"b"}), ("after-sync", {b"b"})])
def test_crash_at_the_second_sync(step, found):
    def messages():
        file = os.open("/data/file", os.O_RDWR | os.O_CREAT)
        yield os.pread(file, 1, 0)
        for letter in (b"a", b"b", b"c"):
            os.pwrite(file, letter, 0)
            os.fsync(file)

    assert {served("crash", messages, step=step, nth=2, seed=seed)[1][0] for seed in range(20)} == found


def transfer():
    db = sqlite3.connect("/data/db", isolation_level=None)
    db.execute("create table if not exists money as select 100 as a, 0 as b")
    db.execute("update money set a = a - 1")
    db.execute("update money set b = b + 1")
    yield b"%d" % db.execute("select a + b from money").fetchone()


class Transfers(Workload):
    requests = 6

    def request(self, client, draw):
        yield client.call(fetch)

    def check(self, client):
        assert (yield client.call(fetch)).value[0] == b"100"


@pytest.mark.parametrize("faults", [None, ["crash"]])
def test_search_crashes_between_two_commits_and_the_saved_run_repeats(faults, tmp_path):
    simulation = Simulation(
        with_functions({"server": partial(in_asyncio, transfer)}), Transfers, faults=faults
    )
    failure = simulation.search().failure
    assert any(" a commit, and stays down" in event.text for event in failure.story.events)
    failure.save_scenario(tmp_path / "lost.toml")
    assert simulation.run(tmp_path / "lost.toml").report.digest == failure.report.digest


def test_failure_shrinks_to_one_crash_at_a_step():
    simulation = Simulation(with_functions({"server": partial(in_asyncio, transfer)}), Transfers)
    smallest = simulation.search().failure.shrink()
    assert [fault.waits for fault in smallest.case.plan] == [True]
    assert " a commit, and stays down" in smallest.outline()


def test_default_search_finds_a_client_that_takes_a_part_for_the_whole():
    class Downloads(Workload):
        requests = 6

        def request(self, client, draw):
            call = yield client.call(fetch)
            assert not call.ok or call.value[1] == "reset" or len(call.value[0]) in (0, LONG)

    server = partial(in_asyncio, lambda: [bytes(LONG)])
    assert (
        "in the middle of a message"
        in Simulation(with_functions({"server": server}), Downloads).search().failure.outline()
    )
