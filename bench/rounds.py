"""Repeats a measurement in rounds, and prints medians with their spread."""

import argparse
import json
import statistics
import tempfile
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import Any

Round = dict[str, Any]
"""Figures by what was measured; run.py also groups them by system."""


def parser_of(text: str | None, rounds: int = 0) -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(description=text, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--folder", type=Path, help="for the logs, on the disk to measure")
    if rounds:
        parser.add_argument("--rounds", type=int, default=rounds)
        parser.add_argument("--json", type=Path, help="file to append each round to")
    return parser


def measure_rounds(given: argparse.Namespace, measure: Callable[[int, Path], Round]) -> list[Round]:
    """Calls `measure` with the number of each round and an empty directory."""
    rounds: list[Round] = []
    for number in range(given.rounds):
        with tempfile.TemporaryDirectory(prefix="quorker-bench-", dir=given.folder) as folder:
            rounds.append(measure(number, Path(folder)))
        print(f"round {number + 1} of {given.rounds} done", flush=True)
        if given.json is not None:
            with given.json.open("a") as file:
                file.write(json.dumps(rounds[-1]) + "\n")
    return rounds


def in_turns[T](measures: Sequence[Callable[[], T]], rounds: int) -> list[list[T]]:
    """Return the measurements of each round, after one warm-up round. Every other round runs in
    reverse order."""
    found: list[list[T]] = []
    for number in range(rounds + 1):
        step = -1 if number % 2 else 1
        found.append([measure() for measure in measures[::step]][::step])
    return found[1:]


def spread(values: list[float]) -> str:
    return f"{statistics.median(values):12,.3f}  ({min(values):,.3f} .. {max(values):,.3f})"


def print_ratio(title: str, figures: dict[str, Sequence[float]]) -> float:
    """Print two series of rounds, and the ratio of the first to the second. Return its median."""
    ratios = [own / other for own, other in zip(*figures.values(), strict=True)]
    print(
        title,
        *(f"  {name:8}{spread([*each])}" for name, each in {**figures, "ratio": ratios}.items()),
        sep="\n",
    )
    return statistics.median(ratios)


def table(rounds: list[Round]) -> list[str]:
    """Return a table row for each measurement."""
    columns = zip(*map(_figures, rounds), strict=True)
    return [f"{', '.join(column[0][0]):50} {spread([value for _, value in column])}" for column in columns]


def _figures(found: Any, name: tuple[str, ...] = ()) -> Iterator[tuple[tuple[str, ...], float]]:
    if isinstance(found, dict):
        items: dict[str, Any] = found  # pyright: ignore[reportUnknownVariableType]
        for key, value in items.items():
            yield from _figures(value, (*name, key))
    else:
        yield name, found
