"""Measures how soon the default search finds known bugs, in this version and in the last release.

    python bench/bug_search.py                              all rows, from three first seeds
    python bench/bug_search.py raft saga --first-seeds 7000
    python bench/bug_search.py --results DIR --measure this compare with the release's saved trials

The rows are the simulations of examples/bug_gallery, of the hotel and the bank, and of
tests/published_bugs. A trial runs one row from one first seed, and ends after three failures or the
seeds of a default search. A correct version gets a tenth of those seeds. The exit code is 1 if this
version raises a false alarm.
"""

import argparse
import importlib
import json
import math
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path
from statistics import median
from typing import Any, Final, NamedTuple

ROOT: Final = Path(__file__).absolute().parents[1]
GALLERY: Final = ROOT / "examples/bug_gallery"
sys.path += [str(ROOT), str(GALLERY)]

from bug_trial import Budget
from report import print_table
from servers import LAST_RELEASE, RELEASED

from quorker_jepsen_like.released import python_with
from quorker_sim import Simulation
from tests.e2e.examples import database_bugs
from tests.published_bugs import catalogue

SEEDS: Final = {
    "Hosts": (1_000, 3_000),
    "Programs": (100, 100),
    "databases": (100, 100),
    "published": (100, 300),
}
"""The seeds of a default search, and how far this version goes on if it finds nothing in them."""
NEW_FILES: Final = ("free_threaded:",)  # The last release cannot import these, so they are not summed up.
VERSIONS: Final = {"this": "this version", "release": LAST_RELEASE}
Trial = dict[str, Any]


class Row(NamedTuple):
    name: str
    group: str
    simulation: str
    packages: tuple[str, ...] = ()
    symptom: str = ""
    folder: Path = GALLERY

    @property
    def is_correct(self) -> bool:
        return ":correct" in self.name


def all_rows() -> Iterator[Row]:
    for file in sorted(GALLERY.glob("*.py")):
        for name, value in vars(importlib.import_module(file.stem)).items():
            if isinstance(value, Simulation):
                yield Row(f"{file.stem}:{name}", type(value.subject).__name__, f"{file.stem}:{name}")
    for name, bug in database_bugs.BUGS.items():  # The campaign database-bugs tests their fixes.
        file = database_bugs.EXAMPLES / bug.file
        yield Row(name, "databases", f"{file.stem}:{name}", (), bug.symptom, file.parent)
    fixes = {fixed: name for name, (_, _, fixed) in catalogue.BUGS.items() if fixed}
    yield from (_published(name, broken, symptom) for name, (broken, symptom, _) in catalogue.BUGS.items())
    for fixed, name in fixes.items():
        # Any failure of a fixed version is a false alarm, unless it is known to have a second bug.
        _, symptom, _ = catalogue.BUGS[name]
        yield _published(f"{name}:correct", fixed, symptom if name in catalogue.SECOND_BUGS else "")


def _published(name: str, words: str, symptom: str) -> Row:
    simulation, *packages = words.split()
    return Row(name, "published", f"simulations:{simulation}", tuple(packages), symptom)


# ---------------------------------------------------------------------- measuring


def budget_of(row: Row, version: str, options: argparse.Namespace) -> Budget:
    if options.seeds or row.is_correct:
        seeds = options.seeds or SEEDS[row.group][0] // 10
        return Budget(options.failures, seeds, seeds)
    seeds, seeds_max = SEEDS[row.group]
    return Budget(options.failures, seeds, seeds_max if version == "this" else seeds)


def python_of(version: str) -> list[str | Path]:
    if version == "this":
        return [sys.executable]
    (wheel,) = (RELEASED / LAST_RELEASE).glob("*.whl")
    return [python_with(wheel), "-E"]  # PYTHONPATH could hide the wheel.


def measure(row: Row, version: str, options: argparse.Namespace) -> None:
    """Run the trials of a row in a new process, and append them to the version's file."""
    path = [catalogue.HERE, catalogue.installed(*row.packages)] if row.packages else [row.folder]
    order = {
        "simulation": row.simulation,
        "path": [*map(str, path)],
        "first_seeds": options.first_seeds,
        "budget": budget_of(row, version, options),
        "symptom": row.symptom,
    }
    command = [*python_of(version), ROOT / "bench/bug_trial.py", json.dumps(order)]
    trials = [*map(json.loads, subprocess.check_output(command, cwd=path[0]).splitlines())]
    with (options.results / f"{version}.jsonl").open("a") as file:
        file.writelines(json.dumps({"row": row.name, **each}) + "\n" for each in trials)
    print(f"{row.name}, {VERSIONS[version]}: {share(trials)} seeds fail", file=sys.stderr, flush=True)


def saved(rows: list[Row], version: str, options: argparse.Namespace) -> dict[Row, list[Trial]]:
    """Return the latest trials of the rows that have one for each first seed."""
    file = options.results / f"{version}.jsonl"
    lines = file.read_text().splitlines() if file.exists() else []
    latest = {(each["row"], each["first_seed"]): each for each in map(json.loads, lines)}
    trials = {row: [latest.get((row.name, seed), {}) for seed in options.first_seeds] for row in rows}
    return {row: found for row, found in trials.items() if all(found)}


