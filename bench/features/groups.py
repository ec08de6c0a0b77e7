"""Lists each group with the size of its smallest input."""

from functools import partial
from typing import Final

from features import commits, on_cluster, simulations, under_test

GROUPS: Final = {
    **{shape: (partial(on_cluster.cancels, shape), 10) for shape in on_cluster.SHAPES},
    "history": (on_cluster.failed_jobs, 20),
    "check": (on_cluster.checks, 10),
    "values": (on_cluster.values, 4),
    "testing": (under_test.jobs, 10),
    "signals": (under_test.signals, 5),
    "crash-tests": (under_test.crash_tests, 1),
    "scenario": (simulations.scenarios, 5),
    "programs": (simulations.programs, 5),
    "hosts": (simulations.hosts, 5),
    "search": (simulations.searches, 1),
    "sqlalchemy": (commits.in_sqlalchemy, 30),
    "django": (commits.in_django, 5),  # It comes last, because Django stays set up.
}
