"""Compares the default search with frontrun and interleave-test on the races of races.py.

Each trial is a new process, whose whole CPU time counts, up to its first report and without
shrinking. All tools have their default limits. The command fails if one reports the correct class.
"""

import argparse
import ast
import resource
import subprocess
import sys
from pathlib import Path
from typing import Final, NamedTuple

from races import RACES, Correct

HERE: Final = Path(__file__).absolute().parent
TRIAL: Final = "import races, {module}; print({module}.fails(races.{race}, {seed}{options}))"


class Tool(NamedTuple):
    module: str
    options: str = ""
    more_files: tuple[str, ...] = ()


TOOLS: Final = {
    "quorker": Tool("with_quorker", "", ("server",)),
    "quorker, `free_threaded`": Tool("with_quorker", ", free_threaded=True", ("server",)),
    "frontrun": Tool("with_frontrun"),
    "interleave-test": Tool("with_interleave_test"),
}


def cpu_seconds() -> float:
    usage = resource.getrusage(resource.RUSAGE_CHILDREN)
    return usage.ru_utime + usage.ru_stime


def trial(tool: Tool, race: str, seed: int, python: Path) -> tuple[bool, float]:
    """Return whether the tool reports the race, and its CPU time."""
    commands = {
        "with_quorker": [Path(sys.executable)],
        "with_frontrun": [python.with_name("frontrun"), python],
    }
    code = TRIAL.format(module=tool.module, race=race, seed=seed, options=tool.options)
    before = cpu_seconds()
    output = subprocess.check_output([*commands.get(tool.module, [python]), "-c", code], cwd=HERE, text=True)
    return {"True": True, "False": False}[output.split()[-1]], cpu_seconds() - before


def lines_of(tool: Tool) -> int:
    """Count the lines of a test, without docstrings and empty lines."""
    sources = ((HERE / f"{name}.py").read_text() for name in (tool.module, *tool.more_files))
    bodies = (source.splitlines()[ast.parse(source).body[0].end_lineno :] for source in sources)
    return sum(bool(line.strip()) for body in bodies for line in body)


def print_row(*cells: object) -> None:
    print(f"| {' | '.join(map(str, cells))} |", flush=True)


def main() -> str | None:
    known = [each.__name__ for each in (*RACES, Correct)]
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("races", nargs="*", choices=known, help="by default all")
    parser.add_argument("--first-seed", type=int, default=0)
    parser.add_argument("--python", type=Path, default=sys.executable, help="one that has the other tools")
    options = parser.parse_args()
    alarms = list[str]()
    print_row("Race", *TOOLS)
    print_row(*["---"] * (len(TOOLS) + 1))
    for race in options.races or known:
        cells = list[str]()
        for name, tool in TOOLS.items():
            is_found, seconds = trial(tool, race, options.first_seed, options.python)
            cells.append(f"{'found' if is_found else 'nothing'}, {seconds:.1f} s")
            alarms += [name] if is_found and race == Correct.__name__ else []
        print_row(f"`{race}`", *cells)
    print_row("lines of test code", *map(lines_of, TOOLS.values()))
    return f"false alarm of {' and '.join(alarms)}" if alarms else None


if __name__ == "__main__":
    sys.exit(main())
