"""Compares the CPU time of a simulated Django run on PostgreSQL and on SQLite.

Both run the view `like_with_lock` of examples/hotel with the same workload and seeds. The time
includes PostgreSQL's processes, but not the migrations, which a search runs only once. The runs
without faults make the same requests. With faults, the host of the database changes what a seed
draws, and so how often Django restarts.
"""

import argparse
import os
import runpy
import shutil
import subprocess
import sys
import tempfile
from contextlib import chdir
from functools import partial
from pathlib import Path

from rounds import in_turns, table

from quorker_sim import Programs, Simulation

HOTEL = Path(__file__).resolve().parents[1] / "examples/hotel"
ON_SQLITE = """
from hotel.settings import *

options = {"transaction_mode": "IMMEDIATE"}
DATABASES = {"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": "db.sqlite3", "OPTIONS": options}}
"""


def cpu_seconds() -> float:
    """Return the time of this process and of the children that it has waited for."""
    return sum(os.times()[:4])


def seconds_per_run(simulation: Simulation, seeds: int) -> float:
    before = cpu_seconds()
    for seed in range(seeds):
        simulation.run(seed).check()
    return (cpu_seconds() - before) / seeds


def compare(seeds: int, rounds: int) -> None:
    """Print the figures for the copy of the example in the current directory."""
    Path("on_sqlite.py").write_text(ON_SQLITE)
    subprocess.check_call([sys.executable, "manage.py", "migrate", "-v0", "--settings", "on_sqlite"])
    example = runpy.run_path("likes_sim.py")
    on_postgres, likes = example["hosts"], example["Likes"]("like_with_lock")
    on_sqlite = {"web": f"{on_postgres['web']} --settings on_sqlite"}
    for title, faults in (("default faults", None), ("no faults", ())):
        both = [Simulation(Programs(hosts), likes, faults=faults) for hosts in (on_postgres, on_sqlite)]
        found = in_turns([partial(seconds_per_run, each, seeds) for each in both], rounds)
        figures = [
            {title: {"CPU s on PostgreSQL": postgres, "CPU s on SQLite": sqlite, "ratio": postgres / sqlite}}
            for postgres, sqlite in found
        ]
        print(*table(figures), sep="\n", flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seeds", type=int, default=16)
    parser.add_argument("--rounds", type=int, default=3)
    given = parser.parse_args()
    with tempfile.TemporaryDirectory() as folder, chdir(shutil.copytree(HOTEL, Path(folder, "hotel"))):
        sys.path.insert(0, os.getcwd())
        compare(given.seeds, given.rounds)


if __name__ == "__main__":
    main()
