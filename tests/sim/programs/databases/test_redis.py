"""Tests the simulated Redis through redis-py and through plain sockets."""

import asyncio
import os
import socket
import subprocess
import sys
import time
import uuid
from contextlib import ExitStack
from importlib.metadata import PackageNotFoundError
from pathlib import Path

import pytest
import redis
import redis.asyncio
from hypothesis import given
from hypothesis import strategies as st

from quorker import App
from quorker_core.errors import InvalidInput
from quorker_sim import NotTested, Programs, Redis, Simulation, Workload
from quorker_sim.programs.databases.redis import host
from quorker_sim.programs.databases.redis.resp import encoded, take_command
from tests.sim.programs.running import run_call, run_script, value_of

pytestmark = pytest.mark.slow

ROOT = Path(__file__).parents[4]
CACHE = {"cache": Redis()}
both_protocols = pytest.mark.parametrize("protocol", [2, 3])


def connect(protocol=2, module=redis, **options):
    return module.Redis(host="cache", protocol=protocol, decode_responses=True, **options)


def answer_to(data):
    """Send bytes, and return all that arrives until the server closes the connection."""
    with socket.create_connection(("cache", 6379)) as sock, sock.makefile("rb") as replies:
        sock.sendall(data)
        return replies.read()


@both_protocols
def test_replies_keep_their_types(protocol):
    def use():
        cache = connect(protocol)
        cache.hset("hash", "a", "1\r\n2")
        cache.zadd("ranks", {"a": 0.1, "b": float("inf")})
        cache.sadd("set", "a")
        cache.set("large", "x" * 300_000)
        assert len(cache.get("large")) == 300_000
        with pytest.raises(redis.ResponseError, match="WRONGTYPE"):
            cache.smembers("hash")
        return (
            cache.hgetall("hash"),
            cache.zmscore("ranks", ["a", "b"]),
            cache.smembers("set"),
            cache.get("x"),
        )

    assert value_of(use, CACHE) == ({"a": "1\r\n2"}, [0.1, float("inf")], {"a"}, None)


@both_protocols
@pytest.mark.parametrize("username", [None, "shop"])
def test_every_password_is_accepted(protocol, username):
    assert value_of(lambda: connect(protocol, username=username, password="made-up").ping(), CACHE)


def test_key_expires_in_simulated_time():
    def use():
        (cache := connect()).set("key", "value", ex=10)
        time.sleep(9.5)
        before = cache.get("key")
        time.sleep(1)
        return before, cache.get("key")

    assert value_of(use, CACHE) == ("value", None)


def test_expiry_of_a_key_that_nobody_reads_is_published():
    def use():
        (cache := connect()).config_set("notify-keyspace-events", "Ex")
        (events := cache.pubsub(ignore_subscribe_messages=True)).subscribe("__keyevent@0__:expired")
        cache.set("key", "value", ex=1)
        return next(events.listen())["data"]

    assert value_of(use, CACHE) == "key"


BLOCKING = {
    "BLPOP list 2": "RPUSH list item",
    "BRPOPLPUSH list other 2": "RPUSH list item",
    "BLMOVE list other LEFT RIGHT 2": "RPUSH list item",
    "BLMPOP 2 1 list LEFT": "RPUSH list item",
    "BZPOPMIN ranks 2": "ZADD ranks 1 item",
    "BZMPOP 2 1 ranks MIN": "ZADD ranks 1 item",
    "XREAD BLOCK 2000 STREAMS stream $": "XADD stream * name item",
    "XREADGROUP GROUP group me BLOCK 2000 STREAMS stream >": "XADD stream * name item",
}


@both_protocols
@pytest.mark.parametrize(("read", "write"), BLOCKING.items())
def test_blocking_command_waits_for_its_timeout_or_for_a_write(read, write, protocol):
    async def use():
        async with connect(protocol, redis.asyncio) as cache:
            await cache.xgroup_create("stream", "group", mkstream=True)
            began = time.monotonic()
            assert not await cache.execute_command(*read.split())
            assert round(time.monotonic() - began) == 2
            assert await cache.keys() == ["stream"]
            reading = asyncio.create_task(cache.execute_command(*read.split()))
            await asyncio.sleep(1)
            await cache.execute_command(*write.split())
            return await asyncio.wait_for(reading, 0.5)

    assert "item" in repr(value_of(use, CACHE))


