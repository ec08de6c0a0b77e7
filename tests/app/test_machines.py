"""A user's state machine on real members, and the mistakes that users make with one."""

import asyncio
import itertools
import re
import runpy
import signal
import subprocess
import sys
from contextlib import AsyncExitStack, ExitStack, suppress
from pathlib import Path

import pytest
import trio
import trio.testing

from quorker.cli import main
from quorker.machines import MachineError, Rejected, StateMachine, connect, open_member
from quorker.members.loopback_addresses import free_addresses
from quorker.values.failure import sole_member
from quorker_core.errors import EXIT_USAGE, ConfigurationError, IdentityMismatch, InvalidInput, NotApplied
from quorker_core.jobs.commands.catalogue import EnqueueJobs, NewJob
from quorker_core.member.membership_changes import Action, MemberChange
from quorker_jepsen_like.waiting import wait_until
from quorker_transport.client.client import open_client
from quorker_transport.member.config import NodeConfig
from quorker_transport.member.replay_watch import ReplayDiffers
from quorker_transport.member.start import open_node

pytestmark = pytest.mark.slow

ROOT = Path(__file__).parents[2]
EXAMPLE = ROOT / "examples/key_value"
FILES = ("key_value.py", "serve.py", "client.py")
KeyValue = runpy.run_path(str(EXAMPLE / "key_value.py"))["KeyValue"]
Locks = runpy.run_path(str(ROOT / "examples/locks/locks.py"))["Locks"]
SMALL = {"segment_bytes": 1 << 20, "reserve_bytes": 0, "low_bytes": 0}
OFTEN = {"snapshot_after_entries": 5, "keep_entries": 1, **SMALL}


class Careless(KeyValue):
    def apply(self, command):
        match command:
            case "raise":
                self.values["half"] = "done"
                raise KeyError(object())
            case "recurse":
                return self.apply(command)
            case "exit":
                sys.exit(2)
            case "allocate":
                return bytearray(2**62)
            case "count frames":
                with suppress(RecursionError):
                    return 1 + self.apply(command)
                return 0
            case "return a set":
                return {1}
            case "keep a set":
                self.values["set"] = {1}
                return None
            case "refuse":
                raise Rejected("session_expired", "a word that sessions use too")
        return super().apply(command)


def test_manual_shows_the_tested_example():
    page = (ROOT / "docs/simulate/state-machines.md").read_text()
    shown = re.findall(r"^```python\n(.*?)^```$", page, re.MULTILINE | re.DOTALL)
    assert shown[0] == (EXAMPLE / "key_value.py").read_text().split("\n", 2)[2]


def test_example_runs_on_three_processes_and_survives_a_kill(tmp_path):
    addresses = free_addresses(3)
    for name in FILES:
        code = re.sub(
            r"127\.0\.0\.1:780(\d)", lambda at: addresses[int(at[1]) - 1], (EXAMPLE / name).read_text()
        )
        (tmp_path / name).write_text(code)

    def visit(name):
        return subprocess.check_output([sys.executable, "client.py", name], cwd=tmp_path, text=True)

    with ExitStack() as stack:

        def serve(number):
            member = stack.enter_context(subprocess.Popen([sys.executable, "serve.py", number], cwd=tmp_path))
            stack.callback(member.kill)
            return member

        members = [*map(serve, "123")]
        assert visit("Ada") == "['Ada']\n"
        members[0].kill()
        assert visit("Grace") == "['Ada', 'Grace']\n"


@pytest.mark.trio
async def test_state_is_restored_from_the_snapshot_and_the_log_after_a_restart(tmp_path):
    large = b"x" * 200_000
    async with open_member(KeyValue, tmp_path, **OFTEN) as member:
        await member.submit(("put", "large", {1: (large, float("inf"))}))
        for number in range(12):
            assert await member.submit(["append", "list", number]) == number + 1
        await wait_until(lambda: len([*tmp_path.glob("snap/*.snap")]) > 1, "a snapshot is saved")
    async with open_member(KeyValue, tmp_path, **OFTEN) as member:
        assert await member.read("list") == [*range(12)]
        assert await member.read("large") == {1: [large, float("inf")]}


@pytest.mark.trio
async def test_new_member_gets_the_state_as_a_snapshot(tmp_path):
    first, second = free_addresses(2)
    async with open_member(KeyValue, tmp_path / "1", members={1: first}, **OFTEN) as member:
        for number in range(30):
            await member.submit(["append", "list", number])
        async with (
            open_member(KeyValue, tmp_path / "2", node_id=2, listen=second, join=[first], **OFTEN) as new,
            open_client([first]) as operator,
        ):
            await operator.change_member(MemberChange(Action.ADD, 2, second))
            assert await new.submit(["append", "list", 30]) == 31
            assert await new.read("list") == [*range(31)]


