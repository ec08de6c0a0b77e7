"""Switches on the assertions that only tests and simulated runs evaluate.

A plain `assert` is always evaluated. It suits a check that calls no function and concerns only one
process. Any other check is written like this, and costs a real member one attribute lookup:

    assert not self_checks.ON or self.get(old.id) == old, "a rule changes an outdated copy of a job"

That form is for checks that take time, and for those that would fail on all members at the same log
entry. A wrong check of that kind would stop a whole cluster, or change what a released level does.

Checks of a whole state are too slow for every step. They are in `raft/invariants.py` and in the
method `problems` of each table, and the oracles call them. A mutant of the catalogue turns
these assertions off, because it is there to test an oracle.
"""

from collections.abc import Generator
from contextlib import contextmanager

ON: bool | None = None
"""None means off, until a test or a simulated run asks for the checks. False keeps them off."""


@contextmanager
def switched(*, on: bool) -> Generator[None]:
    """Turn the checks on or off in this block, unless an outer block has turned them off."""
    before = ON
    globals()["ON"] = on and before is not False
    try:
        yield
    finally:
        globals()["ON"] = before