def test_oldest_waiter_that_is_still_connected_is_served_first():
    async def use():
        async with connect(module=redis.asyncio) as cache:
            waiters = []
            for _ in range(3):
                waiters.append(asyncio.create_task(cache.blpop("list")))
                await asyncio.sleep(0.2)
            waiters[0].cancel()
            await asyncio.sleep(0.2)
            own = await cache.pipeline(transaction=False).rpush("list", "a", "b", "c").lpop("list").execute()
            return [each[1] for each in (await waiters[1], await waiters[2], own)]

    assert value_of(use, CACHE) == ["a", "b", "c"]


def test_blocking_command_does_not_wait_in_a_transaction():
    def use():
        return connect().pipeline().incr("count").blpop("list").blmove("list", "other", 0).execute()

    assert value_of(use, CACHE) == [1, None, None]


@both_protocols
def test_watch_sees_the_write_of_another_connection(protocol):
    def use():
        cache = connect(protocol)
        (transaction := cache.pipeline()).watch("key")
        cache.set("key", "theirs")
        transaction.multi()
        with pytest.raises(redis.WatchError):
            transaction.set("key", "ours").execute()
        return cache.get("key")

    assert value_of(use, CACHE) == "theirs"


@both_protocols
def test_message_reaches_those_who_are_subscribed(protocol):
    def use():
        cache = connect(protocol)
        exact, pattern, closed = (cache.pubsub(ignore_subscribe_messages=True) for _ in range(3))
        exact.subscribe("news")
        pattern.psubscribe("n*")
        closed.subscribe("news")
        closed.close()
        time.sleep(1)
        return cache.publish("news", "hello"), next(exact.listen())["data"], next(pattern.listen())["data"]

    assert value_of(use, CACHE) == (2, "hello", "hello")


def test_lua_script_of_a_lock_notices_that_it_has_expired():
    def use():
        first, second = (connect().lock("lock", timeout=1) for _ in range(2))
        assert first.acquire()
        assert second.acquire()
        with pytest.raises(redis.exceptions.LockNotOwnedError):
            first.release()
        second.release()
        return second.locked()

    assert value_of(use, CACHE) is False


@pytest.mark.parametrize(("durable", "kept"), [(True, ["key"]), (False, [])])
def test_crash_keeps_only_the_keys_of_a_durable_server(durable, kept):
    def write():
        (cache := connect()).set("key", 1)
        cache.set("brief", 1, px=500)
        return cache.script_load("return 1")

    def script(cluster, client):
        digest = (yield client.call(write)).value
        yield cluster.inject("crash", "cache", duration=1)
        yield cluster.sleep(100)
        yield client.call(lambda: (connect().keys(), connect().script_exists(digest)))

    assert run_script(script, {"cache": Redis(durable=durable)}).check().history[-1].value == (kept, [False])


def counters_after(fault, last_command="PING"):
    """Return what the seeds read after three increments, another command and the fault."""

    def write():
        cache = connect()
        for _ in range(3):
            cache.incr("n")
        cache.execute_command(last_command)

    def script(cluster, client):
        yield client.call(write)
        yield cluster.inject(fault, "cache", duration=1)
        yield cluster.sleep(100)
        yield client.call(lambda: connect().get("n"))

    runs = [run_script(script, CACHE, seed=seed).check() for seed in range(30)]
    for run in runs:
        assert run.history[-1].value == "3" or "loses the writes of the last" in run.outline()
    return {run.history[-1].value for run in runs}


def test_crash_goes_back_to_any_earlier_state_by_default():
    assert counters_after("crash") == {None, "1", "2", "3"}


@pytest.mark.parametrize(("fault", "command"), [("stop", "PING"), ("crash", "SAVE"), ("crash", "BGSAVE")])
def test_shutdown_and_save_keep_all_keys(fault, command):
    assert counters_after(fault, command) == {"3"}


def draw_from_everything():
    letters = "a b c d e f g h"
    commands = (
        f"SADD set {letters};HSET hash {letters};MSET {letters};SMEMBERS set;SUNION set set;SINTER set set;"
        "SDIFF set none;SSCAN set 0;SPOP set;SRANDMEMBER set;ZUNION 1 set;HGETALL hash;HKEYS hash;HVALS hash;"
        "HRANDFIELD hash;KEYS *;SCAN 0;RANDOMKEY;XADD stream * a b;TIME;INFO;CLIENT LIST;SORT set BY nosort;"
        "EVAL 'return math.random(1000000)' 0;QUIT;"
    )
    return answer_to(commands.replace(";", "\r\n").encode()), uuid.uuid1()