@pytest.mark.trio
async def test_two_clients_can_submit_many_concurrent_commands_with_large_results(tmp_path):
    (address,), large = free_addresses(1), "x" * 250_000
    async with (
        open_member(KeyValue, tmp_path, listen=address, **SMALL) as member,
        connect(KeyValue, address) as one,
        connect(KeyValue, address) as other,
    ):
        await member.submit(["put", "large", large])
        async with trio.open_nursery() as nursery:
            for _ in range(80):
                nursery.start_soon(one.submit, ["put", "large", large])
                nursery.start_soon(other.submit, ["append", "list", 0])
        assert len(await one.read("list")) == 80


@pytest.mark.trio
async def test_failures_of_apply_reach_the_caller_and_stop_no_member(tmp_path, caplog):
    async with open_member(Careless, tmp_path, **SMALL) as member:
        for command, cause in (
            ("raise", "KeyError"),
            ("recurse", "RecursionError"),
            ("exit", "SystemExit"),
            ("allocate", "MemoryError"),
            ("return a set", "InvalidInput"),
        ):
            with pytest.raises(MachineError, match=rf"^Careless\.apply failed with {cause}: see the log"):
                await member.submit(command)
        with pytest.raises(MachineError, match=r"Careless\.read failed with TypeError"):
            await member.read(["no key"])
        with pytest.raises(Rejected) as refused:
            await member.submit("refuse")
        assert refused.value.reason == "session_expired"
    assert "raise KeyError(object())" in caplog.text
    async with open_member(Careless, tmp_path, **SMALL) as member:
        assert await member.read("half") == "done"


class Unprintable(BaseException):
    def __str__(self):
        raise KeyboardInterrupt


@pytest.mark.parametrize(
    "error",
    [
        KeyboardInterrupt(),
        GeneratorExit(),
        asyncio.CancelledError(),
        BaseExceptionGroup("", [KeyboardInterrupt()]),
        Unprintable(),
    ],
    ids=lambda error: type(error).__name__,
)
@pytest.mark.trio
async def test_no_base_exception_of_the_code_stops_a_member(tmp_path, caplog, error):
    class Raises(KeyValue):
        def fail(self, *_):
            raise error

        apply = read = on_timer = fail

        def next_timer_ms(self):
            return 0

        def snapshot(self):
            return self.fail() if self.now_ms else {}

    failed = f"failed with {type(error).__name__}"
    async with open_member(Raises, tmp_path, **OFTEN) as member:
        for call in (member.submit, member.read) * 6:
            with pytest.raises(MachineError, match=failed):
                await call(None)
        for method in ("on_timer", "snapshot"):
            await wait_until(
                lambda method=method: f"{method} {failed}" in caplog.text, f"{method} has failed"
            )
        assert (await member.status()).leader == 1


def exit_once(number, _frame):
    signal.signal(number, signal.SIG_IGN)
    sys.exit(1)


@pytest.mark.parametrize(
    ("number", "handler"),
    [
        (signal.SIGINT, signal.default_int_handler),  # trio replaces this handler with its own
        (signal.SIGUSR1, signal.default_int_handler),
        (signal.SIGUSR1, exit_once),
        (signal.SIGUSR1, lambda *_: sys.exit(1)),
    ],
)
def test_signal_inside_apply_never_becomes_a_reply_or_a_state(tmp_path, caplog, number, handler):
    class Interrupted(KeyValue):
        def apply(self, command):
            self.values["halves"] = 1
            # Ctrl-C is delayed, so not even code that catches it can differ on one member.
            with suppress(*[KeyboardInterrupt] * (number == signal.SIGINT)):
                if signals:
                    signal.raise_signal(signals.pop())
                self.values["halves"] = 2
            return self.values["halves"]

    async def serve():
        async with open_member(Interrupted, tmp_path, **SMALL) as member:
            await member.submit(None)
            await trio.sleep_forever()

    signals, before = [number], signal.signal(number, handler)
    try:
        with pytest.raises((KeyboardInterrupt, BaseExceptionGroup)) as raised:
            trio.run(serve)
    finally:
        signal.signal(number, before)
    assert isinstance(sole_member(raised.value), KeyboardInterrupt | SystemExit)
    assert "failed with" not in caplog.text
    with open_member(Interrupted, tmp_path, **SMALL) as member:
        assert member.read("halves") == 2


