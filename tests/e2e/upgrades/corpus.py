"""Makes the drawn logs that the released versions replay, and chooses their seeds.

    python -m tests.e2e.upgrades.corpus [SEEDS]

tries that many seeds, and writes a few of them to `corpus.txt`: together they reach every condition
of the store that any of the tried seeds reaches. Run it after a release, and after a change of the
fuzzer.
"""

import sys
from functools import partial
from itertools import takewhile
from pathlib import Path

from quorker_core.jobs.levels import LEVELS
from quorker_core.jobs.store import JobStore
from quorker_sim.campaigns.score.decisions import JOB_STORE, conditions, decided_by, fewest_reaching
from quorker_sim.campaigns.score.mutations import switchable
from quorker_sim.workloads.profiles import STORE, expand
from quorker_sim.workloads.store_alone.traffic import Raise, applied_log

CORPUS = Path(__file__).with_name("corpus.txt")
WHEELS = {path.name.split("-")[1]: path for path in (Path(__file__).parents[2] / "released").rglob("*.whl")}
RELEASED = {each.since: number for number, each in LEVELS.items() if each.since in WHEELS}
"""Maps each release that added a format level to that level."""
LAST_RELEASED = max(RELEASED.values())


def listed_seeds():
    return [int(line) for line in CORPUS.read_text().splitlines() if not line.startswith("#")]


def up_to(level, entries):
    """Return the entries before the first one that raises the store above this format level."""
    return [*takewhile(lambda entry: not isinstance(entry, Raise) or entry.level <= level, entries)]


def released_log(seed):
    """Return a seed's log for `apply_log.py`. A seed of a later level runs at the last released."""
    case = expand(seed, STORE)
    level = min(case.subject.store.level, LAST_RELEASED)
    return level, not case.subject.store.model, up_to(LAST_RELEASED, applied_log(case, JobStore(level=level)))


def main(seeds=1000):
    watched = conditions((JOB_STORE,))
    with switchable(watched) as switches:
        decided = {seed: decided_by(switches, partial(released_log, seed)) for seed in range(seeds)}
    chosen = sorted(fewest_reaching(decided))
    CORPUS.write_text("\n".join([f"# Written by corpus.py, from {seeds} seeds.", *map(str, chosen), ""]))
    print(f"{len(chosen)} seeds reach {len(set().union(*decided.values()))} of {len(watched)} conditions.")


if __name__ == "__main__":
    main(*map(int, sys.argv[1:]))
