"""Measures the CPU time for each job of a scenario with 100, 1,000 and 10,000 jobs.

    python bench/scenario_growth.py [--jobs 100 1000 10000] [--members 1] [--loads backlog steady]

The jobs come either faster than the worker runs them, or steadily. `story` is the second simulation
with the text and the tables. The exit code is 1 if a job of the largest run costs more than 1.5
times as much as one of the next smaller run.
"""

import sys
import time

from rounds import parser_of

from quorker_sim import run

GROWTH_MAX = 1.5
LOADS = {"backlog": {"every": "1ms", "work": "100ms"}, "steady": {"every": "10ms"}}


def ms_per_job(load: str, jobs: int, members: int) -> tuple[float, float]:
    """Return the CPU time of the run, and that of its story."""
    enqueues = {"at": "1s", "kind": "enqueue", "times": jobs, **LOADS[load]}
    began = time.process_time()
    result = run({"cluster": {"members": members}, "ops": [enqueues]}).check()
    ran = time.process_time()
    result.tell()
    if not len(result.jobs()) == len(result.calls()) == len(result.leases()) == jobs:
        raise SystemExit(f"not all of the {jobs} jobs ran exactly once")
    return (ran - began) * 1000 / jobs, (time.process_time() - ran) * 1000 / jobs


def main() -> int:
    parser = parser_of(__doc__)
    parser.add_argument("--jobs", type=int, nargs="+", default=[100, 1_000, 10_000])
    parser.add_argument("--members", type=int, default=1)
    parser.add_argument("--loads", nargs="+", choices=LOADS, default=[*LOADS])
    given = parser.parse_args()
    ms_per_job("steady", 2, given.members)  # Otherwise the first run would pay for the imports.
    print(f"{'CPU ms per job':20}{'run':>8}{'story':>8}")
    is_missed = False
    for load in given.loads:
        totals: list[float] = []
        for jobs in sorted(given.jobs):
            run_ms, story_ms = ms_per_job(load, jobs, given.members)
            print(f"{load:10}{jobs:10,}{run_ms:8.1f}{story_ms:8.1f}", flush=True)
            totals.append(run_ms + story_ms)
        if len(totals) > 1 and (growth := totals[-1] / totals[-2]) > GROWTH_MAX:
            print(f"missed: the cost of a job grows {growth:.2f} times; the goal is at most {GROWTH_MAX}")
            is_missed = True
    return int(is_missed)


if __name__ == "__main__":
    sys.exit(main())
