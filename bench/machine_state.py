"""Measures how long a large state of a user's machine holds the event loops of three members.

    python bench/machine_state.py [--megabytes 2.5 25]

The members are processes with default settings. A task in each notes how late it wakes, in real
time, so waiting for the GIL counts too. Exit code 1 means that there was an election.
"""

import argparse
import multiprocessing
import subprocess
import sys
import time
from collections.abc import Callable
from contextlib import ExitStack
from multiprocessing.connection import Connection
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any
from unittest.mock import patch

import trio

from quorker.machines import StateMachine, connect
from quorker.members.loopback_addresses import free_addresses
from quorker_core.member.machine_store import MachineStore
from quorker_core.member.state_machine import CompareStates, cluster_name
from quorker_core.raft.messages import NOBODY
from quorker_transport.member.config import NodeConfig
from quorker_transport.member.machine_reports import STATE, Reports
from quorker_transport.member.node import Node
from quorker_transport.member.start import open_node

ITEM_BYTES = 95
ITEMS_AT_ONCE = 5_000
TICK_SECONDS = 0.005


class Stock(StateMachine):
    def __init__(self) -> None:
        self.items: dict[str, object] = {}

    def apply(self, command: Any) -> None:
        for number in range(len(self.items), len(self.items) + command):
            self.items[f"item-{number:08}"] = {
                "name": f"article {number:020}",
                "count": number % 100,
                "price": number / 8,
                "shelves": [number % 7, 1000],
                "held": {"by": None},
            }

    def snapshot(self) -> object:
        return self.items

    def restore(self, state: Any) -> None:
        self.items = state


async def until(condition: Callable[[], object]) -> None:
    with trio.fail_after(60):
        while not condition():  # noqa: ASYNC110
            await trio.sleep(0.05)


async def perform(node: Node, action: str) -> None:
    replica, reports = node.replica, Reports(node.replica, node.wake)
    if action == "snapshot":
        replica.request_snapshot()
        node.wake()
        await until(lambda: replica.saving is None)
    if action == "comparison":
        before = reports.of(node.node_id, STATE)
        await until(lambda: replica.raft.leader != NOBODY)
        term = replica.raft.term
        if node.is_leader:
            reports.propose(CompareStates())
        # An election can lose the proposal. It must be counted, and not end in a timeout.
        await until(lambda: reports.of(node.node_id, STATE) != before or replica.raft.term != term)


async def serve(config: NodeConfig, orders: Connection) -> None:
    """Perform each action, and answer with the longest delay since the last answer."""
    delays = [0.0]

    async def watch() -> None:
        while True:
            began = time.perf_counter()
            await trio.sleep(TICK_SECONDS)
            delays.append(time.perf_counter() - began - TICK_SECONDS)

    async with open_node(config) as node, trio.open_nursery() as nursery:
        nursery.start_soon(watch)
        while True:
            await perform(node, await trio.to_thread.run_sync(orders.recv))
            await trio.sleep(0.1)
            store = node.replica.store
            assert isinstance(store, MachineStore)
            orders.send((max(delays), node.replica.raft.term, store.hosted.saved_bytes))
            delays.clear()


def member(node: int, members: dict[int, str], folder: Path, orders: Connection) -> None:
    # Comparisons happen only when they are measured.
    patch("quorker_transport.member.machine_service.COMPARE_SECONDS_MIN", 3600).start()
    config = NodeConfig(
        machine=Stock,
        cluster=cluster_name(Stock, "default"),
        data_dir=folder / f"{node}",
        node_id=node,
        members=members,
        listen=members[node],
    )
    trio.run(serve, config, orders)


def measure(megabytes: float, folder: Path, stack: ExitStack) -> int:
    """Print the longest delay of each action, and return the number of elections."""
    members, pipes = dict(enumerate(free_addresses(3), 1)), list[Connection]()
    for node in members:
        ours, theirs = multiprocessing.Pipe()
        stack.callback(ours.close)
        process = multiprocessing.get_context("spawn").Process(
            target=member, args=(node, members, folder, theirs)
        )
        process.start()
        stack.callback(process.join)
        stack.callback(process.kill)
        pipes.append(ours)

    def ask_all(action: str) -> list[Any]:
        for pipe in pipes:
            pipe.send(action)
        return [max(values) for values in zip(*(pipe.recv() for pipe in pipes), strict=True)]

    with connect(Stock, [*members.values()]) as stock:
        stock.submit(0)
        time.sleep(2)  # for the first comparison
        for _ in range(round(megabytes * 2**20 / ITEM_BYTES / ITEMS_AT_ONCE)):
            stock.submit(ITEMS_AT_ONCE)
    time.sleep(1)
    term = first_term = ask_all("")[1]
    for action in ("snapshot", "comparison", "backup"):
        if action == "backup":
            command = [sys.executable, "-m", "quorker", "backup", f"{folder}/backup", "--address", members[1]]
            subprocess.run(command, check=True, capture_output=True)
        delay, term, size = ask_all(action)
        print(f"{size / 2**20:5.1f} MiB  {action:10}  {delay * 1000:4.0f} ms  {term - first_term} elections")
    return int(term - first_term)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--megabytes", type=float, nargs="+", default=[2.5, 25])
    elections = 0
    for megabytes in parser.parse_args().megabytes:
        with TemporaryDirectory() as folder, ExitStack() as stack:
            elections += measure(megabytes, Path(folder), stack)
    return 1 if elections else 0


if __name__ == "__main__":
    sys.exit(main())
