"""Common mistakes with directories, identities, ports and missing members on the command line.

Each ends with the documented exit code and a message that names both sides; none shows a traceback.
Mistakes in a single option are tested with their commands.
"""

import os
import shutil
import socket
import subprocess
import sys
import tempfile
from collections.abc import AsyncIterator, Iterator
from functools import partial
from pathlib import Path
from typing import NamedTuple

import pytest
import trio

from quorker.cli import main
from quorker.members.loopback_addresses import free_addresses
from quorker_core.disk.identity import Identity
from quorker_core.errors import EXIT_CORRUPT, EXIT_NO_QUORUM, EXIT_REFUSED, EXIT_USAGE
from quorker_core.wire.handshake import cluster_id_of
from quorker_jepsen_like.processes import ProcessCluster, process_cluster
from quorker_jepsen_like.recorded_tasks import RECORDED_APP
from quorker_transport.client.client import open_client
from quorker_transport.directory.disk import Disk
from tests.support.calls import enqueue

pytestmark = [pytest.mark.slow, pytest.mark.trio]

# Python and this clone may be in root's home, which other users cannot read. So the process keeps
# root as its saved user id, and becomes root again for the duration of each import.
PROGRAM = """
import importlib._bootstrap as machinery, os, sys
from quorker.cli import main

def import_as_root(*arguments, find_and_load=machinery._find_and_load, **options):
    before = os.geteuid()
    os.seteuid(0)
    try:
        return find_and_load(*arguments, **options)
    finally:
        os.seteuid(before)

user = int(sys.argv[1])
if user:
    machinery._find_and_load = import_as_root
    os.setgroups([])
    os.setgid(user)
    os.setresuid(user, user, 0)
raise SystemExit(main(sys.argv[2:]))
"""
ROOT = 0
NOBODY = 65534
PATIENCE_SECONDS = 120
IDLE = ("--workers", "0")


class Ran(NamedTuple):
    """The exit code and output of a command."""

    code: int
    out: str
    err: str

    def is_refusal(self, code: int) -> bool:
        """The last line has the error; log lines may come before it."""
        last = self.err.splitlines()[-1]
        return self.code == code and last.startswith("quorker: ") and "Traceback" not in self.err


async def node(*arguments: str, user: int = ROOT, cwd: Path | None = None) -> Ran:
    """Run a `quorker node` that exits with an error."""
    command = [sys.executable, "-c", PROGRAM, str(user), "node", RECORDED_APP, *IDLE, *arguments]
    run = partial(
        subprocess.run, command, capture_output=True, text=True, stdin=subprocess.DEVNULL, check=False
    )
    ended = await trio.to_thread.run_sync(partial(run, timeout=PATIENCE_SECONDS, cwd=cwd))
    return Ran(ended.returncode, ended.stdout, ended.stderr)


def quorker(capsys: pytest.CaptureFixture[str], *arguments: str) -> Ran:
    code = main(arguments)
    out, err = capsys.readouterr()
    return Ran(code, out, err)


def member_options(cluster: ProcessCluster, number: int, data: Path, address: str = "") -> list[str]:
    """Options of a cluster member, but with another directory or address."""
    own = address or cluster.addresses[number]
    members = [f"{each}={own if each == number else at}" for each, at in cluster.addresses.items()]
    options = ["--id", str(number), "--data", str(data), "--listen", own, "--members", ",".join(members)]
    return [*options, "--profile", "fast", "--no-rejoin-if-empty"]


@pytest.fixture
async def cluster(tmp_path: Path) -> AsyncIterator[ProcessCluster]:
    async with process_cluster(tmp_path, options=IDLE) as running:
        await running.wait_leader()
        for number in running.addresses:  # wait until each member has announced its directory to the others
            async with open_client([running.addresses[number]], name=f"client-{number}") as client:
                await enqueue(client)
        await running.wait_leader()
        yield running


# ---------------------------------------------------------------------- ports and directories