@pytest.mark.trio
async def test_state_that_cannot_be_saved_as_a_snapshot_is_recovered_from_the_log(tmp_path, caplog):
    async with open_member(Careless, tmp_path, **OFTEN) as member:
        await member.submit("keep a set")
        for number in range(12):
            await member.submit(["append", "list", number])
        await wait_until(lambda: "cannot save a snapshot" in caplog.text, "the member says why")
    async with open_member(Careless, tmp_path, **OFTEN) as member:
        assert await member.read("list") == [*range(12)]


@pytest.mark.trio
async def test_exception_in_restore_raises_machine_error_and_leaves_the_data_usable(tmp_path):
    class Broken(KeyValue):
        name = "KeyValue"

        def restore(self, state):
            assert not state

    async with open_member(KeyValue, tmp_path, **OFTEN) as member:
        for number in range(20):
            await member.submit(["put", "key", number])
        await wait_until(lambda: len([*tmp_path.glob("snap/*.snap")]) > 1, "a snapshot is saved")
    with pytest.raises(MachineError, match=r"KeyValue\.restore failed"):
        await AsyncExitStack().enter_async_context(open_member(Broken, tmp_path, **OFTEN))
    async with open_member(KeyValue, tmp_path, **OFTEN) as member:
        assert await member.read("key") == 19


@pytest.mark.trio
async def test_member_stops_if_its_results_differ_from_the_results_of_the_majority(tmp_path):
    class Odd(KeyValue):
        name = "KeyValue"

        def apply(self, command):
            return -super().apply(command)

    members, stopped = dict(enumerate(free_addresses(3), 1)), {}

    async def serve(machine, number):
        try:
            async with open_member(machine, tmp_path / f"{number}", node_id=number, members=members, **SMALL):
                await trio.sleep_forever()
        except Exception as error:  # noqa: BLE001
            stopped[number] = str(error)

    async with trio.open_nursery() as nursery:
        for number, machine in enumerate((KeyValue, KeyValue, Odd), 1):
            nursery.start_soon(serve, machine, number)
        async with connect(KeyValue, [*members.values()]) as client:
            for number in itertools.takewhile(lambda _: not stopped, range(2_000)):
                await client.submit(["append", "list", number])
        nursery.cancel_scope.cancel()
    assert [*stopped] == [3]
    assert "but a majority has" in stopped[3]


@pytest.mark.parametrize("command", [{1}, 2**64, {(1, 2): 3}, "\ud800", b"x" * 300_000], ids=range(5))
@pytest.mark.trio
async def test_command_that_cannot_be_encoded_is_not_sent(tmp_path, command):
    async with open_member(KeyValue, tmp_path, **SMALL) as member:
        with pytest.raises(InvalidInput, match=r"^the command (cannot be encoded|has 300005 bytes)"):
            await member.submit(command)


@pytest.mark.trio
async def test_data_directory_cannot_be_opened_with_another_state_machine(tmp_path):
    async with open_member(KeyValue, tmp_path, **SMALL):
        pass
    for opening, error, words in (
        (open_member(Careless, tmp_path), IdentityMismatch, r"machine KeyValue.*not to .*machine Careless"),
        (open_node(NodeConfig(data_dir=tmp_path)), IdentityMismatch, r"machine KeyValue.*not to 'default'"),
        (
            open_node(NodeConfig(data_dir=tmp_path, cluster="default (machine KeyValue)")),
            ConfigurationError,
            "destroy",
        ),
    ):
        with pytest.raises(error, match=words):
            await AsyncExitStack().enter_async_context(opening)


@pytest.mark.trio
async def test_custom_state_machine_refuses_job_commands_and_clients_of_other_state_machines(tmp_path):
    (address,) = free_addresses(1)
    async with open_member(KeyValue, tmp_path, listen=address, **SMALL), open_client([address]) as jobs:
        with pytest.raises(Rejected, match="runs the state machine KeyValue and stores no jobs"):
            await jobs.submit(EnqueueJobs((NewJob("task", b"", "default"),)))
        with pytest.raises(IdentityMismatch, match="machine KeyValue"):
            await AsyncExitStack().enter_async_context(connect(Careless, address))


def test_stack_has_the_same_room_for_a_command_and_for_its_replay(tmp_path):
    class Counts(Careless):
        def apply(self, command):
            self.values["frames"] = super().apply(command)
            return self.values["frames"]

    with open_member(Counts, tmp_path, **SMALL) as member:
        frames = member.submit("count frames")
    with open_member(Counts, tmp_path, **SMALL) as member:
        assert member.read("frames") == frames


