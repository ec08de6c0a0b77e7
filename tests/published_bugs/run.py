"""Installs old versions of libraries, and checks that default settings find their published bugs.

    python -m tests.published_bugs.run [NAME ...]

Each set of versions goes into its own folder under .cache/. docs/real-bugs.md has the results, and
this campaign also runs the example of that page.
"""

import os
import re
import subprocess
import sys
import tempfile
from pathlib import Path

from tests.project.test_simulation_guides import run_guide

HERE = Path(__file__).absolute().parent
LIBRARIES = HERE.parents[1] / ".cache/published-bugs"
CPU_SECONDS, SEEDS_OF_FIX = 30, 100
HANGS = "does not end"
BUGS = {  # a simulation with packages, the words of its failure, and the same for the fix
    "redis-reply": ("redis_reply redis==4.5.1", "asked for", "redis_reply redis==4.5.5"),
    "redis-pool": ("redis_pool redis==5.0.1", HANGS, "redis_pool redis==5.0.2"),
    "half-open": ("half_open redis==4.5.5", "subscribed again", "with_keepalive redis==4.5.5"),
    "tinydb": ("tinydb tinydb==3.8.1", "issued twice", "tinydb tinydb==3.9.0"),
    "smtp": ("smtp aiosmtplib==3.0.1 aiosmtpd", "SMTP.connect", "smtp aiosmtplib==5.1.3 aiosmtpd"),
    "httpcore-0.17": ("httpx_pool httpx==0.24.1 httpcore==0.17.3", "PoolTimeout", "httpx_pool httpx2"),
    "httpcore-1.0": ("httpx_pool httpx==0.28.1 httpcore==1.0.9", "PoolTimeout", "httpx_pool httpx2"),
    "aiohttp": ("aiohttp_pool aiohttp==3.10.10", HANGS, ""),  # Later versions lose a wake-up too.
}
SEARCH = """
import itertools, sys, time, simulations
name, seeds_max, seconds = sys.argv[1], int(sys.argv[2]), int(sys.argv[3])
seeds = itertools.takewhile(lambda _: time.process_time() < seconds, range(seeds_max))
search = getattr(simulations, name).search(seeds)
failure, spent = search.failure, f"{time.process_time():.1f} CPU s"
print(f"fails at seed {failure.case.seed}, {spent}: {failure.violation}" if failure else f"passes {search}, {spent}")
"""


def installed(*packages):
    """Return the folder of these packages. Its name tells the simulator that they are libraries."""
    folder = LIBRARIES / "+".join(packages) / "site-packages"
    if not folder.exists():
        subprocess.check_call([sys.executable, "-m", "pip", "install", "-q", "--target", folder, *packages])
    return str(folder)


def search(words, seeds):
    name, *packages = words.split()
    command = [sys.executable, "-c", SEARCH, name, str(seeds), str(CPU_SECONDS)]
    environment = os.environ | {"PYTHONPATH": installed(*packages)}
    result = subprocess.check_output(command, cwd=HERE, env=environment, text=True).strip()
    print(f"{words}: {result}", flush=True)
    return result


def is_found(name):
    broken, symptom, fixed = BUGS[name]
    has_failed = re.match(f"fails .*{symptom}", search(broken, 10**6))
    return (not fixed or search(fixed, SEEDS_OF_FIX).startswith("passes")) and has_failed


def main(names):
    if wrong := [name for name in names or BUGS if not is_found(name)]:
        return f"not as expected: {', '.join(wrong)}"
    if not names:
        os.environ["PYTHONPATH"] = installed("redis==4.5.1")
        with tempfile.TemporaryDirectory() as folder:
            run_guide("real-bugs.md", Path(folder))
    return 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
