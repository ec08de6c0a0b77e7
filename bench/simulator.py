"""Measures the simulator: runs and simulated seconds for each CPU second, by profile.

    python bench/simulator.py [--rounds 5] [--seeds 60] [--json simulator.jsonl]
                              [--simloop PYTHON CHECKOUT]

`--simloop` also measures the Raft and job queue campaigns of simloop 0.2.2. PYTHON is an
interpreter from 3.12.4 on with simloop installed, CHECKOUT its repository. Their seeds simulate
other things than ours.
"""

import argparse
import json
import os
import subprocess
import time
from pathlib import Path

from rounds import measure_rounds, parser_of, table

from quorker_sim.cases.case import Case
from quorker_sim.cluster.cases.subjects import Members
from quorker_sim.runner.any_case import run_case
from quorker_sim.workloads.profiles import PROFILES, expand

Figures = dict[str, float]

CAMPAIGN = """
import asyncio, importlib.util, json, sys, time
example, seeds, first = sys.argv[1], int(sys.argv[2]), int(sys.argv[3])
sys.path[:0] = [example, example + "/tests"]
from simloop import explore
begun = time.process_time()
{workload}
report = explore(workload, range(first, first + seeds), jobs=1)
assert report is None, report
print(json.dumps({{"runs": seeds, "cpu_s": time.process_time() - begun}}))
"""
RIVALS = {
    "simloop Raft": (
        "examples/raft",
        "import test_chaos_campaign\nasync def workload():\n    await test_chaos_campaign._campaign(disks=True)",
    ),
    "simloop job queue": (
        "benchmarks",
        "import campaign\nworkload = campaign.chaos_campaign",
    ),
}


def three_members(case: Case) -> bool:
    members = case.of(Members).subject
    return members.voters == 3 and not members.spares


def measure_ours(profile: str, first: int, seeds: int, *, only_three: bool = False) -> Figures:
    cases = (expand(seed, PROFILES[profile]) for seed in range(first, first + 100 * seeds))
    chosen = [case for case in cases if not only_three or three_members(case)][:seeds]
    simulated_ns = events = 0
    begun = time.process_time()
    for case in chosen:
        report = run_case(case)
        if report.violation is not None:
            raise SystemExit(f"seed {case.seed} of {profile} breaks {report.violation}")
        simulated_ns += report.true_ns
        events += report.events
    spent = time.process_time() - begun
    return {
        "runs_per_s": len(chosen) / spent,
        "simulated_s_per_s": simulated_ns / 1e9 / spent,
        "events_per_s": events / spent,
    }


def measure_rival(name: str, python: Path, checkout: Path, first: int, seeds: int) -> Figures:
    folder, workload = RIVALS[name]
    code = CAMPAIGN.format(workload=workload)
    environment = {**os.environ, "PYTHONPATH": str(checkout)}
    child = subprocess.run(
        [str(python), "-c", code, str(checkout / folder), str(seeds), str(first)],
        cwd=checkout, env=environment, capture_output=True, text=True, check=False,
    )  # fmt: skip
    if child.returncode:
        raise SystemExit(f"{name} failed:\n{child.stderr}")
    figures = json.loads(child.stdout.splitlines()[-1])
    return {"runs_per_s": figures["runs"] / figures["cpu_s"]}


def measure_round(number: int, options: argparse.Namespace) -> dict[str, Figures]:
    first = 1_000_000 * (number + 1)
    found = {"short": measure_ours("short", first, options.seeds)}
    found["short, three members"] = measure_ours("short", first, options.seeds, only_three=True)
    found["paced"] = measure_ours("paced", first, max(1, options.seeds // 6))
    found["jobs"] = measure_ours("jobs", first, max(1, options.seeds // 2))
    found["long-jobs"] = measure_ours("long-jobs", first, max(1, options.seeds // 6))
    found["leases"] = measure_ours("leases", first, max(1, options.seeds // 2))
    if options.simloop:
        python, checkout = map(Path, options.simloop)
        for name in RIVALS:
            found[name] = measure_rival(name, python, checkout, first, max(1, options.seeds // 6))
    return found


def main() -> None:
    parser = parser_of(__doc__, rounds=5)
    parser.add_argument("--seeds", type=int, default=60)
    parser.add_argument("--simloop", nargs=2, metavar=("PYTHON", "CHECKOUT"))
    given = parser.parse_args()
    print("\n".join(table(measure_rounds(given, lambda number, _: measure_round(number, given)))))


if __name__ == "__main__":
    main()
