"""Measures web pages while the cluster starts late, and while it is down.

    python bench/web_outage.py [--seconds 60] [--rate 200] [--folder DIR]

The web process starts first. Half of the requests ask for a page without jobs, half for one that
enqueues a job and waits at most a second for the cluster. All three members start, are killed, and
start again. Exit code 1 means that a page without jobs took 100 ms longer than before the outage
(99th percentile), that one with a job waited longer than allowed, or that jobs still failed after
the outage.
"""

import os
import statistics
import sys
import tempfile
from collections import defaultdict
from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager, suppress
from functools import partial
from pathlib import Path
from typing import NamedTuple

import trio
from rounds import parser_of
from web_page import ADDRESSES, ALLOWED_SECONDS

from quorker.members.loopback_addresses import free_addresses
from quorker_jepsen_like.processes import ProcessCluster, process_cluster
from quorker_jepsen_like.waiting import poll

PAGES = "/plain", "/job"
SLOWER_SECONDS_GOAL = 0.1  # also applies to a page whose enqueue gave up
RECOVERY_SECONDS = 10.0
STEADY_SECONDS = 10.0
START_SECONDS = 60.0


class Answer(NamedTuple):
    status: int
    seconds: float


class Visitors:
    """Ask for pages at a constant rate, whether or not earlier ones have been answered."""

    def __init__(self, address: str, rate: float) -> None:
        self._host, _, self._port = address.partition(":")
        self._rate = rate
        self.phase = ""
        self.answers: dict[tuple[str, str], list[Answer]] = defaultdict(list)

    async def run(self) -> None:
        async with trio.open_nursery() as nursery:
            number, began = 0, trio.current_time()
            while True:
                nursery.start_soon(self._visit, PAGES[number % len(PAGES)], self.phase)
                number += 1
                await trio.sleep_until(began + number / self._rate)

    async def stay(self, phase: str, seconds: float) -> None:
        """Wait for `seconds`, and count the requests of that time for `phase`."""
        self.phase = phase
        await trio.sleep(seconds)

    async def _visit(self, page: str, phase: str) -> None:
        began = trio.current_time()
        async with await trio.open_tcp_stream(self._host, int(self._port)) as stream:
            await stream.send_all(f"GET {page} HTTP/1.1\r\nHost: web\r\nConnection: close\r\n\r\n".encode())
            answer = b"".join([part async for part in stream])
        status = int(answer.split(maxsplit=2)[1])
        self.answers[phase, page].append(Answer(status, trio.current_time() - began))

    def slow(self, phase: str, page: str) -> float:
        """Return the 99th percentile of a page's response times in a phase, in seconds."""
        return statistics.quantiles([each.seconds for each in self.answers[phase, page]], n=100)[-1]

    def enqueued(self, phase: str) -> float:
        """Return the share of the pages with a job that could enqueue it."""
        found = [each.status == 200 for each in self.answers[phase, "/job"]]
        return sum(found) / len(found)


@asynccontextmanager
async def web_process(address: str, members: str) -> AsyncGenerator[None]:
    """Run a web server during the block, which begins once the server answers."""
    host, port = address.split(":")
    options = "--host", host, "--port", port, "--log-level", "error", "--no-access-log"
    start = partial(
        trio.run_process,
        [sys.executable, "-m", "uvicorn", "web_page:web", *options],
        cwd=Path(__file__).parent,
        env={**os.environ, ADDRESSES: members},
        check=False,
    )
    async with trio.open_nursery() as nursery:
        process = await nursery.start(start)
        await poll(partial(_answers, host, int(port)), "the web server answers", START_SECONDS)
        yield
        process.terminate()


async def _answers(host: str, port: int) -> bool | None:
    with suppress(OSError):
        await (await trio.open_tcp_stream(host, port)).aclose()
        return True
    return None


async def measure(folder: Path, seconds: float, rate: float) -> Visitors:
    async with process_cluster(folder, start=False) as cluster:
        (address,) = free_addresses(1)
        visitors = Visitors(address, rate)
        async with web_process(address, ",".join(cluster.addresses.values())), trio.open_nursery() as nursery:
            nursery.start_soon(visitors.run)
            await visitors.stay("before the cluster", STEADY_SECONDS)
            await _start(cluster, visitors, "before the outage")
            # So that the kill hits no request of the phase before.
            await visitors.stay("killing", ALLOWED_SECONDS)
            await cluster.kill(*cluster.running)
            await visitors.stay("outage", seconds)
            await _start(cluster, visitors, "after the outage")
            await visitors.stay("end", 2 * ALLOWED_SECONDS)
            nursery.cancel_scope.cancel()
    return visitors


async def _start(cluster: ProcessCluster, visitors: Visitors, phase: str) -> None:
    # Starting three members takes CPU time from the waiting pages.
    await visitors.stay("starting", ALLOWED_SECONDS)
    await cluster.start_all()
    await trio.sleep(RECOVERY_SECONDS)
    await visitors.stay(phase, STEADY_SECONDS)


def missed(visitors: Visitors) -> list[str]:
    usual = visitors.slow("before the outage", "/plain")
    found: list[str] = []
    for phase in ("before the cluster", "outage"):
        if (slow := visitors.slow(phase, "/plain")) > usual + SLOWER_SECONDS_GOAL:
            found.append(f"pages without jobs took {slow:.3f} s {phase}")
        if (slow := visitors.slow(phase, "/job")) > ALLOWED_SECONDS + SLOWER_SECONDS_GOAL:
            found.append(f"pages with jobs took {slow:.3f} s {phase}")
    return found + [
        f"only {visitors.enqueued(phase):.1%} of the jobs were enqueued {phase}"
        for phase in ("before the outage", "after the outage")
        if visitors.enqueued(phase) < 1
    ]


def main() -> int:
    parser = parser_of(__doc__)
    parser.add_argument("--seconds", type=float, default=60.0)
    parser.add_argument("--rate", type=float, default=200.0)
    given = parser.parse_args()
    with tempfile.TemporaryDirectory(prefix="quorker-web-", dir=given.folder) as folder:
        visitors = trio.run(measure, Path(folder), given.seconds, given.rate)
    for phase in ("before the cluster", "before the outage", "outage", "after the outage"):
        slow = [f"{page} {1000 * visitors.slow(phase, page):5.0f} ms" for page in PAGES]
        print(f"{phase:20} p99 {slow[0]}, {slow[1]}; {visitors.enqueued(phase):4.0%} of the jobs enqueued")
    found = missed(visitors)
    for each in found:
        print(f"missed: {each}")
    return int(bool(found))


if __name__ == "__main__":
    raise SystemExit(main())
