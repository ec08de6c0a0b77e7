"""A process that runs out of file descriptors."""

import subprocess
import sys
from pathlib import Path

import pytest

pytestmark = pytest.mark.slow

TAKE_ALL = """
import logging, os, resource, socket, sys
from pathlib import Path

resource.setrlimit(resource.RLIMIT_NOFILE, (64, 128))


def take_all():
    taken = []
    try:
        while True:
            taken.append(os.dup(0))
    except OSError:
        return taken
"""
MEMBER = """
import trio
from quorker_core.jobs.commands.catalogue import EnqueueJobs, NewJob
from quorker_transport.client.client import open_client
from quorker_transport.member.config import NodeConfig
from quorker_transport.member.start import open_node

logging.basicConfig(format="%(message)s", stream=sys.stdout)
SMALL = {"segment_bytes": 1 << 16, "snapshot_after_entries": 50, "keep_entries": 10, "reserve_bytes": 0}


async def main():
    config = NodeConfig(data_dir=Path(sys.argv[1]), **SMALL)
    async with open_node(config) as node:
        print("limit", *resource.getrlimit(resource.RLIMIT_NOFILE))
        host, port = node.address.split(":")
        with socket.socket() as waiting:
            taken = take_all()
            waiting.connect((host, int(port)))
            for _ in range(200):
                await node.submit(EnqueueJobs((NewJob("noop", bytes(2000)),)))
            print("segments", node.disk.segment > 3)
            for each in taken:
                os.close(each)
            async with open_client([node.address]) as client:
                print("jobs", (await client.query("statistics", {})).value["enqueued"])
        print("snapshots", max(os.listdir(config.data_dir / "snap")) > "00000000000000000100")


trio.run(main)
"""
DIRECTORY = """
from quorker_transport.descriptors import SPARES
from quorker_transport.directory.disk import lock_directory, read_lock

files = lock_directory(sys.argv[1])
print(len({read_lock(sys.argv[1]) for _ in range(100)}))
for _ in range(2 * SPARES):
    take_all()
    names = files.listdir("")
print(len(names))
"""
WORKER = """
import queue
from quorker import App, NO_RETRY

app, heard = App("test"), queue.SimpleQueue()


@app.task(retry=NO_RETRY)
def plain() -> str:
    return "plain"


@app.task(retry=NO_RETRY, runs_in="asyncio")
async def on_asyncio() -> str:
    return "on asyncio"


class Hearing(logging.Handler):
    def emit(self, record):
        if "can be started" in record.getMessage():
            heard.put(record)


if __name__ == "__main__":
    logging.getLogger("quorker").addHandler(Hearing())
    with app.node(sys.argv[1], workers=2):
        taken = take_all()
        jobs = [plain.enqueue(), on_asyncio.enqueue()]
        for _ in jobs:
            heard.get(timeout=60)
        for each in taken:
            os.close(each)
        print(*(job.result(timeout=60) for job in jobs), sep="\\n")
"""


def run(tmp_path: Path, script: str) -> list[str]:
    (tmp_path / "script.py").write_text(TAKE_ALL + script)
    command = [sys.executable, tmp_path / "script.py", tmp_path / "data"]
    ran = subprocess.run(command, capture_output=True, text=True, check=False, timeout=120)
    assert ran.returncode == 0, ran.stderr
    return ran.stdout.splitlines()


def test_directory_leaks_no_file_descriptor_and_keeps_its_spare_ones(tmp_path: Path) -> None:
    assert run(tmp_path, DIRECTORY) == ["1", "1"]


def test_member_works_while_no_file_descriptors_are_left(tmp_path: Path) -> None:
    assert run(tmp_path, MEMBER) == [
        "limit 128 128",
        "new connections wait, because this process cannot accept them: Too many open files",
        "segments True",
        "new connections are accepted again",
        "jobs 200",
        "snapshots True",
    ]


def test_jobs_wait_until_file_descriptors_are_free(tmp_path: Path) -> None:
    assert run(tmp_path, WORKER) == ["plain", "on asyncio"]
