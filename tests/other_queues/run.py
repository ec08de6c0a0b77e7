"""Installs other job queues, and simulates each on PostgreSQL or Redis under the default faults."""

import argparse
import os
import subprocess
import sys
from pathlib import Path

from tests.published_bugs.catalogue import installed

PROJECT = Path(__file__).absolute().parent / "project"
QUEUES = {
    "procrastinate": "procrastinate==3.10.0",
    "pgqueuer": "pgqueuer==1.6.0",
    "arq": "arq==0.28.0",
    "dramatiq": "dramatiq==2.2.1",
}


def passes(name, seeds):
    print(f"\n{QUEUES[name]}", flush=True)
    variables = os.environ | {"PYTHONPATH": installed(QUEUES[name])}
    return not subprocess.call(
        [sys.executable, "queues_sim.py", name, str(seeds)], cwd=PROJECT, env=variables
    )


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("names", nargs="*", help=f"some of {', '.join(QUEUES)}")
    parser.add_argument("--seeds", type=int, default=20)
    options = parser.parse_args()
    if unknown := [name for name in options.names if name not in QUEUES]:
        parser.error(f"{unknown[0]} is not one of {', '.join(QUEUES)}")
    failed = [name for name in options.names or QUEUES if not passes(name, options.seeds)]
    return f"failed: {', '.join(failed)}" if failed else 0


if __name__ == "__main__":
    sys.exit(main())
