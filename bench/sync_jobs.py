"""Measures sync tasks as most projects deploy them: members, `quorker worker` and a client.

    python bench/sync_jobs.py [--rounds 3] [--folder DIR]

All are separate processes on loopback, with the default profile. The task does nothing, and has a
timeout and a retry rule. The worker runs two jobs at a time, from a queue that is already full.
"""

from __future__ import annotations

import statistics
import subprocess
import time
from contextlib import ExitStack
from pathlib import Path

from rounds import Round, measure_rounds, parser_of, table

from quorker import App, Retry
from quorker.members.loopback_addresses import free_addresses
from quorker_jepsen_like.commands import COMMAND

JOBS = 2000
WARM_UP_JOBS = 100

app = App("bench")


@app.task(timeout=60, retry=Retry(max=3))
def do_nothing(text: str) -> None: ...


def start(processes: ExitStack, *words: str) -> None:
    command = [*COMMAND, *words, "--log-level", "error"]
    process = subprocess.Popen(command, cwd=Path(__file__).parent, stdout=subprocess.DEVNULL)
    processes.enter_context(process)
    processes.callback(process.terminate)


def measure(folder: Path, count: int) -> Round:
    addresses = free_addresses(count)
    members = ",".join(f"{node}={address}" for node, address in enumerate(addresses, 1))
    with ExitStack() as processes:
        for node, address in enumerate(addresses, 1):
            own = ("--id", str(node), "--listen", address, "--data", str(folder / f"{count}-{node}"))
            start(processes, "node", "--cluster", app.name, "--members", members, *own)
        processes.enter_context(app.connect(*addresses))
        jobs, enqueue_ms = [], []
        for _ in range(WARM_UP_JOBS + JOBS):
            began = time.perf_counter()
            jobs.append(do_nothing.enqueue("x" * 200))
            enqueue_ms.append((time.perf_counter() - began) * 1000)
        start(processes, "worker", "sync_jobs:app", "--workers", "2", "--address", ",".join(addresses))
        jobs[WARM_UP_JOBS - 1].result(timeout=60)
        began = time.perf_counter()
        jobs[-1].result(timeout=600)
        seconds = time.perf_counter() - began
    return {"jobs per second": JOBS / seconds, "enqueue, p50 in ms": statistics.median(enqueue_ms)}


def measure_round(_: int, folder: Path) -> Round:
    return {"one member": measure(folder, 1), "three members": measure(folder, 3)}


if __name__ == "__main__":
    print(*table(measure_rounds(parser_of(__doc__, rounds=3).parse_args(), measure_round)), sep="\n")
