"""Every command that contacts a cluster either works for a state machine, or says that it is for
job stores. The commands are enumerated, so a new one must do the same."""

import re
import runpy
import shlex
from contextlib import nullcontext
from pathlib import Path

import pytest
import trio

from quorker import App
from quorker.cli import main, serving
from quorker.cli.program import program
from quorker.machines import open_member
from quorker.members.loopback_addresses import free_addresses
from quorker_jepsen_like.rehearsal.inventory import all_commands
from quorker_jepsen_like.waiting import wait_until

pytestmark = [pytest.mark.trio, pytest.mark.slow]

KeyValue = runpy.run_path(str(Path(__file__).parents[3] / "examples/key_value/key_value.py"))["KeyValue"]
APP, JOB = "tests.app.cli.test_machine_commands:shop", "000000000E001"
WITHOUT_CLUSTER = re.compile(r"(dev|node|demo|restore|backup show|wal|completion)$|sim ")
WORKING = re.compile(r"(status|doctor|audit|backup)$|(member|upgrade) ")
SAYS_SO = re.compile("are for job stores|runs the state machine KeyValue and stores no jobs")
ARGUMENTS = {
    "job enqueue": f"report --app {APP}",
    "worker|job check": APP,
    "job signal": f"{JOB} go",
    "job (steps|show|log|requeue|delete|restore|cancel)|batch (show|jobs|cancel)": JOB,
    "(workers|server) (pause|resume)": "1",
    "cron prune": f"--app {APP}",
    "(queue|cron|task|tenant|limit) (pause|resume|purge|show|next|trigger|rm|reset)": "name",
    "(tenant|limit) set": "name --concurrency 1",
    "store set": "--keep-succeeded 1d",
    "history set": "--max-mib 1",
    "history retain": "task name --keep 1d",
    "member add": "2={other}",
    "member (promote|remove)": "2",
    "member lead": "1",
    "member update": "1={address}",
    "dashboard": "--listen {other}",
    "backup": "{folder}/file",
}

shop = App("shop")


@shop.task
def report():
    pass


async def start_and_stop_dashboard(words, capsys):
    async with trio.open_nursery() as nursery:
        nursery.start_soon(program.run_async, words)
        await wait_until(lambda: SAYS_SO.search(capsys.readouterr().err), "the dashboard says so")
        nursery.cancel_scope.cancel()


async def test_every_command_works_or_says_that_it_is_for_job_stores(tmp_path, capsys, monkeypatch):
    # The worker runs in a thread of this process, so it must leave logging and signals alone.
    monkeypatch.setattr(serving, "prepare_process", lambda *_: None)
    monkeypatch.setattr(trio, "open_signal_receiver", lambda *_: nullcontext(trio.open_memory_channel(0)[1]))
    address, other = free_addresses(2)
    commands = [each.removeprefix("quorker ") for each in all_commands()]
    commands = [each for each in commands if not WITHOUT_CLUSTER.match(each)]
    assert {"tail", "dashboard", "worker"} <= {*commands}
    variants = [
        f"worker {APP} --cluster 'default (machine KeyValue)'",
        f"job delete {JOB} --dry-run",
        "job delete --state enqueued --yes",
        "queue purge name --dry-run",
        "queue purge name --yes",
    ]
    async with open_member(KeyValue, tmp_path / "data", listen=address):
        for command in (*commands, *variants):
            given = next((text for names, text in ARGUMENTS.items() if re.fullmatch(names, command)), "")
            line = f"{command} {given} --address {address}" + " --timeout 30" * (
                command.split()[0] != "worker"
            )
            words = shlex.split(line.format(address=address, other=other, folder=tmp_path))
            if command == "dashboard":  # It shows the members, so it keeps running.
                await start_and_stop_dashboard(words, capsys)
                continue
            code, notes = await trio.to_thread.run_sync(main, words), capsys.readouterr().err
            if WORKING.match(command):
                assert code in ((0, 1) if command == "doctor" else (0,)), (line, notes)
            assert bool(SAYS_SO.search(notes)) != bool(WORKING.match(command)), (line, notes)