def test_random_values_follow_the_seed():
    first, again, other = (value_of(draw_from_everything, CACHE, seed=seed) for seed in (0, 0, 1))
    assert first == again != other
    assert b"-ERR" not in first[0]


def test_replies_do_not_depend_on_the_hash_seed():
    code = (
        "from tests.sim.programs.databases.test_redis import *; print(value_of(draw_from_everything, CACHE))"
    )
    variables = os.environ | {"PYTHONHASHSEED": "12345"}
    printed = subprocess.check_output([sys.executable, "-c", code], cwd=ROOT, env=variables, text=True)
    assert printed == f"{value_of(draw_from_everything, CACHE)}\n"


def test_uuid1_keeps_its_arguments_and_counts_the_time_of_its_host():
    first, second, now = value_of(lambda: (uuid.uuid1(5, 6), uuid.uuid1(5, 6), time.time()))
    assert (first.version, first.node, first.clock_seq) == (1, 5, 6)
    assert first.time < second.time
    assert first.time / 1e7 - 12_219_292_800 == pytest.approx(now, abs=0.01)


@pytest.mark.parametrize(
    "data",
    [b"*x\r\n", b"*1\r\n:1\r\n", b"*1\r\n$-5\r\n", b"*1\r\n$999999999\r\n", b"GET 'a\n", b"x" * 65_536],
    ids=lambda data: repr(data[:20]),
)
def test_malformed_input_ends_only_its_connection(data):
    answer, next_answer = value_of(lambda: (answer_to(data), answer_to(b"\r\n*0\r\nPING\r\nQUIT\r\n")), CACHE)
    assert answer.startswith(b"-ERR Protocol error: ")
    assert next_answer == b"+PONG\r\n+OK\r\n"


@given(st.lists(st.lists(st.binary(), max_size=3), max_size=3))
def test_commands_may_arrive_byte_by_byte(commands):
    buffer, taken = bytearray(), []
    for byte in b"".join(encoded(each, is_resp3=False) for each in commands):
        buffer.append(byte)
        if (command := take_command(buffer)) is not None:
            taken.append(command)
    assert (taken, buffer) == (commands, b"")


@both_protocols
def test_client_list_shows_the_address_and_the_state_of_each_connection(protocol):
    states = {
        "": {"flags": "N", "cmd": "NULL", "name": "", "multi": "-1", "idle": "2"},
        "CLIENT SETNAME ann": {"cmd": "client|setname", "name": "ann"},
        "SELECT 3\nBLPOP list 0": {"flags": "b", "db": "3", "cmd": "blpop", "idle": "2"},
        "SUBSCRIBE a b\nPSUBSCRIBE c*": {"flags": "P", "sub": "2", "psub": "1", "ssub": "0"},
        "WATCH key\nMULTI\nGET key": {"flags": "x", "multi": "1", "watch": "1"},
    }

    def use():
        with ExitStack() as stack:
            sockets = [stack.enter_context(socket.create_connection(("cache", 6379))) for _ in states]
            for sock, commands in zip(sockets, states, strict=True):
                sock.sendall(f"{commands}\n".encode())
            time.sleep(2.2)
            ends = [["{}:{}".format(*end) for end in (s.getsockname(), s.getpeername())] for s in sockets]
            return ends, (cache := connect(protocol)).client_list(), cache.client_info()

    ends, clients, own = value_of(use, CACHE)
    listed = {each["addr"]: each for each in clients}
    for (address, server), expected in zip(ends, states.values(), strict=True):
        assert int(listed[address]["age"]) in (2, 3)  # Redis subtracts whole seconds.
        assert {**expected, "laddr": server}.items() <= listed[address].items()
    assert (own["cmd"], own["resp"], own["idle"]) == ("client|info", str(protocol), 0)
    assert listed[own["addr"]]["id"] == str(own["id"])


