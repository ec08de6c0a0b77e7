"""Compares Celery on quorker with Celery on a Redis that fsyncs each write.

    python bench/celery_brokers.py [--rounds 12] [--folder DIR]

Each broker has a prefork worker with two processes. All run at the same time, and take turns.
"""

from __future__ import annotations

import os
import subprocess
import sys
import tempfile
from collections.abc import Generator
from contextlib import ExitStack, contextmanager
from functools import partial
from pathlib import Path
from typing import Final

from compare_peers import CannotInstall, install_redis, redis
from member_protocol import Member
from rounds import in_turns, parser_of, spread

from quorker.members.loopback_addresses import free_addresses

TASKS: Final = 480  # a multiple of the senders
REDIS: Final = "Redis"


@contextmanager
def members(count: int, folder: Path) -> Generator[str]:
    """Their URL."""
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


def measure(program: str, folder: Path, rounds: int) -> dict[str, list[dict[str, float]]]:
    with ExitStack() as running:
        urls = {
            REDIS: running.enter_context(redis(program, folder))[1],
            "one member": running.enter_context(members(1, folder)),
            "three members": running.enter_context(members(3, folder)),
        }
        senders = [running.enter_context(project(url, folder / name)) for name, url in urls.items()]
        found = in_turns([partial(sender.ask, "measure", count=TASKS) for sender in senders], rounds)
    return {name: [each[place] for each in found] for place, name in enumerate(urls)}


def main() -> None:
    parser = parser_of(__doc__)
    parser.add_argument("--rounds", type=int, default=12)
    given = parser.parse_args()
    try:
        program = install_redis()
    except CannotInstall as reason:
        print(f"skipped: {reason}")
        return
    with tempfile.TemporaryDirectory(prefix="quorker-bench-", dir=given.folder) as folder:
        found = measure(program, Path(folder), given.rounds)
    for what in found[REDIS][0]:
        for name, rounds in found.items():
            ratios = [own[what] / other[what] for own, other in zip(rounds, found[REDIS], strict=True)]
            print(f"{what:24}{name:14}{spread([each[what] for each in rounds]):40} to Redis:{spread(ratios)}")


if __name__ == "__main__":
    main()
