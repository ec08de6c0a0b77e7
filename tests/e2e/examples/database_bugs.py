"""Checks that the default search finds each bug of examples/hotel and examples/bank, and that each
fix passes the search and the run that showed its bug."""

import argparse
import re
import sys
from contextlib import chdir
from pathlib import Path
from typing import NamedTuple

from quorker_sim.simulation.simulation import simulation_at

EXAMPLES = Path(__file__).resolve().parents[3] / "examples"


class Bug(NamedTuple):
    file: str
    fix: str
    symptom: str  # a pattern for the violation


BUGS = {
    "double_booking": Bug("hotel/bookings_sim.py", "with_constraint", "is booked twice"),
    "early_job": Bug("hotel/bookings_sim.py", "with_outbox", "never confirmed"),
    "lost_job": Bug("hotel/bookings_sim.py", "with_outbox", "never confirmed"),
    "lost_update": Bug("hotel/likes_sim.py", "with_row_lock", "likes became"),
    "stale_cache": Bug("hotel/likes_sim.py", "with_expiry", "the cache still has"),
    "double_payment": Bug("bank/bank_sim.py", "with_key", r"was paid \d times"),
    "deadlock": Bug("bank/bank_sim.py", "with_lock_order", "ends in a deadlock"),
    "expired_lock": Bug("bank/bank_sim.py", "with_condition", "was issued twice"),
}


def check_bug(name, seeds):
    """Return the first seed that shows a bug. Its fix must pass that seed, and `seeds` seeds."""
    bug = BUGS[name]
    file = EXAMPLES / bug.file
    with chdir(file.parent):
        failure = simulation_at(f"{file}:{name}").search().failure
        assert failure, "the default search does not find it"
        assert re.search(bug.symptom, str(failure.violation)), (
            f"seed {failure.case.seed}: {failure.violation}"
        )
        fixed = simulation_at(f"{file}:{bug.fix}")
        alarm = fixed.run(failure.case.seed)
        if seeds and not alarm.violation:
            search = fixed.search(seeds)
            assert not search.missing, f"{bug.fix} is not tested: {search.missing}"
            alarm = search.failure or alarm
        assert not alarm.violation, f"seed {alarm.case.seed} of {bug.fix}: {alarm.violation}"
    return failure.case.seed


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("seeds", type=int, nargs="?", default=100, help="for each fix")
    parser.add_argument("--only", nargs="+", choices=BUGS, default=BUGS)
    options, passed, wrong = parser.parse_args(), set(), []
    for name in options.only:
        fix = BUGS[name].fix
        try:
            seed = check_bug(name, 0 if fix in passed else options.seeds)
        except AssertionError as error:
            print(f"{name}: NOT AS EXPECTED: {error}", flush=True)
            wrong.append(name)
        else:
            print(f"{name}: found by seed {seed}; {fix} passes it, and {options.seeds} seeds", flush=True)
            passed.add(fix)
    return f"not as expected: {', '.join(wrong)}" if wrong else 0


if __name__ == "__main__":
    sys.exit(main())
