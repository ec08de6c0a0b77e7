"""The commands of the systemd units, run as systemd would: they report when they have started."""

import os
import re
import shlex
import signal
import socket
import subprocess
from contextlib import contextmanager
from pathlib import Path

import pytest

from quorker.members.loopback_addresses import free_addresses
from quorker_core.errors import EXIT_OK
from quorker_jepsen_like.commands import COMMAND

SYSTEMD = Path(__file__).parents[2] / "deploy/systemd"


@pytest.fixture
def machine(tmp_path):
    """A folder with the configuration of deploy/, on free ports."""
    text = (SYSTEMD / "quorker.toml").read_text()
    addresses = free_addresses(5)
    for host, address in zip("abc", addresses, strict=False):
        text = text.replace(f"{host}.example.org:7701", address)
    for port, address in zip(("7780", "7781"), addresses[3:], strict=True):
        text = text.replace(f"127.0.0.1:{port}", address)
    (tmp_path / "quorker.toml").write_text(text)
    (tmp_path / "secret").write_text("only for this test")
    (tmp_path / "shop").mkdir()
    (tmp_path / "shop/tasks.py").write_text('from quorker import App\n\napp = App("shop")\n')
    return tmp_path


@contextmanager
def started(unit, machine):
    """The process of a unit, and what it sends to its service manager."""
    text = (SYSTEMD / unit).read_text()
    assert "\nType=notify\n" in text
    command = shlex.split(re.search(r"^ExecStart=(.+)$", text, re.MULTILINE).group(1))
    state = machine / "state"
    state.mkdir(mode=0o700)
    words = [*COMMAND, *(word.replace("${STATE_DIRECTORY}", str(state)) for word in command[1:])]
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as manager:
        manager.settimeout(60)
        manager.bind(str(machine / "notify"))
        set_here = {"NOTIFY_SOCKET": str(machine / "notify"), "QUORKER_CONFIG": str(machine / "quorker.toml")}
        with subprocess.Popen(words, cwd=machine, env=os.environ | set_here) as process:
            try:
                yield process, manager
            finally:
                process.kill()


@pytest.mark.slow
@pytest.mark.parametrize("unit", ["quorker.service", "quorker-worker.service"])
@pytest.mark.linux
def test_systemd_unit_is_ready_before_there_is_a_majority(unit, machine):
    """Otherwise the first member would never count as started, and the others would wait for it."""
    with started(unit, machine) as (process, manager):
        assert manager.recv(100) == b"READY=1"
        process.send_signal(signal.SIGTERM)
        assert process.wait(60) == EXIT_OK
