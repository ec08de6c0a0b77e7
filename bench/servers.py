"""Installs and starts what stores the jobs: Redis, Valkey, PostgreSQL or members of quorker.

Each listens on loopback, and syncs a write to disk before it acknowledges the write. So does each
replica and standby.
"""

import os
import re
import shutil
import signal
import socket
import subprocess
import sys
from collections.abc import Callable, Generator, Iterable, Mapping
from contextlib import ExitStack, contextmanager, suppress
from functools import partial
from pathlib import Path
from typing import Any, Final, NamedTuple

import psutil
import trustme
from member_protocol import DASHBOARD_TOKEN

from quorker.members.loopback_addresses import free_addresses, is_free
from quorker_core.disk.snapshot_files import SNAPSHOT_DIRECTORY, SUFFIX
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


class Program(NamedTuple):
    """The program of a server, and the name of its package in Debian and in conda-forge."""

    name: str
    package: str


REDIS: Final = Program("redis-server", "redis-server")
VALKEY: Final = Program("valkey-server", "valkey-server")
POSTGRES: Final = Program("postgres", "postgresql")


class Server(NamedTuple):
    """A running server. `clear` deletes its jobs, and its clients need `environment`. Only quorker
    has `snapshots`, which returns the snapshot files that one member has at the moment.
    `after_bulk` does what the server's manual advises after many inserts."""

    pids: list[int]
    url: str
    clear: Callable[[], object]
    environment: Mapping[str, str]
    snapshots: Callable[[], set[Path]] = set
    after_bulk: Callable[[], object] = lambda: None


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


def install_servers(programs: Iterable[Program]) -> list[str]:
    """Return the name and the version of each program. The error names all that are missing."""
    versions, missing = list[str](), list[str]()
    for program in programs:
        try:
            said = subprocess.check_output([install_program(*program), "--version"], text=True)
        except CannotInstall as reason:
            missing.append(str(reason))
        else:
            versions.append(f"{program.name} {re.findall(r'\d+[.\d]+', said)[0]}")
    if missing:
        raise CannotInstall("; ".join(missing))
    return versions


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


def _ask_redis(address: str, *commands: str) -> list[str]:
    """Send commands on one connection, and return the first line of each answer. Only the last
    answer may have more lines."""
    host, port = address.split(":")
    with socket.create_connection((host, int(port))) as connection, connection.makefile() as answers:
        connection.sendall("".join(f"{each}\r\n" for each in commands).encode())
        return [answers.readline().strip() for _ in commands]


@contextmanager
def _redis_process(program: Program, folder: Path, address: str, *options: str) -> Generator[int]:
    host, port = address.split(":")
    data = folder / f"data-{port}"
    data.mkdir()
    syncs = ["--dir", data, "--appendonly", "yes", "--appendfsync", "always", "--save", ""]
    command = [install_program(*program), "--bind", host, "--port", port, *syncs, *options]
    with started(command, folder) as process:
        until(lambda: not is_free(int(port)), f"{program.name} listens")
        yield process.pid


@contextmanager
def redis(folder: Path) -> Generator[Server]:
    (address,) = free_addresses(1)

    def clear() -> None:
        assert _ask_redis(address, "FLUSHALL") == ["+OK"]

    with _redis_process(REDIS, folder, address) as pid:
        yield Server([pid], f"redis://{address}", clear, {})


@contextmanager
def replicated_valkey(folder: Path) -> Generator[Server]:
    """Start a primary and two replicas. The primary waits for a replica only if a client asks it
    to, which `queues/waitaof.py` does."""
    primary, *replicas = free_addresses(3)

    def clear() -> None:
        """Return when both replicas have synced the deletion, and so have caught up."""
        answers = _ask_redis(primary, "FLUSHALL", "WAIT 2 60000", "WAITAOF 1 2 60000")
        assert answers == ["+OK", ":2", "*2"], answers

    with ExitStack() as stack:
        at_once = ("--repl-diskless-sync-delay", "0")
        pids = [stack.enter_context(_redis_process(VALKEY, folder, primary, *at_once))]
        for address in replicas:
            follows = ("--replicaof", *primary.split(":"))
            pids.append(stack.enter_context(_redis_process(VALKEY, folder, address, *follows)))
        clear()
        yield Server(pids, f"redis://{primary}", clear, {"BENCH_WAITAOF": "yes"})


@contextmanager
def postgres(folder: Path, standbys: int = 0) -> Generator[Server]:
    """Start a primary. If it has standbys, a commit waits until one of them has synced it too."""
    primary, *others = free_addresses(1 + standbys)
    programs = install_program(*POSTGRES).resolve().parent
    url = f"postgresql://postgres@{primary}/postgres"
    user = "nobody" if os.geteuid() == 0 else None  # PostgreSQL refuses to run as root
    if user:
        folder.parent.chmod(0o711)
        shutil.chown(folder, user)

    def ask(sql: str, *, check: bool = True) -> str:
        command = [programs / "psql", url, "--no-psqlrc", "-At", "-c", sql]
        return subprocess.run(command, check=check, capture_output=True, text=True).stdout.strip()

    @contextmanager
    def serving(address: str, creator: str, *options: str) -> Generator[int]:
        host, port = address.split(":")
        data = ("-D", f"data-{port}")
        create = [programs / creator, *data, "--no-sync", *options]
        subprocess.run(create, cwd=folder, user=user, check=True, stdout=subprocess.DEVNULL)
        command = [programs / "postgres", *data, "-h", host, "-p", port, "-k", ""]
        quorum = ["-c", "synchronous_standby_names=ANY 1 (*)"] if standbys else []
        with started([*command, *quorum], folder, user=user) as process:
            try:
                yield process.pid
            finally:
                process.send_signal(signal.SIGQUIT)  # a kill would leave its shared memory behind
                process.wait()

    with ExitStack() as stack:
        pids = [stack.enter_context(serving(primary, "initdb", "-A", "trust", "-U", "postgres"))]
        until(lambda: ask("SELECT 1", check=False), "PostgreSQL answers")
        copy = ("pg_basebackup", "-d", url, "--write-recovery-conf", "--checkpoint=fast")
        pids += [stack.enter_context(serving(address, *copy)) for address in others]
        in_quorum = "SELECT count(*) FROM pg_stat_replication WHERE sync_state = 'quorum'"
        until(lambda: ask(in_quorum) == str(standbys), "the standbys are synchronous")
        clear = partial(ask, "TRUNCATE pgqueuer, pgqueuer_log")
        # Without statistics, fetching from a new backlog takes several times as much CPU time.
        yield Server(pids, url, clear, {}, after_bulk=partial(ask, "ANALYZE"))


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
        saved = folder / ".quorker/n1" / SNAPSHOT_DIRECTORY
        environment |= {"QUORKER_ADDRESS": url}
        yield Server(pids, url, lambda: None, environment, lambda: {*saved.glob(f"*{SUFFIX}")})


@contextmanager
def dashboard(folder: Path, environment: Mapping[str, str]) -> Generator[str]:
    """Start the dashboard of the only member that `environment` names, and yield its URL."""
    (address,) = free_addresses(1)
    (folder / "token").write_text(DASHBOARD_TOKEN)
    until(lambda: not is_free(int(environment["QUORKER_ADDRESS"].split(":")[1])), "the member listens")
    command = [sys.executable, "-m", "quorker", "dashboard", "--listen", address, "--token-file", "token"]
    with started(command, folder, env=environment):
        until(lambda: not is_free(int(address.split(":")[1])), "the dashboard listens")
        yield f"http://{address}"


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
