"""Compares Celery on quorker with Celery on a Redis that fsyncs each write.

    python bench/celery_brokers.py [--rounds 10] [--folder DIR]

Each broker has a prefork worker with two processes. All run at the same time, and take turns.
The turns are short, so that those which are compared see the machine at the same speed.
"""

import os
import subprocess
import sys
import tempfile
from collections.abc import Generator
from contextlib import ExitStack, contextmanager
from functools import partial
from pathlib import Path
from typing import Final

from member_protocol import Member
from rounds import in_turns, parser_of, spread
from servers import CannotInstall, install_program, redis

from quorker.members.loopback_addresses import free_addresses

WARM_UP_TASKS: Final = 1600  # during the warm-up, a leader is elected and clients move to it
FIGURES: Final = {
    "1 sender, per_second": (1, 120, 5),
    "16 senders, per_second": (16, 480, 1),
    "idle, p50_ms": (0, 5, 5),
}
"""For each figure: the senders (0 means one task after a pause), the tasks per turn, and the turns
per round."""
REDIS: Final = "Redis"


@contextmanager
def members(count: int, folder: Path) -> Generator[str]:
    """Run `count` members during the block, and yield their broker URL."""
    addresses = dict(enumerate(free_addresses(count), 1))
    known = ",".join(f"{node}={address}" for node, address in addresses.items())
    command = [Path(sys.executable).with_name("quorker"), "node", "--cluster", "bench", "--members", known]
    with ExitStack() as running:
        for node, address in addresses.items():
            own = ["--id", str(node), "--listen", address, "--data", folder / f"{node} of {count}"]
            process = running.enter_context(
                subprocess.Popen([*command, *own, "--log-level", "error"], stdout=subprocess.DEVNULL)
            )
            running.callback(process.kill)
        yield f"quorker://{','.join(addresses.values())}"


@contextmanager
def project(url: str, socket: Path) -> Generator[Member]:
    os.environ.update(BENCH_BROKER=url, BENCH_SOCKET=str(socket))
    sender = Member("celery_sender.py", [])
    try:
        yield sender
    finally:
        sender.process.communicate()  # the end of its stdin stops it and its worker


def measure(folder: Path, rounds: int) -> dict[str, dict[str, list[float]]]:
    """Return the measurements of each round, by metric and broker."""
    found: dict[str, dict[str, list[float]]] = {}
    with ExitStack() as running:
        urls = {
            REDIS: running.enter_context(redis(folder)).url,
            "one member": running.enter_context(members(1, folder)),
            "three members": running.enter_context(members(3, folder)),
        }
        senders = [running.enter_context(project(url, folder / name)) for name, url in urls.items()]
        for sender in senders:
            sender.ask("measure", senders=16, count=WARM_UP_TASKS)
        for what, (threads, count, turns) in FIGURES.items():
            asks = [partial(sender.ask, "measure", senders=threads, count=count) for sender in senders]
            rows = in_turns(asks, turns * rounds)
            found[what] = {name: [row[place]["figure"] for row in rows] for place, name in enumerate(urls)}
    return found


def main() -> None:
    parser = parser_of(__doc__)
    parser.add_argument("--rounds", type=int, default=10)
    given = parser.parse_args()
    try:
        install_program("redis-server", "redis-server")
    except CannotInstall as reason:
        print(f"skipped: {reason}")
        return
    with tempfile.TemporaryDirectory(prefix="quorker-bench-", dir=given.folder) as folder:
        found = measure(Path(folder), given.rounds)
    for what, brokers in found.items():
        for name, turns in brokers.items():
            ratios = [own / other for own, other in zip(turns, brokers[REDIS], strict=True)]
            print(f"{what:24}{name:14}{spread(turns):40} to Redis:{spread(ratios)}")


if __name__ == "__main__":
    main()
