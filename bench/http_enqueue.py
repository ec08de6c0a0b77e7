"""Compares the CPU time of an enqueue over HTTP with that of the same call in Python.

    python bench/http_enqueue.py [--rounds 3]

A figure is the CPU time of the member and of the process that calls it: the dashboard, or this
program. The HTTP client is not counted. Each worker has 400 tasks.
"""

import json
import os
import sys
import tempfile
import time
from collections.abc import Callable
from contextlib import ExitStack, closing
from functools import partial
from http.client import HTTPConnection
from pathlib import Path
from typing import Final
from uuid import uuid4

from deployments import cpu_seconds
from member_protocol import DASHBOARD_TOKEN
from rounds import in_turns, parser_of, print_ratio
from servers import members, started

from quorker import App
from quorker.members.loopback_addresses import free_addresses, is_free
from quorker_jepsen_like.waiting import until

RATIO_MAX: Final = 3.0
TASKS: Final = 400
WORKERS: Final = (1, 100)
SIZES: Final = {1: 100, 10: 30, 1000: 2}  # the jobs of a request, and the requests of a turn
WORKERS_SCRIPT: Final = """
import sys, contextlib, trio
from http_enqueue import new_app
async def main():
    async with contextlib.AsyncExitStack() as stack:
        for _ in range(int(sys.argv[1])):
            await stack.enter_async_context(new_app().connect(workers=1, lease="5m"))
        open(sys.argv[2], "w").close()
        await trio.sleep_forever()
trio.run(main)
"""


def new_app() -> App:
    app = App("bench", runs_in="trio")

    async def task(user: int) -> None: ...

    for number in range(TASKS):
        app.task(name=f"shop.tasks.task_{number}")(task)
    return app


def over_http(web: HTTPConnection, size: int) -> None:
    jobs = [{"task": "shop.tasks.task_0", "args": [user], "delay": "1h"} for user in range(size)]
    path, body = ("jobs", jobs[0]) if size == 1 else ("jobs/bulk", {"jobs": jobs})
    headers = {"Authorization": f"Bearer {DASHBOARD_TOKEN}", "Content-Type": "application/json"}
    web.request(
        "POST",
        f"/api/v1/{path}",
        json.dumps(body),
        headers | ({"Idempotency-Key": uuid4().hex} if size > 1 else {}),
    )
    response = web.getresponse()
    text = response.read()
    assert response.status in (200, 201), text


def in_python(app: App, size: int) -> None:
    task = app.tasks["shop.tasks.task_0"]
    if size == 1:
        task.using(delay="1h").enqueue(0)
    else:
        later = task.using(delay="1h", unique=uuid4().hex + ":{user}", unique_for="1d")
        app.enqueue_many([later.call(user) for user in range(size)])


def milliseconds(call: Callable[[], None], count: int, clock: Callable[[], float]) -> float:
    before = clock()
    for _ in range(count):
        call()
    return (clock() - before) * 1000 / count


def compare(folder: Path, workers: int, rounds: int) -> bool:
    """Print the figures for a number of workers, and return whether they meet the goal."""
    is_met = True
    with ExitStack() as running:
        server = running.enter_context(members(folder, 1))
        os.environ.update(server.environment, PYTHONPATH=str(Path(__file__).absolute().parent))
        (address,) = free_addresses(1)
        (folder / "token").write_text(DASHBOARD_TOKEN)
        command = [sys.executable, "-m", "quorker", "dashboard", "--listen", address, "--token-file", "token"]
        until(lambda: not is_free(int(server.url.split(":")[1])), "the member listens")
        dashboard = running.enter_context(started(command, folder))
        running.enter_context(started([sys.executable, "-c", WORKERS_SCRIPT, str(workers), "ready"], folder))
        until(
            lambda: (folder / "ready").exists() and not is_free(int(address.split(":")[1])),
            "all have started",
        )
        web = running.enter_context(closing(HTTPConnection(address)))
        app = new_app()
        running.enter_context(app.connect())
        of_http = partial(cpu_seconds, [dashboard.pid, *server.pids])
        for size, count in SIZES.items():
            turns = [
                partial(milliseconds, partial(over_http, web, size), count, of_http),
                partial(
                    milliseconds,
                    partial(in_python, app, size),
                    count,
                    lambda: cpu_seconds(server.pids) + time.process_time(),
                ),
            ]
            http, python = zip(*in_turns(turns, rounds), strict=True)
            is_met &= (
                print_ratio(f"{workers} workers, {size} jobs", {"HTTP": http, "Python": python}) <= RATIO_MAX
            )
    return is_met


def main() -> None:
    parser = parser_of(__doc__)
    parser.add_argument("--rounds", type=int, default=3)
    given = parser.parse_args()
    met: list[bool] = []
    for workers in WORKERS:
        with tempfile.TemporaryDirectory(prefix="quorker-bench-", dir=given.folder) as folder:
            met.append(compare(Path(folder), workers, given.rounds))
    sys.exit(0 if all(met) else f"The goal of {RATIO_MAX} times the call in Python is missed.")


if __name__ == "__main__":
    main()
