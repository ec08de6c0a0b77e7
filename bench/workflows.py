"""Compares the durable steps of three members with those of DBOS on PostgreSQL.

64 asyncio callers run workflows of ten steps that do nothing. Callers and worker share one process,
and a step begins only when the one before it is synced to disk. The exit code is 1 if a median
misses its goal.
"""

import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from functools import partial
from pathlib import Path
from statistics import median
from typing import Final, NamedTuple

from deployments import cpu_seconds
from rounds import parser_of, spread
from servers import ENVIRONMENT, INSTALLED, Server, install_packages, members, postgres, started

PROGRAMS: Final = Path(__file__).resolve().with_name("steps")
SPEED_RATIO_MIN: Final = 5
COST_RATIO_MAX: Final = 2


class Rates(NamedTuple):
    steps_per_second: float
    cpu_ms_per_step: float


def measure(command: list[Path | str], server: Server, folder: Path) -> Rates:
    """Return the rates between the two counts that the command prints."""
    environment = {**ENVIRONMENT, **server.environment}
    with started(command, folder, env=environment, stdout=subprocess.PIPE) as process:

        def sample() -> tuple[int, float, float]:
            if not (process.stdout and (line := process.stdout.readline())):
                raise SystemExit(f"{command[1]} failed:\n{(folder / 'log').read_text()}")
            return int(line), time.monotonic(), cpu_seconds([process.pid, *server.pids])

        steps, seconds, cpu = (after - before for before, after in zip(sample(), sample(), strict=True))
    return Rates(steps / seconds, 1000 * cpu / steps)


def on_dbos(peers: Path, folder: Path) -> Rates:
    python = install_packages(PROGRAMS / "dbos.txt", peers) / "python"
    with postgres(folder) as server:
        return measure([python, PROGRAMS / "on_dbos.py", server.url], server, folder)


def on_quorker(task: str, folder: Path) -> Rates:
    with members(folder, 3) as server:
        return measure([sys.executable, PROGRAMS / "on_quorker.py", task], server, folder)


def main() -> int:
    parser = parser_of(__doc__)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--peers", type=Path, default=INSTALLED, help="where DBOS is installed")
    given = parser.parse_args()

    def run(name: str, system: Callable[[Path], Rates]) -> Rates:
        with tempfile.TemporaryDirectory(prefix="quorker-bench-", dir=given.folder) as parent:
            rates = system(Path(tempfile.mkdtemp(dir=parent)))
        print(
            f"{name:24}{rates.steps_per_second:7,.0f} steps/s {rates.cpu_ms_per_step:6.2f} CPU ms", flush=True
        )
        return rates

    speeds, costs = list[float](), list[float]()
    for _ in range(given.rounds):
        dbos = run("DBOS", partial(on_dbos, given.peers))
        steps = run("quorker", partial(on_quorker, "steps"))
        writes = run("quorker, bare writes", partial(on_quorker, "writes"))
        speeds.append(steps.steps_per_second / dbos.steps_per_second)
        costs.append(steps.cpu_ms_per_step / writes.cpu_ms_per_step)
    print(f"steps a second against DBOS, at least {SPEED_RATIO_MIN}: {spread(speeds)}")
    print(f"CPU time against a bare write, at most {COST_RATIO_MAX}: {spread(costs)}")
    return int(median(speeds) < SPEED_RATIO_MIN or median(costs) > COST_RATIO_MAX)


if __name__ == "__main__":
    sys.exit(main())