@pytest.mark.parametrize(
    "settings", [SMALL, OFTEN, {**SMALL, "supports": 6}], ids=["log", "snapshot", "level 6"]
)
def test_backup_of_a_stopped_member_restores_the_state(tmp_path, settings):
    old, file, new = (str(tmp_path / name) for name in ("old", "file", "new"))
    with open_member(KeyValue, old, **settings) as member:
        for number in range(12):
            member.submit(["append", "list", number])
    assert main(["backup", file, "--data", old]) == main(["backup", "show", file]) == 0
    assert main(["restore", file, new]) == 0
    for length in (13, 14):
        with open_member(KeyValue, new, **SMALL) as member:
            assert member.submit(["append", "list", length - 1]) == length
            assert member.read("list") == [*range(length)]


def test_one_restore_gives_its_state_to_members_that_start_empty(tmp_path):
    members = dict(enumerate(free_addresses(3), 1))
    with open_member(KeyValue, tmp_path / "old", **SMALL) as member:
        member.submit(["append", "list", 0])
    restore = ["restore", f"{tmp_path}/old", f"{tmp_path}/2", "--id", "2", "--others-join"]
    assert main(restore) == EXIT_USAGE
    assert main([*restore, "--members", ",".join(f"{node}={at}" for node, at in members.items())]) == 0

    def start(node):
        where = {"listen": members[node], "join": [] if node == 2 else [members[2]]}
        return open_member(KeyValue, tmp_path / f"{node}", node_id=node, **where, **SMALL)

    with start(1) as first, start(3) as third:
        with pytest.raises(NotApplied):  # The empty members are a majority, but begin no cluster.
            first.submit(["append", "list", "early"], timeout=0.2)
        with start(2):
            assert first.submit(["append", "list", 1]) == 2
            assert third.submit(["append", "list", 2]) == 3
    with start(1) as first, start(3):
        assert first.read("list") == [0, 1, 2]


class Negates(KeyValue):
    name = "KeyValue"

    def apply(self, command):
        return -super().apply(command)


def test_member_whose_replay_differs_never_starts_and_the_old_code_still_does(tmp_path):
    with open_member(KeyValue, tmp_path, **SMALL) as member:
        for _ in range(20):  # The replay takes several rounds, between which a snapshot is due.
            member.submit(["append", "list", bytes(200_000)])
    for _ in range(2):
        with pytest.raises(ReplayDiffers, match="code_version"), open_member(Negates, tmp_path, **OFTEN):
            pytest.fail("the member has started")
    with open_member(KeyValue, tmp_path, **SMALL) as member:
        assert member.submit(["append", "list", 0]) == 21


@pytest.mark.trio
async def test_member_stops_if_a_trial_damages_its_state_and_continues_after_the_remedy(tmp_path):
    row = {}  # like a database that all instances use

    class Euros(StateMachine):
        name, replaces_all = "Bank", False

        def apply(self, amount):
            row["amount"] = amount

        def read(self, query):
            return row

        def snapshot(self):
            return row

        def restore(self, state):
            if self.replaces_all:
                row.clear()
            row.update(state)

    class Currencies(Euros):
        code_version, previous_code = 2, Euros

        def restore(self, state):
            if state:
                row.update(state, currency="EUR")

    async def deploy(machine, version):
        row.clear()
        async with open_member(machine, tmp_path, **SMALL) as member:
            await member.submit(5)
            while (await member.status()).code_version != version:  # noqa: ASYNC110
                await trio.sleep(0.05)
            return await member.read(None)

    assert await deploy(Euros, 1) == {"amount": 5}
    with pytest.raises(ConfigurationError, match="instances of Bank share"):
        await deploy(Currencies, 2)
    assert await deploy(Euros, 1) == {"amount": 5}
    Euros.replaces_all = True
    assert await deploy(Currencies, 2) == {"amount": 5, "currency": "EUR"}


