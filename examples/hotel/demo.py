"""Finds the hotel's double booking and its lost job, and tries both fixes: `make demo-postgres`."""

import sys

from bookings_sim import double_booking, lost_job, with_constraint, with_outbox

from quorker import InvalidInput

SHRINK_RUNS = 30
SEEDS = 8


def show(title, broken, remedy, fixed):
    print(f"\n== {title}\n", flush=True)
    failure = broken.search().failure
    print(f"seed {failure.case.seed} breaks {failure.violation}\nshrinking...\n", flush=True)
    print(failure.shrink(SHRINK_RUNS).outline())
    print(f"\n== {remedy}\n", flush=True)
    fixed.check([*range(SEEDS), failure.case.seed])
    print(f"That seed passes, and so do the first {SEEDS} seeds.")


if __name__ == "__main__":
    try:
        show("Two guests book the same room", double_booking, "With a unique constraint", with_constraint)
        show("on_commit enqueues the confirmation", lost_job, "With the outbox", with_outbox)
    except InvalidInput as error:  # such as a missing PostgreSQL
        sys.exit(str(error))
