"""Boots a machine that was set up with the commands of docs/operate/systemd.md, and starts its
services."""

import os
import re
from pathlib import Path

import pytest
from containers import Container, Network, Settings, image

from quorker_jepsen_like.waiting import until

PAGE = Path(__file__).parents[2] / "docs/operate/systemd.md"


class Machine(Container):
    """A container with systemd, which may change its files, but no settings of the kernel."""

    def __init__(self, name, settings, network, log):
        hierarchy = Path("/sys/fs/cgroup/systemd")  # the hierarchy of cgroups version 1
        self.groups = (hierarchy if hierarchy.exists() else Path("/sys/fs/cgroup")) / f"quorker-{os.getpid()}"
        self.groups.mkdir()
        super().__init__(name, settings, network, log)

    def _bwrap(self, network):
        enter = f'echo $$ > {self.groups}/cgroup.procs; exec "$@"'
        return ["sh", "-c", enter, "sh", *super()._bwrap(network)]

    def _root(self):
        words = ["--bind", self.settings.image.root, "/", "--tmpfs", "/run", "--cap-add", "ALL"]
        return [*words, "--bind", self.groups, self.groups.parent, "--unshare-cgroup"]

    def _as_user(self):
        return []

    def remove(self):
        super().remove()
        for folder in sorted(self.groups.rglob("*/"), reverse=True):
            folder.rmdir()
        self.groups.rmdir()


@pytest.fixture
def machine(tmp_path):
    network = Network(tmp_path)
    kernel = {"/proc/sys": Path("/proc/sys")}
    settings = Settings(image=image("machine"), env={"container": "bwrap"}, read_only_mounts=kernel)
    machine = Machine("machine", settings, network, tmp_path / "log")
    yield machine
    machine.kill()
    network.close()


def commands_of(heading):
    """The shell commands below a heading of the page, for a single machine."""
    section = PAGE.read_text().split(f"\n## {heading}\n")[1]
    (commands,) = re.findall(r"```sh\n(.*?)```", section.split("\n## ")[0], re.DOTALL)
    return re.sub(r" --id .*", "", commands)


def test_systemd_services_run_jobs_and_can_be_restarted_and_removed(machine):
    until(lambda: machine.runs("systemctl", "is-active", "multi-user.target"), "systemd")
    machine.execute("systemctl", "enable", "--now", "quorker", "quorker-worker")
    job = "quorker", "job", "enqueue", "note", "--wait", "30"
    assert "succeeded" in machine.execute(*job, "1")
    machine.execute("systemctl", "kill", "--signal=KILL", "quorker")
    until(lambda: machine.runs("systemctl", "is-active", "quorker"), "the member to return")
    assert "succeeded" in machine.execute(*job, "2")
    machine.execute("quorker", "backup", "shop.backup")
    machine.execute("sh", "-ex", "-c", commands_of("Back up and restore"))
    assert machine.execute("quorker", "job", "ls", "--timeout", "30").count(" note(") == 2
    machine.execute("sh", "-ex", "-c", commands_of("Remove"))
    assert not machine.runs("systemctl", "is-active", "quorker")
