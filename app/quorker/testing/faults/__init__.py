"""`@survives` and `try_faults` run tests in which workers die, freeze and lose replies."""

from quorker_core.optional import installed_by

with installed_by("quorker[faults]"):
    from quorker.testing.faults.assertions import at_least_once, each_once, in_order, no_orphans
    from quorker.testing.faults.exploring import Tried, survives, try_faults
    from quorker.testing.faults.simulation import Request
    from quorker.testing.faults.world import World

__all__ = [
    "Request",
    "Tried",
    "World",
    "at_least_once",
    "each_once",
    "in_order",
    "no_orphans",
    "survives",
    "try_faults",
]
