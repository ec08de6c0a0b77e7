"""Installs and starts what stores the jobs: Redis, PostgreSQL or members of quorker.

Each listens on loopback, and syncs a write to disk before it acknowledges the write.
"""

from __future__ import annotations

import os
import shutil
import signal
import socket
import subprocess
import sys
from collections.abc import Callable, Generator, Mapping
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import Any, Final, NamedTuple

import psutil
import trustme

from quorker.members.loopback_addresses import free_addresses, is_free
from quorker_jepsen_like.commands import COMMAND_SCRIPT
from quorker_jepsen_like.released import python_with
from quorker_jepsen_like.waiting import until

INSTALLED: Final = Path(sys.prefix) / "peers"
RELEASED: Final = Path(__file__).absolute().parents[1] / "tests/released"
LAST_RELEASE: Final = max(
    (wheel.parent.name for wheel in RELEASED.glob("*/*.whl")), key=lambda name: [*map(int, name.split("."))]
)
ENVIRONMENT: Final = {
    name: value for name, value in os.environ.items() if not name.startswith(("QUORKER_", "PYTHONDONTWRITE"))
}


class CannotInstall(Exception):
    """A program that the benchmark needs cannot be installed. The message says what is missing."""


class Server(NamedTuple):
    """A running server. `clear` deletes its jobs, and its clients need `environment`."""

    pids: list[int]
    url: str
    clear: Callable[[], object]
    environment: Mapping[str, str]


def _install(command: list[Any], what: str) -> None:
    done = subprocess.run(command, check=False, capture_output=True, text=True)
    if done.returncode:
        raise CannotInstall(f"{what} cannot be installed: {(done.stderr or done.stdout).strip()[-500:]}")


def install_packages(requirements: Path, home: Path) -> Path:
    """Return the programs' folder of a virtual environment with these requirements."""
    folder = home.absolute() / requirements.stem
    installed = folder / "installed.txt"
    if not (folder / "bin/pip").exists():
        _install([sys.executable, "-m", "venv", folder], "a virtual environment")
    if not installed.exists() or installed.read_text() != requirements.read_text():
        _install([folder / "bin/pip", "install", "-r", requirements], requirements.name)
        shutil.copy(requirements, installed)
    return folder / "bin"


def python_of(release: str = "") -> Path:
    """Return the Python that has this released version of quorker, or else the working tree."""
    if not release:
        return Path(sys.executable)
    return python_with(RELEASED / release / f"quorker-{release}-py3-none-any.whl")


def install_program(name: str, package: str) -> Path:
    """Return a program of this system, or else install it from conda-forge."""
    own = INSTALLED / package / "bin"
    folders = [*os.get_exec_path(), *Path("/usr/lib").glob(f"{package}/*/bin"), own]
    if found := shutil.which(name, path=os.pathsep.join(map(str, folders))):
        return Path(found)
    if not shutil.which("micromamba"):
        raise CannotInstall(f"there is no {name}: install your system's package {package}, or micromamba")
    _install(["micromamba", "create", "--yes", "-p", own.parent, "-c", "conda-forge", package], package)
    return own / name


def with_descendants(pid: int) -> list[psutil.Process]:
    with suppress(psutil.NoSuchProcess):
        return [psutil.Process(pid), *psutil.Process(pid).children(recursive=True)]
    return []


@contextmanager
def started(command: list[Any], folder: Path, **options: Any) -> Generator[subprocess.Popen[Any]]:
    """Run a program with its output in `folder`/log. Kill it and its descendants at the end."""
    with (folder / "log").open("a") as log:
        streams = {"stdin": subprocess.DEVNULL, "stdout": log, "stderr": log}
        process = subprocess.Popen(command, cwd=folder, **streams | options)
    with process:
        try:
            yield process
        finally:
            _kill(process)


def _kill(process: subprocess.Popen[Any]) -> None:
    for each in with_descendants(process.pid) if process.poll() is None else ():
        with suppress(psutil.NoSuchProcess):
            each.kill()


@contextmanager
def redis(folder: Path) -> Generator[Server]:
    host, port = free_addresses(1)[0].split(":")
    syncs = ["--appendonly", "yes", "--appendfsync", "always", "--save", ""]
    program = install_program("redis-server", "redis-server")

    def clear() -> None:
        with socket.create_connection((host, int(port))) as connection:
            connection.sendall(b"FLUSHALL\r\n")
            assert connection.recv(100) == b"+OK\r\n"

    with started([program, "--bind", host, "--port", port, *syncs], folder) as process:
        until(lambda: not is_free(int(port)), "Redis listens")
        yield Server([process.pid], f"redis://{host}:{port}", clear, {})


@contextmanager
def postgres(folder: Path) -> Generator[Server]:
    host, port = free_addresses(1)[0].split(":")
    programs = install_program("initdb", "postgresql").resolve().parent
    url = f"postgresql://postgres@{host}:{port}/postgres"
    user = "nobody" if os.geteuid() == 0 else None  # PostgreSQL refuses to run as root
    if user:
        folder.parent.chmod(0o711)
        shutil.chown(folder, user)

    def run(sql: str, *, check: bool = True) -> bool:
        return not subprocess.run(
            [programs / "psql", url, "-c", sql], check=check, capture_output=True
        ).returncode

    create = [programs / "initdb", "-D", "data", "-A", "trust", "-U", "postgres", "--no-sync"]
    subprocess.run(create, cwd=folder, user=user, check=True, stdout=subprocess.DEVNULL)
    command = [programs / "postgres", "-D", "data", "-h", host, "-p", port, "-k", ""]
    with started(command, folder, user=user) as process:
        try:
            until(lambda: run("SELECT 1", check=False), "PostgreSQL answers")
            yield Server([process.pid], url, lambda: run("TRUNCATE pgqueuer"), {})
        finally:
            process.send_signal(signal.SIGQUIT)  # a kill would leave its shared memory behind
            process.wait()


@contextmanager
def members(folder: Path, count: int, *, tls: bool = False, release: str = "") -> Generator[Server]:
    """Start members of this version or of a release, with the default profile. They are never
    cleared: each kind of job has its own queue."""
    node_command = [python_of(release), "-c", COMMAND_SCRIPT, "node"]
    addresses = free_addresses(count)
    environment = {"QUORKER_CLUSTER": "bench", **(_certificates(folder) if tls else _secret(folder))}
    listed = ",".join(f"{node}={address}" for node, address in enumerate(addresses, 1))
    with ExitStack() as stack:
        pids = []
        for node, address in enumerate(addresses, 1):
            command = [*node_command, "--id", str(node), "--listen", address, "--members", listed]
            pids.append(stack.enter_context(started(command, folder, env=ENVIRONMENT | environment)).pid)
        url = ",".join(addresses)
        yield Server(pids, url, lambda: None, environment | {"QUORKER_ADDRESS": url})


def _secret(folder: Path) -> dict[str, str]:
    path = folder / "secret"
    path.touch(0o600)
    path.write_text(os.urandom(32).hex())
    return {"QUORKER_SECRET_FILE": str(path)}


def _certificates(folder: Path) -> dict[str, str]:
    authority, own, trusted = trustme.CA(), str(folder / "own.pem"), str(folder / "authority.pem")
    authority.cert_pem.write_to_path(trusted)
    authority.issue_cert("127.0.0.1").private_key_and_cert_chain_pem.write_to_path(own)
    return {"QUORKER_TLS_CERTIFICATE": own, "QUORKER_TLS_KEY": own, "QUORKER_TLS_AUTHORITY": trusted}