@pytest.mark.trio
async def test_new_version_takes_over_behind_a_snapshot_that_the_old_code_refuses(tmp_path):
    class Second(Negates):
        code_version, previous_code = 2, KeyValue

    class Alone(Second):
        previous_code = None

    first, second = free_addresses(2)
    async with open_member(KeyValue, tmp_path / "1", listen=first, **SMALL) as member:
        assert await member.submit(["append", "list", 0]) == 1
    async with open_member(Second, tmp_path / "1", listen=first, **SMALL) as member:
        while (await member.status()).code_version != 2:  # noqa: ASYNC110
            await trio.sleep(0.05)
        assert await member.submit(["append", "list", 1]) == -2
    with pytest.raises(ConfigurationError, match="needs code_version 2, but this code has only 1"):
        await AsyncExitStack().enter_async_context(open_member(KeyValue, tmp_path / "1", **SMALL))
    async with (
        open_member(Alone, tmp_path / "1", listen=first, **SMALL),
        open_member(Alone, tmp_path / "2", node_id=2, listen=second, join=[first], **SMALL) as new,
        open_client([first]) as operator,
    ):
        await operator.change_member(MemberChange(Action.ADD, 2, second))
        assert await new.submit(["append", "list", 2]) == -3


@pytest.mark.trio
async def test_read_sees_a_lease_end_without_a_timer_and_only_such_a_read_writes(tmp_path):
    async with open_member(Locks, tmp_path, supports=6, **SMALL) as locks:
        await locks.submit(["acquire", "a", "ada", 50])
        await trio.sleep(0.06)
        assert await locks.read("a") is None
        before = (await locks.status()).last_index
        for _ in range(50):
            assert await locks.read("free") is None
        assert (await locks.status()).last_index - before < 25


def test_asyncio_client_waits_for_a_timer_of_a_sync_member(tmp_path):
    async def stand_by():
        async with connect(Locks, address) as locks:
            token = await locks.submit(["acquire", "a", "ada", 300])
            assert await locks.wait_for_change("a", {"owner": "ada", "token": token}, timeout=20) is None
            with pytest.raises(TimeoutError):
                await locks.wait_for_change("a", None, timeout=0.1)
            with pytest.raises(InvalidInput, match="a client never leads"):
                await locks.wait_for_leadership()

    (address,) = free_addresses(1)
    with open_member(Locks, tmp_path, listen=address, **SMALL) as member:
        member.wait_for_leadership()
        asyncio.run(stand_by())
        with connect(Locks, address) as locks:
            assert locks.submit(["acquire", "a", "grace", 300]) == 2


@pytest.mark.trio
async def test_wait_for_a_change_does_not_poll(tmp_path):
    class Counts(KeyValue):
        def read(self, key):
            reads.append(key)
            return super().read(key)

    async def wait():
        assert await client.wait_for_change("key", None) == 1

    reads, (address,) = [], free_addresses(1)
    async with (
        open_member(Counts, tmp_path, listen=address, **SMALL) as member,
        connect(Counts, address) as client,
        trio.open_nursery() as nursery,
    ):
        nursery.start_soon(wait)
        await wait_until(lambda: reads, "the client has read")
        await trio.sleep(0.3)
        await member.submit(["put", "key", 1])
    assert len(reads) == 2


@pytest.mark.trio
async def test_timeout_covers_the_wait_for_a_place_among_the_commands(tmp_path):
    members = dict(enumerate(free_addresses(3), 1))
    async with (
        open_member(KeyValue, tmp_path, members=members, rejoin_if_empty=False, **SMALL) as member,
        trio.open_nursery() as tasks,
    ):
        for _ in range(48):
            tasks.start_soon(member.submit, "waits")
        await trio.testing.wait_all_tasks_blocked()
        with pytest.raises(NotApplied, match="48 earlier commands"):
            await member.submit("late", timeout=0.05)
        with pytest.raises(NotApplied, match=r"within 0\.05 s"):
            await member.read("key", timeout=0.05)
        tasks.cancel_scope.cancel()


class Waits(KeyValue):
    async def apply(self, command): ...


class NeedsArguments(KeyValue):
    def __init__(self, size): ...


class StartsWithASet(KeyValue):
    def __init__(self):
        self.values = set()


@pytest.mark.parametrize(
    ("machine", "words"),
    [
        (KeyValue(), "pass the class itself"),
        (StateMachine, "must define the methods apply, restore, snapshot"),
        (Waits, "must not be async"),
        (NeedsArguments, "must work without arguments"),
        (StartsWithASet, "cannot be saved and restored"),
        (type("Same", (KeyValue,), {"previous_code": KeyValue}), "must be above 1"),
        (
            type("Renamed", (KeyValue,), {"previous_code": KeyValue, "code_version": 2}),
            "give both the `name`",
        ),
    ],
)
@pytest.mark.trio
async def test_unusable_class_is_refused_before_any_file_is_made(tmp_path, machine, words):
    with pytest.raises(ConfigurationError, match=words):
        await AsyncExitStack().enter_async_context(open_member(machine, tmp_path / "data"))
    assert not (tmp_path / "data").exists()