@both_protocols
@pytest.mark.parametrize("block", [None, 100])
def test_reading_a_missing_stream_is_nogroup_and_the_call_shows_that_text(protocol, block):
    def use():
        (cache := connect(protocol)).xgroup_create("kept", "streams", mkstream=True)
        cache.xreadgroup("streams", "me", {"kept": ">", "lost": ">"}, block=block)

    run = run_call(use, CACHE)
    text = "NOGROUP No such key 'lost' or consumer group 'streams' in XREADGROUP with GROUP option"
    assert str(run.history[0].error) == f'the function raised ResponseError("{text}")'
    assert f'raises ResponseError("{text}")' in [event.text for event in run.story.events]


def test_client_kill_closes_the_connection():
    assert value_of(lambda: answer_to(b"CLIENT KILL ID 1 SKIPME no\r\nPING\r\n"), CACHE) == b":1\r\n"


@pytest.mark.parametrize(
    ("command", "words"),
    [
        (b"REPLICAOF a 1", "does not know a command REPLICAOF of c"),
        (b"HELLO 2 SETNAME \xff", "raises UnicodeDecodeError for a command HELLO"),
    ],
)
def test_gap_of_the_imitation_is_an_error_and_not_tested(command, words):
    class Send(Workload):
        def request(self, client, draw):
            assert (yield client.call(answer_to, command + b"\r\nQUIT\r\n")).value.startswith(b"-ERR")

    with pytest.raises(NotTested, match=words):
        Simulation(Programs(CACHE), Send, faults=[]).check(1)
    Simulation(Programs(CACHE), Send, faults=[], expected_errors=[redis.ResponseError]).check(1)


def test_outline_has_one_line_for_a_transaction_and_hides_no_error():
    def use():
        cache = connect()
        cache.pipeline().incr("n").set("rq:worker:a", "idle").get("n").execute()
        with pytest.raises(redis.ResponseError):
            cache.incr("rq:worker:a")
        (late := cache.pipeline()).watch("n")
        connect().set("n", '{"body": "", "headers": 1}')
        late.multi()
        with pytest.raises(redis.WatchError):
            late.set("n", 2).execute()

    lines = run_call(use, CACHE).check().outline().splitlines()
    assert [line.partition("#1 ")[2] for line in lines if "#1 " in line] == [
        "MULTI; INCRBY n 1 -> 1; GET n -> '1'; EXEC",
        "INCRBY rq:worker:a 1 -> ERR value is not an integer or out of range",
        "WATCH n -> OK",
        "MULTI; SET n 2; EXEC -> nil",
    ]


def test_story_has_a_short_and_printable_line_for_each_command():
    def use():
        (cache := connect(password="made-up")).set("key", "\x1b[0m\n")
        cache.mget("key", "x" * 100)
        cache.blpop("list", 1)

    events = run_call(use, CACHE).check().story.events
    assert [each.text.partition("#1 ")[2] for each in events if "#1 " in each.text] == [
        r"SET key '\x1b[0m\n' -> OK",
        rf"MGET key {'x' * 48}... -> ['\x1b[0m\n', nil]",
        "BLPOP list 1 waits",
        "BLPOP list 1 -> nil",
    ]


@pytest.mark.parametrize(
    ("hosts", "app", "is_shared"), [(CACHE, None, False), ({}, None, True), (CACHE, App, True)]
)
def test_dramatiq_is_imported_anew_only_beside_redis_and_without_an_app(
    hosts, app, is_shared, tmp_path, monkeypatch
):
    monkeypatch.setattr("dramatiq.mark", True, raising=False)
    (program := tmp_path / "main.py").write_text(
        f"import dramatiq\nassert hasattr(dramatiq, 'mark') is {is_shared}"
    )
    options = {"app": app("shop"), "workers_on": ["web"]} if app else {}
    assert run_call(time.time, {**hosts, "web": str(program)}, **options).check().history


def test_missing_fakeredis_is_refused_with_the_remedy(monkeypatch):
    def missing(name):
        raise PackageNotFoundError(name)

    monkeypatch.setattr(host, "version", missing)
    with pytest.raises(InvalidInput, match=r"fakeredis, which is not installed.*quorker\[sim-redis\]"):
        Redis()


@pytest.mark.parametrize("options", [{"durable": "no"}, {"port": 0}])
def test_bad_option_is_refused(options):
    with pytest.raises(InvalidInput, match="it must be"):
        Redis(**options)
