"""Runs three members and two job servers as processes, and kills the leader and a server while
they work."""

import socket
import subprocess
import sys
import tempfile
from contextlib import ExitStack
from pathlib import Path

import trio
from server import QUEUE, app, submit

from quorker_transport.hangfire_api.storage import StorageConnection

JOBS = 40


def free_addresses():
    with ExitStack() as stack:
        probes = {n: stack.enter_context(socket.create_server(("127.0.0.1", 0))) for n in (1, 2, 3)}
        return {n: f"127.0.0.1:{probe.getsockname()[1]}" for n, probe in probes.items()}


def start(stack, *arguments):
    process = subprocess.Popen([sys.executable, *arguments], stdout=subprocess.DEVNULL)
    stack.enter_context(process)
    stack.callback(process.kill)
    return process


def start_member(stack, folder, n, addresses):
    members = ",".join(f"{number}={address}" for number, address in addresses.items())
    options = [f"--id={n}", f"--data={folder}/n{n}", f"--listen={addresses[n]}", f"--members={members}"]
    return start(stack, "-m", "quorker", "node", f"--cluster={app.name}", "--log-level=error", *options)


async def has_ended(storage, job_id):
    return (await storage.get_state_data(job_id)).name in ("Succeeded", "Failed")


async def main(addresses, members, servers):
    async with app.connect(*addresses) as client:
        storage = StorageConnection(client.connection, "linearizable")
        jobs = [await submit(storage, "resize", b"%d.png" % n) for n in range(JOBS)]
        print(f"{JOBS} jobs are enqueued.")
        while await storage.monitoring.fetched_count(QUEUE) < len(servers):
            await trio.sleep(0.05)
        servers[0].kill()
        print("Both servers are at work. One is killed.")
        leader = (await client.astatus()).leader
        members[leader].kill()
        print(f"Member {leader} is the leader, and is killed.")
        for job_id in jobs:
            while not await has_ended(storage, job_id):
                await trio.sleep(0.2)
        print(f"Member {(await client.astatus()).leader} is the leader. All {JOBS} jobs have ended.")
        counts = await storage.monitoring.statistics()
        print(f"With the reports, {counts['succeeded']} jobs have succeeded, and {counts['failed']} failed.")


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as temporary, ExitStack() as running:
        listen = free_addresses()
        nodes = {n: start_member(running, temporary, n, listen) for n in listen}
        program = Path(__file__).with_name("server.py")
        trio.run(main, listen.values(), nodes, [start(running, program, *listen.values()) for _ in range(2)])
