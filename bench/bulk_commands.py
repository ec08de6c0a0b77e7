"""Times an operator's bulk commands on jobs in memory, and on jobs in the history.

    python bench/bulk_commands.py [--rounds 3] [--jobs 5000 50000]

One member has failed jobs with 200 bytes of arguments, which then pass through all commands. With
the history, every finished job leaves the memory at once. Waiting jobs are always in memory, so a
command for them only differs in where it puts them.

The benchmark fails if a command needs more than twice as much CPU time of all processes with the
history, or if its own memory grows with the number of jobs.
"""

from __future__ import annotations

import json
import logging
import os
import subprocess
import sys
import time
from collections.abc import Callable, Generator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from functools import partial
from pathlib import Path
from statistics import median
from tempfile import mkdtemp
from typing import Final, NamedTuple
from urllib.request import Request, urlopen

from deployments import cpu_seconds
from machine import peak_mib
from member_protocol import DASHBOARD_TOKEN
from rounds import Round, measure_rounds, parser_of
from servers import members, started

from quorker import NO_RETRY, App
from quorker.members.loopback_addresses import free_addresses, is_free
from quorker_jepsen_like.waiting import until

RATIO_MAX: Final = 2.0
GROWTH_MIB_MAX: Final = 10.0
QUORKER: Final = (sys.executable, "-m", "quorker")
PLACES: Final = ("memory", "history")
PATIENCE_SECONDS: Final = 600
POLL_SECONDS: Final = 0.05

app = App("bench", runs_in="trio")


@app.task(name="fail", retry=NO_RETRY)
async def fail(number: int, text: str) -> None:
    raise ValueError(number)


class Cost(NamedTuple):
    seconds: float
    cpu_seconds: float  # of all processes
    member_cpu_seconds: float
    command_mib: float  # 0 unless the command line makes the change


def command(words: str) -> float:
    """Run a command line, and return its peak memory."""
    peak = 0.0
    with subprocess.Popen(
        [*QUORKER, *words.split()], stdout=subprocess.DEVNULL, stderr=subprocess.PIPE
    ) as process:
        while process.poll() is None:
            with suppress(IndexError):  # A process that has just ended has no memory.
                peak = peak_mib(process.pid)
            time.sleep(POLL_SECONDS)
        assert process.returncode == 0, process.communicate()[1]
    return peak


def request(url: str, body: object = None) -> bytes:
    headers = {"Authorization": f"Bearer {DASHBOARD_TOKEN}", "Content-Type": "application/json"}
    data = None if body is None else json.dumps(body).encode()
    with urlopen(Request(url, data, headers)) as response:
        return response.read()


def export(url: str, jobs: int) -> None:
    assert request(url).count(b"\n") >= jobs


def change_over_http(url: str, search: str, jobs: int) -> None:
    step = json.loads(request(url, {"q": search, "at_most": jobs}))
    while step["next"]:
        assert not step["error"], step
        step = json.loads(request(url, {"q": search, "after": step["next"]}))


def steps(api: str, jobs: int) -> list[tuple[str, Callable[[], object], str]]:
    """Return each command with its title, and with the state in which it leaves the jobs."""

    def line(words: str, state: str) -> tuple[str, Callable[[], object], str]:
        return words.removesuffix(" --yes"), partial(command, words.replace("ALL", str(jobs))), state

    return [
        line("job ls --state failed --limit ALL -o jsonl", "failed"),
        ("HTTP: export as CSV", partial(export, f"{api}/jobs.csv?q=state:failed", jobs), "failed"),
        ("HTTP: export as JSON lines", partial(export, f"{api}/jobs.jsonl?q=state:failed", jobs), "failed"),
        line("job delete --state failed --dry-run", "failed"),
        line("job delete --state failed --yes", "deleted"),
        line("job restore --queue default --dry-run", "deleted"),
        line("job requeue --state deleted --yes", "enqueued"),
        line("job cancel --queue default --yes", "deleted"),
        line("job restore --queue default --yes", "enqueued"),
        line("queue purge default --yes", "deleted"),
        ("app.queues.restore", partial(app.queues.restore, "default", within="1h"), "enqueued"),
        ("HTTP: cancel", partial(change_over_http, f"{api}/jobs/cancel", "state:enqueued", jobs), "deleted"),
        (
            "HTTP: restore",
            partial(change_over_http, f"{api}/jobs/restore", "state:deleted", jobs),
            "enqueued",
        ),
    ]


