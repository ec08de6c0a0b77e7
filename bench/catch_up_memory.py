"""Measures the peak memory of a member that holds a full store while it loads another one.

    python bench/catch_up_memory.py [STORE_MIB] [ARGUMENT_BYTES]

Three members get jobs until the store is full. One is stopped while all jobs are replaced, so after
its start it has the old store and receives a snapshot of the new one. Needs Linux.
"""

import os
import subprocess
import sys
import tempfile
from contextlib import ExitStack, suppress

import trio
from machine import peak_mib

from quorker.members.loopback_addresses import free_addresses
from quorker_core.errors import Rejected
from quorker_core.jobs.commands.catalogue import EnqueueJobs, NewJob
from quorker_jepsen_like.commands import COMMAND
from quorker_transport.client.client import open_client

WAIT_SECONDS = 600


async def fill(addresses: list[str], size: int) -> int:
    """Enqueue jobs until the store refuses them, and return their number."""
    stored, count = 0, max(1, min(500, 500_000 // size))
    async with open_client(addresses, default_timeout=WAIT_SECONDS) as client:
        with suppress(Rejected):
            while True:
                jobs = tuple(NewJob("import", os.urandom(size), timeout_ms=60_000) for _ in range(count))
                stored += len(await client.submit(EnqueueJobs(jobs)))
    return stored


async def wait_caught_up(address: str) -> None:
    async with open_client([address], default_timeout=WAIT_SECONDS, observer=True) as client:
        await client.query("clock", {}, consistency="linearizable")


def main(store_mib: int = 256, size: int = 1000) -> None:
    addresses = free_addresses(3)
    listed = ",".join(f"{node}={address}" for node, address in enumerate(addresses, 1))

    def run(*words: str) -> None:
        options = ("--address", addresses[0], "--timeout", str(WAIT_SECONDS))
        subprocess.run([*COMMAND, *words, *options], check=True, stdout=subprocess.DEVNULL)

    def start(node: int) -> subprocess.Popen[bytes]:
        own = ("--id", str(node), "--listen", addresses[node - 1], "--log-level", "error")
        command = [*COMMAND, "node", "--cluster", "bench", "--members", listed, *own]
        process = stack.enter_context(subprocess.Popen(command, cwd=folder, stdout=subprocess.DEVNULL))
        stack.callback(process.kill)
        return process

    with tempfile.TemporaryDirectory() as folder, ExitStack() as stack:
        *others, third = map(start, (1, 2, 3))
        run("store", "set", "--max-mib", str(store_mib))
        jobs = trio.run(fill, addresses, size)
        trio.run(wait_caught_up, addresses[2])
        third.kill()
        run("queue", "purge", "default", "--yes")
        trio.run(fill, addresses[:2], size)
        third = start(3)
        trio.run(wait_caught_up, addresses[2])
        print(
            f"a store of {store_mib} MiB with {jobs:,} jobs of {size:,} bytes: the member that caught up "
            f"needed {peak_mib(third.pid):.0f} MiB, the others {max(peak_mib(each.pid) for each in others):.0f} MiB"
        )


if __name__ == "__main__":
    main(*map(int, sys.argv[1:]))
