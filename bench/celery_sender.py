"""A Celery project with its worker. Tasks tell a socket that they ran, which no broker can slow."""

import json
import os
import socket
import statistics
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from celery import Celery

app = Celery("bench", broker=os.environ["BENCH_BROKER"])
RAN = os.environ["BENCH_SOCKET"]
IDLE_SECONDS = 0.02
PATIENCE_SECONDS = 60.0


@app.task(name="tell")
def tell() -> None:
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as out:
        out.sendto(b".", RAN)


def seconds_for(ran: socket.socket, senders: int, count: int) -> float:
    """Return the seconds from the first call until the last task has run."""
    with ThreadPoolExecutor(senders) as threads:
        began = time.perf_counter()
        threads.map(lambda _: [tell.delay() for _ in range(count // senders)], range(senders))
        for _ in range(count):
            ran.recv(1)
        return time.perf_counter() - began


def idle_ms(ran: socket.socket) -> float:
    time.sleep(IDLE_SECONDS)
    began = time.perf_counter()
    tell.delay()
    ran.recv(1)
    return 1000 * (time.perf_counter() - began)


def measure(ran: socket.socket, senders: int, count: int) -> float:
    """Return tasks per second or, without senders, the milliseconds from call to start."""
    if senders:
        return count / seconds_for(ran, senders, count)
    return statistics.median(idle_ms(ran) for _ in range(count))


def main() -> None:
    command = "-m celery -q -A celery_sender worker --concurrency 2 --loglevel ERROR"
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as ran:
        ran.bind(RAN)
        ran.settimeout(PATIENCE_SECONDS)
        worker = subprocess.Popen(
            [sys.executable, *command.split()], cwd=Path(__file__).parent, stdout=sys.stderr
        )
        try:
            for line in sys.stdin:
                asked = json.loads(line)
                print(json.dumps({"figure": measure(ran, asked["senders"], asked["count"])}), flush=True)
        finally:
            worker.terminate()
            worker.wait()


if __name__ == "__main__":
    main()
