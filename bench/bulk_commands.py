"""Times an operator's bulk commands on jobs in memory, and on jobs in the history.

    python bench/bulk_commands.py [--rounds 3] [--jobs 5000 50000]

One member has failed jobs with 200 bytes of arguments, which then pass through all commands. With
the history, every finished job leaves the memory at once. Waiting jobs are always in memory, so a
command for them only differs in where it puts them.

The benchmark fails if a command needs more than twice as much CPU time of all processes with the
history, or if its own memory grows with the number of jobs.
"""

import json
import logging
import os
import subprocess
import sys
import time
from collections.abc import Sequence
from contextlib import AbstractContextManager, ExitStack, suppress
from pathlib import Path
from statistics import median
from tempfile import mkdtemp
from typing import Final, NamedTuple
from urllib.request import Request, urlopen

from deployments import cpu_seconds
from machine import peak_mib
from member_protocol import DASHBOARD_TOKEN
from rounds import Round, measure_rounds, parser_of
from servers import dashboard, members

from quorker import NO_RETRY, App
from quorker_jepsen_like.waiting import until

RATIO_MAX: Final = 2.0
GROWTH_MIB_MAX: Final = 10.0
QUORKER: Final = (sys.executable, "-m", "quorker")
PLACES: Final = ("memory", "history")
PATIENCE_SECONDS: Final = 600
POLL_SECONDS: Final = 0.05
STEPS: Final = {
    "job ls --state failed --limit ALL -o jsonl": "failed",
    "GET /jobs.csv?q=state:failed": "failed",
    "GET /jobs.jsonl?q=state:failed": "failed",
    "job delete --state failed --dry-run": "failed",
    "job delete --state failed --yes": "deleted",
    "job restore --queue default --dry-run": "deleted",
    "job requeue --state deleted --yes": "enqueued",
    "job cancel --queue default --yes": "deleted",
    "job restore --queue default --yes": "enqueued",
    "queue purge default --yes": "deleted",
    "app.queues.restore": "enqueued",
    "POST /jobs/cancel state:enqueued": "deleted",
    "POST /jobs/restore state:deleted": "enqueued",
}
"""The commands in their order, each with the state in which it leaves the jobs."""

app = App("bench", runs_in="trio")


@app.task(name="fail", retry=NO_RETRY)
async def fail(number: int, text: str) -> None:
    raise ValueError(number)


class Cost(NamedTuple):
    seconds: float
    cpu_seconds: float  # of all processes
    member_cpu_seconds: float
    command_mib: float  # 0 unless the command line makes the change


def request(url: str, body: object = None) -> bytes:
    headers = {"Authorization": f"Bearer {DASHBOARD_TOKEN}", "Content-Type": "application/json"}
    data = None if body is None else json.dumps(body).encode()
    with urlopen(Request(url, data, headers)) as response:
        return response.read()


def change_over_http(url: str, search: str, jobs: int) -> None:
    step = json.loads(request(url, {"q": search, "at_most": jobs}))
    while step["next"]:
        assert not step["error"], step
        step = json.loads(request(url, {"q": search, "after": step["next"]}))


