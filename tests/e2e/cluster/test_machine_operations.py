"""docs/simulate/state-machines.md on real processes: the lock service under TLS and load, through a
deploy, a divergence and the loss of two disks."""

import asyncio
import itertools
import os
import runpy
import shutil
import subprocess
import sys
import urllib.request
from contextlib import ExitStack, asynccontextmanager, suppress
from pathlib import Path

import pytest

from quorker.cli import main
from quorker.machines import connect
from quorker.members.loopback_addresses import free_addresses
from quorker_core.errors import EXIT_CORRUPT, NotApplied, Unknown
from quorker_jepsen_like.rehearsal.credentials import Machine, set_up
from tests.support.remedies import commands_in

EXAMPLE = Path(__file__).parents[3] / "examples/locks/locks.py"
Locks = runpy.run_path(str(EXAMPLE))["Locks"]
HOUR_MS = 3_600_000
FIX = """
import uuid
from locks import Locks

class Fixed(Locks):
    name, code_version, previous_code = "Locks", 2, Locks

    def apply(self, command):
        if command == "lottery":
            self.held["lottery"] = {"owner": uuid.uuid4().hex, "token": 0, "until_ms": 2**50}
            return self.held["lottery"]["owner"]
        if command[0] == "acquire" and (holder := self.read(command[1])) and holder["owner"] == command[2]:
            return holder["token"]
        return super().apply(command)

class Alone(Fixed):
    previous_code = None
"""


class Service:
    def __init__(self, folder, stack):
        self.folder, self.stack, self.processes, self.tokens = folder, stack, {}, {}
        *self.addresses, self.http = free_addresses(4)
        self.members = ",".join(f"{number}={each}" for number, each in enumerate(self.addresses, 1))
        self.host = Machine(host="127.0.0.1", folder=folder / "credentials")
        self.names = (f"lock-{number}" for number in itertools.count())
        set_up([self.host])
        shutil.copy(EXAMPLE, folder)
        (folder / "fix.py").write_text(FIX)

    def start(self, target, data, *numbers, join=None):
        for number in numbers:
            command = [sys.executable, "-m", "quorker", "node", target, "--id", str(number)]
            command += ["--data", f"{data}{number}", "--listen", self.addresses[number - 1]]
            command += ["--join", join] if join else ["--members", self.members]
            command += ["--http", self.http] if number == 1 else []
            with (self.folder / f"log{number}").open("w") as log:
                process = subprocess.Popen(command, env=os.environ, stdout=log, stderr=log)
            self.processes[number] = self.stack.enter_context(process)
            self.stack.callback(process.kill)

    def kill(self, *numbers):
        for number in numbers:
            self.processes[number].kill()
            self.processes[number].wait()

    def log(self, number):
        return (self.folder / f"log{number}").read_text()

    async def wait_up(self, *numbers):
        await until(lambda: all("is up" in self.log(number) for number in numbers))

    def connect(self):
        return connect(Locks, self.addresses, secret=self.host.secret, tls=self.host.tls, timeout=60)

    @asynccontextmanager
    async def load(self):
        async def acquire(locks):
            for name in self.names:
                with suppress(NotApplied, Unknown):
                    self.tokens[name] = await locks.submit(["acquire", name, "load", HOUR_MS])
                await asyncio.sleep(0.3)

        async with self.connect() as locks, asyncio.TaskGroup() as group:
            tasks = [group.create_task(acquire(locks)) for _ in range(3)]
            before = len(self.tokens)
            await until(lambda: len(self.tokens) > before + 3)
            yield locks
            for task in tasks:
                task.cancel()

    async def check_tokens(self, locks):
        tokens = dict(self.tokens)
        holders = await asyncio.gather(*map(locks.read, tokens))
        assert [holder["token"] for holder in holders] == [*tokens.values()]
        assert len({*tokens.values()}) == len(tokens)

    async def restore(self, file, data, chosen, *others):
        self.members = ",".join(f"{number}={self.addresses[number - 1]}" for number in (chosen, *others))
        options = ["--id", str(chosen), "--members", self.members, *(["--others-join"] if others else [])]
        await quorker("restore", file, f"{data}{chosen}", *options)
        self.start("fix:Alone", data, chosen)
        self.start("fix:Alone", data, *others, join=self.addresses[chosen - 1])
        await self.wait_up(chosen, *others)


async def until(condition):
    async with asyncio.timeout(120):
        while not await asyncio.to_thread(condition):  # noqa: ASYNC110
            await asyncio.sleep(0.2)


async def quorker(*words):
    assert await asyncio.to_thread(main, words) == 0


async def operate(service, capsys):
    def has_switched(address):
        return main(["status", "--address", address]) == 0 and "code 2" in capsys.readouterr().out

    service.start("locks:Locks", "a", 1, 2, 3)
    await service.wait_up(1, 2, 3)
    async with service.load() as locks:
        await until(lambda: main(["upgrade", "finish", "--address", service.addresses[0]]) == 0)
        token = await locks.submit(["acquire", "mine", "ada", HOUR_MS])
        for number in (1, 2, 3):
            assert await locks.submit(["acquire", "mine", "ada", HOUR_MS]) is None
            service.kill(number)
            service.start("fix:Fixed", "a", number)
            await service.wait_up(number)
        for address in service.addresses:
            await until(lambda address=address: has_switched(address))
        assert await locks.submit(["acquire", "mine", "ada", HOUR_MS]) == token
        await service.check_tokens(locks)
        with await asyncio.to_thread(urllib.request.urlopen, f"http://{service.http}/metrics") as page:
            assert b"quorker_" in page.read()

        with suppress(Unknown):
            await locks.submit("lottery")
        await until(lambda: any(each.poll() == EXIT_CORRUPT for each in service.processes.values()))
    chosen = next(number for number, each in service.processes.items() if each.poll() == EXIT_CORRUPT)
    service.kill(1, 2, 3)
    advice = service.log(chosen).splitlines()[-1]
    assert "uuid4()" in advice
    ((_, _, file, _),) = commands_in(advice)
    await service.restore(file, "b", chosen, *{1, 2, 3} - {chosen})

    async with service.load() as locks:
        await service.check_tokens(locks)
        winner = await locks.read("lottery")
        assert winner["owner"].encode() in Path(file).read_bytes()  # noqa: ASYNC240
    await quorker("backup", "online.backup", "--verify", "--address", service.addresses[0], "--timeout", "60")
    service.kill(2, 3)
    await quorker("backup", "stale.backup", "--stale", "--address", service.addresses[0], "--timeout", "60")
    service.kill(1)
    await service.restore("stale.backup", "c", 1)
    async with service.connect() as locks:
        await service.check_tokens(locks)
        assert await locks.read("lottery") == winner
        assert await locks.submit(["acquire", "new", "ada", HOUR_MS]) > max(service.tokens.values())


@pytest.mark.slow
@pytest.mark.timeout(600)
def test_lock_service_survives_a_deploy_a_divergence_and_the_loss_of_two_disks(tmp_path, monkeypatch, capsys):
    monkeypatch.chdir(tmp_path)
    with ExitStack() as stack:
        service = Service(tmp_path, stack)
        for name, value in service.host.environment.items():
            monkeypatch.setenv(name, value)
        asyncio.run(operate(service, capsys))
