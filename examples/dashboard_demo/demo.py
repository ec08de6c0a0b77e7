"""A cluster with much to see on its dashboard.

    python examples/dashboard_demo/demo.py [--listen 127.0.0.1:7790]

Three members run the jobs of an invented shop. Their wall clocks first pass a day within seconds,
so that the charts and the history on disk have jobs. Then jobs keep coming, one queue is late,
tenants take turns, durable jobs wait for a signal, and each minute the leader is killed.
"""

import argparse
import os
import shutil
import tempfile
from collections.abc import Mapping, Sequence
from contextlib import suppress
from functools import partial
from itertools import cycle
from math import cos, tau
from pathlib import Path
from random import Random
from typing import Final

import lively_shop
import trio
from lively_shop import (
    CUSTOMERS,
    MERCHANTS,
    SUPPLIERS,
    app,
    book_entry,
    enqueue_album,
    export_sales,
    fulfil_order,
    import_catalogue,
    next_call,
    notify_supplier,
    send_newsletter,
)

from quorker.admin import history, reads
from quorker.cli.dashboard import LISTEN, pages_at
from quorker.cli.serving import until_stopped
from quorker.connection_context import OpenConnection
from quorker.errors import JobFailed
from quorker.members.local_members import LocalMembers
from quorker_core.errors import QuorkerError
from quorker_jepsen_like.troubled_member import PROGRAM, WallClock

HOURS: Final = 24
JOB_SECONDS: Final = 60.0  # A short job can take this long on a busy machine.
KILL_SECONDS: Final = 60.0
DOWN_SECONDS: Final = 10.0
CATALOGUE_SECONDS: Final = 15.0
MEMORY_JOBS: Final = 300  # Older finished jobs move to the history on disk.
LATE_SECONDS: Final = 600  # The first jobs of the late queue are this old.
WORKERS: Final = "payments=2,mail=2,images=2,newsletter=1,catalogue=1,reports=2,default=1"

say: Final = partial(print, flush=True)


class ShopMembers(LocalMembers):
    """Three members that share a wall clock, which can be set.

    They load a copy of the tasks, so that no traceback shows where this clone is.
    """

    def __init__(self, directory: Path) -> None:
        super().__init__(directory, 3, "lively_shop:app", options=("--workers", WORKERS))
        shutil.copy(lively_shop.__file__, directory)
        self.clock = WallClock(directory / "clock")

    def program(self, node: int) -> Sequence[str]:
        return PROGRAM

    def environment(self, node: int) -> Mapping[str, str]:
        path = [str(self.directory), *filter(None, [os.environ.get("PYTHONPATH")])]
        return {**self.clock.environment(), "PYTHONPATH": os.pathsep.join(path)}


async def run(listen: str) -> None:
    """Run the demo until a signal arrives."""
    with tempfile.TemporaryDirectory(prefix="quorker-dashboard-") as directory:
        members = ShopMembers(Path(directory))
        try:
            async with until_stopped("the demo", at_eof=False) as stop, trio.open_nursery() as nursery:
                nursery.start_soon(live, members, listen)
                await stop.wait()
                nursery.cancel_scope.cancel()
        finally:
            await members.stop_all()


async def live(members: ShopMembers, listen: str) -> None:
    """Create a day of history, then keep the cluster busy and serve its dashboard."""
    draw = Random(7)
    addresses = tuple(members.addresses.values())
    members.clock.set(-HOURS * 3600)
    await members.start_all()
    async with app.connect(*addresses) as connection, trio.open_nursery() as nursery:
        say("three members run; a day passes within seconds")
        await reads.run(connection.connection, history.set_limits("ada", memory_jobs=MEMORY_JOBS))
        await pass_a_day(members.clock, draw)
        await app.aenqueue_many([fulfil_order.call(order_id) for order_id in (1001, 1002, 1003)])
        await app.aenqueue_many([import_catalogue.call(supplier) for supplier in SUPPLIERS * 8])
        members.clock.set(0)
        await enqueue_jobs_that_wait()
        nursery.start_soon(export_reports)
        nursery.start_soon(sell, draw)
        nursery.start_soon(import_catalogues)
        nursery.start_soon(kill_leaders, members, connection)
        serve = pages_at(listen, None, "--listen")
        await serve(connection.clients, connection.connection, trio.Event(), announce)


def announce(address: str) -> None:
    say(f"the dashboard is at {address} (Ctrl-C stops)")


async def pass_a_day(clock: WallClock, draw: Random) -> None:
    for hour in range(HOURS - 1, -1, -1):
        clock.set(-hour * 3600 - LATE_SECONDS)
        jobs = round(30 + 18 * cos(tau * (hour - 6) / HOURS)) + draw.randint(0, 8)
        for job in await app.aenqueue_many([next_call(draw) for _ in range(jobs)]):
            with suppress(JobFailed):
                await job.aresult(timeout=JOB_SECONDS)


async def enqueue_jobs_that_wait() -> None:
    """Enqueue jobs that wait for a paused queue, a retry, a failed job and their tenant's limit."""
    await app.queues.apause("newsletter", reason="waits for the new text", author="ada")
    await app.aenqueue_many([send_newsletter.call(customer) for customer in CUSTOMERS * 3])
    await app.aenqueue_many([notify_supplier.call(supplier) for supplier in SUPPLIERS])
    await app.aenqueue_many([book_entry.call("4711", cents) for cents in (5000, -9000, 1200, 300)])
    await app.tenants.aset(MERCHANTS[0], concurrency=2, waiting_max=100)
    await app.tenants.aset(MERCHANTS[1], weight=2)
    await app.aenqueue_many([export_sales.call(MERCHANTS[0], month % 12 + 1) for month in range(60)])


async def export_reports() -> None:
    """Keep the tenants busy."""
    for month in cycle(range(1, 13)):
        with suppress(QuorkerError):  # a leader was killed, or the quota is used up
            await app.aenqueue_many([export_sales.call(merchant, month) for merchant in MERCHANTS])
        await trio.sleep(3)


async def sell(draw: Random) -> None:
    while True:
        with suppress(QuorkerError):  # a leader was killed, and this customer has gone
            await app.aenqueue_many([next_call(draw) for _ in range(draw.randint(1, 6))])
        await trio.sleep(1)


async def import_catalogues() -> None:
    for number, supplier in enumerate(cycle(SUPPLIERS), 1):
        with suppress(QuorkerError):
            await import_catalogue.aenqueue(supplier)
            await enqueue_album(f"week-{number}")
        await trio.sleep(CATALOGUE_SECONDS)


async def kill_leaders(members: ShopMembers, connection: OpenConnection) -> None:
    while True:
        await trio.sleep(KILL_SECONDS)
        leader = (await connection.astatus()).leader
        if leader in members.running:
            say(f"member {leader} led and is killed; it returns in {DOWN_SECONDS:.0f} seconds")
            await members.kill(leader)
            await trio.sleep(DOWN_SECONDS)
            await members.start(leader)


def main() -> None:
    parser = argparse.ArgumentParser(description="A cluster with much to see on its dashboard.")
    parser.add_argument("--listen", default=LISTEN, help=f"host:port of the pages, default {LISTEN}")
    trio.run(run, parser.parse_args().listen)


if __name__ == "__main__":
    main()