class Cluster:
    """A member and its dashboard, which run until `running` ends."""

    def __init__(self, running: ExitStack, folder: Path) -> None:
        self._server = running.enter_context(members(folder, 1))
        self._environment = {**os.environ, **self._server.environment}
        self._api = running.enter_context(dashboard(folder, self._environment)) + "/api/v1"

    def connect(self, workers: int = 0) -> AbstractContextManager[object]:
        os.environ.update(self._server.environment)
        return app.connect(workers=workers)

    def command(self, words: str) -> float:
        """Run a command line, and return its peak memory."""
        peak = 0.0
        streams = {"stdout": subprocess.DEVNULL, "stderr": subprocess.PIPE}
        with subprocess.Popen([*QUORKER, *words.split()], env=self._environment, **streams) as process:
            while process.poll() is None:
                with suppress(IndexError):  # A process that has just ended has no memory.
                    peak = peak_mib(process.pid)
                time.sleep(POLL_SECONDS)
            assert process.returncode == 0, process.communicate()[1]
        return peak

    def make_failed_jobs(self, jobs: int, place: str) -> None:
        self.command(f"history set --memory-jobs {0 if place == 'history' else jobs}")
        self.command(f"store set --keep-failed {'1s' if place == 'history' else '1d'}")
        with self.connect(workers=100):
            app.enqueue_many(fail.call(number, "x" * 200) for number in range(jobs))
            until(lambda: app.monitoring.statistics()["failed"] == jobs, "all have failed", PATIENCE_SECONDS)
        until(lambda: self._in_history() == (jobs if place == "history" else 0), "they are in their place")

    def _in_history(self) -> int:
        words = [*QUORKER, "history", "show", "-o", "json"]
        return json.loads(subprocess.check_output(words, env=self._environment))["jobs"]

    def measure(self, step: str, jobs: int) -> Cost:
        with self.connect():
            before = self._clocks()
            peak = self._run(step, jobs)
            assert app.monitoring.statistics()[STEPS[step]] == jobs, step  # This also writes the history.
            return Cost(*(after - began for after, began in zip(self._clocks(), before, strict=True)), peak)

    def _clocks(self) -> tuple[float, float, float]:
        return time.perf_counter(), cpu_seconds([os.getpid()]), cpu_seconds(self._server.pids)

    def _run(self, step: str, jobs: int) -> float:
        match step.split():
            case ["GET", path]:
                assert request(self._api + path).count(b"\n") >= jobs
            case ["POST", path, search]:
                change_over_http(self._api + path, search, jobs)
            case ["app.queues.restore"]:
                app.queues.restore("default", within="1d")
            case _:
                return self.command(step.replace("ALL", str(jobs)))
        return 0.0


def measure(folder: Path, jobs: int) -> dict[str, list[Cost]]:
    """Return the costs of each step in both places, which take turns."""
    with ExitStack() as running:
        clusters = [Cluster(running, Path(mkdtemp(dir=folder))) for _ in PLACES]
        for cluster, place in zip(clusters, PLACES, strict=True):
            cluster.make_failed_jobs(jobs, place)
        return {step: [cluster.measure(step, jobs) for cluster in clusters] for step in STEPS}


def report(rounds: Sequence[Round], sizes: Sequence[int]) -> list[str]:
    """Print the medians, and return the goals that they miss."""

    def costs(step: str, jobs: int) -> list[Cost]:
        by_place = zip(*(each[str(jobs)][step] for each in rounds), strict=True)
        return [Cost(*map(median, zip(*measured, strict=True))) for measured in by_place]

    missed: list[str] = []
    for jobs in sizes:
        heads = "seconds", "CPU seconds", "of the member", "MiB of the command"
        print(f"\n{f'{jobs:,} jobs: memory, history, ratio':44}", *(f"{head:>20}" for head in heads))
        for title in STEPS:
            memory, history = costs(title, jobs)
            pairs = [pair for pair in zip(memory, history, strict=True) if pair[0]]
            print(f"{title:44}", *(f"{one:8.2f}{other:7.2f}{other / one:5.1f}" for one, other in pairs))
            if (ratio := history.cpu_seconds / memory.cpu_seconds) > RATIO_MAX:
                missed.append(
                    f"{title} needs {ratio:.1f} times the CPU time for {jobs:,} jobs in the history"
                )
            if (growth := history.command_mib - costs(title, sizes[0])[1].command_mib) > GROWTH_MIB_MAX:
                missed.append(f"{title} needs {growth:.0f} MiB more for {jobs:,} jobs")
    return missed


def main() -> int:
    parser = parser_of(__doc__, rounds=3)
    parser.add_argument("--jobs", type=int, nargs="+", default=[5_000, 50_000])
    given = parser.parse_args()
    logging.disable()  # The worker would log each failed job.

    def measure_round(_: int, folder: Path) -> Round:
        return {str(jobs): measure(folder, jobs) for jobs in given.jobs}

    missed = report(measure_rounds(given, measure_round), given.jobs)
    for line in missed:
        print(f"missed: {line}")
    return 1 if missed else 0


if __name__ == "__main__":
    sys.exit(main())
