"""Runs images that buildah built, without a container engine: `bwrap` starts each container in its
own namespaces, on a bridge, with an address that no container had before.

Needs root, and network and mount namespaces of its own: see run.sh.
"""

import json
import os
import signal
import subprocess
from dataclasses import dataclass, field
from functools import cache
from itertools import count
from pathlib import Path

HOSTS = "127.0.0.1 localhost\n"
BRIDGE = "containers"
NUMBERS = count(2)  # never reused, because the kernel removes a network some time after its container


def run(*command, **options):
    return subprocess.run([str(word) for word in command], check=True, text=True, **options)


def output_of(*command):
    return run(*command, stdout=subprocess.PIPE).stdout


class Image:
    """An image in buildah's storage, whose options are in BUILDAH."""

    def __init__(self, name):
        buildah = ["buildah", *os.environ["BUILDAH"].split()]
        inspected = json.loads(output_of(*buildah, "inspect", "--type", "image", name))
        config = inspected["OCIv1"]["config"]
        self.command = config["Cmd"]
        self.env = dict(each.split("=", 1) for each in config["Env"])
        self.user = int(config["User"].split(":")[0])
        self.folder = config["WorkingDir"]
        container = output_of(*buildah, "from", "--pull-never", name).strip()
        self.root = output_of(*buildah, "mount", container).strip()


image = cache(Image)


def make_mount_point(inside, outside):
    if outside.is_dir():
        inside.mkdir(parents=True, exist_ok=True)
    else:
        inside.parent.mkdir(parents=True, exist_ok=True)
        inside.touch()


class Network:
    """A bridge, and the names of its containers: a hosts file that all of them see."""

    def __init__(self, folder):
        self.hosts = folder / "hosts"
        self.hosts.write_text(HOSTS)
        run("ip", "link", "add", BRIDGE, "type", "bridge")
        run("ip", "address", "add", "10.77.0.1/16", "dev", BRIDGE)
        run("ip", "link", "set", BRIDGE, "up")

    def close(self):
        run("ip", "link", "delete", BRIDGE)

    def join(self, namespace):
        """Give a new network namespace its address."""
        number = next(NUMBERS)
        address, outside = f"10.77.{number >> 8}.{number & 255}", f"outside{number}"
        inside = "ip", "-n", namespace
        run("ip", "netns", "add", namespace)
        run("ip", "link", "add", outside, "type", "veth", "peer", "name", "eth0", "netns", namespace)
        run("ip", "link", "set", outside, "master", BRIDGE, "up")
        run(*inside, "link", "set", "lo", "up")
        run(*inside, "address", "add", f"{address}/16", "dev", "eth0")
        run(*inside, "link", "set", "eth0", "up")
        return address

    def tell_names(self, names):
        """Write these pairs of address and names to the hosts file. The file keeps its inode,
        because containers mount it."""
        text = HOSTS + "".join(f"{address} {' '.join(each)}\n" for address, each in names)
        with self.hosts.open("r+b") as file:
            file.write(text.encode())
            file.truncate()


@dataclass(kw_only=True)
class Settings:
    """What a container needs besides its image. `mounts` maps each path inside to a path
    outside."""

    image: Image
    command: list[str] | None = None
    env: dict[str, str] = field(default_factory=dict)
    mounts: dict[str, Path] = field(default_factory=dict)
    read_only_mounts: dict[str, Path] = field(default_factory=dict)
    user: int = 0  # 0 means the user of the image
    groups: tuple[int, ...] = ()
    grace_seconds: float = 45


class Container:
    """A container that starts at once, and writes its output to `log`."""

    def __init__(self, name, settings, network, log):
        self.name, self.settings, self.log = name, settings, log
        self.address = network.join(name)
        self.killed = False
        with log.open("a") as file:
            self.process = subprocess.Popen(
                [
                    "nsenter",
                    f"--net=/run/netns/{name}",
                    *self._bwrap(network),
                    *self._as_user(),
                    *self._command,
                ],
                stdout=file,
                stderr=subprocess.STDOUT,
                stdin=subprocess.DEVNULL,
            )

    @property
    def _command(self):
        return self.settings.command or self.settings.image.command

    def _bwrap(self, network):
        settings, image = self.settings, self.settings.image
        for inside, outside in (settings.mounts | settings.read_only_mounts).items():
            make_mount_point(Path(f"{image.root}{inside}"), outside)
        words = ["bwrap", "--die-with-parent", "--as-pid-1", "--hostname", self.name]
        words += ["--unshare-pid", "--unshare-ipc", "--unshare-uts"]
        words += [*self._root(), "--proc", "/proc", "--dev", "/dev"]
        words += ["--perms", "1777", "--tmpfs", "/tmp", "--ro-bind", network.hosts, "/etc/hosts"]
        for inside, outside in settings.mounts.items():
            words += ["--bind", outside, inside]
        for inside, outside in settings.read_only_mounts.items():
            words += ["--ro-bind", outside, inside]
        words += ["--chdir", image.folder, "--clearenv"]
        for variable, value in (image.env | settings.env).items():
            words += ["--setenv", variable, value]
        return [str(word) for word in words]

    def _root(self):
        return ["--ro-bind", self.settings.image.root, "/"]

    def _as_user(self):
        user = self.settings.user or self.settings.image.user
        groups = ",".join(map(str, self.settings.groups))
        words = ["setpriv", f"--reuid={user}", f"--regid={user}", "--no-new-privs", "--bounding-set=-all"]
        return [*words, f"--groups={groups}" if groups else "--clear-groups"]

    @property
    def first_process(self):
        """Process 1 of the container, by its number outside. None if it does not run."""
        pid = self.process.pid
        try:
            children = Path(f"/proc/{pid}/task/{pid}/children").read_text().split()
        except FileNotFoundError, ProcessLookupError:
            return None
        return int(children[0]) if children else None

    def send(self, number):
        if (pid := self.first_process) is not None:
            os.kill(pid, number)

    def execute(self, *command):
        """What a command in the container prints, as with `kubectl exec`."""
        ran = self._run(command)
        assert ran.returncode == 0, f"{command} in {self.name}: {ran.stdout} {ran.stderr}"
        return ran.stdout

    def runs(self, *command):
        """Whether a command in the container succeeds."""
        return self._run(command).returncode == 0

    def _run(self, command):
        inside = ["nsenter", f"--target={self.first_process}", "--mount", "--net", "--pid", "--uts", "--ipc"]
        image = self.settings.image
        variables = [f"{name}={value}" for name, value in (image.env | self.settings.env).items()]
        return subprocess.run(
            [*inside, f"--wdns={image.folder}", "env", "-i", *variables, *self._as_user(), *command],
            capture_output=True, text=True, check=False,
        )  # fmt: skip

    def stop(self):
        """SIGTERM, and SIGKILL after the grace. Returns the exit code."""
        self.send(signal.SIGTERM)
        try:
            self.process.wait(self.settings.grace_seconds)
        except subprocess.TimeoutExpired:
            self.killed = True
            self.send(signal.SIGKILL)
        return self.remove()

    def kill(self):
        self.send(signal.SIGKILL)
        self.remove()

    def remove(self):
        if self.process.poll() is None:
            self.process.wait(10)
        run("ip", "netns", "delete", self.name)
        return self.process.returncode
