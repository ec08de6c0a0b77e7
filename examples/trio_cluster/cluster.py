"""Runs three members in one trio program, and stops the leader while a job and a lock are held."""

import socket
import tempfile
from contextlib import ExitStack, asynccontextmanager

import trio

from quorker import App
from quorker_transport.hangfire_api.records import Invocation
from quorker_transport.hangfire_api.storage import StorageConnection

app = App("demo")


def free_addresses():
    with ExitStack() as stack:
        probes = {n: stack.enter_context(socket.create_server(("127.0.0.1", 0))) for n in (1, 2, 3)}
        return {n: f"127.0.0.1:{probe.getsockname()[1]}" for n, probe in probes.items()}


async def run_member(folder, n, members, stop):
    async with App("demo").node(f"{folder}/n{n}", node_id=n, listen=members[n], members=members, workers=0):
        await stop.wait()


@asynccontextmanager
async def open_cluster(folder):
    members = free_addresses()
    stops = {n: trio.Event() for n in members}
    async with trio.open_nursery() as nursery:
        for n in members:
            nursery.start_soon(run_member, folder, n, members, stops[n])
        async with app.connect(*members.values()) as client:
            yield client, stops
        nursery.cancel_scope.cancel()


async def wait_for_leader(client, other_than=0):
    while (leader := (await client.astatus()).leader) in (0, other_than):
        await trio.sleep(0.05)
    print(f"Member {leader} is the leader.")
    return leader


async def enqueue(storage):
    async with storage.create_write_transaction() as transaction:
        job_id = transaction.create_job(Invocation("resize", b"cat.png"), {}, expire_in_ms=60_000)
        transaction.persist_job(job_id)  # Otherwise it would expire, even in its queue.
        transaction.add_to_queue("images", job_id)
        await transaction.commit()


async def main(folder):
    async with open_cluster(folder) as (client, stops):
        leader = await wait_for_leader(client)
        storage = StorageConnection(client.connection)
        await enqueue(storage)
        fetched = await storage.fetch_next_job(["images"])
        async with fetched, fetched.renewing() as lease, app.lock("cat.png") as lock:
            print("The client holds a job and a lock. Stopping the leader.")
            stops[leader].set()
            await wait_for_leader(client, other_than=leader)
            print("A second fetch gets:", await storage.try_fetch_next_job(["images"]))
            print("A rival gets the lock:", bool(await storage.try_lock("cat.png", "rival", lease_ms=1_000)))
            print("The lease or the lock is lost:", lease.is_lost or lock.is_lost)
            print("The job is acknowledged:", await fetched.remove_from_queue())


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as temporary:
        trio.run(main, temporary)