@contextmanager
def cluster(folder: Path) -> Generator[tuple[Sequence[int], str]]:
    """Run a member and a dashboard, and provide the member's process ids and the URL of the API."""
    with ExitStack() as running:
        server = running.enter_context(members(folder, 1))
        os.environ.update(server.environment)
        (address,) = free_addresses(1)
        (folder / "token").write_text(DASHBOARD_TOKEN)
        until(lambda: not is_free(int(server.url.split(":")[1])), "the member listens")
        running.enter_context(
            started([*QUORKER, "dashboard", "--listen", address, "--token-file", "token"], folder)
        )
        until(lambda: not is_free(int(address.split(":")[1])), "the dashboard listens")
        yield server.pids, f"http://{address}/api/v1"


def in_history() -> int:
    shown = subprocess.run([*QUORKER, "history", "show", "-o", "json"], capture_output=True, check=True)
    return json.loads(shown.stdout)["jobs"]


def make_failed_jobs(jobs: int, place: str) -> None:
    command(f"history set --memory-jobs {0 if place == 'history' else jobs}")
    command(f"store set --keep-failed {'1s' if place == 'history' else '1d'}")
    with app.connect(workers=100):
        app.enqueue_many(fail.call(number, "x" * 200) for number in range(jobs))
        until(lambda: app.monitoring.statistics()["failed"] == jobs, "all jobs have failed", PATIENCE_SECONDS)
    until(lambda: in_history() == (jobs if place == "history" else 0), "the jobs are in their place")


def measure(folder: Path, jobs: int, place: str) -> dict[str, Cost]:
    costs: dict[str, Cost] = {}
    with cluster(folder) as (member, api):
        make_failed_jobs(jobs, place)

        def clocks() -> tuple[float, float, float]:
            return time.perf_counter(), cpu_seconds([os.getpid()]), cpu_seconds(member)

        with app.connect():
            for title, run, state in steps(api, jobs):
                before = clocks()
                result = run()
                assert app.monitoring.statistics()[state] == jobs, title  # This also writes the history.
                spent = [after - began for after, began in zip(clocks(), before, strict=True)]
                costs[title] = Cost(*spent, result if isinstance(result, float) else 0.0)
    return costs


def report(rounds: Sequence[Round], sizes: Sequence[int]) -> list[str]:
    """Print the medians, and return the goals that they miss."""

    def cost(title: str, jobs: int, place: str) -> Cost:
        return Cost(*map(median, zip(*(each[f"{jobs} {place}"][title] for each in rounds), strict=True)))

    missed: list[str] = []
    for jobs in sizes:
        heads = "seconds", "CPU seconds", "of the member", "MiB of the command"
        print(f"\n{f'{jobs:,} jobs: memory, history, ratio':44}", *(f"{head:>20}" for head in heads))
        for title in rounds[0][f"{jobs} memory"]:
            memory, history = (cost(title, jobs, place) for place in PLACES)
            pairs = [pair for pair in zip(memory, history, strict=True) if pair[0]]
            print(f"{title:44}", *(f"{one:8.2f}{other:7.2f}{other / one:5.1f}" for one, other in pairs))
            if (ratio := history.cpu_seconds / memory.cpu_seconds) > RATIO_MAX:
                missed.append(
                    f"{title} needs {ratio:.1f} times the CPU time for {jobs:,} jobs in the history"
                )
            if (
                growth := history.command_mib - cost(title, sizes[0], "history").command_mib
            ) > GROWTH_MIB_MAX:
                missed.append(f"{title} needs {growth:.0f} MiB more for {jobs:,} jobs")
    return missed


def main() -> int:
    parser = parser_of(__doc__, rounds=3)
    parser.add_argument("--jobs", type=int, nargs="+", default=[5_000, 50_000])
    given = parser.parse_args()
    logging.disable()  # The worker would log each failed job.

    def measure_round(_: int, folder: Path) -> Round:
        return {
            f"{jobs} {place}": measure(Path(mkdtemp(dir=folder)), jobs, place)
            for jobs in given.jobs
            for place in PLACES
        }

    missed = report(measure_rounds(given, measure_round), given.jobs)
    for line in missed:
        print(f"missed: {line}")
    return 1 if missed else 0


if __name__ == "__main__":
    sys.exit(main())
