"""Measures the linearizability check. Fails if a verdict is wrong or takes a second.

python bench/linearizability.py             1,000 operations of 50 clients on one object
python bench/linearizability.py FOLDER      recorded ones, with verdicts.json, etcd/ and kv/
"""

import argparse
import json
import sys
import time
from collections.abc import Iterator
from itertools import product
from pathlib import Path

from quorker_jepsen_like.random_histories import ORDERS, THINGS, busy_history, with_old_answer
from quorker_sim.oracles.linearizability.histories import Operation, register_history, text_map_history
from quorker_sim.oracles.linearizability.search import HistoryVerdict, Model, Register, TextMap, judge

SEEDS = 5
GOAL_MS = 1000


def read(folder: Path, name: str) -> tuple[list[Operation], Model]:
    if name.startswith("kv-"):
        path = folder / "kv" / f"{name.removeprefix('kv-')}.txt"
        return text_map_history(path.read_text().splitlines()), TextMap()
    return register_history((folder / "etcd" / f"{name}.log").read_text().splitlines()), Register()


def recorded(folder: Path) -> Iterator[tuple[str, list[Operation], Model, bool]]:
    verdicts: dict[str, bool] = json.loads((folder / "verdicts.json").read_text())
    for name, linearizable in sorted(verdicts.items()):
        yield name, *read(folder, name), linearizable


def random_ones() -> Iterator[tuple[str, list[Operation], Model, bool]]:
    for (name, (thing, model)), order, seed in product(THINGS.items(), ORDERS, range(SEEDS)):
        history = busy_history(thing(), seed, order)
        yield f"{name}, {order}, {seed}", history, model, True
        yield f"{name}, {order}, {seed}, spoiled", with_old_answer(history), model, False


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("folder", type=Path, nargs="?")
    folder: Path | None = parser.parse_args().folder
    wrong, slowest_ms = 0, 0.0
    for name, history, model, linearizable in recorded(folder) if folder else random_ones():
        start = time.perf_counter()
        found = judge(history, model)
        spent_ms = (time.perf_counter() - start) * 1000
        is_right = found.verdict is (
            HistoryVerdict.LINEARIZABLE if linearizable else HistoryVerdict.NOT_LINEARIZABLE
        )
        wrong, slowest_ms = wrong + (not is_right), max(slowest_ms, spent_ms)
        print(
            f"{name:36} {found.verdict:17} {'as known' if is_right else 'WRONG':9}"
            f"{len(history):5} operations {found.steps:8} steps {spent_ms:9.2f} ms"
        )
    print(f"{wrong} verdicts are wrong, the slowest took {slowest_ms:.0f} ms")
    return int(wrong > 0 or slowest_ms >= GOAL_MS)


if __name__ == "__main__":
    sys.exit(main())