async def test_member_reports_that_its_port_is_already_in_use(tmp_path: Path) -> None:
    with socket.create_server(("127.0.0.1", 0)) as taken:
        address = f"127.0.0.1:{taken.getsockname()[1]}"
        ran = await node("--listen", address, "--data", str(tmp_path / "data"))
    assert ran.code == EXIT_USAGE
    said = f"cannot listen on {address}: another process listens there: stop it, or choose another port"
    assert ran.err == f"quorker: {said}\n"


@pytest.fixture
def open_path() -> Iterator[Path]:
    """A directory that other users can enter, unlike pytest's."""
    with tempfile.TemporaryDirectory(prefix="quorker-test-") as directory:
        path = Path(directory)
        path.chmod(0o755)
        yield path


@pytest.mark.linux
async def test_unwritable_data_directory_is_refused(open_path: Path) -> None:
    if os.geteuid() != ROOT:
        pytest.skip("only root can become another user")
    ours, theirs = open_path / "ours", open_path / "theirs"
    ours.mkdir(mode=0o700)
    ran = await node("--data", str(ours), user=NOBODY)
    assert ran.is_refusal(EXIT_USAGE), ran
    assert f"data directory {ours} belongs to user 0, not to {NOBODY}: start as that user, or " in ran.err
    theirs.mkdir(mode=0o500)
    os.chown(theirs, NOBODY, NOBODY)
    ran = await node("--data", str(theirs), user=NOBODY)
    assert ran.is_refusal(EXIT_USAGE), ran
    assert f"data directory {theirs} cannot be used: {theirs}/LOCK: Permission denied" in ran.err
    ran = await node("--data", str(theirs / "below"), user=NOBODY)
    assert ran.is_refusal(EXIT_USAGE), ran
    assert f"{theirs}/below: Permission denied" in ran.err


async def test_member_refuses_a_log_file_that_belongs_to_root_and_suggests_chown(open_path: Path) -> None:
    if os.geteuid() != ROOT:
        pytest.skip("only root can become another user")
    data = open_path / "data"
    Disk.open(data, Identity(cluster_id_of("default"), 1)).close()
    (segment,) = (data / "wal").iterdir()
    for path in (data, *data.rglob("*")):
        if path != segment:
            os.chown(path, NOBODY, NOBODY)
    ran = await node("--data", "data", "--cluster", "default", user=NOBODY, cwd=open_path)
    assert ran.is_refusal(EXIT_USAGE), ran
    assert f"{segment}: Permission denied: it belongs to user 0, not to {NOBODY}: chown -R " in ran.err


async def test_unreadable_working_directory_counts_as_having_no_config_file(
    open_path: Path,
) -> None:
    """This happens, for example, to a service that was started in root's home directory."""
    if os.geteuid() != ROOT:
        pytest.skip("only root can become another user")
    home = open_path / "home"
    home.mkdir(mode=0o700)
    ran = await node("--data", str(open_path), user=NOBODY, cwd=home)
    assert ran.is_refusal(EXIT_USAGE), ran
    assert f"data directory {open_path} belongs to user 0" in ran.err, "it came as far as that"


async def test_damaged_log_names_file_and_offset(tmp_path: Path) -> None:
    async with process_cluster(tmp_path, 1, options=IDLE) as cluster:
        async with open_client(list(cluster.addresses.values()), name="client") as client:
            await enqueue(client, args=b"find me here")
        await cluster.stop(1)
        (segment,) = (cluster.data_path(1) / "wal").glob("*.wal")
        damaged = bytearray(segment.read_bytes())
        damaged[damaged.index(b"find me here")] ^= 1
        segment.write_bytes(damaged)
        ran = await node(*member_options(cluster, 1, cluster.data_path(1)))
    assert ran.is_refusal(EXIT_CORRUPT), ran
    assert f"wal/{segment.name} is damaged at byte " in ran.err
    assert "restore a backup with `quorker restore FILE NEW_DIRECTORY`" in ran.err
    assert segment.read_bytes() == damaged, "nothing was changed"


# ---------------------------------------------------------------------- identities


async def test_second_member_with_the_same_id_is_refused(cluster: ProcessCluster, tmp_path: Path) -> None:
    (address,) = free_addresses(1)
    ran = await node(*member_options(cluster, 2, tmp_path / "second", address))
    assert ran.is_refusal(EXIT_REFUSED), ran
    assert "duplicate node: node 2 was last seen with data directory" in ran.err
    assert cluster.running == [1, 2, 3], "the first one is left alone"


