"""Times features through each of their interfaces, on inputs that are 1, 10 and 100 times as large.

    python bench/feature_growth.py [--groups values testing]

A group is a generator in `features/`. It prepares an input of a given size, and yields each piece
of work with its name. Only that work is timed, in CPU time of all processes. Commands run in this
process, because the start of Python would hide their growth.

The exit code is 1 if an item costs over twice as much in the largest input as in a smaller one.
"""

import gc
import logging
import os
import sys
from collections import defaultdict
from collections.abc import Callable, Generator, Mapping, Sequence
from contextlib import chdir, closing, contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Final

from deployments import cpu_seconds
from features.interfaces import Timed
from rounds import parser_of
lazy from features.groups import GROUPS

FACTORS: Final = (1, 10, 100)
GROWTH_MAX: Final = 2.0
NOISE_MS: Final = 100.0  # Work that takes less on the largest input is not judged.


def cpu_ms(work: Callable[[], object]) -> float:
    gc.collect()
    own = [os.getpid()]
    before = cpu_seconds(own)
    work()
    return (cpu_seconds(own) - before) * 1000


@contextmanager
def in_new_folder(timed: Timed, home: Path | None) -> Generator[Timed]:
    """Run a group in an empty directory, and stop its servers also after an error."""
    with TemporaryDirectory(prefix="quorker-bench-", dir=home) as folder, chdir(folder), closing(timed):
        yield timed


def measure(group: Callable[[int], Timed], smallest: int, home: Path | None) -> dict[str, list[float]]:
    """Return the CPU times of each piece of work, by factor. A first pass pays for the imports."""
    found = defaultdict[str, list[float]](list)
    for factor in (1, *FACTORS):
        with in_new_folder(group(smallest * factor), home) as timed:
            for name, work in timed:
                found[name].append(cpu_ms(work))
    return {name: times[1:] for name, times in found.items()}


def report(name: str, times: Sequence[float]) -> bool:
    """Print a row, and return whether the cost of an item grows."""
    *smaller, largest = [ms / factor for ms, factor in zip(times, FACTORS, strict=True)]
    growth = largest / min(smaller)
    grows = growth > GROWTH_MAX and times[-1] > NOISE_MS
    print(f"  {name:58}", *(f"{ms:9,.1f}" for ms in times), f"{growth:7.2f}" + "  GROWS" * grows, flush=True)
    return grows


def count_growing(groups: Mapping[str, tuple[Callable[[int], Timed], int]], home: Path | None) -> int:
    """Print a table for each group, and return how many rows grow."""
    growing = 0
    for title, (group, smallest) in groups.items():
        sizes = [f"{smallest * factor:9,}" for factor in FACTORS]
        print(f"{f'{title}: CPU ms by size':60}", *sizes, " growth", flush=True)
        growing += sum(report(name, times) for name, times in measure(group, smallest, home).items())
    return growing


def main() -> int:
    parser = parser_of(__doc__)
    parser.add_argument("--groups", nargs="+", choices=GROUPS, default=[*GROUPS])
    given = parser.parse_args()
    logging.getLogger("quorker").setLevel(logging.CRITICAL)  # A worker would log each failed job.
    gc.freeze()  # Otherwise a collection would charge some work for all imported libraries.
    return 1 if count_growing({title: GROUPS[title] for title in given.groups}, given.folder) else 0


if __name__ == "__main__":
    sys.exit(main())
