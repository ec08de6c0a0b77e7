"""Compares the wall time of a sweep in one process and in two. It needs two idle cores.

    python bench/sweep_speed.py [--seeds 30] [--rounds 3]

The sweep has three election timeouts. The exit code is 1 if the median speed-up misses the goal.
"""

import sys
import time
from statistics import median

from rounds import Round, measure_rounds, parser_of, table

from quorker_sim import Run, sweep

GOAL = 1.6


def failover(timeout: str) -> dict[str, object]:
    return {
        "cluster": {"election_timeout": timeout},
        "ops": [{"at": "600ms", "kind": "enqueue", "every": "200ms", "times": 10}],
        "plan": [{"at": "1s", "kind": "kill", "target": "leader"}],
    }


def outage(run: Run) -> dict[str, object]:
    return {"outage_ms": run.longest_outage_ms()}


def seconds_of(seeds: int, jobs: int) -> float:
    begun = time.perf_counter()
    sweep(failover, {"timeout": ["400ms", "1s", "2s"]}, outage, seeds=seeds, jobs=jobs)
    return time.perf_counter() - begun


def main() -> int:
    parser = parser_of(__doc__, rounds=3)
    parser.add_argument("--seeds", type=int, default=30, help="for each timeout")
    given = parser.parse_args()
    seconds_of(1, 1)  # Otherwise only the first round would pay for the imports.

    def measure(number: int, _: object) -> Round:
        seconds = {jobs: seconds_of(given.seeds, jobs) for jobs in ((2, 1) if number % 2 else (1, 2))}
        return {
            "one process, s": seconds[1],
            "two processes, s": seconds[2],
            "speed-up": seconds[1] / seconds[2],
        }

    rounds = measure_rounds(given, measure)
    print("\n".join(table(rounds)))
    if is_missed := (speed_up := median(each["speed-up"] for each in rounds)) < GOAL:
        print(f"missed: the speed-up is {speed_up:.2f}; the goal is {GOAL}")
    return int(is_missed)


if __name__ == "__main__":
    sys.exit(main())