async def test_member_of_another_cluster_is_refused(cluster: ProcessCluster, tmp_path: Path) -> None:
    (address,) = free_addresses(1)
    ran = await node(*member_options(cluster, 2, tmp_path / "other", address), "--cluster", "other")
    assert ran.is_refusal(EXIT_REFUSED), ran
    assert "wrong cluster: this node belongs to cluster 'recorded', " in ran.err
    assert "the name in App(\"...\") or --cluster (here: node 2 of cluster 'other')" in ran.err
    await cluster.stop(2)
    for _ in range(2):  # the first refusal must not change which cluster the directory belongs to
        ran = await node(*member_options(cluster, 2, cluster.data_path(2)), "--cluster", "other")
        assert ran.is_refusal(EXIT_REFUSED), ran
        named = f"{cluster.data_path(2)}: the data directory belongs to cluster 'recorded', not to 'other': "
        assert named in ran.err
        assert "the cluster's name in App(\"...\") or --cluster (here: node 2 of cluster 'other')" in ran.err


async def test_member_whose_data_directory_was_wiped_is_told_to_use_rejoin(cluster: ProcessCluster) -> None:
    await cluster.kill(3)
    shutil.rmtree(cluster.data_path(3))
    ran = await node(*member_options(cluster, 3, cluster.data_path(3)))
    assert ran.is_refusal(EXIT_REFUSED), ran
    assert "two members share one id, or its directory was replaced: if it was wiped " in ran.err
    assert "start this member once with --members and --rejoin (in code, rejoin=True)" in ran.err


async def test_member_refuses_the_data_directory_of_another_member(cluster: ProcessCluster) -> None:
    await cluster.kill(2, 3)
    ran = await node(*member_options(cluster, 2, cluster.data_path(3)))
    assert ran.is_refusal(EXIT_REFUSED), ran
    assert "belongs to node 3, but this is node 2: a directory is never moved to another node id" in ran.err


async def test_member_with_a_copy_of_a_running_members_directory_is_refused(
    cluster: ProcessCluster, tmp_path: Path
) -> None:
    copy = tmp_path / "copy"
    await cluster.kill(3)
    shutil.copytree(cluster.data_path(3), copy, ignore=shutil.ignore_patterns("*.sock"))
    await cluster.start(3)
    await cluster.wait_leader()
    (address,) = free_addresses(1)
    ran = await node(*member_options(cluster, 3, copy, address))
    assert ran.is_refusal(EXIT_REFUSED), ran
    assert f"node 3 still runs at {cluster.addresses[3]}, so its data directory was copied" in ran.err
    assert "--rejoin" not in ran.err, "that would take the place of the member that runs"


# ---------------------------------------------------------------------- no quorum


async def test_lone_member_of_three_reports_missing_majority(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    async with process_cluster(tmp_path, start=False, options=IDLE) as cluster:
        await cluster.start(1)
        ask = partial(quorker, capsys)
        here = ("--address", cluster.addresses[1], "--timeout", "1")
        ran = await trio.to_thread.run_sync(partial(ask, "status", *here))
        assert (ran.code, ran.err) == (EXIT_NO_QUORUM, "")
        assert "leader   none known" in ran.out
        others = ", ".join(f"{node} at {cluster.addresses[node]} (connection refused)" for node in (2, 3))
        alone = f"2 of 3 members cannot be reached: {others}"
        ran = await trio.to_thread.run_sync(partial(ask, "job", "enqueue", "deliver", *here))
        assert ran.is_refusal(EXIT_NO_QUORUM), ran
        assert f"no leader was reached before the deadline: the command was never sent; {alone}" in ran.err
        ran = await trio.to_thread.run_sync(partial(ask, "job", "show", "0" * 13, *here))
        assert ran.is_refusal(EXIT_NO_QUORUM), ran
        assert f"node 1 found no leader with a majority within 0.9 s; {alone}" in ran.err
        ran = await trio.to_thread.run_sync(partial(ask, "status", *here))
        assert f"missing  {alone}" in ran.out
