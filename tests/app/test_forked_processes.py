"""A process forked from one with an open node has to open its own."""

import os
import signal
import subprocess
import sys
from pathlib import Path

import pytest
import trio

from quorker import App
from quorker.members.loopback_addresses import free_addresses
from quorker_jepsen_like.waiting import wait_until

pytestmark = pytest.mark.slow

BEFORE_THE_FORK = """
import os, signal, sys
from quorker import App, NotConnected

app = App("test")


@app.task
def noop() -> None: ...


directory, listen = sys.argv[1:]
"""
OPENS_ITS_OWN = """
with app.node(directory, workers=0, listen=listen):
    if os.fork() == 0:
        try:
            noop.enqueue()
        except NotConnected as error:
            print(error)
        with app.node(directory, workers=0, listen=listen):
            print(noop.enqueue().state(), flush=True)
        os._exit(0)
    assert os.wait()[1] == 0
    print(noop.enqueue().state())
"""
CHILD_STAYS = """
with app.node(directory, workers=0, listen=listen):
    if child := os.fork():
        print(child, flush=True)
    signal.pause()
"""


def test_forked_process_opens_its_own_node(tmp_path: Path) -> None:
    (address,) = free_addresses(1)
    ran = subprocess.run(
        [sys.executable, "-c", BEFORE_THE_FORK + OPENS_ITS_OWN, str(tmp_path), address],
        capture_output=True,
        text=True,
        check=False,
        timeout=120,
    )
    assert ran.returncode == 0, ran.stderr
    said, child, parent = ran.stdout.splitlines()
    assert said.startswith("app 'test' was opened before this process was forked")
    assert (child, parent) == ("Enqueued", "Enqueued")


@pytest.mark.trio
async def test_forked_child_does_not_keep_the_data_directory_or_port_of_its_parent_in_use(
    tmp_path: Path,
) -> None:
    """Copies of the sockets would keep the port in use and connections open."""
    (address,) = free_addresses(1)
    command = [sys.executable, "-c", BEFORE_THE_FORK + CHILD_STAYS, str(tmp_path), address]
    process = await trio.lowlevel.open_process(command, stdout=subprocess.PIPE)
    assert process.stdout is not None
    child = int(await process.stdout.receive_some())
    try:
        async with App("test").node(tmp_path, workers=0, listen=address) as heir:
            process.kill()
            await wait_until(lambda: heir.address == address, "the heir is the member", 60)
            os.kill(child, 0)  # raises if the child process has ended
    finally:
        os.kill(child, signal.SIGKILL)
        await process.wait()


def test_forked_child_can_exit_from_inside_the_with_block_of_its_parents_node(tmp_path: Path) -> None:
    """Servers that fork end their children by `sys.exit`, which runs what follows the block."""
    (address,) = free_addresses(1)
    script = """
with app.node(directory, workers=0, listen=listen):
    if os.fork() == 0:
        sys.exit(7)
    print(os.waitstatus_to_exitcode(os.wait()[1]))
"""
    command = [sys.executable, "-c", BEFORE_THE_FORK + script, str(tmp_path), address]
    assert subprocess.run(command, capture_output=True, text=True, check=True, timeout=60).stdout == "7\n"