# ---------------------------------------------------------------------- reporting


def failures(trials: list[Trial]) -> int:
    return sum(len(each["failures"]) for each in trials)


def share(trials: list[Trial]) -> str:
    return f"{failures(trials)}/{sum(each['runs'] for each in trials)}"


def to_first(trial: Trial, unit: str) -> float:
    """Return the "runs" or "seconds" up to the first failure. A miss counts as infinite."""
    return trial["failures"][0][unit] if trial["failures"] else math.inf


def median_seconds(trials: list[Trial]) -> str:
    seconds = median(to_first(each, "seconds") for each in trials)
    return "miss" if seconds == math.inf else f"{seconds:.2f}"


def cells(trials: list[Trial]) -> list[str]:
    per_second = failures(trials) / sum(each["seconds"] for each in trials)
    firsts = ", ".join(str(to_first(each, "runs")) if each["failures"] else "miss" for each in trials)
    return [share(trials), f"{per_second:.2f}", firsts, median_seconds(trials)]


def summary(results: dict[Row, list[Trial]]) -> Iterator[tuple[str, str]]:
    counted = [row for row in results if not row.is_correct and not row.name.startswith(NEW_FILES)]
    for group in dict.fromkeys(row.group for row in counted):
        bugs = [results[row] for row in counted if row.group == group]
        by_first_seed = [*zip(*bugs, strict=True)]
        every = [each for trials in bugs for each in trials]
        tried = min((each["runs"] for each in every if not each["failures"]), default=math.inf)
        for seeds in dict.fromkeys(min(each, tried) for each in SEEDS[group]):
            found = (sum(to_first(each, "runs") <= seeds for each in trials) for trials in by_first_seed)
            yield f"{group}: found in {seeds} seeds", f"{', '.join(map(str, found))} of {len(bugs)}"
        yield f"{group}: median CPU s to the first failure", median_seconds(every)
    yield "false alarms/seeds", share([each for row in results if row.is_correct for each in results[row]])


def report(rows: list[Row], results: dict[str, dict[Row, list[Trial]]]) -> None:
    """Print the tables. `results` has the trials of each version that has any."""
    figures = ["failures/seeds", "per CPU s", "seeds to the first", "median CPU s to the first"]
    columns = [each for version in results for each in (f"{VERSIONS[version]}: {figures[0]}", *figures[1:])]
    for group in SEEDS:
        table: dict[str, list[str]] = {}
        for row in (row for row in rows if row.group == group and not row.is_correct):
            parts = (cells(each[row]) if row in each else [""] * len(figures) for each in results.values())
            table[row.name] = [cell for part in parts for cell in part]
        print_table(group, columns, table)
    sums = [dict(summary(each)) for each in results.values()]
    table = {name: [each.get(name, "") for each in sums] for names in sums for name in names}
    print_table("Summary", [VERSIONS[version] for version in results], table)


def false_alarms(results: dict[Row, list[Trial]]) -> list[str]:
    return [
        f"false alarm of {row.name} at seed {trial['first_seed'] + failure['runs'] - 1}: {failure['text']}"
        for row, trials in results.items()
        if row.is_correct
        for trial in trials
        for failure in trial["failures"]
    ]


def count(text: str) -> int:
    if int(text) < 1:
        raise argparse.ArgumentTypeError(f"it is {text}, but must be at least 1")
    return int(text)


def main(scratch: Path) -> str | None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("names", nargs="*", help=f"parts of the names of rows, or {', '.join(SEEDS)}")
    parser.add_argument("--first-seeds", type=int, nargs="+", default=[100_000, 200_000, 300_000])
    parser.add_argument("--seeds", type=count, help="end each trial after this many seeds")
    parser.add_argument("--failures", type=count, default=3, help="end each trial after this many failures")
    parser.add_argument("--measure", nargs="*", choices=VERSIONS, help="which versions; by default both")
    parser.add_argument("--results", type=Path, default=scratch, help="a folder that keeps the trials")
    options = parser.parse_args()
    known = {f"{row.group} {row.name}": row for row in all_rows()}
    for name in options.names:
        if not any(name in text for text in known):
            parser.error(f"no row matches {name!r}; use {', '.join(row.name for row in known.values())}")
    rows = [row for text, row in known.items() if any(name in text for name in options.names or [""])]
    options.results.mkdir(parents=True, exist_ok=True)
    for row in rows:
        for version in VERSIONS if options.measure is None else options.measure:
            if version == "this" or not row.name.startswith(NEW_FILES):
                measure(row, version, options)
    results = {version: trials for version in VERSIONS if (trials := saved(rows, version, options))}
    if not results:
        return f"{options.results} has no trials of these rows and first seeds: leave out --measure"
    report(rows, results)
    return "\n".join(false_alarms(results.get("this", {}))) or None


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as folder:
        sys.exit(main(Path(folder)))
