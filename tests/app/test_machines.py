"""A user's state machine on real members, and the mistakes that users make with one."""

from __future__ import annotations

import itertools
import re
import runpy
import subprocess
import sys
from contextlib import AsyncExitStack, ExitStack
from pathlib import Path

import pytest
import trio

from quorker.machines import MachineError, Rejected, StateMachine, connect, open_member
from quorker.members.loopback_addresses import free_addresses
from quorker_core.errors import ConfigurationError, IdentityMismatch, InvalidInput
from quorker_core.jobs.commands.catalogue import EnqueueJobs, NewJob
from quorker_core.member.changes import Action, MemberChange
from quorker_jepsen_like.waiting import wait_until
from quorker_transport.client.client import open_client
from quorker_transport.member.config import NodeConfig
from quorker_transport.member.start import open_node

ROOT = Path(__file__).parents[2]
EXAMPLE = ROOT / "examples/key_value"
FILES = ("key_value.py", "serve.py", "client.py")
KeyValue = runpy.run_path(str(EXAMPLE / "key_value.py"))["KeyValue"]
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
            case "return a set":
                return {1}
            case "keep a set":
                self.values["set"] = {1}
                return None
            case "refuse":
                raise Rejected("session_expired", "a word that sessions use too")
        return super().apply(command)


def test_manual_shows_the_tested_example():
    page = (ROOT / "docs/state-machines.md").read_text()
    shown = re.findall(r"^```python\n(.*?)^```$", page, re.MULTILINE | re.DOTALL)
    assert shown == [(EXAMPLE / "key_value.py").read_text().split("\n", 2)[2]]


@pytest.mark.slow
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


@pytest.mark.slow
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


@pytest.mark.slow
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
        with pytest.raises(Rejected, match="only jobs can be backed up"):
            await anext(jobs.copy_store())
        with pytest.raises(IdentityMismatch, match="machine KeyValue"):
            await AsyncExitStack().enter_async_context(connect(Careless, address))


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
    ],
)
@pytest.mark.trio
async def test_unusable_class_is_refused_before_any_file_is_made(tmp_path, machine, words):
    with pytest.raises(ConfigurationError, match=words):
        await AsyncExitStack().enter_async_context(open_member(machine, tmp_path / "data"))
    assert not (tmp_path / "data").exists()
